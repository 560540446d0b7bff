"""The Gateways' routing table as HAProxy's rules and backends. Pure.

A request belongs to the listener with the most specific hostname, and then to the first match of that listener's
routes, in the Gateway API's order of precedence. Users' free text is written in hex or base64, so it is never syntax.
"""

from __future__ import annotations

import re
from base64 import b64encode
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate

from kybern.api.types.gateways import (
    Backend,
    Filter,
    HeaderChanges,
    Match,
    PathChange,
    RoutingTable,
    Rule,
    Timeouts,
    UrlChange,
)
from kybern.key import Key
from node.proxy.ingress.backends import Services, section

_MILLISECONDS = {"h": 3_600_000, "m": 60_000, "s": 1000, "ms": 1}
# HAProxy's longest time-out, almost 25 days.
_FOR_EVER = 2**31 - 1
_USUAL_PORTS = {"http": 80, "https": 443}
_INVALID = 'http-request return status 500 content-type text/plain string "this HTTPRoute has no valid backend\\n"'


def compile_gateways(table: RoutingTable, services: Services) -> tuple[list[str], list[str]]:
    """The lines of the frontend, which set `txn.to` unless it is set, and the backends."""
    rules = {
        route: {f"route-{number}-{place}": rule for place, rule in enumerate(found)}
        for number, (route, found) in enumerate(table.routes.items())
    }
    # Equal listeners of several Gateways are one.
    listeners: dict[tuple[bool, int, str], dict[str, tuple[str, ...]]] = defaultdict(dict)
    for listener in sorted(table.listeners, key=lambda one: _specific_first(one.hostname)):
        listeners[bool(listener.certificates), listener.port, listener.hostname] |= listener.routes
    frontend = _Frontend()
    for number, ((secure, port, hostname), routes) in enumerate(listeners.items()):
        frontend.choose("listener", str(number), [f"dst_port {port}", f"ssl_fc -m int {secure:d}", *_host(hostname)])
        matches = [
            (host, match, name)
            for route in rules
            for host in routes.get(route, ())
            for name, rule in rules[route].items()
            for match in rule.matches or (Match(),)
        ]
        for host, match, name in sorted(matches, key=lambda m: (_specific_first(m[0]), _precedence(m[1]))):
            frontend.choose("to", name, [f"var(txn.listener) -m str {number}", *_host(host), *_tests(match)])
    backends = []
    for name, rule in (pair for named in rules.values() for pair in named.items()):
        shares = [backend for backend in rule.backend_refs if backend.weight] or [Backend()]
        names = [name, *(f"{name}-{number}" for number in range(1, len(shares)))]
        frontend.split(names, [backend.weight for backend in shares])
        backends += [section(n, _backend(rule, backend, services)) for n, backend in zip(names, shares, strict=True)]
    return frontend.lines, backends


class _Frontend:
    def __init__(self) -> None:
        self.lines: list[str] = []
        self._names: dict[str, str] = {}

    def choose(self, variable: str, value: str, tests: Iterable[str]) -> None:
        """Set a variable that is not set yet, if all tests hold."""
        condition = " ".join(map(self._named, [f"var(txn.{variable}) -m found", *tests]))
        self.lines.append(f"http-request set-var(txn.{variable}) str({value}) if !{condition}")

    def split(self, names: Sequence[str], weights: Sequence[int]) -> None:
        """Each backend from the last one on draws its share of what is left for the first."""
        for name, weight, left in reversed(list(zip(names, weights, accumulate(weights), strict=True))[1:]):
            drawn = f"{{ var(txn.to) -m str {names[0]} }} {{ rand({left}) lt {weight} }}"
            self.lines.append(f"http-request set-var(txn.to) str({name}) if {drawn}")

    def _named(self, test: str) -> str:
        # A line may have 64 words, too few to spell out the tests of a large match.
        if test not in self._names:
            self._names[test] = f"test-{len(self._names)}"
            self.lines.append(f"acl {self._names[test]} {test}")
        return self._names[test]


def _specific_first(hostname: str) -> tuple[bool, int]:
    return hostname[:1] in ("", "*"), -len(hostname)


def _precedence(match: Match) -> tuple[int, ...]:
    path = match.path
    return path.type != "Exact", -len(path.value), not match.method, -len(match.headers), -len(match.query_params)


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


def _literal(text: str) -> str:
    return f"%[str({b64encode(text.encode()).decode()}),b64dec]" if text else ""


def _backend(rule: Rule, backend: Backend, services: Services) -> Iterator[str]:
    yield from _timeout(rule.timeouts)
    # A rule that replaces the prefix has exactly one match.
    prefix = rule.matches[0].path.value if rule.matches else "/"
    for each in (*rule.filters, *backend.filters):
        yield from _filter(each, prefix)
    yield from services.servers(Key(backend.namespace, backend.name), backend.port) if backend.name else [_INVALID]


def _timeout(timeouts: Timeouts) -> Iterator[str]:
    limits = [
        sum(int(number) * _MILLISECONDS[unit] for number, unit in re.findall(r"(\d+)(\D+)", text)) or _FOR_EVER
        for text in (timeouts.request, timeouts.backend_request)
        if text
    ]
    if limits:
        yield f"timeout server {min(*limits, _FOR_EVER)}"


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
    yield from (f"{phase} set-header {pair.name} {_literal(pair.value)}" for pair in changes.set)
    yield from (f"{phase} add-header {pair.name} {_literal(pair.value)}" for pair in changes.add)


def _path(change: PathChange, prefix: str) -> Iterator[str]:
    if change.replace_full_path is not None:
        yield f"http-request set-path {_literal(change.replace_full_path or '/')}"
        return
    length, new = len(prefix.rstrip("/")), change.replace_prefix_match.rstrip("/")
    whole = f"{{ var(txn.path) -m len {length} }}"
    yield f"http-request set-path {_literal(new or '/')} if {whole}"
    yield f"http-request set-path {_literal(new)}%[var(txn.path),bytes({length})] unless {whole}"


def _redirect(url: UrlChange) -> Iterator[str]:
    """Use the explicit port, else that of the scheme, else that of the listener. Default ports are omitted."""
    for own, condition in (("https", "{ ssl_fc }"), ("http", "!{ ssl_fc }")):
        scheme = url.scheme or own
        start = f"http-request redirect code {url.status_code} location {scheme}://{url.hostname or '%[var(txn.host)]'}"
        if not url.port and not url.scheme:
            yield f"{start}:%[dst_port]%[pathq] if {condition} !{{ dst_port {_USUAL_PORTS[own]} }}"
        port = "" if url.port in (0, _USUAL_PORTS[scheme]) else f":{url.port}"
        yield f"{start}{port}%[pathq] if {condition}"
