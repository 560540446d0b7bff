"""Authenticates each request and routes it by path and verb."""

from __future__ import annotations

import logging
from collections.abc import Callable, Coroutine, Mapping
from typing import Any

from aiohttp import web
from multidict import MultiMapping

from kybern.api import errors
from kybern.api.errors import StatusError
from kybern.api.resources import PODS, Resource
from kybern.clock import Clock
from master import audit_annotations
from master.apiserver.audit import AuditLog
from master.apiserver.seen import Seen
from master.interface import ANONYMOUS, Handlers, Target, UsageQuestion, User
from master.rest import options, paths
from master.rest.aggregation.passing import Passing
from master.rest.answers import respond, respond_error, warn
from master.rest.audit import exchange_of
from master.rest.documents import ApiDocuments
from master.rest.finishing import finish
from master.rest.flows import Flows
from master.rest.health import Health
from master.rest.identity import Identifier
from master.rest.metrics import Metrics
from master.rest.objects import Call, Objects
from master.rest.pages import Pages
from master.rest.proxies import Proxies
from master.rest.queues import Queues
from master.rest.stories import TIMELINE, WHY, Stories
from master.rest.watches import Watches

log = logging.getLogger(__name__)

Answer = Callable[[Call], Coroutine[Any, Any, web.StreamResponse]]

_COLLECTION_VERBS = {"GET": "list", "HEAD": "list", "POST": "create", "DELETE": "deletecollection"}
_OBJECT_VERBS = {"GET": "get", "HEAD": "get", "PUT": "update", "PATCH": "patch", "DELETE": "delete"}
_SUBRESOURCE_VERBS = {**_OBJECT_VERBS, "POST": "create"}
USAGE = "/kybern/v1/usage"
_USAGE_PARAMETERS = frozenset({"kind", "namespace", "name", "labelSelector", "window"})
_PUBLISHED = {"/openid/v1/jwks": "application/jwk-set+json"}


class Router:
    """The one handler of the HTTP server. `streams` answers the subresources that are not documents."""

    def __init__(
        self,
        handlers: Handlers,
        identifier: Identifier,
        objects: Objects,
        watches: Watches,
        documents: ApiDocuments,
        streams: Mapping[str, Answer],
        proxies: Proxies,
        health: Health,
        stories: Stories,
        audit: AuditLog | None,
        clock: Clock,
        passing: Passing | None = None,
        flows: Flows | None = None,
    ) -> None:
        self._handlers = handlers
        self._identifier = identifier
        self._objects = objects
        self._watches = watches
        self._documents = documents
        self._streams = streams
        self._proxies = proxies
        self._health = health
        self._stories = stories
        self._pages = Pages()
        self._clock = clock
        self._audit = audit
        self._passing = passing
        self._queues = Queues(flows)
        self._metrics = Metrics(self._queues)

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        """Answer a request, whatever happens."""
        started = self._clock.monotonic()
        since = self._clock.now()
        seen = Seen(request.method)
        response: web.StreamResponse | None = None
        try:
            with audit_annotations.collected(seen.annotations):
                response = await self._answer(request, seen)
        finally:
            if self._audit is not None:
                self._audit.write(seen, await exchange_of(request, seen, response, since))
        response = await finish(request, response)
        self._metrics.observe(seen, response.status, self._clock.monotonic() - started)
        return response

    async def _answer(self, request: web.BaseRequest, seen: Seen) -> web.StreamResponse:
        try:
            return await self._dispatch(request, seen)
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

    async def _dispatch(self, request: web.BaseRequest, seen: Seen) -> web.StreamResponse:
        path = paths.parse(request.rel_url.raw_path)
        # Even on public paths, invalid credentials get a 401.
        user = await self._identifier.user(request, seen)
        extension = self._passing.extension(request.rel_url.raw_path) if self._passing is not None else None
        if self._passing is not None and extension is not None:
            if user is ANONYMOUS:
                raise errors.unauthorized()
            await self._passing.permit(request, user, extension, seen)
            return await self._act(seen, self._passing.answer(request, user, extension))
        if isinstance(path, paths.OtherPath):
            return await self._other(request, user, path.path, seen)
        if user is ANONYMOUS:
            raise errors.unauthorized()
        if isinstance(path, paths.ResourcePath):
            return await self._resource(request, user, path, seen)
        if path is None:
            raise errors.no_such_path()
        _only_get(request)
        return self._documents.group(request, path)

    async def _resource(
        self, request: web.BaseRequest, user: User, path: paths.ResourcePath, seen: Seen
    ) -> web.StreamResponse:
        resource = self._handlers.registry.find(path.group, path.version, path.plural)
        if resource is None or (path.namespace and not resource.namespaced):
            raise errors.no_such_path()
        query = request.rel_url.query
        verb = _verb(request.method, resource, path)
        if verb == "list" and "watch" in query and options.boolean(query, "watch"):
            verb = "watch"
        stream = self._stream(resource, path)
        seen.verb, seen.resource, seen.subresource = verb, resource, path.subresource
        seen.namespace, seen.name, seen.dry_run = path.namespace, path.name, query.get("dryRun", "")
        seen.lasting = verb == "watch" or stream is not None
        target = Target(resource, path.namespace, path.name, path.subresource)
        call = Call(request, user, target, query)
        act = stream or (self._watches.watch if verb == "watch" else self._objects.verbs[verb])
        response = await self._act(seen, act(call))
        return warn(response, [resource.deprecation]) if resource.deprecation else response

    async def _act(self, seen: Seen, answer: Coroutine[Any, Any, web.StreamResponse]) -> web.StreamResponse:
        """Answer when the request's turn has come."""
        try:
            async with self._queues.turn(seen):
                self._metrics.begin(seen)
                try:
                    return await answer
                finally:
                    self._metrics.end(seen)
        finally:
            answer.close()

    def _stream(self, resource: Resource, path: paths.ResourcePath) -> Answer | None:
        """The handler of a streaming subresource; None for the others."""
        if path.subresource == "proxy":
            return lambda call: self._proxies.proxy(call, path.rest)
        return self._streams.get(path.subresource) if resource == PODS else None

    async def _other(self, request: web.BaseRequest, user: User, path: str, seen: Seen) -> web.StreamResponse:
        if self._health.answers(path):
            return await self._health.answer(request, path)
        if path == "/version":
            _only_get(request)
            return self._documents.version(request)
        if self._pages.answers(path):
            _only_get(request)
            return self._pages.answer(request, path)
        if user is ANONYMOUS:
            raise errors.unauthorized()
        published = self._identifier.published(path)
        if published is not None:
            await self._handlers.visit(user, "get", path)
            return web.Response(body=published, headers={"Content-Type": _PUBLISHED.get(path, "application/json")})
        if path == "/openapi/v3" or path.startswith("/openapi/v3/"):
            _only_get(request)
            return self._documents.openapi(request, path.removeprefix("/openapi/v3").strip("/"))
        if path == "/openapi/v2":
            _only_get(request)
            return await self._documents.openapi_v2(request)
        if path == "/metrics":
            await self._handlers.visit(user, "get", path)
            return web.Response(body=self._metrics.render(), headers={"Content-Type": Metrics.media_type})
        if path == USAGE:
            _only_get(request)
            return respond(await self._handlers.usage(user, _usage_question(request.rel_url.query)))
        if self._stories.answers(path):
            _only_get(request)
            async with self._queues.turn(seen):
                return await self._stories.answer(request, user, path)
        if path == "/":
            return _root()
        raise errors.no_such_path()


def _verb(method: str, resource: Resource, path: paths.ResourcePath) -> str:
    """The API's verb for a method on a path.

    Raises:
        StatusError: 404 when there is no such path, 405 when nothing of the kind can be done there.
    """
    if path.watch:
        verb = "watch"
        allowed = method == "GET" and verb in resource.verbs
    elif path.subresource:
        found = resource.subresource(path.subresource)
        if found is None or (resource.namespaced and not path.namespace):
            raise errors.no_such_path()
        verb = _SUBRESOURCE_VERBS.get(method, "")
        allowed = verb in found.verbs
    elif path.name:
        if resource.namespaced and not path.namespace:
            raise errors.no_such_path()
        verb = _OBJECT_VERBS.get(method, "")
        allowed = verb in resource.verbs
    else:
        verb = _COLLECTION_VERBS.get(method, "")
        # Only reads can span all namespaces.
        allowed = verb in resource.verbs and (verb == "list" or bool(path.namespace) or not resource.namespaced)
    if not allowed:
        raise errors.method_not_allowed(verb or method, resource.plural, resource.group)
    return verb


def _usage_question(query: MultiMapping[str]) -> UsageQuestion:
    """Parse the query of `/kybern/v1/usage`.

    Raises:
        StatusError: 400 for a parameter that it does not have.
    """
    unknown = sorted(set(query) - _USAGE_PARAMETERS)
    if unknown:
        known = ", ".join(sorted(_USAGE_PARAMETERS))
        raise errors.bad_request(f"unknown parameter {unknown[0][:100]!r}: expected one of {known}")
    return UsageQuestion(
        query.get("kind", ""),
        query.get("namespace", ""),
        query.get("name", ""),
        query.get("labelSelector", ""),
        query.get("window", "1h"),
    )


def _only_get(request: web.BaseRequest) -> None:
    if request.method not in ("GET", "HEAD"):
        message = "the server does not allow this method on the requested resource"
        raise StatusError(405, errors.Reason.METHOD_NOT_ALLOWED, message)


def _root() -> web.Response:
    listed = [
        "/api",
        "/apis",
        "/healthz",
        TIMELINE,
        USAGE,
        WHY,
        "/livez",
        "/metrics",
        "/openapi/v2",
        "/openapi/v3",
        "/readyz",
        "/ui/",
        "/version",
    ]
    return web.json_response({"paths": listed})
