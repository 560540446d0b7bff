"""Reads the annotations of ingress-nginx that are implemented, and Kybern's own additions to them. Pure.

What comes out is validated or encoded, and safe to write into the configuration. Address lists and read timeouts,
which other controllers have too, are in `kybern.api.records.ingress.ingress_annotations`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import TypeVar

from kybern.api.records.ingress.ingress_annotations import (
    AUTH_REDIRECTS,
    CORS_ORIGIN,
    MAX_TIMEOUT_MS,
    NGINX,
    RATE_LIMIT,
    RATE_RULE,
    auth_secret,
    networks_in,
    rate_in,
)
from node.proxy.ingress.config.annotations.text import FRAMING, template

T = TypeVar("T")

MAX_VALUE_LENGTH = 4096
_NAME = r"[A-Za-z0-9_-]{1,128}"
_URL = r"https?://[!-~]+"
# Without the characters that HAProxy's quotes or replacements give a meaning.
_PATH_TEXT = r"[A-Za-z0-9/._~!&()*+,;=:@%-]"
# The host gives no characters back to the path, or a mismatch would take quadratic time.
_TARGET = rf"(https?://[A-Za-z0-9.:-]++)?((?:{_PATH_TEXT}|\$[1-9])*)(?:\?((?:{_PATH_TEXT}|\$[1-9])*))?"
_AUTH_URL = r"(https?)://(\$(?:http_)?host|[a-z0-9-]+(?:\.[a-z0-9-]+)+)\.?(?::([0-9]{1,5}))?([/?][!-~]*)?"
_SERVER_OPTIONS = {"HTTP": "", "HTTPS": "ssl verify none", "GRPC": "proto h2", "GRPCS": "ssl verify none alpn h2"}
_UNITS = {"": 1, "k": 2**10, "m": 2**20, "g": 2**30}
# The proxy does what these values ask for anyway: it streams, and takes 32 KiB of headers.
_ALREADY_SO = {
    "proxy-buffering": "off",
    "proxy-request-buffering": "off",
    "proxy-http-version": r"1\.1",
    "proxy-buffer-size": "([1-9]|[12][0-9]|3[0-2])k",
    "affinity-mode": "persistent",
    "preserve-trailing-slash": "true",
}
# Leaving these out lets no more clients in, though their names suggest it.
_DISPENSABLE = (
    "auth-cache-key", "auth-cache-duration", "auth-keepalive", "auth-keepalive-requests", "auth-keepalive-timeout",
    "auth-keepalive-share-vars", "auth-always-set-cookie", "auth-request-redirect",
)  # fmt: skip
_LIMITS = frozenset(NGINX + name for name in ("limit-rps", "limit-rpm", "limit-connections"))
_DEFAULT_BURST_MULTIPLIER = 5
_MAX_REQUESTS = 10**9
_CORS_HEADERS = (
    "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,Authorization"
)


@dataclass(frozen=True)
class Rewrite:
    """A new path, and maybe a query, with `$1` for groups. With an origin, clients are redirected there."""

    origin: str
    path: str
    query: str | None


@dataclass(frozen=True)
class Cors:
    """The origins, none for all; and the other headers of a response."""

    origins: tuple[str, ...]
    headers: Mapping[str, str]


@dataclass(frozen=True)
class Cookie:
    """The cookie that ties a client to a pod; an empty path stands for the rule's."""

    name: str
    path: str
    attributes: tuple[str, ...]


@dataclass(frozen=True)
class BasicAuth:
    """A Secret of the Ingress's namespace; `by_key` if its keys are the users."""

    secret: str
    by_key: bool
    realm: str


@dataclass(frozen=True)
class ExternalAuth:
    """A server that is asked about each request. An empty host is the request's; `uri` and `signin` are formats."""

    tls: bool
    host: str
    port: int
    uri: str
    method: str
    signin: str
    request_headers: tuple[tuple[str, str], ...]
    response_headers: tuple[str, ...]
    # Whether the client gets the server's redirect, as from Traefik. To nginx, that is an error.
    redirects: bool = False


@dataclass(frozen=True)
class Rate:
    """So many requests within a window, at once or spread over it."""

    requests: int
    window_ms: int


@dataclass(frozen=True)
class Limits:
    """What one client may ask: at most two rates, and how many requests at a time. `exempt` are networks."""

    rates: tuple[Rate, ...]
    connections: int
    exempt: tuple[str, ...]


@dataclass
class NginxOptions:
    """What the annotations ask for. Locations and headers are formats."""

    regex: bool = False
    rewrite: Rewrite | None = None
    # None leaves it to the host's certificate and the cluster's setting.
    ssl_redirect: bool | None = None
    force_ssl_redirect: bool = False
    redirect: tuple[int, str] | None = None
    app_root: str = ""
    max_body: int = 0
    connect_timeout_ms: int = 0
    send_timeout_ms: int = 0
    server_options: str = ""
    service_upstream: bool = False
    request_headers: dict[str, str] = field(default_factory=dict)
    cors: Cors | None = None
    cookie: Cookie | None = None
    basic_auth: BasicAuth | None = None
    external_auth: ExternalAuth | None = None
    limits: Limits | None = None
    canary: bool = False
    # The annotations that were read, and those that are left out though they look like guards.
    read: set[str] = field(default_factory=set)
    dispensed: list[str] = field(default_factory=list)
    # The rules that values break, by annotation. Without one of `closing`, requests would get where they must not.
    invalid: dict[str, str] = field(default_factory=dict)
    closing: dict[str, str] = field(default_factory=dict)


class _Reader:
    def __init__(self, annotations: Mapping[str, str]) -> None:
        self.annotations = annotations
        self.options = NginxOptions()

    def has(self, name: str) -> bool:
        return bool(self.annotations.get(NGINX + name, "").strip())

    def get(self, name: str, pattern: str, rule: str, convert: Callable[[re.Match[str]], T]) -> T | None:
        """None if it is not set, or breaks the rule."""
        if not self.has(name):
            return None
        self.options.read.add(NGINX + name)
        value = self.annotations[NGINX + name].strip()
        if len(value) > MAX_VALUE_LENGTH:
            self.refuse(name, f"it may have {MAX_VALUE_LENGTH} characters")
        elif (match := re.fullmatch(pattern, value)) is None:
            self.refuse(name, f"it must be {rule}")
        else:
            try:
                return convert(match)
            except ValueError as error:
                self.refuse(name, str(error))
        return None

    def refuse(self, name: str, why: str) -> None:
        closes = name.startswith("auth-") or name in ("rewrite-target", "use-regex", "force-ssl-redirect")
        (self.options.closing if closes else self.options.invalid)[NGINX + name] = why

    def text(self, name: str, pattern: str, rule: str) -> str:
        return self.get(name, pattern, rule, lambda match: match[0]) or ""

    def switch(self, name: str) -> bool | None:
        return self.get(name, "(?i:true|false|t|f|1|0)", "true or false", lambda match: match[0][0] in "tT1")

    def flag(self, name: str, *, default: bool = False) -> bool:
        value = self.switch(name)
        return default if value is None else value

    def number(self, name: str) -> int:
        return int(self.text(name, "[0-9]{1,9}", "a number") or 0)

    def format(self, name: str, pattern: str, rule: str) -> str:
        return self.get(name, pattern, rule, lambda match: template(match[0])) or ""

    def words(self, name: str, pattern: str, rule: str) -> tuple[str, ...]:
        text = self.text(name, rf"(?:{pattern})(?:\s*,\s*(?:{pattern}))*,?", f"a list of {rule}")
        return tuple(text.replace(",", " ").split())


def parse(annotations: Mapping[str, str], namespace: str, *, with_limits: bool = True) -> NginxOptions:
    """Read the annotations of an Ingress. Without `with_limits`, the rate limits of ingress-nginx are left unread."""
    reader = _Reader(annotations)
    options = reader.options
    options.limits = _limits(reader, of_nginx=with_limits)
    if not any(key.startswith(NGINX) for key in annotations):
        return options
    rule = "a path or a URL, with $1 to $9 as its only variables"
    options.rewrite = reader.get("rewrite-target", _TARGET, rule, lambda m: Rewrite(m[1] or "", m[2], m[3]))
    options.regex = reader.flag("use-regex") or options.rewrite is not None
    options.canary = reader.flag("canary")
    _redirects(reader)
    _upstream(reader)
    options.cors = _cors(reader) if reader.flag("enable-cors") else None
    options.cookie = _cookie(reader) if reader.text("affinity", "cookie", "cookie") else None
    if reader.text("auth-type", "basic", "basic"):
        options.basic_auth = _basic_auth(reader, auth_secret(annotations, namespace))
    options.external_auth = _external_auth(reader) if reader.has("auth-url") else None
    for name, pattern in _ALREADY_SO.items():
        if re.fullmatch(pattern, annotations.get(NGINX + name, "").strip().lower()):
            options.read.add(NGINX + name)
    return options


def _limits(reader: _Reader, *, of_nginx: bool) -> Limits | None:
    """Nginx allows a burst of some seconds' or minutes' requests, so that is the length of a window."""
    own, rates, connections = _own_rate(reader), [], 0
    if of_nginx and any(key in _LIMITS for key in reader.annotations):
        multiplier = int(
            reader.text("limit-burst-multiplier", "[1-9][0-9]{0,2}", "1 to 999") or _DEFAULT_BURST_MULTIPLIER
        )
        # A table has two counters.
        units = {"limit-rpm": 60_000} | ({} if own else {"limit-rps": 1000})
        asked = ((reader.number(name), unit) for name, unit in units.items())
        rates = [Rate(min(number * multiplier, _MAX_REQUESTS), unit * multiplier) for number, unit in asked if number]
        connections = reader.number("limit-connections")
    if not (own or rates or connections):
        return None
    lists = (reader.get(f"limit-{word}list", "(?s).*", "", _exempt) or () for word in ("white", "allow"))
    return Limits((own, *rates) if own else tuple(rates), connections, tuple(n for listed in lists for n in listed))


def _own_rate(reader: _Reader) -> Rate | None:
    if not (text := reader.annotations.get(RATE_LIMIT, "").strip()):
        return None
    if (rate := rate_in(text)) is not None:
        return Rate(*rate)
    reader.options.invalid[RATE_LIMIT] = f"it must be {RATE_RULE}"
    return None


def _exempt(match: re.Match[str]) -> tuple[str, ...]:
    if not (networks := networks_in(match[0])):
        raise ValueError("it must be a list of addresses or CIDR ranges")
    return networks


def _redirects(reader: _Reader) -> None:
    options = reader.options
    options.ssl_redirect, options.force_ssl_redirect = reader.switch("ssl-redirect"), reader.flag("force-ssl-redirect")
    options.app_root = reader.format("app-root", r"/[!-.0-~][!-~]*", "a path below /")
    for name, usual in (("permanent-redirect", 301), ("temporal-redirect", 302)):
        if location := reader.format(name, _URL, "a URL"):
            code = reader.text(f"{name}-code", "30[12378]", "301, 302, 303, 307 or 308")
            options.redirect = (int(code or usual), location)


def _upstream(reader: _Reader) -> None:
    options = reader.options
    size = reader.get("proxy-body-size", "(?i)([0-9]{1,12})([kmg]?)", "a size such as 8m", _bytes)
    options.max_body = min(size or 0, 2**62)
    options.connect_timeout_ms, options.send_timeout_ms = (
        reader.get(f"proxy-{name}-timeout", "([0-9]{1,9})s?", "seconds", _milliseconds) or 0
        for name in ("connect", "send")
    )
    protocol = reader.text("backend-protocol", "(?i:https?|grpcs?)", "HTTP, HTTPS, GRPC or GRPCS")
    options.server_options = _SERVER_OPTIONS.get(protocol.upper(), "")
    options.service_upstream = reader.flag("service-upstream")
    for name, header in (("upstream-vhost", "Host"), ("x-forwarded-prefix", "X-Forwarded-Prefix")):
        if value := reader.format(name, "[!-~]+", "one word"):
            options.request_headers[header] = value


def _bytes(match: re.Match[str]) -> int:
    return int(match[1]) * _UNITS[match[2].lower()]


def _milliseconds(match: re.Match[str]) -> int:
    return min(int(match[1]) * 1000, MAX_TIMEOUT_MS)


def _cors(reader: _Reader) -> Cors | None:
    origins = reader.words("cors-allow-origin", CORS_ORIGIN, "origins such as https://a.example")
    lists = {
        "Allow-Methods": reader.words("cors-allow-methods", "[A-Za-z]+", "methods")
        or ("GET, PUT, POST, DELETE, PATCH, OPTIONS",),
        "Allow-Headers": reader.words("cors-allow-headers", rf"\*|{_NAME}", "headers") or (_CORS_HEADERS,),
        "Expose-Headers": reader.words("cors-expose-headers", rf"\*|{_NAME}", "headers"),
        "Allow-Credentials": ("true",) if reader.flag("cors-allow-credentials", default=True) else (),
        "Max-Age": (reader.text("cors-max-age", "[0-9]{1,9}", "seconds") or "1728000",),
    }
    # The defaults allow more than any value does.
    if any(key.startswith(f"{NGINX}cors-allow") for key in reader.options.invalid):
        reader.refuse("enable-cors", "it needs valid values in the other CORS annotations")
        return None
    headers = {f"Access-Control-{name}": ", ".join(words) for name, words in lists.items() if words}
    return Cors(() if "*" in origins else origins, headers)


def _cookie(reader: _Reader) -> Cookie:
    lifetimes = [reader.number(f"session-cookie-{name}") for name in ("max-age", "expires")]
    attributes = {
        "Max-Age": str(lifetimes[0] or lifetimes[1] or ""),
        "Domain": reader.text("session-cookie-domain", "[A-Za-z0-9.-]{1,253}", "a DNS name"),
        "SameSite": reader.text("session-cookie-samesite", "(?i:none|lax|strict)", "None, Lax or Strict"),
    }
    words = [f"{name}={value}" for name, value in attributes.items() if value]
    return Cookie(
        reader.text("session-cookie-name", "[A-Za-z0-9_.-]{1,128}", "a cookie's name") or "INGRESSCOOKIE",
        reader.text("session-cookie-path", "/[A-Za-z0-9/._~-]*", "a path"),
        (*words, "Secure") if reader.flag("session-cookie-secure") else tuple(words),
    )


def _basic_auth(reader: _Reader, secret: str) -> BasicAuth | None:
    reader.options.read.add(f"{NGINX}auth-secret")
    by_key = reader.text("auth-secret-type", "auth-file|auth-map", "auth-file or auth-map") == "auth-map"
    realm = reader.text("auth-realm", r"[^\x00-\x1f\x7f]{1,256}", "one line").replace('"', "").replace("\\", "")
    if not secret:
        reader.refuse("auth-secret", "it must name a Secret of the Ingress's namespace")
        return None
    return BasicAuth(secret, by_key, realm)


def _external_auth(reader: _Reader) -> ExternalAuth | None:
    options = reader.options
    parameter = reader.text("auth-signin-redirect-param", _NAME, "a parameter's name") or "rd"

    def signin(match: re.Match[str]) -> str:
        back = f"{'&' if '?' in match[0] else '?'}{parameter}=$scheme://$http_host$escaped_request_uri"
        return template(match[0] if re.search(f"[?&]{parameter}=[^&]", match[0]) else match[0] + back)

    def headers(match: re.Match[str]) -> tuple[tuple[str, str], ...]:
        pairs = (statement.split()[1:] for statement in match[0].split(";")[:-1])
        return tuple((name, template(value, request_method="req.fhdr(x-original-method)")) for name, value in pairs)

    method = reader.text("auth-method", "GET|HEAD|POST|PUT|PATCH|DELETE|OPTIONS", "a method") or "GET"
    location = reader.get("auth-signin", _URL, "a URL", signin) or ""
    statements = rf"(?:\s*proxy_set_header\s+{_NAME}\s+[A-Za-z0-9$_{{}}:/.-]+;){{1,16}}"
    sent = reader.get("auth-snippet", statements, "only proxy_set_header statements", headers) or ()
    copied = reader.words("auth-response-headers", _NAME, "headers")
    for name, names in (("auth-snippet", [header for header, _ in sent]), ("auth-response-headers", copied)):
        if not FRAMING.isdisjoint(map(str.lower, names)):
            reader.refuse(name, "it must not set Content-Length or Transfer-Encoding")
    options.dispensed += [NGINX + name for name in _DISPENSABLE if reader.has(name)]
    options.read.update(options.dispensed)

    redirects = reader.annotations.get(AUTH_REDIRECTS, "").strip() == "true"

    def server(match: re.Match[str]) -> ExternalAuth:
        tls, host = match[1] == "https", "" if match[2].startswith("$") else match[2]
        port = int(match[3] or (443 if tls else 80))
        if not 0 < port < 2**16:
            raise ValueError("its port must be between 1 and 65535")
        uri = template("/" + (match[4] or "").removeprefix("/"))
        return ExternalAuth(tls, host, port, uri, method, location, sent, copied, redirects)

    return reader.get("auth-url", _AUTH_URL, "a URL with $host or a full DNS name, such as NAME.NAMESPACE.svc", server)
