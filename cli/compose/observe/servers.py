"""Reads on which servers a project's volumes are, if that may keep a changed service from running."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

import msgspec

from cli.compose.cluster.objects import ProjectClient
from cli.compose.cluster.state import State
from cli.compose.ownership import Document
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers.pods import node_affinity
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUMES
from kybern.api.types import Node, Object, Pod
from kybern.backups import coverage
from kybern.claims.users import claims_of


@dataclass(frozen=True)
class Servers:
    """The cluster's nodes, and where the claims' data is. There are no nodes for a user who may not list them."""

    nodes: Sequence[Node] = ()
    # By claim, the nodes from which its data can be reached. A claim that is missing here suits every node.
    homes: Mapping[str, frozenset[str]] = field(default_factory=dict)
    # The claims whose volumes Kybern has not provisioned, and so can neither back up nor move.
    foreign: frozenset[str] = frozenset()


def pod_of(workload: Document) -> Pod:
    """Return the typed view of a workload's template. Pure."""
    return msgspec.convert(workload["spec"]["template"], Pod)


def takes_pods(node: Node, pod: Pod) -> bool:
    """Return whether a node is ready, is not cordoned, and has no taint that keeps this pod off. Pure."""
    return node.ready and not node.spec.unschedulable and node_affinity.tolerates(pod, node, "NoSchedule", "NoExecute")


async def read_servers(
    client: ProjectClient, nodes: Sequence[Node], state: State, changed: Sequence[Document]
) -> Servers:
    """Read which nodes have the project's claims, if that matters to a `changed` workload. Raises StatusError.

    It does not matter to a workload without claims, or to one that every node can take. Otherwise all claims are read,
    because those of unchanged workloads may have to move along.
    """
    if not any(_depends_on_its_data(workload, nodes) for workload in changed):
        return Servers(nodes)
    bound = {name: each["spec"].get("volumeName") for name, each in state.claims.items()}
    found = await asyncio.gather(*(_read_volume(client, name) for name in bound.values()))
    volumes = {claim: volume for claim, volume in zip(bound, found, strict=True) if volume is not None}
    homes = {claim: home for claim, volume in volumes.items() if (home := _nodes_of(volume, nodes)) is not None}
    foreign = (claim for claim, volume in volumes.items() if coverage.is_foreign(msgspec.convert(volume, Object)))
    return Servers(nodes, homes, frozenset(foreign))


def _depends_on_its_data(workload: Document, nodes: Sequence[Node]) -> bool:
    pod = pod_of(workload)
    runs_anywhere = all(takes_pods(node, pod) and node_affinity.matches_node_affinity(pod, node) for node in nodes)
    return bool(claims_of(workload["spec"]["template"]["spec"])) and not runs_anywhere


async def _read_volume(client: ProjectClient, name: str | None) -> Document | None:
    """Read a volume; None if there is none, or the user may not read it."""
    try:
        return await client.api.find(PERSISTENT_VOLUMES, name, "") if name else None
    except StatusError as error:
        if error.reason != Reason.FORBIDDEN:
            raise
        return None


def _nodes_of(volume: Document, nodes: Sequence[Node]) -> frozenset[str] | None:
    if not (required := volume["spec"].get("nodeAffinity", {}).get("required")):
        return None
    return frozenset(node.name for node in nodes if node_affinity.matches(required, node))
