"""Says what became of a master whose machine a cloud has reported as gone. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from kybern import reasons
from kybern.findings import Finding, Next
from kybern.formatting import argument, command_line
from kybern.struct import replace
from master.health.nodes import NodeFacts


def with_cloud_report(
    finding: Finding, hosts: Mapping[str, str], master_nodes: Mapping[str, str], nodes: Sequence[NodeFacts]
) -> Finding:
    """Return the finding, with another cause and step if it is about a master whose node was deleted.

    Args:
        finding: any finding.
        hosts: the addresses of the masters by their names.
        master_nodes: the addresses of the nodes that masters have had, by name.
        nodes: all nodes.
    """
    # A master whose member of the store answers still has its machine.
    if finding.reason != reasons.MASTER_DOWN or finding.object is None or not finding.affected:
        return finding
    name = finding.object.name
    address = hosts.get(name, "")
    node = next((node for node, known in master_nodes.items() if known == address), None)
    if node is None or any(facts.address == address for facts in nodes):
        return finding
    cause = f"{finding.cause} Its node {node} was deleted, as happens when the cloud no longer has the machine."
    text = "If the machine is gone, remove the master, and then add a new machine with `kybern cluster add`"
    return replace(
        finding, cause=cause, next=Next(text, command_line("kybern", "cluster", "remove", argument(name), "--gone"))
    )
