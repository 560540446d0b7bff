"""Authenticates each request and routes it by path and verb."""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Coroutine, Mapping
from contextlib import AsyncExitStack, ExitStack
from typing import Any

from aiohttp import web

from kybern import findings
from kybern.api import errors
from kybern.api.errors import StatusError
from kybern.api.kinds.metrics import NODE_METRICS
from kybern.api.resources import LEASES, PODS, Resource
from kybern.clock import Clock
from master import audit_annotations
from master.apiserver.audit import AuditLog
from master.apiserver.crd_handler import CrdHandler
from master.apiserver.flowcontrol.fair_queuing import FairQueues
from master.apiserver.request_info import RequestInfo
from master.interface import ANONYMOUS, Handlers, Target, User
from master.rest.aggregation.availability import ExtensionServer
from master.rest.aggregation.proxy import AggregationProxy
from master.rest.audit import exchange_of
from master.rest.authentication import RequestAuthenticator
from master.rest.cluster_headers import ClusterHeaders, refuse_old_client
from master.rest.dashboard import Dashboard
from master.rest.discovery import DiscoveryHandler
from master.rest.forwarding import FORWARDED_USER, MAIN, Processes
from master.rest.health import Health
from master.rest.http import options, paths
from master.rest.http.response_encoding import finish
from master.rest.http.responses import respond_error, warn
from master.rest.http.uploads import Uploads
from master.rest.metrics import Metrics
from master.rest.objects import ObjectHandler, ResourceRequest
from master.rest.routes import READ, Route, find
from master.rest.streaming.proxy import ProxyHandler
from master.rest.watches import WatchHandler

log = logging.getLogger(__name__)

RequestHandler = Callable[[ResourceRequest], Coroutine[Any, Any, web.StreamResponse]]

_COLLECTION_VERBS = {"GET": "list", "HEAD": "list", "POST": "create", "DELETE": "deletecollection"}
_OBJECT_VERBS = {"GET": "get", "HEAD": "get", "PUT": "update", "PATCH": "patch", "DELETE": "delete"}
_SUBRESOURCE_VERBS = {**_OBJECT_VERBS, "POST": "create"}
_PUBLISHED = {"/openid/v1/jwks": "application/jwk-set+json"}


class Router:
    """The one handler of the HTTP server.

    `streams` answers the subresources that are not documents, and `routes` the paths that are no resources.
    """

    def __init__(
        self,
        handlers: Handlers,
        authenticator: RequestAuthenticator,
        *,
        objects: ObjectHandler,
        watches: WatchHandler,
        documents: DiscoveryHandler,
        streams: Mapping[str, RequestHandler],
        proxies: ProxyHandler,
        routes: Mapping[str, Route],
        health: Health,
        audit: AuditLog | None,
        clock: Clock,
        aggregation: AggregationProxy | None,
        queues: FairQueues,
        metrics: Metrics,
        definitions: CrdHandler | None,
        processes: Processes | None,
        cluster_headers: ClusterHeaders,
    ) -> None:
        self._handlers = handlers
        self._authenticator = authenticator
        self._objects = objects
        self._watches = watches
        self._discovery = documents
        self._streams = streams
        self._proxies = proxies
        self._routes = routes
        self._health = health
        self._audit = audit
        self._clock = clock
        self._aggregation = aggregation
        self._queues = queues
        self._metrics = metrics
        self._definitions = definitions
        self._main = processes if processes is not None and processes.own != MAIN else None
        self._cluster_headers = cluster_headers
        self._dashboard = Dashboard()
        self._uploads = Uploads()

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        """Answer a request, whatever happens."""
        started = self._clock.monotonic()
        since = self._clock.now()
        info = RequestInfo(request.method)
        if FORWARDED_USER in request:
            # The process that has the client's connection records it.
            return await self._respond(request, info)
        response: web.StreamResponse | None = None
        try:
            with audit_annotations.collected(info.annotations):
                response = await self._respond(request, info)
        finally:
            if self._audit is not None:
                self._audit.write(info, await exchange_of(request, info, response, since))
        self._cluster_headers.add(request, response, info.user)
        response = await finish(request, response)
        self._metrics.observe(info, response.status, self._clock.monotonic() - started)
        return response

    async def _respond(self, request: web.BaseRequest, info: RequestInfo) -> web.StreamResponse:
        try:
            with ExitStack() as lifetime:
                response = await self._dispatch(request, info, lifetime)
            notice = info.user.notice
            return warn(response, [notice]) if notice and not response.prepared else response
        except StatusError as error:
            return respond_error(error)
        except web.HTTPRequestEntityTooLarge:
            response = respond_error(errors.too_large("the body of the request is larger than 3 MiB"))
            response.force_close()
            return response
        except ConnectionError:
            # The client is gone; there is nobody to answer.
            raise
        except Exception:
            log.exception("%s %s failed", request.method, request.path)
            if request.writer.output_size > 0:
                raise ConnectionResetError("the response had already started") from None
            return respond_error(errors.internal("the request could not be handled; the server's log says why"))

    async def _dispatch(self, request: web.BaseRequest, info: RequestInfo, lifetime: ExitStack) -> web.StreamResponse:
        refuse_old_client(request)
        path = paths.parse(request.rel_url.raw_path)
        if not self._health.ready() and not self._needs_no_cache(path):
            raise errors.not_synced("it is starting, or has lost the store")
        # Even on public paths, invalid credentials get a 401.
        user = await self._authenticator.user(request, info, lifetime)
        if user is not ANONYMOUS and self._extension(request) is None:
            await self._catch_up(request, path)
        extension = self._extension(request)
        if self._aggregation is not None and extension is not None:
            if user is ANONYMOUS:
                raise errors.unauthorized()
            await self._aggregation.permit(request, user, extension, info)
            return await self._run_with_seat(info, self._aggregation.handle(request, user, extension, info))
        if isinstance(path, paths.OtherPath):
            return await self._other(request, user, path.path, info)
        if user is ANONYMOUS:
            raise errors.unauthorized()
        if isinstance(path, paths.ResourcePath):
            return await self._resource(request, user, path, info)
        if path is None:
            raise errors.no_such_path()
        _require_method(request)
        return self._discovery.group(request, path)

    def _needs_no_cache(self, path: paths.Path | None) -> bool:
        """Whether a server that is not ready answers a path. Once it has started, elections and heartbeats go on."""
        started = self._definitions is not None and self._definitions.ready
        if isinstance(path, paths.OtherPath):
            static = self._health.serves(path.path) or self._dashboard.serves(path.path) or path.path == "/version"
            # The findings say why it is not ready.
            return static or path.path == findings.PATH or (started and path.path == "/metrics")
        return started and isinstance(path, paths.ResourcePath) and path.group == LEASES.group

    def _extension(self, request: web.BaseRequest) -> ExtensionServer | None:
        return self._aggregation.extension(request.rel_url.raw_path) if self._aggregation is not None else None

    async def _catch_up(self, request: web.BaseRequest, path: paths.Path | None) -> None:
        """Learn of the definitions and APIServices that the answer depends on; another master may have stored them."""
        if self._definitions is None:
            return
        if isinstance(path, paths.ResourcePath):
            cached = request.method == "GET" and bool(request.rel_url.query.get("resourceVersion"))
            await self._definitions.resolve(path.group, path.version, path.plural, cached=cached)
        elif not isinstance(path, paths.OtherPath) or path.path.startswith("/openapi/"):
            await self._definitions.catch_up(path.group if isinstance(path, paths.GroupPath) else "")
            if self._aggregation is not None:
                await self._aggregation.first_checks()

    async def _resource(
        self, request: web.BaseRequest, user: User, path: paths.ResourcePath, info: RequestInfo
    ) -> web.StreamResponse:
        resource = self._handlers.registry.find(path.group, path.version, path.plural)
        if resource is None or (path.namespace and not resource.namespaced):
            raise errors.no_such_path()
        if not resource.deprecation:
            return await self._verb_on(resource, request, user, path, info)
        try:
            response = await self._verb_on(resource, request, user, path, info)
        except StatusError as error:
            response = respond_error(error)
        return warn(response, [resource.deprecation])

    async def _verb_on(
        self, resource: Resource, request: web.BaseRequest, user: User, path: paths.ResourcePath, info: RequestInfo
    ) -> web.StreamResponse:
        query = request.rel_url.query
        verb = _verb(request.method, resource, path)
        if verb == "list" and "watch" in query and options.boolean(query, "watch"):
            verb = "watch"
        stream = self._stream(resource, path)
        info.verb, info.resource, info.subresource = verb, resource, path.subresource
        target = Target(resource, path.namespace, path.name, path.subresource)
        info.namespace, info.name, info.dry_run = target.request_namespace(verb), path.name, query.get("dryRun", "")
        info.long_running = verb == "watch" or stream is not None
        call = ResourceRequest(request, user, target, query)
        if self._main is not None and resource.group == NODE_METRICS.group and verb in ("get", "list"):
            return await self._main.forward(request, user)
        act = stream or (self._watches.watch if verb == "watch" else self._objects.verbs[verb])
        try:
            async with self._uploads.received(request, info):
                return await self._run_with_seat(info, act(call))
        except StatusError as error:
            return warn(respond_error(error), call.warnings)

    async def _run_with_seat(
        self, info: RequestInfo, answer: Coroutine[Any, Any, web.StreamResponse]
    ) -> web.StreamResponse:
        """Answer when the request's turn has come."""
        try:
            async with self._queues.turn(info):
                self._metrics.begin(info)
                try:
                    return await answer
                finally:
                    self._metrics.end(info)
        finally:
            answer.close()

    def _stream(self, resource: Resource, path: paths.ResourcePath) -> RequestHandler | None:
        """The handler of a streaming subresource; None for the others."""
        if path.subresource == "proxy":
            return lambda call: self._proxies.proxy(call, path.rest)
        return self._streams.get(path.subresource) if resource == PODS else None

    async def _other(self, request: web.BaseRequest, user: User, path: str, info: RequestInfo) -> web.StreamResponse:
        if self._health.serves(path):
            return await self._health.handle(request, path)
        if path == "/version":
            _require_method(request)
            return self._discovery.version(request)
        if self._dashboard.serves(path):
            _require_method(request)
            return self._dashboard.handle(request, path)
        if (published := self._authenticator.published(path)) is not None:
            return await self._issuer(user, path, published)
        if user is ANONYMOUS:
            raise errors.unauthorized()
        if (route := find(self._routes, path)) is None:
            raise errors.no_such_path()
        return await self._follow(route, request, path, info)

    async def _follow(self, route: Route, request: web.BaseRequest, path: str, info: RequestInfo) -> web.StreamResponse:
        if route.methods is not None:
            _require_method(request, route.methods)
        if route.verb:
            await self._handlers.visit(info.user, route.verb, path)
        if self._main is not None and route.on_main(request):
            return await self._main.forward(request, info.user)
        async with AsyncExitStack() as limits:
            if route.has_body:
                await limits.enter_async_context(self._uploads.received(request, info))
            if route.queued:
                await limits.enter_async_context(self._queues.turn(info))
            return await route.answer(request, info)

    async def _issuer(self, user: User, path: str, published: bytes) -> web.Response:
        """The issuer's discovery document or keys. A binding can open them to those who verify tokens anonymously."""
        try:
            await self._handlers.visit(user, "get", path)
        except StatusError as error:
            if user is ANONYMOUS and error.code == 403:
                raise errors.unauthorized() from None
            raise
        return web.Response(body=published, headers={"Content-Type": _PUBLISHED.get(path, "application/json")})


def _verb(method: str, resource: Resource, path: paths.ResourcePath) -> str:
    """The API's verb for a method on a path.

    Raises:
        StatusError: 404 when there is no such path, 405 when nothing of the kind can be done there.
    """
    if path.watch:
        verb = "watch"
        allowed = method == "GET" and verb in resource.verbs
    elif path.subresource:
        subresource = resource.subresource(path.subresource)
        if subresource is None or (resource.namespaced and not path.namespace):
            raise errors.no_such_path()
        verb = _SUBRESOURCE_VERBS.get(method, "")
        allowed = subresource.takes(verb) and (verb != "" or method == "OPTIONS")
    elif path.name:
        if resource.namespaced and not path.namespace:
            raise errors.no_such_path()
        verb = _OBJECT_VERBS.get(method, "")
        allowed = verb in resource.verbs
    else:
        verb = _COLLECTION_VERBS.get(method, "")
        # Only reads can span all namespaces.
        # A definition that is being deleted refuses new objects once their names are known.
        served = verb in resource.verbs or (verb == "create" and bool(resource.defined_by))
        allowed = served and (verb == "list" or bool(path.namespace) or not resource.namespaced)
    if not allowed:
        raise errors.method_not_allowed(verb or method, resource.plural, resource.group)
    return verb


def _require_method(request: web.BaseRequest, methods: Collection[str] = READ) -> None:
    if request.method not in methods:
        message = "the server does not allow this method on the requested resource"
        raise StatusError(405, errors.Reason.METHOD_NOT_ALLOWED, message)
