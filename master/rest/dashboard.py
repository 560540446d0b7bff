"""The dashboard: the files of `master/ui` under `/ui/`. They hold no cluster data, so anybody may read them.

The page gets its data from the API, as the user who logged in.
"""

from __future__ import annotations

import gzip
import hashlib
import posixpath
import re
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from aiohttp import web

from kybern.api.errors import no_such_path

FOLDER = Path(__file__).resolve().parents[1] / "ui"

_ROOT = "/ui"
_INDEX = "index.html"
_MAIN = "js/main.js"
_IMPORT = re.compile(rb'^import [^;]* from "([^"]+)";', re.MULTILINE)
_TYPES = {
    ".html": "text/html; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".css": "text/css; charset=utf-8",
    ".svg": "image/svg+xml",
    ".txt": "text/plain; charset=utf-8",
}
# Scripts and styles come only from these files, never inline, so users' text cannot become either.
_POLICY = "; ".join(
    (
        "default-src 'none'",
        "script-src 'self'",
        "style-src 'self'",
        "img-src 'self'",
        "connect-src 'self'",
        "base-uri 'none'",
        "form-action 'none'",
        "frame-ancestors 'none'",
        "require-trusted-types-for 'script'",
    )
)
_HEADERS: Mapping[str, str] = {
    "Content-Security-Policy": _POLICY,
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "no-referrer",
    "Cross-Origin-Opener-Policy": "same-origin",
    # Asked for each time, answered with 304: an upgraded master's page must not meet an old one's modules.
    "Cache-Control": "no-cache",
    "Vary": "Accept-Encoding",
}


@dataclass(frozen=True)
class _File:
    body: bytes
    headers: Mapping[str, str]

    @cached_property
    def packed(self) -> bytes:
        return gzip.compress(self.body, mtime=0)


class Dashboard:
    """Serves the files of a folder, which are read at the first request."""

    def __init__(self, folder: Path = FOLDER) -> None:
        self._folder = folder

    def serves(self, path: str) -> bool:
        """Whether a path belongs to the dashboard."""
        return path == _ROOT or path.startswith(f"{_ROOT}/")

    def handle(self, request: web.BaseRequest, path: str) -> web.Response:
        """The file, or 304 if the client has it already.

        Raises:
            StatusError: 404 when there is none of that name.
        """
        name = path.removeprefix(_ROOT).lstrip("/")
        if not name and not request.path.endswith("/"):
            # The page names its files relative to its own address.
            return web.Response(status=308, headers={"Location": f"{_ROOT}/"})
        file = self._files.get(name or _INDEX)
        if file is None:
            raise no_such_path()
        if file.headers["ETag"] in request.headers.get("If-None-Match", ""):
            return web.Response(status=304, headers=file.headers)
        if "gzip" in request.headers.get("Accept-Encoding", ""):
            return web.Response(body=file.packed, headers={**file.headers, "Content-Encoding": "gzip"})
        return web.Response(body=file.body, headers=file.headers)

    @cached_property
    def _files(self) -> Mapping[str, _File]:
        contents = {
            path.relative_to(self._folder).as_posix(): path.read_bytes()
            for path in sorted(self._folder.rglob("*"))
            if path.suffix in _TYPES
        }
        # Saves the browser a round trip for each level of imports.
        modules = ", ".join(f"<{name}>; rel=modulepreload" for name in _startup_modules(contents))
        return {
            name: _file(name, body, {"Link": modules} if name == _INDEX and modules else {})
            for name, body in contents.items()
        }


def _startup_modules(files: Mapping[str, bytes]) -> list[str]:
    """The main module and everything that it imports statically."""
    names = [_MAIN] if _MAIN in files else []
    for name in names:
        for relative in _IMPORT.findall(files[name]):
            imported = posixpath.normpath(posixpath.join(posixpath.dirname(name), relative.decode()))
            if imported in files and imported not in names:
                names.append(imported)
    return names


def _file(name: str, body: bytes, more: Mapping[str, str]) -> _File:
    etag = f'"{hashlib.sha256(body).hexdigest()[:32]}"'
    headers = {**_HEADERS, **more, "Content-Type": _TYPES[Path(name).suffix], "ETag": etag}
    return _File(body, headers)
