"""`/kybern/v1/why` and `/kybern/v1/timeline`: questions about single objects, answered with what the user may read."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence

import msgspec
from aiohttp import web

from kybern.api import resources
from kybern.api.errors import bad_request
from kybern.api.resources import Resource
from kybern.clock import Clock
from kybern.explain.gathering import explained
from kybern.explain.naming import find_kind
from kybern.explain.world import LOG_LINES, Ports, Tail
from kybern.pb.v1 import node_agent_pb2 as pb
from master.apiserver.local_client import LocalClient
from master.interface import Handlers, Target, User
from master.rest.answers import respond
from master.rest.histories import Histories
from master.rest.logs import container_ref
from master.rest.nodes import NodeAgents

WHY = "/kybern/v1/why"
TIMELINE = "/kybern/v1/timeline"

_PARAMETERS = frozenset({"kind", "namespace", "name", "pretty"})
# A program may write without ever ending a line.
_LOG_BYTES = 16 * 1024
# Seconds that a node may take.
_PATIENCE = 5.0

Asked = tuple[Resource, str, str]


class Stories:
    """Answers the questions about single objects."""

    def __init__(self, handlers: Handlers, nodes: NodeAgents, clock: Clock) -> None:
        self._handlers = handlers
        self._nodes = nodes
        self._clock = clock
        self._histories = Histories(handlers, nodes, clock)
        self._pages: Mapping[str, Callable[[User, Asked], Awaitable[object]]] = {
            WHY: self._why,
            TIMELINE: self._timeline,
        }

    def answers(self, path: str) -> bool:
        """Whether a path is one of these."""
        return path in self._pages

    async def answer(self, request: web.BaseRequest, user: User, path: str) -> web.Response:
        """GET with the parameters `kind`, `name` and, for kinds that have one, `namespace`."""
        query = request.rel_url.query
        asked = self._asked(query)
        found = await self._pages[path](user, asked)
        return respond(msgspec.json.encode(found), pretty=query.get("pretty", "") in ("1", "true"))

    def _asked(self, query: Mapping[str, str]) -> Asked:
        """The object that a request is about.

        Raises:
            StatusError: 400 naming the parameter.
        """
        if unknown := sorted(set(query) - _PARAMETERS):
            raise bad_request(f"unknown parameter {unknown[0][:100]!r}: expected kind, namespace and name")
        for name in ("kind", "name"):
            if not query.get(name):
                raise bad_request(f"the parameter {name} is missing: ask with ?kind=KIND&namespace=NAMESPACE&name=NAME")
        resource = find_kind(query["kind"], self._handlers.registry)
        namespace = (query.get("namespace") or "default") if resource.namespaced else ""
        return resource, namespace, query["name"]

    async def _why(self, user: User, asked: Asked) -> object:
        client, nodes = LocalClient(self._handlers, user), _Nodes(self._handlers, self._nodes, user)
        return await explained(client, nodes, self._handlers.registry, *asked, now=self._clock.now())

    async def _timeline(self, user: User, asked: Asked) -> object:
        return await self._histories.timeline(user, *asked)


class _Nodes:
    """Asks the nodes of pods for one user: whoever may read a pod's log may know on which ports it listens."""

    def __init__(self, handlers: Handlers, nodes: NodeAgents, user: User) -> None:
        self._handlers = handlers
        self._nodes = nodes
        self._user = user

    async def tail(self, question: Tail) -> Sequence[str]:
        """The last lines of a container's log."""
        target = Target(resources.PODS, question.namespace, question.pod, "log")
        location = await self._handlers.locate(self._user, target, question.container, verb="get")
        wanted = pb.LogsRequest(
            container=container_ref(target, location), previous=question.previous, tail_lines=LOG_LINES
        )
        data = b""
        async with self._nodes.stub(location) as stub:
            async for piece in stub.Logs(wanted, timeout=_PATIENCE):
                data = (data + piece.data)[-_LOG_BYTES:]
        return data.decode(errors="replace").splitlines()[-LOG_LINES:]

    async def ports(self, question: Ports) -> Mapping[int, bool]:
        """The ports that a pod listens on."""
        target = Target(resources.PODS, question.namespace, question.pod, "log")
        location = await self._handlers.locate(self._user, target, question.container, verb="get")
        wanted = pb.ListeningRequest(namespace=question.namespace, pod=question.pod, pod_uid=location.pod_uid)
        async with self._nodes.stub(location) as stub:
            answer = await stub.Listening(wanted, timeout=_PATIENCE)
        return {listener.port: listener.reachable for listener in answer.listeners}
