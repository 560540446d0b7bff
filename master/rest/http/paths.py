"""What a path of the REST API names: pure, no request and no registry needed.

`/api/v1/...` is the core group, `/apis/GROUP/VERSION/...` the named ones; then `namespaces/NS/PLURAL/NAME/SUBRESOURCE`
or, for cluster-scoped kinds and for "in all namespaces", `PLURAL/NAME/SUBRESOURCE`.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from urllib.parse import unquote

from master.rest.http.parse_cache import cached

# What `namespaces/NAME/...` may be followed by without naming a resource inside the namespace.
_NAMESPACE_SUBRESOURCES = frozenset({"status", "finalize"})

# The segments before the proxied path: api, version, an optional namespace, plural, name, proxy.
# No namespace has a name of even a quarter of this, and caches are keyed by the one that was asked for.
_MAX_NAMESPACE_LENGTH = 256
_IN_NAMESPACE = re.compile(r"(?:/+[^/]+){7}")
_IN_CLUSTER = re.compile(r"(?:/+[^/]+){5}")


@dataclass(frozen=True, slots=True)
class ResourcePath:
    """A collection (`name` empty), an object, or a subresource of one."""

    group: str
    version: str
    plural: str
    namespace: str = ""
    name: str = ""
    subresource: str = ""
    # What follows the subresource `proxy`, still percent-encoded.
    rest: str = ""
    # Whether the path is below `watch/`: the older way to ask for a watch, which some client libraries still take.
    watch: bool = False


@dataclass(frozen=True, slots=True)
class GroupPath:
    """A document about the API: `/api`, `/apis`, a group, or a group-version (with both set, or `v1` in the core)."""

    core: bool
    group: str = ""
    version: str = ""


@dataclass(frozen=True, slots=True)
class OtherPath:
    """Anything else, without a slash at its end (`/version`, `/healthz`)."""

    path: str


Path = ResourcePath | GroupPath | OtherPath


@cached(4096)
def parse(raw: str) -> Path | None:
    """What the path of a URL names; `raw` is still percent-encoded.

    Returns:
        None when it lies under `/api` or `/apis` and can name nothing there.
    """
    parts = [unquote(part) for part in raw.split("/") if part]
    match parts:
        case ["api"]:
            return GroupPath(core=True)
        case ["apis"]:
            return GroupPath(core=False)
        case ["api", version]:
            return GroupPath(True, "", version)
        case ["apis", group]:
            return GroupPath(False, group)
        case ["apis", group, version]:
            return GroupPath(False, group, version)
        case ["api", version, "watch", *rest] if rest:
            return _watched(_resource("", version, rest))
        case ["apis", group, version, "watch", *rest] if rest:
            return _watched(_resource(group, version, rest))
        case ["api", version, *rest]:
            path = _resource("", version, rest)
            return path and _proxied(path, raw)
        case ["apis", group, version, *rest]:
            return _resource(group, version, rest)
    return OtherPath("/" + "/".join(parts))


def parse_aggregated(raw: str) -> ResourcePath | GroupPath | None:
    """Parse a path that an extension server may serve: `/apis/GROUP/VERSION` and below.

    Anything after the subresource is only meaningful to that server.
    """
    match [unquote(part) for part in raw.split("/") if part]:
        case ["apis", group, version]:
            return GroupPath(False, group, version)
        case ["apis", group, version, *rest]:
            in_namespace = rest[0] == "namespaces" and len(rest) > 2
            return _resource(group, version, rest[: 5 if in_namespace else 3])
    return None


def _resource(group: str, version: str, rest: list[str]) -> ResourcePath | None:
    namespace = ""
    if rest[0] == "namespaces" and len(rest) > 2 and not (group == "" and rest[2] in _NAMESPACE_SUBRESOURCES):
        namespace, rest = rest[1], rest[2:]
        if len(namespace) > _MAX_NAMESPACE_LENGTH:
            return None
    match rest:
        case [plural]:
            return ResourcePath(group, version, plural, namespace)
        case [plural, name]:
            return ResourcePath(group, version, plural, namespace, name)
        case [plural, name, subresource, *more] if not more or subresource == "proxy":
            return ResourcePath(group, version, plural, namespace, name, subresource)
    return None


def _watched(path: ResourcePath | None) -> ResourcePath | None:
    return None if path is None or path.subresource else replace(path, watch=True)


def _proxied(path: ResourcePath, raw: str) -> ResourcePath:
    """Keep everything after `proxy` verbatim, since slashes matter to the backend."""
    if path.subresource != "proxy":
        return path
    head = (_IN_NAMESPACE if path.namespace else _IN_CLUSTER).match(raw)
    return replace(path, rest=raw[head.end() :] if head else "")
