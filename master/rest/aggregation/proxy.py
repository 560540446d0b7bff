"""Recognizes, authorizes and forwards requests for extension API servers."""

from __future__ import annotations

from collections.abc import Mapping
from urllib.parse import unquote

from aiohttp import web

from kybern.api import errors
from kybern.api.resources import Resource
from master.apiserver.request_info import RequestInfo
from master.interface import Handlers, Target, User
from master.rest.aggregation.availability import AvailabilityController, ExtensionServer
from master.rest.aggregation.transport import ExtensionTransport
from master.rest.http import options
from master.rest.http.paths import ResourcePath, parse_aggregated
from master.slow_backends import SlowBackends

# Seconds for an answer that is no watch or stream to begin; the request timeout of Kubernetes.
_RESPONSE_TIMEOUT = 60.0
_VERBS = {"GET": "get", "HEAD": "get", "POST": "create", "PUT": "update", "PATCH": "patch", "DELETE": "delete"}


class AggregationProxy:
    """Lets extension servers answer for their group-versions."""

    def __init__(self, handlers: Handlers, extensions: AvailabilityController, transport: ExtensionTransport) -> None:
        self._handlers = handlers
        self._extensions = extensions
        self._transport = transport
        self._backends = SlowBackends()

    def extension(self, raw_path: str) -> ExtensionServer | None:
        """The extension server for a path; None if it is served locally."""
        if not self._extensions.has_servers or not raw_path.lstrip("/").startswith("apis"):
            return None
        path = parse_aggregated(raw_path)
        return self._extensions.of(path.group, path.version) if path is not None else None

    async def first_checks(self) -> None:
        """Wait briefly for the first answers of new extension servers."""
        await self._extensions.first_checks()

    async def permit(self, request: web.BaseRequest, user: User, extension: ExtensionServer, info: RequestInfo) -> None:
        """Find out what a request is about, and whether its user may do that.

        Raises:
            StatusError: 403 when not authorized; 400, 404 or 405 for an invalid path or method.
        """
        if any(unquote(part) in (".", "..") for part in request.rel_url.raw_path.split("/")):
            # A server that cleans paths would answer about another object than the one that was asked for here.
            raise errors.bad_request("the path of a request may not have the parts . and ..")
        path = parse_aggregated(request.rel_url.raw_path)
        if not isinstance(path, ResourcePath):
            if path is None or request.method not in ("GET", "HEAD"):
                raise errors.no_such_path()
            return
        verb = verb_of(request.method, path, request.rel_url.query)
        target = Target(
            Resource(path.group, path.version, "", path.plural), path.namespace, path.name, path.subresource
        )
        info.long_running = verb == "watch" or "upgrade" in request.headers.get("Connection", "").lower()
        info.verb, info.namespace, info.name = verb, path.namespace, path.name
        # Metrics are labelled by resource, so clients must not be able to invent resource names.
        names = {r["name"] for r in extension.resources or ()}
        if path.plural in names or any(name.startswith(f"{path.plural}/") for name in names):
            info.resource = target.resource
            info.subresource = path.subresource if f"{path.plural}/{path.subresource}" in names else ""
        await self._handlers.permit(user, verb, target)

    async def handle(
        self, request: web.BaseRequest, user: User, extension: ExtensionServer, info: RequestInfo
    ) -> web.StreamResponse:
        """The extension server's answer.

        Raises:
            StatusError: 503 immediately if the server is known to be down; 504 if it takes too long to answer.
        """
        if not extension.checked.is_set():
            await self.first_checks()
        if not extension.available:
            reason, message = extension.state
            raise errors.unavailable(f"the API server behind {extension.name} is not responding: {message or reason}")
        with self._backends.calling(extension.name):
            return await self._transport.forward(
                extension.spec, user, request, None if info.long_running else _RESPONSE_TIMEOUT
            )


def verb_of(method: str, path: ResourcePath, query: Mapping[str, str]) -> str:
    """The verb that roles name for a request.

    Raises:
        StatusError: 405 for a method that is none of the API's.
    """
    verb = _VERBS.get(method)
    if verb is None:
        raise errors.method_not_allowed(method, path.plural, path.group)
    if path.name:
        return verb
    if verb == "get":
        return "watch" if "watch" in query and options.boolean(query, "watch") else "list"
    return "deletecollection" if verb == "delete" else verb
