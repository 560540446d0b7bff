"""The Gateways' routing table as HAProxy's rules and backends. Pure.

Of a namespace's Gateways, a request belongs to the listener with the most specific hostname, and then to the first
match of that listener's routes, in the Gateway API's order of precedence. `routes.lua` finds it: as lines of the
frontend, every request of every host would pay for all matches. Users' free text is escaped or in base64, so it is
never syntax.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from importlib import resources

from kybern import reasons
from kybern.api.records.ingress.ingress_annotations import RATE_LIMIT
from kybern.api.records.ingress.route_claims import ClaimTimes
from kybern.api.types.gateways import (
    Backend,
    Filter,
    HeaderChanges,
    Match,
    Origin,
    PathChange,
    RoutingTable,
    Rule,
    ServedListener,
    Timeouts,
    UrlChange,
)
from kybern.key import Key
from node.proxy.ingress.backends.services import Services, section
from node.proxy.ingress.config import sites
from node.proxy.ingress.config.access_log import AccessLogs
from node.proxy.ingress.config.annotations import nginx
from node.proxy.ingress.config.annotations.limits import LimitTables
from node.proxy.ingress.config.annotations.redirects import REDIRECTABLE, TO_HTTPS
from node.proxy.ingress.config.annotations.text import FRAMING, literal
from node.proxy.ingress.config.certificates import CertificateClaim
from node.proxy.ingress.config.forwarding import FORWARDED, SECURE
from node.proxy.ingress.config.ownership import Budget, Claim, Problems, Source, Stage
from node.proxy.ingress.config.requests import ODD_HEADER

_MILLISECONDS = {"h": 3_600_000, "m": 60_000, "s": 1000, "ms": 1}
# HAProxy's longest time-out, almost 25 days.
_MAX_TIMEOUT_MS = 2**31 - 1
_SCRIPT = "routes.lua"
_DEFAULT_PORTS = {"http": 80, "https": 443}
_INVALID = (
    'http-request return status 500 content-type text/plain string "this HTTPRoute is invalid or has no backend\\n"'
)


@dataclass(frozen=True, slots=True)
class _Target:
    """Where a claim leads: its listener, its match, and its rule with the name of the rule's backend."""

    listener: ServedListener
    match: Match
    name: str
    rule: Rule


@dataclass(frozen=True)
class GatewayLines:
    """What the configuration needs for the routes."""

    # Lines of the frontend that set `txn.to` unless it is set, by the kind of the routes' host: host, wild or any.
    lookups: dict[str, list[str]]
    backends: list[str]
    # The namespace of each backend.
    owners: dict[str, str]
    scripts: dict[str, str]
    # Whether a route matches a header that is dropped, so that this has to wait until routes have been tried.
    odd_headers: bool = False


class Gateways:
    """Collects the claims of a routing table, and compiles those that were admitted."""

    def __init__(
        self, table: RoutingTable, budget: Budget, rejected: Collection[Source], problems: Problems, logs: AccessLogs
    ) -> None:
        self._logs = logs
        self._targets: dict[Claim, _Target] = {}
        self._listeners: set[str] = set()
        self._limits: dict[Source, nginx.Limits] = {}
        self._uids = {route_source(route): origin.uid for route, origin in table.origins.items()}
        self.certificates: list[CertificateClaim] = []
        attached: dict[str, list[tuple[ServedListener, str]]] = defaultdict(list)
        listeners = sorted((*table.listeners, *table.closed_listeners), key=lambda item: _specific_first(item.hostname))
        for listener in listeners:
            source = Source("Gateway", listener.gateway)
            if source in rejected or not budget.spend(source, 1 + len(listener.certificates)):
                continue
            # Each namespace has its own choice of listener, so a newer Gateway cannot hide another's routes.
            self._listeners.add(f"{listener.gateway.namespace} {_place(listener, listener.hostname)}")
            for route, hosts in (listener.routes | listener.closed_routes).items():
                attached[route] += [(listener, host) for host in hosts]
            self.certificates += [
                CertificateClaim(listener.since, source, key, listener.hostname) for key in listener.certificates
            ]
        for number, (route, rules) in enumerate((table.routes | table.closed_routes).items()):
            source = route_source(route)
            matches = sum(len(rule.matches) or 1 for rule in rules) * len(attached[route])
            if budget.spend(source, matches + sum(len(rule.backend_refs) for rule in rules)):
                if framing := any(map(_changes_framing, rules)):
                    text = "a filter must not change Content-Length or Transfer-Encoding, so the route answers 500"
                    problems.add(source, reasons.PROXY_REFUSED, text)
                served = tuple(map(_closed, rules)) if framing or source in rejected else rules
                origin = table.origins.get(route, Origin())
                logs.ask(source, origin.uid, origin.access_log or "false")
                options = nginx.parse({RATE_LIMIT: origin.rate_limit}, source.key.namespace)
                if options.limits is not None and source not in rejected:
                    self._limits[source] = options.limits
                for key, why in options.invalid.items():
                    problems.add(source, reasons.INVALID_ANNOTATION, f"the annotation {key} is ignored, as {why}")
                self._claim(f"route-{number}", route, served, attached[route], origin)

    def _claim(
        self,
        name: str,
        route: str,
        rules: Sequence[Rule],
        places: Iterable[tuple[ServedListener, str]],
        origin: Origin,
    ) -> None:
        source, times = route_source(route), ClaimTimes(origin.created, origin.claimed_at)
        for listener, host in places:
            owners = frozenset({source.key.namespace, listener.gateway.namespace or source.key.namespace})
            narrowest = min(host, listener.hostname, key=_specific_first)
            attached = max(listener.since, listener.attached.get(route, 0.0), times.since(("host", host), ("host", "")))
            for place, rule in enumerate(rules):
                for match in rule.matches or (Match(),):
                    path, exact = match.path.value or "/", match.path.type == "Exact"
                    since = max(attached, times.since(("path", path, exact)))
                    claim = Claim(since, source, owners, Stage.ROUTE, narrowest, path, exact)
                    closed = route in listener.closed_routes
                    target = (f"{name}-closed", Rule()) if closed else (f"{name}-{place}", rule)
                    self._targets[claim] = _Target(listener, match, *target)

    @property
    def claims(self) -> Iterable[Claim]:
        """One for each match of a route on each of its hosts and listeners."""
        return self._targets.keys()

    def compile(
        self,
        admitted: Collection[Claim],
        services: Services,
        ports: tuple[int, int],
        tables: LimitTables,
        *,
        redirect: bool,
    ) -> GatewayLines:
        """The lines for the admitted claims. Call it once. `redirect` is the setting `ingress.redirect_to_https`."""
        # Among equals: the oldest claim, then the table's order of routes and rules.
        served = [(claim, target) for claim, target in self._targets.items() if claim in admitted]
        served.sort(key=lambda pair: (_specific_first(pair[0].host), _precedence(pair[1].match), pair[0].since))
        if not served:
            return GatewayLines({}, [], {}, {})
        matches: dict[str, list[object]] = defaultdict(list)
        for claim, target in served:
            matches[_place(target.listener, claim.host)].append(_match(target))
        backends, rules, owners = [], {}, dict[str, str]()
        for name, (rule, source) in {target.name: (target.rule, claim.source) for claim, target in served}.items():
            fragments = [backend for backend in rule.backend_refs if backend.weight] or [Backend()]
            weighted = dict(zip([name, *(f"{name}-{n}" for n in range(1, len(fragments)))], fragments, strict=True))
            head = [*sites.note(source, self._uids.get(source, "")), *self._logs.backend_lines(source)]
            head += tables.lines(source, self._limits[source]) if source in self._limits else ()
            backends += [section(n, [*head, *_backend(rule, backend, services)]) for n, backend in weighted.items()]
            owners |= dict.fromkeys(weighted, source.key.namespace)
            closed = not rule.backend_refs and not rule.filters
            rules[name] = {
                "weights": [backend.weight for backend in fragments],
                "closed": closed,
                "upgrades": _upgrades(rule),
            }
        listeners, places = (
            dict.fromkeys(sorted(self._listeners), True),
            {"http": f"0 {ports[0]} ", "https": f"1 {ports[1]} "},
        )
        data = _lua(
            {"listeners": listeners, "matches": matches, "rules": rules, "places": places, "redirect": redirect}
        )
        script = f"local routes = {data}\n{resources.files(__package__).joinpath(_SCRIPT).read_text()}"
        kinds = {"wild" if claim.host.startswith("*") else "host" if claim.host else "any" for claim, _ in served}
        odd = any(re.search(ODD_HEADER, pair.name) for _, target in served for pair in target.match.headers)
        return GatewayLines(
            {kind: list(_lookup(kind, redirect=redirect)) for kind in kinds}, backends, owners, {_SCRIPT: script}, odd
        )


def route_source(route: str) -> Source:
    """The HTTPRoute with this name in the table."""
    namespace, _, name = route.rpartition("/")
    return Source("HTTPRoute", Key(namespace, name))


def _closed(rule: Rule) -> Rule:
    """A rule that answers 500 on the same paths, and has nothing else that HAProxy could refuse."""
    return Rule(matches=tuple(Match(path=match.path) for match in rule.matches))


def _changes_framing(rule: Rule) -> bool:
    filters = (*rule.filters, *(each for backend in rule.backend_refs for each in backend.filters))
    changes = [c for each in filters for c in (each.request_header_modifier, each.response_header_modifier)]
    names = (name for c in changes for name in (*c.remove, *(pair.name for pair in (*c.set, *c.add))))
    return not FRAMING.isdisjoint(map(str.lower, names))


def _upgrades(rule: Rule) -> str | bool:
    """If all it does is redirect to HTTPS: the host that it names, or True for the request's."""
    url = next((each.request_redirect for each in rule.filters if each.request_redirect is not None), None)
    if url is None or url.scheme != "https" or url.path is not None or url.port not in (0, _DEFAULT_PORTS["https"]):
        return False
    return url.hostname or True


def _lookup(kind: str, *, redirect: bool) -> Iterator[str]:
    """If the script fails, the request must not go on to a wider rule."""
    unrouted = "!{ var(txn.to) -m found }"
    yield f"http-request lua.route {kind} if {unrouted}"
    yield f"http-request deny deny_status 500 if {unrouted} !{{ var(txn.tried) -m str {kind} }}"
    if redirect:
        yield f"{TO_HTTPS} if {{ var(txn.securable) -m found }} {REDIRECTABLE}"


def _specific_first(hostname: str) -> tuple[bool, int]:
    return hostname[:1] in ("", "*"), -len(hostname)


def _precedence(match: Match) -> tuple[int, ...]:
    path = match.path
    length = len(path.value.rstrip("/"))
    return path.type != "Exact", -length, not match.method, -len(match.headers), -len(match.query_params)


def _place(listener: ServedListener, hostname: str) -> str:
    return f"{listener.secure or bool(listener.certificates):d} {listener.port} {hostname}"


def _match(target: _Target) -> dict[str, object]:
    match, exact = target.match, target.match.path.type == "Exact"
    return {
        "rule": target.name,
        "namespace": target.listener.gateway.namespace,
        "listener": target.listener.hostname,
        "exact" if exact else "prefix": (match.path.value or "/") if exact else match.path.value.rstrip("/") + "/",
        "method": match.method or False,
        "headers": [(pair.name.lower(), pair.value) for pair in match.headers] or False,
        "parameters": [(pair.name, pair.value) for pair in match.query_params] or False,
    }


def _lua(value: object) -> str:
    if isinstance(value, str):
        return '"' + re.sub(rb"[^\w ./*-]", lambda found: b"\\%03d" % found[0][0], value.encode()).decode() + '"'
    if isinstance(value, Mapping):
        return "{" + ",".join(f"[{_lua(key)}]={_lua(item)}" for key, item in value.items() if item is not False) + "}"
    if isinstance(value, list | tuple):
        return "{" + ",".join(map(_lua, value)) + "}"
    return str(value).lower()


def _backend(rule: Rule, backend: Backend, services: Services) -> Iterator[str]:
    yield from _timeout(rule.timeouts)
    # A rule that replaces the prefix has exactly one match.
    prefix = rule.matches[0].path.value if rule.matches else "/"
    for route_filter in (*rule.filters, *backend.filters):
        yield from _filter(route_filter, prefix)
    yield from services.servers(Key(backend.namespace, backend.name), backend.port) if backend.name else [_INVALID]


def _timeout(timeouts: Timeouts) -> Iterator[str]:
    limits = [
        sum(int(number) * _MILLISECONDS[unit] for number, unit in re.findall(r"(\d+)(\D+)", text)) or _MAX_TIMEOUT_MS
        for text in (timeouts.request, timeouts.backend_request)
        if text
    ]
    if limits:
        yield f"timeout server {min(*limits, _MAX_TIMEOUT_MS)}"


def _filter(change: Filter, prefix: str) -> Iterator[str]:
    yield from _headers("http-request", change.request_header_modifier)
    yield from _headers("http-after-response", change.response_header_modifier)
    url = change.request_redirect or change.url_rewrite
    if url is None:
        return
    if url.path is not None:
        yield from _path(url.path, prefix)
    if change.request_redirect is not None:
        yield from _redirect(url)
    elif url.hostname:
        yield f"http-request set-header Host {url.hostname}"


def _headers(phase: str, changes: HeaderChanges) -> Iterator[str]:
    yield from (f"{phase} del-header {name}" for name in changes.remove)
    yield from (f"{phase} set-header {pair.name} {literal(pair.value)}" for pair in changes.set)
    yield from (f"{phase} add-header {pair.name} {literal(pair.value)}" for pair in changes.add)


def _path(change: PathChange, prefix: str) -> Iterator[str]:
    if change.replace_full_path is not None:
        yield f"http-request set-path {literal(change.replace_full_path or '/')}"
        return
    length, new = len(prefix.rstrip("/")), change.replace_prefix_match.rstrip("/")
    whole = f"{{ var(txn.path) -m len {length} }}"
    yield f"http-request set-path {literal(new or '/')} if {whole}"
    yield f"http-request set-path {literal(new)}%[var(txn.path),bytes({length})] unless {whole}"


def _redirect(url: UrlChange) -> Iterator[str]:
    """Use the explicit port, else that of the scheme, else that of the listener. Default ports are omitted."""
    for own, condition in (("https", SECURE), ("http", f"!{SECURE}")):
        scheme = url.scheme or own
        start = f"http-request redirect code {url.status_code} location {scheme}://{url.hostname or '%[var(txn.host)]'}"
        if not url.port and not url.scheme:
            # Behind a balancer that speaks HTTP, the listener's port is not the one that the client has used.
            yield f"{start}:%[dst_port]%[pathq] if {condition} !{FORWARDED} !{{ dst_port {_DEFAULT_PORTS[own]} }}"
        port = "" if url.port in (0, _DEFAULT_PORTS[scheme]) else f":{url.port}"
        yield f"{start}{port}%[pathq] if {condition}"
