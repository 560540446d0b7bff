"""`/kybern/v1/why`, `timeline` and `checklist`: questions that are answered with what the user may read."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from datetime import UTC, datetime
from functools import partial

import msgspec
from aiohttp import web

from kybern import sites
from kybern.api import offload, resources
from kybern.api.errors import bad_request
from kybern.api.kinds.batch import JOBS
from kybern.api.records.routes.checklist import CHECKLIST_PATH, Checklist
from kybern.api.resources import Resource
from kybern.clock import Clock
from kybern.connections import Evidence, PortStates
from kybern.explain.kind_names import find_kind
from kybern.explain.model import MAX_NAMES, Explanation
from kybern.pb.v1 import node_agent_pb2 as pb
from master.apiserver.local_client import LocalClient
from master.explain.cluster_state import LOG_LINES, Connections, Ports, Published, Tail
from master.explain.fetch import fetch_and_explain
from master.health.monitor import HealthMonitor
from master.interface import Handlers, Target, User
from master.rest.explain.connections import gather_evidence, gather_port_states
from master.rest.explain.timeline import TimelineBuilder
from master.rest.http.responses import respond
from master.rest.logs.handler import last_output
from master.rest.streaming.logs import container_ref
from master.rest.streaming.node_client import NodeAgents

WHY = "/kybern/v1/why"
TIMELINE = "/kybern/v1/timeline"

_PARAMETERS = frozenset({"kind", "namespace", "name", "pretty"})
# A program may write without ever ending a line.
_LOG_BYTES = 16 * 1024
# Seconds that a node may take.
_NODE_TIMEOUT = 5.0

ObjectQuery = tuple[Resource, str, str]


class ExplainHandler:
    """Answers the questions about single objects, and the checklist for production."""

    def __init__(
        self, handlers: Handlers, nodes: NodeAgents, clock: Clock, monitor: HealthMonitor | None = None
    ) -> None:
        self._monitor = monitor
        self._handlers = handlers
        self._nodes = nodes
        self._clock = clock
        self._timelines = TimelineBuilder(handlers, nodes, clock)
        self._pages: Mapping[str, Callable[[User, ObjectQuery], Awaitable[object]]] = {
            WHY: self._why_page,
            TIMELINE: self._timeline,
        }

    @property
    def paths(self) -> list[str]:
        """The paths that `handle` answers."""
        return [*self._pages, *([CHECKLIST_PATH] if self._monitor is not None else [])]

    def needs_counts(self, path: str, query: Mapping[str, str]) -> bool:
        """Whether the answer has a site's requests, which only a master's main process knows."""
        return path == WHY and self._subjects(query)[0][0].kind in sites.API_VERSIONS

    async def handle(self, request: web.BaseRequest, user: User, path: str) -> web.Response:
        """Answer a GET. An object is named by the parameters `kind`, `name` and, if it has one, `namespace`."""
        query = request.rel_url.query
        result: object
        if path == CHECKLIST_PATH and self._monitor is not None:
            result = await self._checklist(user, self._monitor)
        elif path == WHY and "names" in query:
            result = [await self._page(path, user, subject) for subject in self._subjects(query)]
        else:
            result = await self._page(path, user, self._parse_query(query))
        return respond(msgspec.json.encode(result), pretty=query.get("pretty", "") in ("1", "true"))

    async def _page(self, path: str, user: User, subject: ObjectQuery) -> object:
        offload.set_tenant(subject[1] or user.name)
        return await self._pages[path](user, subject)

    def _subjects(self, query: Mapping[str, str]) -> list[ObjectQuery]:
        """As `_parse_query`, for a request that may have several `names` in place of `name`."""
        if "names" not in query:
            return [self._parse_query(query)]
        rest = dict(query)
        if len(names := rest.pop("names").split(",")) > MAX_NAMES or "name" in rest:
            raise bad_request(f"the parameter names takes the place of name, and has at most {MAX_NAMES}")
        return [self._parse_query({**rest, "name": name}) for name in names]

    async def _checklist(self, user: User, monitor: HealthMonitor) -> Checklist:
        from master.rest.checklist import facts, points  # noqa: PLC0415 - API workers do without the scheduler until now

        offload.set_tenant(user.name)
        cluster = await facts.gather(self._handlers, monitor, user, self._clock.now())
        return await offload.run_in_worker(lambda: points.evaluate(cluster))

    def _parse_query(self, query: Mapping[str, str]) -> ObjectQuery:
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

    async def why(self, user: User, subject: ObjectQuery) -> Explanation:
        """Explain an object, with what masters and nodes report about it."""
        client, nodes = LocalClient(self._handlers, user), UserNodes(self._handlers, self._nodes, user)
        explain = partial(fetch_and_explain, client, nodes, self._handlers.registry, *subject, now=self._clock.now())
        if self._monitor is None:
            return await explain()
        return await self._monitor.completed(await explain(requests=self._monitor.requests), user)

    async def _why_page(self, user: User, subject: ObjectQuery) -> object:
        return (await self.why(user, subject)).on_the_wire()

    async def _timeline(self, user: User, subject: ObjectQuery) -> object:
        return await self._timelines.timeline(user, *subject)


class UserNodes:
    """Asks the nodes of pods for one user: whoever may read a pod's log may know on which ports it listens."""

    def __init__(self, handlers: Handlers, nodes: NodeAgents, user: User) -> None:
        self._handlers = handlers
        self._nodes = nodes
        self._user = user

    async def tail(self, question: Tail) -> Sequence[str]:
        """The last lines of a container's log."""
        if question.job:
            job, since = (
                Target(JOBS, question.namespace, question.job),
                question.since or datetime.fromtimestamp(0, UTC),
            )
            return await last_output(self._handlers, self._nodes, self._user, job, since, LOG_LINES)
        target = Target(resources.PODS, question.namespace, question.pod, "log")
        location = await self._handlers.locate(self._user, target, question.container, verb="get")
        request = pb.LogsRequest(
            container=container_ref(target, location), previous=question.previous, tail_lines=LOG_LINES
        )
        data = b""
        async with self._nodes.stub(location) as stub:
            async for piece in stub.Logs(request, timeout=_NODE_TIMEOUT):
                data = (data + piece.data)[-_LOG_BYTES:]
        return data.decode(errors="replace").splitlines()[-LOG_LINES:]

    async def connections(self, question: Connections) -> Evidence:
        """What the nodes find at a Service's endpoints. Whoever may read the Service may know that."""
        await self._handlers.get(self._user, Target(resources.SERVICES, question.namespace, question.service))
        return await gather_evidence(self._handlers, self._nodes, question)

    async def published(self, question: Published) -> PortStates:
        """What the nodes say about the published ports of a Service or a pod. Whoever may read that may know it."""
        resource = resources.PODS if question.node else resources.SERVICES
        await self._handlers.get(self._user, Target(resource, question.namespace, question.name))
        return await gather_port_states(self._handlers, self._nodes, question)

    async def ports(self, question: Ports) -> Mapping[int, bool]:
        """The ports that a pod listens on."""
        target = Target(resources.PODS, question.namespace, question.pod, "log")
        location = await self._handlers.locate(self._user, target, question.container, verb="get")
        request = pb.ListeningRequest(namespace=question.namespace, pod=question.pod, pod_uid=location.pod_uid)
        async with self._nodes.stub(location) as stub:
            response = await stub.Listening(request, timeout=_NODE_TIMEOUT)
        return {listener.port: listener.reachable for listener in response.listeners}
