"""What `kybern status` reports. Commands on a laptop read it too, so this module needs neither gRPC nor keys."""

from __future__ import annotations

import msgspec

from kybern.findings import (
    Finding,
)

NODES_UNKNOWN = "no master answers: the nodes are not known"


class DaemonRow(msgspec.Struct, frozen=True):
    """One daemon. `kind` is store, master, node or address; `state` Serving, NotServing, NotReady or Down."""

    kind: str
    name: str
    address: str
    state: str
    leader: bool = False
    detail: str = ""
    version: str = ""
    # The cluster settings in which it differs from most masters.
    differing_settings: tuple[str, ...] = ()
    # Of a node: whether its Node is ready.
    ready: bool = False

    @property
    def problem(self) -> str:
        """Its entry among the cluster's problems, while it does not serve."""
        return f"{self.kind} {self.name}: {self.detail}"


class ClusterStatus(msgspec.Struct, frozen=True):
    """The state of the whole cluster. `problems` is empty when all daemons serve."""

    cluster: str
    daemons: list[DaemonRow]
    problems: list[str]
    # The setting, as most masters have it; empty if they do not tell.
    trusted_networks: tuple[str, ...] = ()
    findings: list[Finding] = []
    # Whether these are all findings of the cluster.
    complete: bool = False
    # Whether `kybern cluster reboot`, or its time window, is at work. Only a master tells.
    rebooting: bool = False


# Legacy (0.2.0): its masters have no health checks.
MASTERS_TOO_OLD = "The masters' version does not check the cluster's objects, certificates and disks."
