"""The files of a volume that nodes have outside its directory, as after a restore of the store."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import PurePosixPath

from kybern import reasons
from kybern.api.records.nodes import node_findings
from kybern.api.records.replication import is_replicated
from kybern.api.resources import NODES
from kybern.api.types import Node
from kybern.findings import Next
from kybern.formats.trash import FOLDER
from kybern.formatting import argument, several
from master.explain.cluster_state import AnyObject, ClusterState

# A node may not have reported its directories yet, and tenants cannot read the reports.
LOOK_FIRST = (
    "After a restore of the store, a node may have newer files: wait two minutes, and have an administrator look at "
    "`kybern status` and `kybern volume trash`"
)


@dataclass(frozen=True, slots=True)
class Place:
    """A directory on a node."""

    node: str
    path: PurePosixPath


def places_of(world: ClusterState, claim: AnyObject) -> list[Place]:
    """The directories of a claim's volume that nodes report. A claim that is not bound can name any volume."""
    if claim.found.get("phase") != "Bound":
        return []
    return [
        Place(node.name, path)
        for node in world.find(NODES, Node)
        for finding in node_findings.findings_of(node.name, node.metadata.annotations)
        if finding.reason in reasons.LISTS_DIRECTORIES
        for path in map(PurePosixPath, finding.lines)
        if path.name.partition("_")[0] == claim.wanted.get("volumeName")
    ]


def describe(places: Sequence[Place]) -> str:
    """A sentence that names the places."""
    names = several([f"{place.path} on node {place.node}" for place in places], limit=5)
    return f"Files that may be newer than any backup are in {names}."


def import_step(claim: AnyObject, places: Sequence[Place]) -> Next:
    """How to give a claim those files."""
    lead = "If the volume's disk is not mounted, mount it. Otherwise"
    path = places[0].path
    trash = path.parent.parent
    if len(places) > 1:
        text, source = f"{lead} compare the directories, and import the newest on its node", "DIRECTORY"
    elif trash.name == FOLDER and not is_replicated(trash):
        command = f"kybern volume import {claim.name} --from-trash {argument(path.parent.name)} -n {claim.namespace}"
        return Next(f"{lead} import those files, as an administrator", command)
    else:
        text, source = f"{lead} import those files, on node {places[0].node}", str(path)
    return Next(
        text, f"sudo kybern volume import {claim.name} {argument(source)} -n {claim.namespace} --kubeconfig KUBECONFIG"
    )
