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

from kybern.api import discovery, offload, work_budget
from kybern.api.errors import no_such_path
from kybern.api.openapi import v2
from kybern.api.resources import Registry, Resource
from kybern.api.schema.definitions import VERSION
from kybern.clock import Clock
from kybern.formats.image_archive import ARCHITECTURES
from kybern.version import git_version, version
from master.rest.aggregation import merge
from master.rest.aggregation.availability import AvailabilityController, ExtensionServer
from master.rest.http.negotiation import accepted, wants_aggregated
from master.rest.http.paths import GroupPath
from master.rest.http.responses import respond

_YEAR = 365 * 24 * 3600


@dataclass(frozen=True, slots=True)
class _CachedDocument:
    body: bytes
    etag: str


def _tagged(body: bytes) -> _CachedDocument:
    return _CachedDocument(body, f'"{hashlib.sha256(body).hexdigest().upper()}"')


class DiscoveryHandler:
    """Answers about the API; `address` is where clients reach this server."""

    def __init__(
        self,
        registry: Callable[[], Registry],
        address: str,
        clock: Clock,
        extensions: AvailabilityController | None = None,
    ) -> None:
        self._registry = registry
        self._address = address
        self._clock = clock
        self._extensions = extensions
        self._snapshot: tuple[int, tuple[Resource, ...]] = (0, ())
        self._cache: dict[tuple[str, ...], _CachedDocument | None] = {}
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
        cached = self._get_or_build(key, lambda registry: self._group_document(registry, path, aggregated))
        media_type = discovery.AGGREGATED_MEDIA_TYPE if aggregated else "application/json"
        return self._respond(request, cached, {"Content-Type": media_type, "Vary": "Accept", "Cache-Control": "public"})

    def openapi(self, request: web.BaseRequest, path: str) -> web.Response:
        """`/openapi/v3` and below; documents that are named with their hash may be cached for good.

        Raises:
            StatusError: 404 when there is no such document, 406 when the client only accepts Protobuf.
        """
        accepted(request.headers.get("Accept", ""))
        headers = {"Content-Type": "application/json", "Vary": "Accept", "Cache-Control": "no-cache, private"}
        if not path:
            return self._respond(request, self._index(), headers)
        cached = self._get_or_build(
            ("openapi", path), lambda registry: merge.openapi_document(registry, self._others(), path)
        )
        requested_hash = request.query.get("hash")
        current = self._hashes().get(path)
        if requested_hash and current and requested_hash != current:
            return web.Response(status=301, headers={"Location": f"/openapi/v3/{path}?hash={current}"})
        if requested_hash:
            expires = self._clock.now().timestamp() + _YEAR
            headers["Cache-Control"] = "public, immutable"
            headers["Expires"] = formatdate(expires, usegmt=True)
        return self._respond(request, cached, headers)

    async def openapi_v2(self, request: web.BaseRequest) -> web.Response:
        """`/openapi/v2`. It describes every kind at once, so it is made in a thread, and only when it is asked for."""
        binary = "protobuf" in request.headers.get("Accept", "")
        media_type = v2.MEDIA_TYPE if binary else "application/json"
        encode = v2.to_protobuf if binary else msgspec.json.encode
        async with self._building:
            served, cache = tuple(self._registry()), self._current()
            cached = cache.get(("v2", media_type))
            if cached is None:
                async with work_budget.request("", work_budget.LARGE_WEIGHT):
                    built = await offload.run(lambda: _tagged(encode(v2.document(served))))
                cached = cache["v2", media_type] = built
        headers = {"Content-Type": media_type, "Vary": "Accept", "Cache-Control": "no-cache, private"}
        return self._respond(request, cached, headers)

    def _others(self) -> list[ExtensionServer]:
        return self._extensions.all() if self._extensions is not None else []

    def _index(self) -> _CachedDocument:
        return self._get_or_build(("openapi",), lambda registry: merge.openapi_index(registry, self._others()))

    def _hashes(self) -> dict[str, str]:
        index = self._index()
        paths = msgspec.json.decode(index.body)["paths"]
        return {path: entry["serverRelativeURL"].rpartition("hash=")[2] for path, entry in paths.items()}

    def _current(self) -> dict[tuple[str, ...], _CachedDocument | None]:
        """The cached documents for the current set of resources."""
        snapshot = self._extensions.generation if self._extensions is not None else 0, tuple(self._registry())
        if snapshot != self._snapshot:
            self._snapshot, self._cache = snapshot, {}
        return self._cache

    def _get_or_build(self, key: tuple[str, ...], build: Callable[[Registry], Any]) -> _CachedDocument:
        cached = self._current().get(key)
        if cached is None:
            built = build(self._registry())
            if built is None:
                # Not remembered: anybody can ask for any path.
                raise no_such_path()
            body = built if isinstance(built, bytes) else msgspec.json.encode(built) + b"\n"
            cached = self._cache[key] = _tagged(body)
        return cached

    def _group_document(self, registry: Registry, path: GroupPath, aggregated: bool) -> dict[str, Any] | None:
        others = self._others()
        if path.version:
            return discovery.resource_list(registry, path.group, path.version)
        if path.group:
            return merge.group(registry, others, path.group)
        if path.core and aggregated:
            return discovery.aggregated_core(registry)
        if path.core:
            return discovery.api_versions(registry, self._address)
        return merge.aggregated_groups(registry, others) if aggregated else merge.group_list(registry, others)

    def _respond(self, request: web.BaseRequest, cached: _CachedDocument, headers: dict[str, str]) -> web.Response:
        headers["ETag"] = cached.etag
        if cached.etag in request.headers.get("If-None-Match", ""):
            return web.Response(status=304, headers=headers)
        return web.Response(body=cached.body, headers=headers)


def _version() -> dict[str, str]:
    major, minor, _ = VERSION.split(".", 2)
    build = version().partition("+")[2]
    return {
        "major": major,
        "minor": minor,
        "emulationMajor": major,
        "emulationMinor": minor,
        "minCompatibilityMajor": major,
        "minCompatibilityMinor": minor,
        "gitVersion": git_version(VERSION),
        "gitCommit": build.removeprefix("g").removeprefix("src.").partition(".")[0],
        "gitTreeState": "dirty" if build.endswith(".dirty") else "clean",
        "buildDate": "1970-01-01T00:00:00Z",
        "goVersion": f"python{platform.python_version()}",
        "compiler": platform.python_implementation(),
        "platform": f"{platform.system().lower()}/{ARCHITECTURES.get(platform.machine(), platform.machine())}",
    }
