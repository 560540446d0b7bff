"""The paths that are no API resources: what a row of their table says, and how a path finds its row."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import dataclass

from aiohttp import web

from master.apiserver.request_info import RequestInfo
from master.rest.http import paths

READ = ("GET", "HEAD")


@dataclass(frozen=True, slots=True)
class Route:
    """How the router treats an authenticated request before `answer` gets it. It takes the steps in this order."""

    answer: Callable[[web.BaseRequest, RequestInfo], Awaitable[web.StreamResponse]]
    # None leaves the check to `answer`.
    methods: Collection[str] | None = READ
    # The verb that the user needs on the path itself. Without one, `answer` checks the rights to objects.
    verb: str = ""
    # Whether an API worker passes the request on, because only the main process has what it asks for.
    on_main: Callable[[web.BaseRequest], bool] = lambda _: False
    # Whether its body counts against the limit on uploads.
    has_body: bool = False
    # Whether it waits for a seat of flow control.
    queued: bool = False


def find(routes: Mapping[str, Route], path: str) -> Route | None:
    """The row of a path. A key that ends in `/*` stands for everything below it."""
    if (exact := routes.get(path)) is not None:
        return exact
    return next((route for key, route in routes.items() if key.endswith("/*") and path.startswith(key[:-1])), None)


def path_of(request: web.BaseRequest) -> str:
    """The path as `find` was given it, without empty segments."""
    path = paths.parse(request.rel_url.raw_path)
    return path.path if isinstance(path, paths.OtherPath) else request.path
