"""Reads the middlewares of Traefik whose options belong together: `ratelimit`, `forwardauth` and `headers`. Pure.

The functions raise ValueError for what cannot be converted.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence

from cli.compose.convert.https.routes import Login, login_at
from kybern.api.records.ingress.ingress_annotations import MAX_RATE_WINDOW_MS, headers_in

_MILLISECONDS = {"ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000}
_PERIOD = re.compile(r"([0-9]{1,9})(ms|s|m|h)")
_CUSTOM = "headers.customresponseheaders."
# By option, the header that it sets. A switch has the header's value too.
_HEADERS = {
    "headers.framedeny": "x-frame-options: DENY",
    "headers.customframeoptionsvalue": "x-frame-options",
    "headers.browserxssfilter": "x-xss-protection: 1; mode=block",
    "headers.custombrowserxssvalue": "x-xss-protection",
    "headers.contenttypenosniff": "x-content-type-options: nosniff",
    "headers.contentsecuritypolicy": "content-security-policy",
    "headers.contentsecuritypolicyreportonly": "content-security-policy-report-only",
    "headers.referrerpolicy": "referrer-policy",
    "headers.permissionspolicy": "permissions-policy",
    "headers.featurepolicy": "feature-policy",
}
_HSTS = {"headers.stsincludesubdomains": "; includeSubDomains", "headers.stspreload": "; preload"}
ON = ("true", "1", "t")


def rate_limit(options: Mapping[str, str]) -> str:
    """Return the rate limit annotation with the same average and at least the same burst, or "" for no limit."""
    _require_known("ratelimit", options, ("average", "period", "burst"))
    average, burst = (_number(options, name) for name in ("average", "burst"))
    if not average:
        return ""
    period = options.get("period", "1s")
    period += "s" if period.isdecimal() else ""
    if _PERIOD.sub("", period) or not period:
        raise ValueError("ratelimit.period must be a duration such as 1m")
    requests = max(average, burst)
    window = sum(int(number) * _MILLISECONDS[unit] for number, unit in _PERIOD.findall(period)) * requests // average
    if not 0 < window <= MAX_RATE_WINDOW_MS:
        raise ValueError("ratelimit must allow its burst within a time from 1ms to 24h")
    return f"{requests}/{window}ms" if window % 1000 else f"{requests}/{window // 1000}s"


def login(options: Mapping[str, str]) -> Login:
    """Return the login server that a `forwardauth` middleware asks."""
    # `trustforwardheader` can be ignored: the Ingress proxy sets the forwarding headers itself, and trusts only the
    # cluster's load balancers.
    known = ("address", "authresponseheaders", "trustforwardheader", "tls.insecureskipverify", "maxresponsebodysize")
    _require_known("forwardauth", options, known)
    names = ("forwardauth.address", "forwardauth.authresponseheaders")
    server = login_at(options.get("address", ""), options.get("authresponseheaders", ""), names)
    if server.scheme == "https" and options.get("tls.insecureskipverify", "").lower() != "true":
        raise ValueError(
            "the proxy does not verify the certificate of forwardauth.address: "
            "use http, or set forwardauth.tls.insecureSkipVerify=true"
        )
    return server


def is_response_header(key: str) -> bool:
    """Return whether `response_headers` reads an option."""
    return key in (*_HEADERS, *_HSTS, "headers.stsseconds") or key.startswith(_CUSTOM)


def response_headers(middlewares: Sequence[tuple[str, str]]) -> str:
    """Return the annotation with the response headers of a router's middlewares. An empty value removes a header."""
    # A response passes the first middleware last.
    options, headers = dict(reversed(middlewares)), {}
    for key in filter(options.get, _HEADERS):
        name, _, fixed = _HEADERS[key].partition(": ")
        if not fixed or options[key].lower() in ON:
            headers[name] = fixed or options[key]
    if (seconds := options.get("headers.stsseconds", "0")) != "0":
        parts = (text for key, text in _HSTS.items() if options.get(key, "").lower() in ON)
        headers["strict-transport-security"] = f"max-age={seconds}{''.join(parts)}"
    headers |= {key.removeprefix(_CUSTOM): value for key, value in options.items() if key.startswith(_CUSTOM)}
    text = "\n".join(" ".join(f"{name}: {value}".split()) for name, value in sorted(headers.items()))
    headers_in(text)
    return text


def _require_known(middleware: str, options: Mapping[str, str], known: Collection[str]) -> None:
    if unknown := [name for name in options if name not in known]:
        raise ValueError(
            f"the middleware option {middleware}.{unknown[0]} may restrict access, and cannot be converted"
        )


def _number(options: Mapping[str, str], name: str) -> int:
    if not re.fullmatch(r"[0-9]{1,9}", text := options.get(name, "0")):
        raise ValueError(f"ratelimit.{name} must be a whole number")
    return int(text)
