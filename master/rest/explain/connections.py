"""Asks nodes to connect to the endpoints of a Service, or about its published ports, and collects their answers."""

from __future__ import annotations

import asyncio
import random

import msgspec

from kybern.api import offload, resources
from kybern.api.errors import StatusError
from kybern.api.types import Node
from kybern.api.types.base import decode
from kybern.api.types.ingresses import SERVING, proxy_listens
from kybern.connections import NO_ANSWER, NODE_TIMEOUT, Attempt, Evidence, PortState, PortStates
from kybern.pb.v1 import node_agent_pb2 as pb
from master.apiserver.registry.pod_location import agent_address
from master.auth.users import APISERVER
from master.explain.cluster_state import Connections, Published
from master.interface import Handlers, ListOptions, PodLocation, Target
from master.rest.streaming.node_client import NodeAgents


async def gather_evidence(
    handlers: Handlers, agents: NodeAgents, question: Connections, sample: int | None = None
) -> Evidence:
    """Ask every node that gets visitors, or a random `sample`. One that is not ready gets none.

    Raises:
        StatusError: when the nodes cannot be listed.
    """
    options = ListOptions(labels=SERVING if question.as_proxy else "", resource_version="0")
    asked: dict[str, bytes] = {}
    documents = list((await handlers.list(APISERVER, Target(resources.NODES), options)).items)
    random.shuffle(documents)
    for document in documents:
        if len(asked) == sample:
            break
        await offload.next_item()
        node = decode(document, Node)
        if proxy_listens(node) if question.as_proxy else node.ready:
            asked[node.name] = document
    request = pb.ConnectRequest(namespace=question.namespace, service=question.service, as_proxy=question.as_proxy)
    answers = await asyncio.gather(*(_ask(agents, name, document, request) for name, document in asked.items()))
    by_node = dict(sorted(zip(asked, answers, strict=True), key=lambda pair: pair[0]))
    answered = {name: answer for name, answer in by_node.items() if not isinstance(answer, str)}
    return Evidence(
        tuple(
            Attempt(name, each.port_name, each.address, each.port, each.error, tuple(each.policies))
            for name, answer in answered.items()
            for each in answer.attempts
        ),
        {name: frozenset(answer.ports) for name, answer in answered.items()},
        {name: answer for name, answer in by_node.items() if isinstance(answer, str)},
        proxy_is_pod=not any(answer.by_cni for answer in answered.values()),
        dead_proxies={name: answer.proxy_error for name, answer in answered.items() if answer.proxy_error},
    )


async def _ask(agents: NodeAgents, name: str, node: bytes, request: pb.ConnectRequest) -> pb.ConnectResponse | str:
    """A node's answer, or why there is none."""
    try:
        location = PodLocation(name, agent_address(msgspec.json.decode(node)), "", "")
        async with asyncio.timeout(NODE_TIMEOUT), agents.stub(location) as stub:
            return await stub.Connect(request)
    except (StatusError, TimeoutError):
        return NO_ANSWER


async def gather_port_states(handlers: Handlers, agents: NodeAgents, question: Published) -> PortStates:
    """Ask every ready node, or the one that the question names. One that does not answer is left out.

    Raises:
        StatusError: when the nodes cannot be listed.
    """
    ports = (pb.PublishedPort(protocol=p.protocol, port=p.port, addresses=p.addresses) for p in question.ports)
    request = pb.PublishedRequest(namespace=question.namespace, ports=ports)

    async def ask(document: bytes) -> list[PortState]:
        node = decode(document, Node)
        if not node.ready or question.node not in ("", node.name):
            return []
        try:
            location = PodLocation(node.name, agent_address(msgspec.json.decode(document)), "", "")
            async with asyncio.timeout(NODE_TIMEOUT), agents.stub(location) as stub:
                states = (await stub.Published(request)).states
        except (StatusError, TimeoutError):
            return []
        return [PortState(node.name, s.protocol, s.port, s.in_use, s.opening_command, s.has_rule) for s in states]

    listing = await handlers.list(APISERVER, Target(resources.NODES), ListOptions(resource_version="0"))
    return PortStates(tuple(state for states in await asyncio.gather(*map(ask, listing.items)) for state in states))
