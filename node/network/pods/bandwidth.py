"""Limits a pod's bandwidth as its annotations say: a token bucket at each sending end of its veth pair.

The queues disappear with the interfaces, so there is nothing to clean up.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from kybern.api import quantity
from node.network.interface import NetworkError
from node.network.linux.commands import RoutingError, run_tool
from node.network.linux.links import POD_INTERFACE, port_name

INGRESS = "kubernetes.io/ingress-bandwidth"
EGRESS = "kubernetes.io/egress-bandwidth"


async def limit(annotations: Mapping[str, str], sandbox: str, namespace: Path) -> None:
    """Put the limits of a wired sandbox in force.

    Raises:
        NetworkError: when an annotation is invalid or the kernel refuses.
    """
    ends = ((INGRESS, (), port_name(sandbox)), (EGRESS, ("nsenter", f"--net={namespace}"), POD_INTERFACE))
    for name, entering, interface in ends:
        if name not in annotations:
            continue
        try:
            rate = bits_per_second(annotations[name])
            burst = _burst(rate)
            bucket = f"root tbf rate {rate}bit burst {burst} limit {max(2 * burst, 128 * 1024)}".split()
            await run_tool("", *entering, "tc", "qdisc", "replace", "dev", interface, *bucket, package="iproute2")
        except (ValueError, RoutingError) as error:
            raise NetworkError(f"annotation {name}: {error}") from error


def for_plugin(annotations: Mapping[str, str]) -> dict[str, int]:
    """The limits as the argument of a CNI plugin's `bandwidth` capability, in bits.

    Raises:
        ValueError: when an annotation is invalid.
    """
    limits: dict[str, int] = {}
    for name, direction in ((INGRESS, "ingress"), (EGRESS, "egress")):
        if name in annotations:
            try:
                rate = bits_per_second(annotations[name])
            except ValueError as error:
                raise ValueError(f"annotation {name}: {error}") from error
            limits |= {f"{direction}Rate": rate, f"{direction}Burst": 8 * _burst(rate)}
    return limits


def _burst(rate: int) -> int:
    """In bytes: 50 ms of traffic, and at least a jumbo frame."""
    return min(max(rate // 8 // 20, 16 * 1024), 2**28)


def bits_per_second(text: str) -> int:
    """The limit that an annotation's value names.

    Raises:
        ValueError: when it is no quantity, or outside the bounds that Kubernetes sets.
    """
    rule = "must be bits per second between 1k and 1P, such as 10M"
    try:
        rate = quantity.whole(text)
    except ValueError as error:
        raise ValueError(rule) from error
    if not 10**3 <= rate <= 10**15:
        raise ValueError(rule)
    return rate
