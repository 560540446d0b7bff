"""Reads the labels of Traefik 2 and 3 as routes. Pure.

The labels define *routers*, each with a rule for hosts and paths, a list of *middlewares* such as a password check, and
a Traefik *service* that names the container's port. An *entry point* is a port on which Traefik listens. Each host and
path of a router's rule becomes one `Route`, of which `sites.py` makes an Ingress.

Any option that is not known to be harmless is treated as an access restriction, and is an error if it cannot be
converted.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from cli.compose.convert.https import traefik_middlewares, traefik_rules
from cli.compose.convert.https.routes import Access, Route, RouteError, port_number
from cli.compose.notes import Notes, Remark
from kybern.api.records.ingress.ingress_annotations import COMPRESS, RESPONSE_HEADERS
from kybern.api.syntax import ip

# The entry points that are assumed to be ports 80 and 443 when the file does not define any.
USUAL_ENTRY_POINTS = frozenset({"web", "websecure", "web-secure", "http", "https"})
PASSWORDS = re.compile(r"traefik\.http\.middlewares\.[^.]+\.basicauth\.users", re.IGNORECASE)
_LABEL = re.compile(r"traefik\.http\.(routers|services|middlewares)\.([^.]+)\.(.+)")
_IRRELEVANT = re.compile(r"traefik\.(enable|constraint.*|(docker|swarm)\..*)")
_ROUTER_KEYS = re.compile(
    r"rule|entrypoints|middlewares|service|priority|observability\..*|tls(\.certresolver|\.domains.*)?"
)
# Options of middlewares that make no difference to the service, or that the Ingress proxy has anyway.
_HARMLESS = re.compile(
    r"(compress|retry|redirectscheme)(\..*)?|headers\.forcestsheader|basicauth\.(realm|removeheader)"
    r"|stripprefix\.forceslash"
    r"|headers\.(ssl(redirect|host)|(customrequestheaders|sslproxyheaders)\.x-forwarded-proto)"
)
_CORS = re.compile(r"headers\.(accesscontrol|addvary).*")
_PROTOCOLS = {"http": "HTTP", "https": "HTTPS", "h2c": "GRPC"}
_MAX_MIDDLEWARES = 100


@dataclass
class _Definition:
    """A router, a service or a middleware of Traefik, and the Compose service whose labels define it."""

    owner: str
    name: str
    options: dict[str, str] = field(default_factory=dict)


class TraefikLabels:
    """The labels of all services, which may use each other's middlewares."""

    def __init__(self, labels: Mapping[str, Mapping[str, str]], notes: Notes, *, by_default: bool) -> None:
        """Parse the labels. `by_default` says whether a service without `traefik.enable` is exposed."""
        self._notes = notes
        self._defined: dict[str, dict[tuple[str, str], _Definition]] = {
            "routers": {},
            "services": {},
            "middlewares": {},
        }
        # The labels of Traefik 1, and those of TCP and UDP routers, by service.
        self.unread: dict[str, list[str]] = {}
        for service, written in labels.items():
            own = {key.lower(): value for key, value in written.items() if key.lower().startswith("traefik.")}
            if own.get("traefik.enable", str(by_default)).lower() not in traefik_middlewares.ON:
                continue
            for key, value in own.items():
                if match := _LABEL.fullmatch(key):
                    kind, name, option = match.groups()
                    self._defined[kind].setdefault((service, name), _Definition(service, name)).options[option] = value
                elif not _IRRELEVANT.fullmatch(key):
                    self.unread.setdefault(service, []).append(key)

    def routes(self, entry_points: Collection[str]) -> Iterator[Route | RouteError]:
        """Yield each router's routes, or the error that keeps it from having any.

        `entry_points` are the public ones.
        """
        for router in self._defined["routers"].values():
            try:
                yield from self._routes_of(router, entry_points)
            except RouteError as error:
                yield error
            except ValueError as error:
                yield RouteError(router.owner, "labels", f"the router {router.name} cannot be served: {error}")

    def _routes_of(self, router: _Definition, entry_points: Collection[str]) -> list[Route]:
        options = router.options
        middlewares = self._middlewares(options.get("middlewares", ""))
        listed = {name.lower() for name in _items(options.get("entrypoints", ""))}
        tls = any(key.startswith("tls.") for key in options) or options.get("tls", "").lower() in traefik_middlewares.ON
        tls |= any("secure" in name or "https" in name for name in listed)
        redirects = [key for key, _ in middlewares if key.startswith("redirectscheme")]
        if redirects and len(redirects) == len(middlewares) and listed and not tls:
            # This router only redirects HTTP to HTTPS, which every Ingress does by itself.
            return []
        if options.get("service", "").lower() in ("api@internal", "dashboard@internal"):
            self._notes.add(
                router.owner, "labels", Remark(f"the router {router.name} to Traefik's dashboard is left out")
            )
            return []
        if unknown := [key for key in options if not _ROUTER_KEYS.fullmatch(key)]:
            raise ValueError(f"{unknown[0]} cannot be converted")
        if listed and listed.isdisjoint(entry_points):
            raise ValueError(f"its entry point {min(listed)} is not known to be the public port 80 or 443")
        rule, priority = options.get("rule", ""), options.get("priority", "0")
        if not re.fullmatch(r"-?[0-9]{1,19}", priority):
            raise ValueError(f"its priority {priority!r} is not a number")
        service, port, protocol = self._backend(router)
        limit, login = _take(middlewares, "ratelimit"), _take(middlewares, "forwardauth")
        access = Access(login=traefik_middlewares.login(login) if login else None)
        responses = self._responses(service, middlewares)
        routes = []
        for match in traefik_rules.parse(rule):
            route = Route(
                service,
                "labels",
                match.host,
                port,
                match.path or "/",
                match.exact,
                access=access,
                rate_limit=traefik_middlewares.rate_limit(limit),
                https_only=tls or bool(redirects),
                backend_protocol=protocol,
                priority=int(priority) or len(rule),
                annotations=responses,
            )
            for key, value in middlewares:
                route = self._with_middleware(route, key, value)
            routes.append(route)
        return routes

    def _responses(self, service: str, middlewares: Sequence[tuple[str, str]]) -> dict[str, str]:
        """Return the annotations for the middlewares that add headers to responses, or compress them."""
        compresses = any(
            key.startswith("compress") and (key, value) != ("compress", "false") for key, value in middlewares
        )
        try:
            headers = traefik_middlewares.response_headers(middlewares)
        except ValueError as error:
            self._notes.add(service, "labels", f"Traefik's response headers are not added: {error}")
            headers = ""
        return {key: text for key, text in ((RESPONSE_HEADERS, headers), (COMPRESS, "true" * compresses)) if text}

    def _find(self, kind: str, reference: str) -> _Definition:
        name = reference.lower().removesuffix("@docker").removesuffix("@swarm")
        definitions = [definition for definition in self._defined[kind].values() if definition.name == name]
        if not definitions:
            raise ValueError(f"it uses {reference}, which the labels of this project do not define")
        if any(other.options != definitions[0].options or kind == "services" for other in definitions[1:]):
            raise ValueError(f"it uses {reference}, which several services define")
        return definitions[0]

    def _middlewares(self, references: str) -> list[tuple[str, str]]:
        """Return the options of the middlewares in a comma-separated list, including those that they chain."""
        options: list[tuple[str, str]] = []
        pending = _items(references)
        for _ in range(_MAX_MIDDLEWARES):
            if not pending:
                return options
            name = pending.pop(0)
            own = dict(self._find("middlewares", name).options)
            if any(key.startswith("basicauth") for key in own):
                own.setdefault("basicauth.users", "")
            pending += _items(own.pop("chain.middlewares", ""))
            options += own.items()
        raise ValueError("a chain of its middlewares contains itself")

    def _backend(self, router: _Definition) -> tuple[str, int | None, str]:
        """Return a router's backend: the Compose service, its port if the labels name one, and the protocol."""
        own = [service for service in self._defined["services"].values() if service.owner == router.owner]
        if reference := router.options.get("service"):
            own = [self._find("services", reference)]
        if len(own) > 1:
            raise ValueError("it must name one of the services that the labels define")
        owner, options = (own[0].owner, dict(own[0].options)) if own else (router.owner, {})
        port = port_number(options.pop("loadbalancer.server.port", None), owner, "labels")
        scheme = options.pop("loadbalancer.server.scheme", "http")
        if scheme not in _PROTOCOLS:
            raise ValueError(f"the scheme {scheme!r} is not one of {', '.join(_PROTOCOLS)}")
        for key, value in options.items():
            if not key.startswith("loadbalancer.") or key.startswith("loadbalancer.server."):
                raise ValueError(f"{key} cannot be converted")
            if (key, value) != ("loadbalancer.passhostheader", "true"):
                advice = _instead("sticky") if key.startswith("loadbalancer.sticky") else ""
                self._notes.add(owner, "labels", f"Traefik's {key} has no effect{advice}")
        return owner, port, _PROTOCOLS[scheme]

    def _with_middleware(self, route: Route, key: str, value: str) -> Route:
        items = tuple(_items(value))
        if key == "basicauth.users" and not route.access.users:
            if not items or not all(re.fullmatch(r"[^:\s]+:\S{13,}", user) for user in items):
                raise ValueError(f"{key} must list NAME:HASH, with each $ written as $$")
            return replace(route, access=replace(route.access, users=items))
        if key in ("ipallowlist.sourcerange", "ipwhitelist.sourcerange") and not route.access.ranges:
            if not items or not all(ip.parse_cidr(item) or ip.parse_address(item) for item in items):
                raise ValueError(f"{key} must list addresses or CIDR ranges")
            return replace(route, access=replace(route.access, ranges=items))
        if key == "stripprefix.prefixes" and route.path in items and not route.exact and not route.strips_path:
            return replace(route, strips_path=route.path != "/")
        if _CORS.fullmatch(key):
            self._notes.add(route.service, "labels", f"Traefik's CORS headers are not added{_instead('cors')}")
        elif not _HARMLESS.fullmatch(key) and not traefik_middlewares.is_response_header(key):
            raise ValueError(f"the middleware option {key} may restrict access, and cannot be converted")
        return route


def _instead(key: str) -> str:
    return f"; a site in `x-kybern.https` has the key `{key}` for that"


def _take(middlewares: list[tuple[str, str]], kind: str) -> dict[str, str]:
    """Remove the options of the one middleware of a kind from a list, and return them without their prefix."""
    own = [(key, value) for key, value in middlewares if key.startswith(f"{kind}.")]
    if len(dict(own)) < len(own):
        raise ValueError(f"it has several {kind} middlewares, and only one can be converted")
    middlewares[:] = [option for option in middlewares if option not in own]
    return {key.removeprefix(f"{kind}."): value for key, value in own}


def _items(text: str) -> list[str]:
    return [item.strip() for item in text.split(",") if item.strip()]
