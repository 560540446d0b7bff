"""Asks nodes when they started routing traffic and resolving names to pods."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import islice

import msgspec

from kybern.api.errors import StatusError
from kybern.api.resources import NODES
from kybern.api.types import Node
from kybern.api.types.base import decode
from kybern.explain.marks import Served
from kybern.pb.v1 import node_agent_pb2 as pb
from master.apiserver.locating import agent_address
from master.auth import users
from master.interface import Handlers, ListOptions, PodLocation, Target
from master.rest.nodes import NodeAgents

# In a large cluster a sample is enough, since every node routes every Service.
_MOST = 30
_PATIENCE = 3.0

Changes = Sequence[pb.FollowedChange]


class Following:
    """Asks nodes about Services."""

    def __init__(self, handlers: Handlers, nodes: NodeAgents) -> None:
        self._handlers = handlers
        self._nodes = nodes

    async def since(
        self, namespace: str, served: Mapping[str, Served], late: Mapping[str, float], notes: list[str]
    ) -> dict[str, float]:
        """When the last node followed, for each pod by uid, by this master's clock.

        Args:
            namespace: Of the pods and their Services.
            served: When slices had the pods.
            late: Seconds to add to a node's clock.
            notes: Receives remarks about nodes that did not answer.
        """
        services = sorted({s.service for s in served.values()})
        if not services:
            return {}
        # Node names and addresses are not disclosed to the user.
        listed = await self._handlers.list(users.APISERVER, Target(NODES), ListOptions())
        places = dict(islice(_places(listed.items), _MOST))
        answers = await asyncio.gather(
            *(self._ask(name, address, namespace, services) for name, address in places.items())
        )
        found: dict[str, float] = {}
        silent = []
        for name, changes in zip(places, answers, strict=True):
            if changes is None:
                silent.append(name)
                continue
            for uid, moment in _followed(served, changes).items():
                found[uid] = max(moment + late.get(name, 0.0), found.get(uid, 0.0))
        if silent:
            notes.append(f"No routing times from these nodes, which did not respond: {', '.join(silent[:5])}")
        return found

    async def _ask(self, node: str, address: str, namespace: str, services: Sequence[str]) -> Changes | None:
        """What a node remembers of the Services; None when it does not answer, or is of an older version."""
        found: list[pb.FollowedChange] = []
        try:
            async with self._nodes.stub(PodLocation(node, address, "", "")) as stub:
                for service in services:
                    wanted = pb.RoutesRequest(namespace=namespace, service=service)
                    found += (await stub.Routes(wanted, timeout=_PATIENCE)).changes
        except StatusError:
            return None
        return found


def _places(nodes: Iterable[bytes]) -> Iterator[tuple[str, str]]:
    """Names and addresses of the nodes that are ready."""
    for document in nodes:
        node = decode(document, Node)
        if node.ready and node.internal_ip:
            yield node.name, agent_address(msgspec.json.decode(document))


def _followed(served: Mapping[str, Served], changes: Changes) -> dict[str, float]:
    """When a node followed the change that brought each pod: a later change of the slice holds it too."""
    found = {}
    for uid, one in served.items():
        later = (
            c.in_force.ToNanoseconds() / 1e9
            for c in changes
            if c.slice == one.slice and c.revision >= one.revision and c.HasField("in_force")
        )
        if (moment := min(later, default=None)) is not None:
            found[uid] = moment
    return found
