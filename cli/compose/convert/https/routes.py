"""A route from a host name to a service, and the Ingress that it becomes. Pure.

`site_keys.py`, `traefik.py` and `nginx_proxy.py` each read their syntax into `Route`s. `sites.py` passes all of them to
`merge_routes`, and each result to `documents`. The Ingresses have the annotations of ingress-nginx, which Kybern's own
Ingress proxy understands, and some of Kybern's own.
"""

from __future__ import annotations

import dataclasses
import hashlib
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import NamedTuple

from cli.compose import naming
from cli.compose.convert.service.config_objects import content_object
from kybern.api.records.ingress.ingress_annotations import AUTH_REDIRECTS, NGINX, PASSWORD_EXCEPT, RATE_LIMIT
from kybern.api.syntax import ip, names
from kybern.api.types.ingresses import OWN_CLASS
from kybern.document import Document

_PATH = re.compile(r"/|(/[A-Za-z0-9_.~@:,=-]+)+/?")
_MAX_PATH_LENGTH = 512
# In seconds. It is long because Traefik has no such timeout by default, and idle WebSockets rely on that.
_READ_TIMEOUT = 3600
# The URL of a login server. It excludes `$`, which would start a variable in the annotation `auth-url`.
_ADDRESS = re.compile(r"(https?)://([A-Za-z0-9_.-]+)(?::([0-9]{1,5}))?([/?][!\"%-~]*)?")
_HEADER = re.compile(r"[A-Za-z0-9_-]{1,128}")
# The keys of `x-kybern.https` that keep requests out, with their annotations.
RESTRICTIONS = {
    "password": (f"{NGINX}auth-secret", f"{NGINX}auth-type", PASSWORD_EXCEPT),
    "login": (f"{NGINX}auth-url", f"{NGINX}auth-response-headers", AUTH_REDIRECTS),
    "allow": (f"{NGINX}allowlist-source-range",),
    "rate_limit": (RATE_LIMIT,),
}
# This annotation lists the keys of `RESTRICTIONS` that the file sets for a route, whether to a value or to `false`.
STATED = "compose.kybern.io/stated"
REDIRECT = f"{NGINX}permanent-redirect"


class RouteError(Exception):
    """A service asks for a route that cannot be served as it is written. The message says why."""

    def __init__(self, service: str, field: str, message: str) -> None:
        super().__init__(message)
        self.service = service
        self.field = field


@dataclass(frozen=True)
class Login:
    """A forward-auth server that approves each request, and the response headers that are added to the request."""

    scheme: str
    host: str
    port: int
    target: str
    headers: tuple[str, ...]
    # The Compose service behind `host`, once that is known; empty for a server elsewhere.
    service: str = ""


def login_at(url: str, headers: str, fields: tuple[str, str]) -> Login:
    """Parse a login server's URL and header names. Raises ValueError, which names them as in `fields`."""
    address = _ADDRESS.fullmatch(url)
    if address is None or not 0 < int(address[3] or 1) < 65536:
        raise ValueError(f"{fields[0]} must be a URL such as http://login:9091/verify")
    scheme, host, port, target = address.groups("")
    copied = tuple(headers.replace(",", " ").split())
    if not all(map(_HEADER.fullmatch, copied)):
        raise ValueError(f"{fields[1]} must list names of headers")
    return Login(scheme, host.lower(), int(port or (443 if scheme == "https" else 80)), target, copied)


class Place(NamedTuple):
    """A host and a path, for which a route gets the requests. Unless `exact`, the path is a prefix."""

    host: str
    path: str
    exact: bool

    def covers(self, other: Place) -> bool:
        """Return whether every request for the other place also matches this one."""
        return self == other if self.exact else self.host == other.host and other.path.startswith(self.path)

    @property
    def digest(self) -> str:
        """A short hash of the host and path, which makes the names of their Ingress and Secret unique."""
        return hashlib.sha256(repr(tuple(self)).encode()).hexdigest()[:8]

    @property
    def ingress(self) -> str:
        """The name of the Ingress for this host and path.

        It depends on nothing else, so a new restriction updates the same object, and takes effect in one write.
        """
        is_plain = self.path == "/" and not self.exact and "*" not in self.host
        return self.host if is_plain else f"{naming.label(self.host + self.path)}-{self.digest}"

    def __str__(self) -> str:
        return self.host + self.path.removesuffix("/")


@dataclass(frozen=True)
class Access:
    """The restrictions on who may use a route. The default admits everybody."""

    # The lines of an htpasswd file.
    users: tuple[str, ...] = ()
    ranges: tuple[str, ...] = ()
    login: Login | None = None
    # The name of a Secret with an htpasswd file, as an alternative to `users`.
    users_secret: str = ""
    # The address ranges whose clients need no password.
    exempt: tuple[str, ...] = ()

    @property
    def restricted(self) -> bool:
        """Whether a password, an address list or a login restricts access."""
        return bool(self.users or self.users_secret or self.ranges or self.login)


@dataclass(frozen=True)
class Route:
    """A host and a path with the service that gets their requests. Messages name `field` as the route's source."""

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
    # The URL to which its requests are sent instead of to the service.
    redirect: str = ""
    # The name of the Secret with its own certificate.
    certificate: str = ""
    # Further annotations of the Ingress, other than restrictions.
    annotations: Mapping[str, str] = dataclasses.field(default_factory=dict)
    # The restrictions that the file sets for the route, even if only to `false`. See `STATED`.
    stated: frozenset[str] = frozenset()
    # Whether any login that it has is inherited from a shorter path that leads to another service.
    inherits_login: bool = False
    # Whether only whole path segments are stripped. Traefik strips /api from /apia too, which would be a way around a
    # restriction of /api/a.
    strips_segments: bool = False

    def __post_init__(self) -> None:
        if names.subdomain(self.host.removeprefix("*.")) or ip.parse_address(self.host):
            raise self.error(f"{self.host!r} is not a host name such as shop.example.org")
        if len(self.path) > _MAX_PATH_LENGTH or not _PATH.fullmatch(self.path) or {".", ".."} & {*self.path.split("/")}:
            raise self.error(f"{self.path!r} is not a plain path such as /api")
        if self.port is not None and not 0 < self.port < 65536:
            raise self.error(f"{self.port} is not a port")

    def error(self, message: str) -> RouteError:
        """Return a RouteError with this route's service and field."""
        return RouteError(self.service, self.field, message)

    @property
    def place(self) -> Place:
        """Its host and path."""
        return Place(self.host, self.path, self.exact)

    def covers(self, other: Route) -> bool:
        """Return whether this route would get the other route's requests if that one were missing."""
        return self.place.covers(other.place)

    def hides(self, other: Route) -> bool:
        """Return whether Traefik would give this route all requests of a more specific one, by its priority."""
        covers = self.host == other.host and not self.exact and other.path.startswith(self.path)
        return covers and self.priority > other.priority


def port_number(text: str | None, service: str, field: str) -> int | None:
    """Parse the port number in a label or a variable. Returns None if the text is empty.

    Raises:
        RouteError: when the text is not a number.
    """
    if text and not re.fullmatch(r"[0-9]{1,5}", text):
        raise RouteError(service, field, f"{text!r} is not a port")
    return int(text) if text else None


def merge_routes(routes: Iterable[Route]) -> list[Route]:
    """Merge the routes into one for each host and path, restricted ones first. A restricted route beats an open one.

    Raises:
        RouteError: when two routes contradict each other.
    """
    by_place: dict[Place, Route] = {}
    for route in sorted(routes, key=lambda route: not route.access.restricted):
        place = route.place
        first = by_place.setdefault(place, route)
        same_backend = (first.service, first.port, first.redirect) == (route.service, route.port, route.redirect)
        if not same_backend or (route.access.restricted and route.access != first.access):
            raise route.error(f"{route.host}{route.path} has a different route in {first.field} of {first.service}")
        priority = max(first.priority, route.priority)
        https_only, rate_limit = first.https_only and route.https_only, first.rate_limit or route.rate_limit
        by_place[place] = replace(
            first,
            https_only=https_only,
            rate_limit=rate_limit,
            priority=priority,
            certificate=first.certificate or route.certificate,
            annotations={**first.annotations, **route.annotations},
            stated=first.stated | route.stated,
        )
    for route in by_place.values():
        for wider in by_place.values():
            # Traefik would give these requests to the wider route. An Ingress prefers the longer path, which would
            # bypass the wider route's service or restriction.
            if wider.hides(route) and (wider.service, wider.access) != (route.service, route.access):
                raise route.error(f"{route.host}{route.path} has a lower priority than {wider.path}, which covers it")
    return list(by_place.values())


def documents(route: Route, namespace: str) -> Iterator[Document]:
    """Yield the Secret with a route's users, if it needs one, and then its Ingress. The route must have a port."""
    options = {"force-ssl-redirect" if route.https_only else "ssl-redirect": "true"}
    options["proxy-read-timeout"] = str(_READ_TIMEOUT)
    if route.backend_protocol != "HTTP":
        options["backend-protocol"] = route.backend_protocol
    if route.access.ranges:
        options["allowlist-source-range"] = ",".join(route.access.ranges)
    if route.access.users:
        options |= {"auth-type": "basic", "auth-secret": f"https-users-{route.place.digest}"}
        yield content_object("Secret", options["auth-secret"], {"auth": "\n".join(route.access.users).encode()})
    elif route.access.users_secret:
        options |= {"auth-type": "basic", "auth-secret": route.access.users_secret}
    own = {RATE_LIMIT: route.rate_limit, STATED: ",".join(sorted(route.stated)), **route.annotations}
    own[PASSWORD_EXCEPT] = ",".join(route.access.exempt)
    own = {key: value for key, value in own.items() if value}
    if route.redirect:
        # Unlike 301, the status 308 keeps the method and the body of a request.
        own |= {REDIRECT: route.redirect, f"{REDIRECT}-code": "308"}
    tls = {"tls": [{"hosts": [route.host], "secretName": route.certificate}]} if route.certificate else {}
    if (login := route.access.login) is not None:
        host = f"{naming.label(login.service)}.{namespace}.svc" if login.service else login.host
        options["auth-url"], own[AUTH_REDIRECTS] = f"{login.scheme}://{host}:{login.port}{login.target}", "true"
        if login.headers:
            options["auth-response-headers"] = ",".join(login.headers)
    path = route.path
    if route.strips_path and route.strips_segments and not path.endswith("/"):
        path = path.replace(".", r"\.") + "(/|$)(.*)"
        options |= {"use-regex": "true", "rewrite-target": "/$2"}
    elif route.strips_path:
        path = path.replace(".", r"\.") + ("(.*)" if path.endswith("/") else "/?(.*)")
        options |= {"use-regex": "true", "rewrite-target": "/$1"}
    backend = {"service": {"name": naming.label(route.service), "port": {"number": route.port}}}
    # With a restriction, ImplementationSpecific makes /admin cover /admin.php, as Traefik and nginx do.
    entry = {"path": path, "pathType": "Exact" if route.exact else "ImplementationSpecific", "backend": backend}
    yield {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "Ingress",
        "metadata": {
            "name": route.place.ingress,
            "annotations": {NGINX + key: value for key, value in options.items()} | own,
        },
        # Name our own class, because another Ingress controller might ignore the restrictions.
        "spec": {"ingressClassName": OWN_CLASS, "rules": [{"host": route.host, "http": {"paths": [entry]}}], **tls},
    }
