"""The Gateways' routing table as HAProxy's rules and backends. Pure.

Of a namespace's Gateways, a request belongs to the listener with the most specific hostname, and then to the first
match of that listener's routes, in the Gateway API's order of precedence. Users' free text is written in hex or
base64, so it is never syntax.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import accumulate

from kybern.api.helpers.route_claims import ClaimTimes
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
from node.proxy.ingress.annotations.text import literal
from node.proxy.ingress.backends import Services, section
from node.proxy.ingress.certificates import CertificateClaim
from node.proxy.ingress.ownership import Budget, Claim, Source, Stage

_MILLISECONDS = {"h": 3_600_000, "m": 60_000, "s": 1000, "ms": 1}
# HAProxy's longest time-out, almost 25 days.
_MAX_TIMEOUT_MS = 2**31 - 1
# A line may have 64 words, and a test has up to 6. Named ACLs would be shorter, but take HAProxy quadratic time.
_TESTS_PER_LINE = 8
_DEFAULT_PORTS = {"http": 80, "https": 443}
_INVALID = (
    'http-request return status 500 content-type text/plain string "this HTTPRoute is invalid or has no backend\\n"'
)


@dataclass(frozen=True, slots=True)
class _Target:
    """Where a claim leads: the test for its listener, its match, and its rule with the name of the rule's backend."""

    listener: str
    match: Match
    name: str
    rule: Rule


@dataclass(frozen=True)
class GatewayLines:
    """Lines of the frontend, which set `txn.to` unless it is set, and the backends."""

    listeners: list[str]
    # For routes with an exact host, a wildcard, and none.
    exact: list[str]
    wildcard: list[str]
    anywhere: list[str]
    weights: list[str]
    backends: list[str]
    # The namespace of each rule's first backend.
    owners: dict[str, str]


class Gateways:
    """Collects the claims of a routing table, and compiles those that were admitted."""

    def __init__(self, table: RoutingTable, budget: Budget, rejected: Collection[Source]) -> None:
        self._frontend = _Frontend()
        self._targets: dict[Claim, _Target] = {}
        self.certificates: list[CertificateClaim] = []
        attached: dict[str, list[tuple[ServedListener, str, str]]] = defaultdict(list)
        listeners = sorted((*table.listeners, *table.closed_listeners), key=lambda item: _specific_first(item.hostname))
        groups: dict[str, int] = {}
        numbers: dict[tuple[str, bool, int, str], int] = {}
        for listener in listeners:
            source, origin = Source("Gateway", listener.gateway), listener.gateway.namespace
            if source in rejected or not budget.spend(source, 1 + len(listener.certificates)):
                continue
            secure = listener.secure or bool(listener.certificates)
            # Each namespace has its own choice of listener, so a newer Gateway cannot hide another's routes.
            variable = f"listener{groups.setdefault(origin, len(groups))}"
            # Equal listeners of its Gateways are one.
            place = (origin, secure, listener.port, listener.hostname)
            if place not in numbers:
                numbers[place] = len(numbers)
                tests = [f"dst_port {listener.port}", f"ssl_fc -m int {secure:d}", *_host(listener.hostname)]
                self._frontend.choose(variable, str(numbers[place]), tests)
            test = f"var(txn.{variable}) -m str {numbers[place]}"
            for route, hosts in (listener.routes | listener.closed_routes).items():
                attached[route] += [(listener, test, host) for host in hosts]
            self.certificates += [
                CertificateClaim(listener.since, source, key, listener.hostname) for key in listener.certificates
            ]
        self._listeners = self._frontend.take()
        for number, (route, rules) in enumerate((table.routes | table.closed_routes).items()):
            source = route_source(route)
            matches = sum(len(rule.matches) or 1 for rule in rules) * len(attached[route])
            if budget.spend(source, matches + sum(len(rule.backend_refs) for rule in rules)):
                served = tuple(map(_closed, rules)) if source in rejected else rules
                self._claim(f"route-{number}", route, served, attached[route], table.origins.get(route, Origin()))

    def _claim(
        self,
        name: str,
        route: str,
        rules: Sequence[Rule],
        places: Iterable[tuple[ServedListener, str, str]],
        origin: Origin,
    ) -> None:
        source, times = route_source(route), ClaimTimes(origin.created, origin.claimed_at)
        for listener, test, host in places:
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
                    self._targets[claim] = _Target(test, match, *target)

    @property
    def claims(self) -> Iterable[Claim]:
        """One for each match of a route on each of its hosts and listeners."""
        return self._targets.keys()

    def compile(self, admitted: Collection[Claim], services: Services) -> GatewayLines:
        """The lines for the admitted claims. Call it once."""
        # Among equals: the oldest claim, then the table's order of routes and rules.
        served = [(claim, target) for claim, target in self._targets.items() if claim in admitted]
        served.sort(key=lambda pair: (_specific_first(pair[0].host), _precedence(pair[1].match), pair[0].since))
        exact: list[str] = []
        wildcard: list[str] = []
        anywhere: list[str] = []
        for claim, target in served:
            self._frontend.choose("to", target.name, [target.listener, *_host(claim.host), *_tests(target.match)])
            lines = wildcard if claim.host.startswith("*") else exact if claim.host else anywhere
            lines += self._frontend.take()
        backends = []
        for name, rule in {target.name: target.rule for _, target in served}.items():
            fragments = [backend for backend in rule.backend_refs if backend.weight] or [Backend()]
            names = [name, *(f"{name}-{number}" for number in range(1, len(fragments)))]
            self._frontend.split(names, [backend.weight for backend in fragments])
            backends += [
                section(n, _backend(rule, weighted, services)) for n, weighted in zip(names, fragments, strict=True)
            ]
        owners = {target.name: claim.source.key.namespace for claim, target in served}
        return GatewayLines(self._listeners, exact, wildcard, anywhere, self._frontend.take(), backends, owners)


def route_source(route: str) -> Source:
    """The HTTPRoute with this name in the table."""
    namespace, _, name = route.rpartition("/")
    return Source("HTTPRoute", Key(namespace, name))


def _closed(rule: Rule) -> Rule:
    """A rule that answers 500 on the same paths, and has nothing else that HAProxy could refuse."""
    return Rule(matches=tuple(Match(path=match.path) for match in rule.matches))


class _Frontend:
    def __init__(self) -> None:
        self.lines: list[str] = []
        self._steps = 0

    def take(self) -> list[str]:
        """The lines since the last call."""
        lines, self.lines = self.lines, []
        return lines

    def choose(self, variable: str, value: str, tests: Iterable[str]) -> None:
        """Set a variable that is not set yet, if all tests hold."""
        conditions = [f"!{{ var(txn.{variable}) -m found }}", *(f"{{ {test} }}" for test in tests)]
        while len(conditions) > _TESTS_PER_LINE:
            self._steps += 1
            self.lines.append(
                f"http-request set-var(txn.step) int({self._steps}) if {' '.join(conditions[:_TESTS_PER_LINE])}"
            )
            conditions[:_TESTS_PER_LINE] = [f"{{ var(txn.step) -m int {self._steps} }}"]
        self.lines.append(f"http-request set-var(txn.{variable}) str({value}) if {' '.join(conditions)}")

    def split(self, names: Sequence[str], weights: Sequence[int]) -> None:
        """Each backend from the last one on draws its share of what is left for the first."""
        for name, weight, left in reversed(list(zip(names, weights, accumulate(weights), strict=True))[1:]):
            drawn = f"{{ var(txn.to) -m str {names[0]} }} {{ rand({left}) lt {weight} }}"
            self.lines.append(f"http-request set-var(txn.to) str({name}) if {drawn}")


def _specific_first(hostname: str) -> tuple[bool, int]:
    return hostname[:1] in ("", "*"), -len(hostname)


def _precedence(match: Match) -> tuple[int, ...]:
    path = match.path
    length = len(path.value.rstrip("/"))
    return path.type != "Exact", -length, not match.method, -len(match.headers), -len(match.query_params)


def _host(hostname: str) -> list[str]:
    if hostname.startswith("*"):
        return [f"var(txn.host) -m end {hostname[1:]}"]
    return [f"var(txn.host) -m str {hostname}"] if hostname else []


def _tests(match: Match) -> Iterator[str]:
    if match.path.type == "Exact":
        yield _compare("path", match.path.value or "/")
    else:
        yield _compare("path,concat(/)", match.path.value.rstrip("/") + "/", "beg")
    if match.method:
        yield _compare("method", match.method)
    yield from (_compare(f"req.fhdr({pair.name})", pair.value) for pair in match.headers)
    yield from (_compare(f"url_param({pair.name}),url_dec(1)", pair.value) for pair in match.query_params)


def _compare(sample: str, text: str, how: str = "str") -> str:
    return f"{sample},hex -m {how} {text.encode().hex().upper()}"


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
    for own, condition in (("https", "{ ssl_fc }"), ("http", "!{ ssl_fc }")):
        scheme = url.scheme or own
        start = f"http-request redirect code {url.status_code} location {scheme}://{url.hostname or '%[var(txn.host)]'}"
        if not url.port and not url.scheme:
            yield f"{start}:%[dst_port]%[pathq] if {condition} !{{ dst_port {_DEFAULT_PORTS[own]} }}"
        port = "" if url.port in (0, _DEFAULT_PORTS[scheme]) else f":{url.port}"
        yield f"{start}{port}%[pathq] if {condition}"
