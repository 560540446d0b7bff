"""Converts `ulimits`, and the limit on the number of processes."""

from __future__ import annotations

import msgspec

from cli.compose.convert.service.pod_builder import PodBuilder
from cli.compose.errors import ComposeError
from cli.compose.load.fields import Fields
from kybern.api.records.compose.like_docker import MAX_PIDS, ULIMIT_NAMES, Ulimit, capability_for


def read(pod: PodBuilder) -> None:
    """Read `ulimits` and `pids_limit`. Call this after `cap_add` has been read."""
    fields = pod.fields.section("ulimits")
    ulimits = {name: _ulimit(fields, name) for name in ULIMIT_NAMES if name in fields}
    if unknown := list(fields.left()):
        raise ComposeError(f"{fields.path}.{unknown[0]} is no limit; there are {', '.join(ULIMIT_NAMES)}")
    pod.ask(ulimits=ulimits)
    for name, limit in ulimits.items():
        if capability := capability_for(name, limit):
            _show_to_pod_security(pod, capability)
            pod.remark(f"ulimits.{name}", f"Pod Security allows such a limit only where it allows {capability}")
    read_pids(pod, pod.fields, "pids_limit")


def read_pids(pod: PodBuilder, fields: Fields, key: str) -> None:
    """Read a limit on the number of processes. To Docker, -1 and 0 are no limit."""
    if (written := fields.take(key)) not in (-1, "-1"):
        fields.put(key, written)
    if number := fields.whole(key):
        pod.ask(max_pids=min(number, MAX_PIDS))


def _ulimit(fields: Fields, name: str) -> Ulimit:
    value = fields.take(name)
    both = Fields(value, fields.path).left() if isinstance(value, dict) else {"soft": value, "hard": value}
    try:
        return msgspec.convert(both, Ulimit, strict=False)
    except msgspec.ValidationError:
        raise fields.wrong(name, value, "a whole number, -1, or `soft` with a `hard` that is no lower") from None


def _show_to_pod_security(pod: PodBuilder, capability: str) -> None:
    """Add a capability to the container, so that Pod Security can check a high ulimit.

    The node grants such a limit only to a container that adds the capability. It is dropped as well, so the container
    gets the limit but not the capability's other powers.
    """
    capabilities = pod.container.setdefault("securityContext", {}).setdefault("capabilities", {})
    if {capability, "ALL"}.isdisjoint(capabilities.get("add", ())):
        for key in ("add", "drop"):
            capabilities.setdefault(key, []).append(capability)
