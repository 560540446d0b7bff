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
from kybern.pb.v1 import node_agent_pb2 as pb
from master.apiserver.registry.pod_location import agent_address
from master.auth import users
from master.explain.timeline.milestones import Served
from master.interface import Handlers, ListOptions, PodLocation, Target
from master.rest.streaming.node_client import NodeAgents

# In a large cluster a sample is enough, since every node routes every Service.
_MAX_NODES = 30
_NODE_TIMEOUT = 3.0

Changes = Sequence[pb.FollowedChange]


class EndpointPropagation:
    """Asks nodes about Services."""

    def __init__(self, handlers: Handlers, nodes: NodeAgents) -> None:
        self._handlers = handlers
        self._nodes = nodes

    async def since(
        self, namespace: str, served: Mapping[str, Served], offsets: Mapping[str, float], notes: list[str]
    ) -> dict[str, float]:
        """When the last node followed, for each pod by uid, by this master's clock.

        Args:
            namespace: Of the pods and their Services.
            served: When slices had the pods.
            offsets: Seconds to add to a node's clock.
            notes: Receives remarks about nodes that did not answer.
        """
        services = sorted({s.service for s in served.values()})
        if not services:
            return {}
        # Node names and addresses are not disclosed to the user.
        listed = await self._handlers.list(users.APISERVER, Target(NODES), ListOptions())
        addresses = dict(islice(_node_addresses(listed.items), _MAX_NODES))
        responses = await asyncio.gather(
            *(self._query_node(name, address, namespace, services) for name, address in addresses.items())
        )
        times: dict[str, float] = {}
        silent = []
        for name, changes in zip(addresses, responses, strict=True):
            if changes is None:
                silent.append(name)
                continue
            for uid, moment in _propagation_times(served, changes).items():
                times[uid] = max(moment + offsets.get(name, 0.0), times.get(uid, 0.0))
        if silent:
            notes.append(f"No routing times from these nodes, which did not respond: {', '.join(silent[:5])}")
        return times

    async def _query_node(self, node: str, address: str, namespace: str, services: Sequence[str]) -> Changes | None:
        """What a node remembers of the Services; None when it does not answer, or lacks the call."""
        changes: list[pb.FollowedChange] = []
        try:
            async with self._nodes.stub(PodLocation(node, address, "", "")) as stub:
                for service in services:
                    request = pb.RoutesRequest(namespace=namespace, service=service)
                    changes += (await stub.Routes(request, timeout=_NODE_TIMEOUT)).changes
        except StatusError:
            return None
        return changes


def _node_addresses(nodes: Iterable[bytes]) -> Iterator[tuple[str, str]]:
    """Names and addresses of the nodes that are ready."""
    for document in nodes:
        node = decode(document, Node)
        if node.ready and node.internal_ip:
            yield node.name, agent_address(msgspec.json.decode(document))


def _propagation_times(served: Mapping[str, Served], changes: Changes) -> dict[str, float]:
    """When a node followed the change that brought each pod: a later change of the slice holds it too."""
    times = {}
    for uid, entry in served.items():
        later = (
            c.in_force.ToNanoseconds() / 1e9
            for c in changes
            if c.slice == entry.slice and c.revision >= entry.revision and c.HasField("in_force")
        )
        if (moment := min(later, default=None)) is not None:
            times[uid] = moment
    return times
