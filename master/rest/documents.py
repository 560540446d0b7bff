"""What the API says about itself: discovery, OpenAPI, version. Made once per set of served resources, kept as bytes."""

from __future__ import annotations

import asyncio
import hashlib
import platform
from collections.abc import Callable
from dataclasses import dataclass
from email.utils import formatdate
from typing import Any

import msgspec
from aiohttp import web

import kybern
from kybern.api import discovery, openapi_v2
from kybern.api.errors import no_such_path
from kybern.api.resources import Registry, Resource
from kybern.api.schema.definitions import VERSION
from kybern.clock import Clock
from master.rest.aggregation import merging
from master.rest.aggregation.extensions import Extension, Extensions
from master.rest.answers import respond
from master.rest.negotiation import accepted, wants_aggregated
from master.rest.paths import GroupPath

_YEAR = 365 * 24 * 3600


@dataclass(frozen=True, slots=True)
class _Kept:
    body: bytes
    etag: str


def _tagged(body: bytes) -> _Kept:
    return _Kept(body, f'"{hashlib.sha256(body).hexdigest().upper()}"')


class ApiDocuments:
    """Answers about the API; `address` is where clients reach this server."""

    def __init__(
        self, registry: Callable[[], Registry], address: str, clock: Clock, extensions: Extensions | None = None
    ) -> None:
        self._registry = registry
        self._address = address
        self._clock = clock
        self._extensions = extensions
        self._snapshot: tuple[int, tuple[Resource, ...]] = (0, ())
        self._kept: dict[tuple[str, ...], _Kept | None] = {}
        self._building = asyncio.Lock()
        self._version = msgspec.json.format(msgspec.json.encode(_version()), indent=2) + b"\n"

    def version(self, request: web.BaseRequest) -> web.Response:
        """`/version`."""
        return respond(self._version)

    def group(self, request: web.BaseRequest, path: GroupPath) -> web.Response:
        """`/api`, `/apis`, `/apis/GROUP` and the lists of resources, in the form that the client wants.

        Raises:
            StatusError: 404 when no such group or version is served.
        """
        header = request.headers.get("Accept", "")
        if not path.group and not path.version:
            aggregated = wants_aggregated(header)
            key: tuple[str, ...] = ("core" if path.core else "groups", "aggregated" if aggregated else "plain")
        else:
            accepted(header)
            aggregated = False
            key = ("group", path.group, path.version)
        kept = self._keep(key, lambda registry: self._group_document(registry, path, aggregated))
        media_type = discovery.AGGREGATED_MEDIA_TYPE if aggregated else "application/json"
        return self._respond(request, kept, {"Content-Type": media_type, "Vary": "Accept", "Cache-Control": "public"})

    def openapi(self, request: web.BaseRequest, path: str) -> web.Response:
        """`/openapi/v3` and below; documents that are named with their hash may be cached for good.

        Raises:
            StatusError: 404 when there is no such document, 406 when the client only accepts Protobuf.
        """
        accepted(request.headers.get("Accept", ""))
        headers = {"Content-Type": "application/json", "Vary": "Accept", "Cache-Control": "no-cache, private"}
        if not path:
            return self._respond(request, self._index(), headers)
        kept = self._keep(("openapi", path), lambda it: merging.openapi_document(it, self._others(), path))
        asked = request.query.get("hash")
        current = self._hashes().get(path)
        if asked and current and asked != current:
            return web.Response(status=301, headers={"Location": f"/openapi/v3/{path}?hash={current}"})
        if asked:
            expires = self._clock.now().timestamp() + _YEAR
            headers["Cache-Control"] = "public, immutable"
            headers["Expires"] = formatdate(expires, usegmt=True)
        return self._respond(request, kept, headers)

    async def openapi_v2(self, request: web.BaseRequest) -> web.Response:
        """`/openapi/v2`. It describes every kind at once, so it is made in a thread, and only when it is asked for."""
        binary = "protobuf" in request.headers.get("Accept", "")
        media_type = openapi_v2.MEDIA_TYPE if binary else "application/json"
        encode = openapi_v2.to_protobuf if binary else msgspec.json.encode
        async with self._building:
            served, known = tuple(self._registry()), self._current()
            kept = known.get(("v2", media_type))
            if kept is None:
                body = await asyncio.to_thread(lambda: encode(openapi_v2.document(served)))
                kept = known["v2", media_type] = _tagged(body)
        headers = {"Content-Type": media_type, "Vary": "Accept", "Cache-Control": "no-cache, private"}
        return self._respond(request, kept, headers)

    def _others(self) -> list[Extension]:
        return self._extensions.all() if self._extensions is not None else []

    def _index(self) -> _Kept:
        return self._keep(("openapi",), lambda registry: merging.openapi_index(registry, self._others()))

    def _hashes(self) -> dict[str, str]:
        index = self._index()
        paths = msgspec.json.decode(index.body)["paths"]
        return {path: entry["serverRelativeURL"].rpartition("hash=")[2] for path, entry in paths.items()}

    def _current(self) -> dict[tuple[str, ...], _Kept | None]:
        """The cached documents for the current set of resources."""
        snapshot = self._extensions.generation if self._extensions is not None else 0, tuple(self._registry())
        if snapshot != self._snapshot:
            self._snapshot, self._kept = snapshot, {}
        return self._kept

    def _keep(self, key: tuple[str, ...], build: Callable[[Registry], Any]) -> _Kept:
        kept = self._current().get(key)
        if kept is None:
            built = build(self._registry())
            if built is None:
                # Not remembered: anybody can ask for any path.
                raise no_such_path()
            body = built if isinstance(built, bytes) else msgspec.json.encode(built) + b"\n"
            kept = self._kept[key] = _tagged(body)
        return kept

    def _group_document(self, registry: Registry, path: GroupPath, aggregated: bool) -> dict[str, Any] | None:
        others = self._others()
        if path.version:
            return discovery.resource_list(registry, path.group, path.version)
        if path.group:
            return merging.group(registry, others, path.group)
        if path.core and aggregated:
            return discovery.aggregated_core(registry)
        if path.core:
            return discovery.api_versions(registry, self._address)
        return merging.aggregated_groups(registry, others) if aggregated else merging.group_list(registry, others)

    def _respond(self, request: web.BaseRequest, kept: _Kept, headers: dict[str, str]) -> web.Response:
        headers["ETag"] = kept.etag
        if kept.etag in request.headers.get("If-None-Match", ""):
            return web.Response(status=304, headers=headers)
        return web.Response(body=kept.body, headers=headers)


def _version() -> dict[str, str]:
    major, minor, _ = VERSION.split(".", 2)
    return {
        "major": major,
        "minor": minor,
        "emulationMajor": major,
        "emulationMinor": minor,
        "minCompatibilityMajor": major,
        "minCompatibilityMinor": minor,
        "gitVersion": f"v{VERSION}+kybern.{kybern.__version__}",
        "gitCommit": "",
        "gitTreeState": "clean",
        "buildDate": "1970-01-01T00:00:00Z",
        "goVersion": f"python{platform.python_version()}",
        "compiler": platform.python_implementation(),
        "platform": f"{platform.system().lower()}/{platform.machine()}",
    }
