"""A route from a host name to a service, and the Ingress that it becomes. Pure."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any

from kybern.admin.compose import naming
from kybern.admin.compose.service.config_objects import content_object
from kybern.api.helpers.ingress_annotations import AUTH_REDIRECTS, NGINX, RATE_LIMIT
from kybern.api.syntax import ip, names
from kybern.api.types.ingresses import OWN_CLASS
from kybern.document import Document

_PATH = re.compile(r"/|(/[A-Za-z0-9_.~@:,=-]+)+/?")
_MAX_PATH_LENGTH = 512
# Traefik does not limit how long a backend stays silent, and idle WebSockets rely on that.
_READ_TIMEOUT = 3600


class RouteError(Exception):
    """A service asks for a route that cannot be served as it is written. The message says why."""

    def __init__(self, service: str, field: str, message: str) -> None:
        super().__init__(message)
        self.service = service
        self.field = field


@dataclass(frozen=True)
class Login:
    """A server that is asked about each request, and the headers of its answer that the request gets."""

    scheme: str
    host: str
    port: int
    target: str
    headers: tuple[str, ...]
    # The Compose service behind `host`, once that is known; empty for a server elsewhere.
    service: str = ""


@dataclass(frozen=True)
class Access:
    """Who may use a route. The default admits everybody."""

    # The lines of an htpasswd file.
    users: tuple[str, ...] = ()
    ranges: tuple[str, ...] = ()
    login: Login | None = None

    @property
    def restricted(self) -> bool:
        """Whether it keeps anybody out."""
        return bool(self.users or self.ranges or self.login)


@dataclass(frozen=True)
class Route:
    """The requests for a host and a path, and where they go. `field` names its origin in messages."""

    service: str
    field: str
    host: str
    # None if the port follows from what the service exposes.
    port: int | None = None
    path: str = "/"
    exact: bool = False
    strips_path: bool = False
    access: Access = Access()
    # The value of the annotation for a rate limit.
    rate_limit: str = ""
    https_only: bool = False
    backend_protocol: str = "HTTP"
    # Of two routes that match a request, Traefik takes the higher one.
    priority: int = 0

    def __post_init__(self) -> None:
        if names.subdomain(self.host.removeprefix("*.")) or ip.parse_address(self.host):
            raise self.error(f"{self.host!r} is not a host name such as shop.example.org")
        if len(self.path) > _MAX_PATH_LENGTH or not _PATH.fullmatch(self.path) or {".", ".."} & {*self.path.split("/")}:
            raise self.error(f"{self.path!r} is not a plain path such as /api")
        if self.port is not None and not 0 < self.port < 65536:
            raise self.error(f"{self.port} is not a port")

    def error(self, message: str) -> RouteError:
        """An error about this route."""
        return RouteError(self.service, self.field, message)

    def hides(self, other: Route) -> bool:
        """Whether this route would get all requests of a more specific one in Traefik."""
        covers = self.host == other.host and not self.exact and other.path.startswith(self.path)
        return covers and self.priority > other.priority


def port_number(text: str | None, service: str, field: str) -> int | None:
    """The number in a label or a variable; None if the text is empty.

    Raises:
        RouteError: when the text is not a number.
    """
    if text and not re.fullmatch(r"[0-9]{1,5}", text):
        raise RouteError(service, field, f"{text!r} is not a port")
    return int(text) if text else None


def merged(routes: Iterable[Route]) -> list[Route]:
    """One route for each host and path, the restricted ones first. Where two overlap, a restriction wins.

    Raises:
        RouteError: when two routes contradict each other.
    """
    by_place: dict[tuple[str, str, bool], Route] = {}
    for route in sorted(routes, key=lambda route: not route.access.restricted):
        place = (route.host, route.path, route.exact)
        first = by_place.setdefault(place, route)
        same_backend = (first.service, first.port) == (route.service, route.port)
        if not same_backend or (route.access.restricted and route.access != first.access):
            raise route.error(f"{route.host}{route.path} has a different route in {first.field} of {first.service}")
        priority = max(first.priority, route.priority)
        https_only, rate_limit = first.https_only and route.https_only, first.rate_limit or route.rate_limit
        by_place[place] = replace(first, https_only=https_only, rate_limit=rate_limit, priority=priority)
    for route in by_place.values():
        for wider in by_place.values():
            # An Ingress prefers the longer path, which would be a way around the wider route.
            if wider.hides(route) and (wider.service, wider.access) != (route.service, route.access):
                raise route.error(f"{route.host}{route.path} has a lower priority than {wider.path}, which covers it")
    return list(by_place.values())


def is_restricted(document: Mapping[str, Any]) -> bool:
    """Whether an object is the Ingress of a route that keeps anybody out."""
    annotations = document["metadata"].get("annotations", {})
    return any(NGINX + name in annotations for name in ("auth-type", "auth-url", "allowlist-source-range"))


def ports_of(objects: Iterable[Document], service: str) -> set[int]:
    """The ports of a service, named by its DNS label, to which the Ingresses among these objects lead."""
    rules = (rule for each in objects if each["kind"] == "Ingress" for rule in each["spec"]["rules"])
    backends = (path["backend"]["service"] for rule in rules for path in rule["http"]["paths"])
    return {backend["port"]["number"] for backend in backends if backend["name"] == service}


def documents(route: Route, namespace: str) -> Iterator[Document]:
    """The Ingress of a route that has its port, after the Secret with its users."""
    # The name follows from host and path alone, so a new restriction takes effect in one write.
    digest = hashlib.sha256(repr((route.host, route.path, route.exact)).encode()).hexdigest()[:8]
    plain = route.path == "/" and not route.exact and "*" not in route.host
    name = route.host if plain else f"{naming.label(route.host + route.path)}-{digest}"
    options = {"force-ssl-redirect" if route.https_only else "ssl-redirect": "true"}
    options["proxy-read-timeout"] = str(_READ_TIMEOUT)
    if route.backend_protocol != "HTTP":
        options["backend-protocol"] = route.backend_protocol
    if route.access.ranges:
        options["allowlist-source-range"] = ",".join(route.access.ranges)
    if route.access.users:
        options |= {"auth-type": "basic", "auth-secret": f"https-users-{digest}"}
        yield content_object("Secret", options["auth-secret"], {"auth": "\n".join(route.access.users).encode()})
    own = {RATE_LIMIT: route.rate_limit} if route.rate_limit else {}
    if (login := route.access.login) is not None:
        host = f"{naming.label(login.service)}.{namespace}.svc" if login.service else login.host
        options["auth-url"], own[AUTH_REDIRECTS] = f"{login.scheme}://{host}:{login.port}{login.target}", "true"
        if login.headers:
            options["auth-response-headers"] = ",".join(login.headers)
    path = route.path
    if route.strips_path:
        path = path.replace(".", r"\.") + ("(.*)" if path.endswith("/") else "/?(.*)")
        options |= {"use-regex": "true", "rewrite-target": "/$1"}
    backend = {"service": {"name": naming.label(route.service), "port": {"number": route.port}}}
    # With a restriction, ImplementationSpecific makes /admin cover /admin.php, as Traefik and nginx do.
    entry = {"path": path, "pathType": "Exact" if route.exact else "ImplementationSpecific", "backend": backend}
    yield {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "Ingress",
        "metadata": {"name": name, "annotations": {NGINX + key: value for key, value in options.items()} | own},
        # Another controller might ignore the restrictions.
        "spec": {"ingressClassName": OWN_CLASS, "rules": [{"host": route.host, "http": {"paths": [entry]}}]},
    }
