"""Cluster-wide settings that are stored in the API (`kybern config`), and how they combine with a host's file.

The ConfigMap holds only what was set. Each daemon lays it over the `cluster` section of its own file.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from kybern.config import changes, paths, yaml_file
from kybern.config.loading import to_builtins
from kybern.config.models import Cluster
from kybern.config.validation import check_cluster
from kybern.document import Document

NAMESPACE = "kube-system"
NAME = "kybern-settings"
KEY = "settings.yaml"
# Every node holds and parses the settings.
MAX_BYTES = 128 * 1024

_IN_USE = "running pods and Services have addresses from it"
# Settings that are fixed when the cluster is created, with the reason.
IMMUTABLE = {
    "name": "the CAs and every kubeconfig carry it",
    "pod_cidr": _IN_USE,
    "node_cidr_bits": "the nodes have their ranges already",
    "service_cidr": _IN_USE,
    "dns_address": "running pods have it in their resolv.conf",
    "pod_cidr_v6": _IN_USE,
    "service_cidr_v6": _IN_USE,
    "domain": "certificates, tokens and running pods carry it",
}
# Settings that the node agent reads only when it starts. Daemons follow all others while they run.
NODE_RESTART = (
    "node_port_first", "node_port_last", "pod_transport", "vxlan_port", "wireguard_port",
    "node_lease_interval", "node_grace_period", "reserved_ports",
)  # fmt: skip


def parse(text: str) -> Document:
    """The stored settings.

    Raises:
        ValueError: when the text is not a YAML mapping, naming the cause.
    """
    data = text.encode()
    if len(data) > MAX_BYTES:
        raise ValueError(f"the settings may have at most {MAX_BYTES // 1024} KiB")
    # An alias could multiply the work of every daemon.
    yaml_file.refuse_aliases(data)
    document = yaml_file.parse(data)
    if document is None:
        return {}
    if not isinstance(document, dict):
        raise ValueError("the settings must be a mapping, such as `event_ttl: 7200`")  # noqa: TRY004
    return document


def merge(base: Mapping[str, Any], stored: Mapping[str, Any]) -> Document:
    """`stored` over `base`: mappings are merged, and all other values replaced."""
    merged = dict(base)
    for key, value in stored.items():
        below = merged.get(key)
        merged[key] = merge(below, value) if isinstance(below, dict) and isinstance(value, dict) else value
    return merged


def overlay(base: Cluster, stored: Mapping[str, Any]) -> Cluster:
    """The settings that result from a file's and the stored ones.

    Raises:
        ValueError: naming the field and the rule.
    """
    try:
        cluster = msgspec.convert(merge(to_builtins(base), stored), Cluster, strict=True)
    except msgspec.ValidationError as error:
        problem, _, field = str(error).partition(" - at `$.")
        raise ValueError(f"{field.rstrip('`')}: {problem}" if field else problem) from error
    for name, reason in IMMUTABLE.items():
        if getattr(cluster, name) != getattr(base, name):
            raise ValueError(f"{name} cannot be changed: {reason}")
    check_cluster(cluster, str)
    return cluster


def known(stored: Mapping[str, Any]) -> Document:
    """The stored settings as this version can use them, whichever version has stored them.

    Those of a later version are left out, and a number beyond this version's bounds counts as the nearest one within.
    """
    return dict(paths.known_fields(stored, paths.cluster_type()))


def check_change(base: Cluster, old: Cluster, new: Cluster) -> None:
    """Refuse a change that would harm a running cluster, although its result is valid.

    Raises:
        ValueError: naming the field and the rule.
    """
    if (old.pod_transport == "cni") != (new.pod_transport == "cni"):
        raise ValueError("pod_transport cannot be changed to or from cni: running pods would lose their network")
    changes.check_values(old, new)
    # Masters follow at once, while nodes renew at their old interval until they are restarted.
    interval = max(base.node_lease_interval, old.node_lease_interval)
    if old.node_grace_period != new.node_grace_period < 2 * interval:
        raise ValueError(
            f"node_grace_period {new.node_grace_period:g} must be at least twice {interval:g}, the "
            "node_lease_interval that nodes may still use, or they will be considered lost"
        )


def differences(one: Mapping[str, Any], other: Mapping[str, Any]) -> list[str]:
    """The names of the settings that both have, with different values."""
    return [name for name, value in one.items() if name in other and other[name] != value]


def configz(base: Cluster, current: Cluster) -> bytes:
    """The page /configz of a daemon: the `cluster` section of its file, and the settings in force."""
    return msgspec.json.encode({"file": base, "cluster": current})
