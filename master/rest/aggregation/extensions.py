"""Tracks extension API servers, their availability and their resources.

Follows APIServices, asks each server that one names for its resources, and writes the condition `Available`.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

import aiohttp
import msgspec

from kybern.api.errors import Reason, StatusError, no_such_path
from kybern.api.kinds.registration import API_SERVICES, AVAILABLE
from kybern.api.resources import ENDPOINTS, SERVICES
from kybern.backoff import Backoff
from kybern.client.interface import Client
from kybern.clock import Clock, rfc3339
from master.auth.users import AUTHENTICATED
from master.interface import SYSTEM_MASTERS, User
from master.rest.aggregation.reaching import Way
from master.storage.entry import Entry
from master.storage.lookup import Lookup

log = logging.getLogger(__name__)

# The user for discovery requests to extension servers.
_ASKING = User("system:kube-aggregator", (SYSTEM_MASTERS, AUTHENTICATED))
_ANSWER_SECONDS = 5.0
# How often a server that answers is asked again.
_INTERVAL = 30.0

Document = dict[str, Any]
PASSED = ("Passed", "all checks passed")


@dataclass(slots=True)
class Extension:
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


class Extensions:
    """The extension servers of a cluster, as one API server sees them. Run it in a task.

    `own` says whether this server can serve a group-version too. It does so while the extension server is down, so a
    broken metrics-server does not take metrics away.
    """

    def __init__(
        self,
        lookup: Lookup,
        way: Way,
        client: Client,
        clock: Clock,
        own: Callable[[str, str], bool] = lambda group, version: False,
    ) -> None:
        self._own = own
        self._lookup = lookup
        self._way = way
        self._client = client
        self._clock = clock
        self._known: dict[tuple[str, str], Extension] = {}
        self._changed = asyncio.Event()
        # Incremented whenever discovery or OpenAPI changes.
        self.generation = 0
        lookup.follow(API_SERVICES, self._heard)
        for resource in (SERVICES, ENDPOINTS):
            lookup.follow(resource, self._heard_of_service)

    def of(self, group: str, version: str) -> Extension | None:
        """The extension server that answers for a group-version; None when this server does."""
        known = self._known.get((group, version))
        return known if known is not None and self._answers(known) else None

    def _answers(self, extension: Extension) -> bool:
        return extension.available or not self._own(*extension.group_version)

    @property
    def busy(self) -> bool:
        """Whether there are any."""
        return bool(self._known)

    def all(self) -> list[Extension]:
        """All that answer for their group-versions."""
        return [e for e in self._known.values() if self._answers(e)]

    def _heard(self, old: Entry | None, new: Entry | None) -> None:
        changed = new or old
        if changed is None:
            return
        document = changed.document()
        spec = document.get("spec") or {}
        where = spec.get("group", ""), spec.get("version", "")
        known = self._known.get(where)
        if new is None or not spec.get("service"):
            if known is None:
                return
            del self._known[where]
        else:
            if known is not None and (known.uid, known.spec) == (document["metadata"]["uid"], spec):
                return
            self._known[where] = Extension(new.name, document["metadata"]["uid"], spec)
        if known is not None:
            known.changed.set()
        self.generation += 1
        self._changed.set()

    def _heard_of_service(self, old: Entry | None, new: Entry | None) -> None:
        changed = new or old
        for extension in self._known.values():
            if changed is not None and extension.service == (changed.namespace, changed.name):
                extension.changed.set()

    async def run(self) -> None:
        """Look after every extension server until cancelled."""
        tasks: dict[str, tuple[Extension, asyncio.Task[None]]] = {}
        try:
            while True:
                self._changed.clear()
                present = {e.name: e for e in self._known.values()}
                for name, (extension, task) in list(tasks.items()):
                    if present.get(name) is not extension:
                        task.cancel()
                        del tasks[name]
                for name, extension in present.items():
                    if name not in tasks:
                        task = asyncio.create_task(self._look_after(extension), name=f"extension-{name}")
                        tasks[name] = extension, task
                await self._changed.wait()
        finally:
            for _, task in tasks.values():
                task.cancel()
            await asyncio.gather(*(task for _, task in tasks.values()), return_exceptions=True)

    async def _look_after(self, extension: Extension) -> None:
        backoff = Backoff(base=0.5, cap=10.0)
        while True:
            extension.changed.clear()
            try:
                await self._look(extension)
                await self._say(extension)
            except StatusError as error:
                log.info("cannot write the condition of %s: %s", extension.name, error)
            except Exception:
                # One server's bad response must not stop the checks of the others.
                log.exception("looking after %s failed", extension.name)
            if extension.available:
                backoff.reset()
            wait = _INTERVAL if extension.available else backoff.next()
            try:
                async with asyncio.timeout(wait):
                    await extension.changed.wait()
            except TimeoutError:
                continue

    async def _look(self, extension: Extension) -> None:
        """Find out whether a server answers, and what it serves."""
        before = extension.available, extension.resources, extension.openapi
        state = self._missing(extension)
        if state is None:
            group, version = extension.group_version
            path = f"/apis/{group}/{version}"
            try:
                listed = msgspec.json.decode(await self._ask(extension, path))
                found = listed["resources"] if isinstance(listed, dict) else None
                extension.resources = [r for r in found or () if isinstance(r, dict) and r.get("name")]
                extension.openapi = await self._described(extension, path.strip("/"))
                state = PASSED
            except (StatusError, msgspec.DecodeError, UnicodeDecodeError, KeyError, TypeError) as error:
                host = ".".join(reversed(extension.service))
                why = f"failing or missing response from https://{host}.svc{path}: {error}"
                state = ("FailedDiscoveryCheck", why)
        if extension.state != state:
            log.info("%s: %s (%s)", extension.name, *state)
        extension.state = state
        if before != (extension.available, extension.resources, extension.openapi):
            self.generation += 1

    def _missing(self, extension: Extension) -> tuple[str, str] | None:
        """Why the server cannot be contacted yet, in Kubernetes' wording."""
        namespace, name = extension.service
        service = self._lookup.cached(SERVICES, namespace, name)
        if service is None:
            return "ServiceNotFound", f'service/{name} in "{namespace}" is not present'
        endpoints = self._lookup.cached(ENDPOINTS, namespace, name)
        port = extension.spec["service"].get("port") or 443
        return lacking(namespace, name, port, service.document(), endpoints.document() if endpoints else None)

    async def _described(self, extension: Extension, path: str) -> tuple[str, bytes] | None:
        """The OpenAPI document of the group-version; None from servers that have none."""
        try:
            index = msgspec.json.decode(await self._ask(extension, "/openapi/v3"))
            where = str(index["paths"][path]["serverRelativeURL"])
            known = extension.openapi
            if known is not None and "hash=" in where and where.endswith(f"hash={known[0]}"):
                return known
            document = await self._ask(extension, where)
            msgspec.json.decode(document, type=dict)
        except (StatusError, msgspec.DecodeError, UnicodeDecodeError, KeyError, TypeError):
            return None
        told = where.partition("hash=")[2]
        return told if told.isalnum() else hashlib.sha256(document).hexdigest().upper(), document

    async def get(self, user: User, path: str) -> bytes:
        """The answer to a GET of a path below `/apis/GROUP/VERSION`, in a user's name.

        Raises:
            StatusError: 404 when no extension server answers for it; another one when that fails.
        """
        return await self._ask(self._behind(path), path, user)

    async def delete(self, user: User, path: str) -> None:
        """Send a DELETE for a path below `/apis/GROUP/VERSION` on behalf of a user."""
        await self._ask(self._behind(path), path, user, "DELETE")

    def _behind(self, path: str) -> Extension:
        _, _, group, version, *_ = [*path.split("/"), "", "", ""]
        extension = self.of(group, version)
        if extension is None:
            raise no_such_path()
        return extension

    async def _ask(self, extension: Extension, path: str, user: User = _ASKING, method: str = "GET") -> bytes:
        try:
            async with asyncio.timeout(_ANSWER_SECONDS):
                return await self._way.ask(extension.spec, user, path, method)
        except TimeoutError:
            text = f"no answer within {_ANSWER_SECONDS:g} s"
            raise StatusError(504, Reason.TIMEOUT, text) from None
        except (aiohttp.ClientError, OSError, EOFError) as error:
            raise StatusError(503, Reason.SERVICE_UNAVAILABLE, str(error)) from None

    async def _say(self, extension: Extension) -> None:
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
        since = old.get("lastTransitionTime") if old.get("status") == status else None
        condition = {
            "type": AVAILABLE, "status": status, "reason": reason, "message": message,
            "lastTransitionTime": since or rfc3339(self._clock.now()),
        }  # fmt: skip
        others = [c for c in conditions if c.get("type") != AVAILABLE]
        patch = {"metadata": {"uid": extension.uid}, "status": {"conditions": [*others, condition]}}
        try:
            await self._client.patch(API_SERVICES, extension.name, patch, subresource="status")
        except StatusError as error:
            if error.reason not in (Reason.NOT_FOUND, Reason.CONFLICT):
                raise


def lacking(
    namespace: str, name: str, port: int, service: Mapping[str, Any], endpoints: Mapping[str, Any] | None
) -> tuple[str, str] | None:
    """The reason and message for an unreachable Service; None if it has endpoints."""
    ports = (service.get("spec") or {}).get("ports") or ()
    chosen = next((p for p in ports if p.get("port") == port), None)
    if chosen is None:
        return "ServicePortError", f'service/{name} in "{namespace}" is not listening on port {port}'
    if endpoints is None:
        return "EndpointsNotFound", f'cannot find endpoints for service/{name} in "{namespace}"'
    wanted = chosen.get("name", "")
    for subset in endpoints.get("subsets") or ():
        if subset.get("addresses") and any(p.get("name", "") == wanted for p in subset.get("ports") or ()):
            return None
    text = f'endpoints for service/{name} in "{namespace}" have no addresses with port name "{wanted}"'
    return "MissingEndpoints", text
