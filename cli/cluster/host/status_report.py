"""The data that `kybern status` reports. The user's computer parses it too, so this module imports no gRPC.

`cluster_status.py` builds a `ClusterStatus` on a host, and `kybern cluster` reads it as JSON over SSH. The store is
Kybern's replacement for etcd. A finding is one thing that is wrong, with its cause and the next step.
"""

from __future__ import annotations

from collections.abc import Collection

import msgspec

from kybern.document import Document
from kybern.findings import Finding

NODES_UNKNOWN = "no master answers: the nodes are not known"
VIRTUAL_ADDRESS_EVENTS = "kubectl -n kube-system get events --field-selector reason=VirtualAddressFailed"


class DaemonRow(msgspec.Struct, frozen=True):
    """The state of one daemon.

    `kind` is store, master, node, or address for the virtual address. `state` is Serving, NotServing, NotReady or Down.
    """

    kind: str
    name: str
    address: str
    state: str
    leader: bool = False
    detail: str = ""
    version: str = ""
    # The cluster settings in which the daemon differs from most masters.
    differing_settings: tuple[str, ...] = ()
    # For a node: whether its Node is ready, and whether its agent answers only through a tunnel.
    ready: bool = False
    tunnelled: bool = False

    @property
    def description(self) -> str:
        """The daemon's kind, name and detail, for a message."""
        return f"{self.kind} {self.name}: {self.detail}"


class ClusterStatus(msgspec.Struct, frozen=True):
    """The state of every daemon as one host sees it, and the cluster's findings."""

    cluster: str
    daemons: list[DaemonRow]
    findings: list[Finding] = []
    # Whether `findings` is complete, which needs a full report from a master.
    complete: bool = False
    # Whether machines are being rebooted, by `kybern cluster reboot` or in the reboot window. Only known on a master.
    rebooting: bool = False
    # The store's active alarms, such as NOSPACE.
    alarms: tuple[str, ...] = ()
    # Whether a master has listed the nodes. If none has, `daemons` lacks them.
    nodes_known: bool = True

    @property
    def store_lacks_leader(self) -> bool:
        """Whether the store's members were asked, and none of them is the leader."""
        members = [row for row in self.daemons if row.kind == "store"]
        return bool(members) and not any(member.leader for member in members)

    @property
    def is_serving(self) -> bool:
        """Whether all daemons are known and serve, and the store has a leader and no alarm."""
        all_serve = self.nodes_known and all(row.state == "Serving" for row in self.daemons)
        return all_serve and not self.alarms and not self.store_lacks_leader


def describe_outages(status: ClusterStatus, excused: Collection[str] = ()) -> list[str]:
    """Return a line for each reason why a cluster is not serving, except for the daemons of `excused` machines."""
    down = [row for row in status.daemons if row.state != "Serving"]
    lines = [row.description for row in down if row.kind != "address" and row.name not in excused]
    lines += [
        f"store: the alarm {alarm} is on: `kybern store status` on a master tells more" for alarm in status.alarms
    ]
    if status.store_lacks_leader:
        lines.append("the store has no leader: nothing can be written")
    if not status.nodes_known:
        lines.append(NODES_UNKNOWN)
    for address in (row.address.rpartition(":")[0] for row in down if row.kind == "address"):
        lines.append(f"no master answers at the virtual address {address}; `{VIRTUAL_ADDRESS_EVENTS}` says why")
    return lines


def to_document(status: ClusterStatus) -> Document:
    """Convert a status to the output of `kybern status -o json`, which also has the outages as text in `problems`."""
    fields = msgspec.to_builtins(status)
    return {"cluster": status.cluster, "daemons": fields["daemons"], "problems": describe_outages(status), **fields}


def from_json(output: str) -> ClusterStatus:
    """Parse the output of `kybern status -o json`.

    Raises:
        msgspec.MsgspecError: when the output is not a status.
    """
    return msgspec.json.decode(output, type=ClusterStatus)
