"""Tracks extension API servers, their availability and their resources.

Follows APIServices, asks each server that one names for its resources, and writes the condition `Available`.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import hashlib
import logging
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import aiohttp
import msgspec

from kybern import reasons
from kybern.api.errors import Reason, StatusError, no_such_path
from kybern.api.helpers.conditions import with_document
from kybern.api.kinds.apiregistration import API_SERVICES, AVAILABLE
from kybern.api.reporting import brief
from kybern.api.resources import ENDPOINT_SLICES, ENDPOINTS, SERVICES, Resource
from kybern.api.wellknown import LABEL_SERVICE_NAME
from kybern.backoff import Backoff
from kybern.client.interface import Client
from kybern.clock import Clock, rfc3339
from kybern.document import Document
from kybern.findings import Finding, Next, Ref
from kybern.problems import problems
from kybern.tasks import spawn_supervised
from master.apiserver.registry.service_endpoints import custom_slices, ready
from master.auth.users import AUTHENTICATED
from master.interface import SYSTEM_MASTERS, User
from master.rest.aggregation.transport import ExtensionTransport
from master.storage.entry import Entry
from master.storage.lookup import Lookup

log = logging.getLogger(__name__)


# The user for discovery requests to extension servers.
_AGGREGATOR_USER = User("system:kube-aggregator", (SYSTEM_MASTERS, AUTHENTICATED))
_RESPONSE_TIMEOUT = 5.0
# How often a server that answers is asked again.
_INTERVAL = 30.0
# How long discovery waits for the first check of a new server, in seconds.
_FIRST_CHECK_TIMEOUT = 2.0

PASSED = ("Passed", "all checks passed")


class _ApiResource(msgspec.Struct, rename="camel"):
    """The types that clients expect: one wrong value would make the discovery of all groups undecodable."""

    name: str = ""
    singular_name: str | None = None
    namespaced: bool | None = None
    group: str | None = None
    version: str | None = None
    kind: str = ""
    verbs: list[str] | None = None
    short_names: list[str] | None = None
    categories: list[str] | None = None


@dataclass(slots=True)
class ExtensionServer:
    """The state of the server behind one group-version."""

    name: str
    uid: str
    spec: Mapping[str, Any]
    # The resources from its last successful discovery; None before the first.
    resources: list[Document] | None = None
    # Hash and bytes of its OpenAPI document.
    openapi: tuple[str, bytes] | None = None
    # Reason and message of the condition.
    state: tuple[str, str] = ("", "")
    changed: asyncio.Event = field(default_factory=asyncio.Event)
    # Set after the first check, or when that has taken too long to wait for.
    checked: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def group_version(self) -> tuple[str, str]:
        """Group and version."""
        return self.spec.get("group", ""), self.spec["version"]

    @property
    def available(self) -> bool:
        """Whether it answers."""
        return self.state == PASSED

    @property
    def service(self) -> tuple[str, str]:
        """Namespace and name of its Service."""
        return self.spec["service"]["namespace"], self.spec["service"]["name"]

    @property
    def stored(self) -> list[Resource]:
        """The resources whose objects are deleted with their namespace, as far as they are known."""
        return [
            Resource(*self.group_version, entry.get("kind", ""), entry["name"])
            for entry in self.resources or ()
            if entry.get("namespaced")
            and "/" not in entry["name"]
            and {"list", "delete"} <= set(entry.get("verbs") or ())
        ]

    @property
    def may_store(self) -> bool:
        """Whether it may have objects in a namespace, whose deletion then waits for it."""
        if self.resources is None:
            return not self.spec.get("group", "").endswith("metrics.k8s.io")
        return bool(self.stored)


class AvailabilityController:
    """The extension servers of a cluster, as one API server sees them. Run it in a task.

    `own` says whether this server can serve a group-version too. It does so while the extension server is down, so a
    broken metrics-server does not take metrics away.
    """

    def __init__(
        self,
        lookup: Lookup,
        transport: ExtensionTransport,
        client: Client,
        clock: Clock,
        own: Callable[[str, str], bool] = lambda group, version: False,
    ) -> None:
        self._serves_locally = own
        self._lookup = lookup
        self._transport = transport
        self._client = client
        self._clock = clock
        self._servers: dict[tuple[str, str], ExtensionServer] = {}
        self._changed = asyncio.Event()
        # Incremented whenever discovery or OpenAPI changes.
        self.generation = 0
        lookup.follow(API_SERVICES, self._on_api_service)
        for resource in (SERVICES, ENDPOINTS):
            lookup.follow(resource, self._on_service)
        lookup.follow(ENDPOINT_SLICES, self._on_slice)

    def of(self, group: str, version: str) -> ExtensionServer | None:
        """The extension server that answers for a group-version; None when this server does."""
        server = self._servers.get((group, version))
        return server if server is not None and self._is_in_use(server) else None

    def _is_in_use(self, extension: ExtensionServer) -> bool:
        return extension.available or not self._serves_locally(*extension.group_version)

    @property
    def has_servers(self) -> bool:
        """Whether there are any."""
        return bool(self._servers)

    def all(self) -> list[ExtensionServer]:
        """All that answer for their group-versions."""
        return [e for e in self._servers.values() if self._is_in_use(e)]

    async def first_checks(self) -> None:
        """Give new servers a moment to answer, so that discovery after a start does not lack what works."""
        unchecked = [e for e in self._servers.values() if not e.checked.is_set()]
        if not unchecked:
            return
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_FIRST_CHECK_TIMEOUT):
                for extension in unchecked:
                    await extension.checked.wait()
        for extension in unchecked:
            extension.checked.set()

    def _on_api_service(self, old: Entry | None, new: Entry | None) -> None:
        changed = new or old
        if changed is None:
            return
        document = changed.document()
        spec = document.get("spec") or {}
        where = spec.get("group", ""), spec.get("version", "")
        server = self._servers.get(where)
        if new is None or not spec.get("service"):
            if server is None:
                return
            del self._servers[where]
        else:
            if server is not None and (server.uid, server.spec) == (document["metadata"]["uid"], spec):
                return
            self._servers[where] = ExtensionServer(new.name, document["metadata"]["uid"], spec)
        if server is not None:
            server.changed.set()
        self.generation += 1
        self._changed.set()

    def _on_service(self, old: Entry | None, new: Entry | None) -> None:
        changed = new or old
        for extension in self._servers.values():
            if changed is not None and extension.service == (changed.namespace, changed.name):
                extension.changed.set()

    def _on_slice(self, old: Entry | None, new: Entry | None) -> None:
        for extension in self._servers.values():
            if any(e and extension.service == (e.namespace, e.labels.get(LABEL_SERVICE_NAME)) for e in (old, new)):
                extension.changed.set()

    async def run(self) -> None:
        """Monitor every extension server until cancelled."""
        tasks: dict[str, tuple[ExtensionServer, asyncio.Task[None]]] = {}
        try:
            while True:
                self._changed.clear()
                present = {e.name: e for e in self._servers.values()}
                for name, (extension, task) in list(tasks.items()):
                    if present.get(name) is not extension:
                        task.cancel()
                        del tasks[name]
                for name, extension in present.items():
                    if name not in tasks:
                        task = spawn_supervised(functools.partial(self._monitor, extension), name=f"extension-{name}")
                        tasks[name] = extension, task
                await self._changed.wait()
        finally:
            for _, task in tasks.values():
                task.cancel()
            await asyncio.gather(*(task for _, task in tasks.values()), return_exceptions=True)

    async def _monitor(self, extension: ExtensionServer) -> None:
        with problems().scope():
            await self._keep_checking(extension)

    async def _keep_checking(self, extension: ExtensionServer) -> None:
        backoff = Backoff(base=0.5, cap=10.0)
        while True:
            extension.changed.clear()
            try:
                await self._check(extension)
                extension.checked.set()
                await self._update_condition(extension)
            except StatusError as error:
                log.info("cannot write the condition of %s: %s", extension.name, error)
            except Exception:
                # One server's bad response must not stop the checks of the others.
                log.exception("the availability check of %s failed", extension.name)
            _report(extension)
            if extension.available:
                backoff.reset()
            wait = _INTERVAL if extension.available else backoff.next()
            try:
                async with asyncio.timeout(wait):
                    await extension.changed.wait()
            except TimeoutError:
                continue

    async def _check(self, extension: ExtensionServer) -> None:
        """Find out whether a server answers, and what it serves."""
        before = extension.available, extension.resources, extension.openapi
        state = self._missing(extension)
        if state is None:
            group, version = extension.group_version
            path = f"/apis/{group}/{version}"
            try:
                listed = msgspec.json.decode(await self._request(extension, path))
                entries = listed["resources"] if isinstance(listed, dict) else None
                named = [r for r in entries or () if isinstance(r, dict) and r.get("name")]
                msgspec.convert(named, list[_ApiResource])
                extension.resources = named
                extension.openapi = await self._fetch_openapi(extension, path.strip("/"))
                state = PASSED
            except (StatusError, msgspec.DecodeError, UnicodeDecodeError, KeyError, TypeError, RecursionError) as error:
                host = ".".join(reversed(extension.service))
                why = f"failing or missing response from https://{host}.svc{path}: {error}"
                state = ("FailedDiscoveryCheck", why)
        if extension.state != state:
            log.info("%s: %s (%s)", extension.name, *state)
        extension.state = state
        if before != (extension.available, extension.resources, extension.openapi):
            self.generation += 1

    def _missing(self, extension: ExtensionServer) -> tuple[str, str] | None:
        """Why the server cannot be contacted yet, in Kubernetes' wording."""
        namespace, name = extension.service
        service = self._lookup.cached(SERVICES, namespace, name)
        if service is None:
            return "ServiceNotFound", f'service/{name} in "{namespace}" is not present'
        endpoints = self._lookup.cached(ENDPOINTS, namespace, name)
        port = extension.spec["service"].get("port") or 443
        slices = custom_slices(self._lookup, namespace, name)
        return unavailable_reason(
            namespace, name, port, service.document(), endpoints.document() if endpoints else None, slices
        )

    async def _fetch_openapi(self, extension: ExtensionServer, path: str) -> tuple[str, bytes] | None:
        """The OpenAPI document of the group-version; None from servers that have none."""
        try:
            index = msgspec.json.decode(await self._request(extension, "/openapi/v3"))
            where = str(index["paths"][path]["serverRelativeURL"])
            cached = extension.openapi
            if cached is not None and "hash=" in where and where.endswith(f"hash={cached[0]}"):
                return cached
            document = await self._request(extension, where)
            msgspec.json.decode(document, type=dict)
        except (StatusError, msgspec.DecodeError, UnicodeDecodeError, KeyError, TypeError):
            return None
        digest = where.partition("hash=")[2]
        return digest if digest.isalnum() else hashlib.sha256(document).hexdigest().upper(), document

    async def get(self, user: User, path: str) -> bytes:
        """The answer to a GET of a path below `/apis/GROUP/VERSION`, in a user's name.

        Raises:
            StatusError: 404 when no extension server answers for it; another one when that fails.
        """
        return await self._request(self._server_for(path), path, user)

    async def delete(self, user: User, path: str) -> None:
        """Send a DELETE for a path below `/apis/GROUP/VERSION` on behalf of a user."""
        await self._request(self._server_for(path), path, user, "DELETE")

    def _server_for(self, path: str) -> ExtensionServer:
        _, _, group, version, *_ = [*path.split("/"), "", "", ""]
        extension = self.of(group, version)
        if extension is None:
            raise no_such_path()
        return extension

    async def _request(
        self, extension: ExtensionServer, path: str, user: User = _AGGREGATOR_USER, method: str = "GET"
    ) -> bytes:
        try:
            async with asyncio.timeout(_RESPONSE_TIMEOUT):
                return await self._transport.request(extension.spec, user, path, method)
        except TimeoutError:
            text = f"no answer within {_RESPONSE_TIMEOUT:g} s"
            raise StatusError(504, Reason.TIMEOUT, text) from None
        except (aiohttp.ClientError, OSError, EOFError) as error:
            raise StatusError(503, Reason.SERVICE_UNAVAILABLE, str(error)) from None

    async def _update_condition(self, extension: ExtensionServer) -> None:
        """Write the condition when it is not what is stored."""
        entry = self._lookup.cached(API_SERVICES, "", extension.name)
        if entry is None:
            return
        conditions = (entry.document().get("status") or {}).get("conditions") or []
        old: Mapping[str, Any] = next((c for c in conditions if c.get("type") == AVAILABLE), {})
        reason, message = extension.state
        status = "True" if extension.available else "False"
        if (old.get("status"), old.get("reason"), old.get("message")) == (status, reason, message):
            return
        condition = {"type": AVAILABLE, "status": status, "reason": reason, "message": message}
        conditions = with_document(conditions, condition, rfc3339(self._clock.now()))
        patch = {"metadata": {"uid": extension.uid}, "status": {"conditions": conditions}}
        try:
            await self._client.patch(API_SERVICES, extension.name, patch, subresource="status")
        except StatusError as error:
            if error.reason not in (Reason.NOT_FOUND, Reason.CONFLICT):
                raise


def unavailable_reason(
    namespace: str,
    name: str,
    port: int,
    service: Mapping[str, Any],
    endpoints: Mapping[str, Any] | None,
    slices: Sequence[Document],
) -> tuple[str, str] | None:
    """The reason and message for an unreachable Service; None if it has endpoints."""
    ports = (service.get("spec") or {}).get("ports") or ()
    chosen = next((p for p in ports if p.get("port") == port), None)
    if chosen is None:
        return "ServicePortError", f'service/{name} in "{namespace}" is not listening on port {port}'
    if endpoints is None and not slices:
        return "EndpointsNotFound", f'cannot find endpoints for service/{name} in "{namespace}"'
    port_name = chosen.get("name", "")
    if ready(endpoints or {}, slices, port_name):
        return None
    text = f'endpoints for service/{name} in "{namespace}" have no addresses with port name "{port_name}"'
    return "MissingEndpoints", text


def _report(extension: ExtensionServer) -> None:
    about, (namespace, service) = Ref("APIService", extension.name), extension.service
    if extension.available:
        problems().resolve(reasons.EXTENSION_UNAVAILABLE, about)
        return
    why = brief(extension.state[1] or "its check fails")
    holds = ", which also keeps namespaces from being deleted" if extension.may_store else ""
    cause = f"The API {extension.name} is not served{holds}: {why}."
    step = Next("Repair its server, or delete the APIService", f"kybern why service/{service} -n {namespace}")
    if extension.state[0] == "ServiceNotFound":
        text = "Install its add-on again. If that is gone for good, delete what it has left"
        step = Next(text, f"kubectl delete apiservice/{extension.name}")
    problems().report(Finding(reasons.EXTENSION_UNAVAILABLE, cause, step, about), after=30.0)
