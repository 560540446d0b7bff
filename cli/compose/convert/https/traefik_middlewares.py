"""Reads the middlewares of Traefik whose options belong together: `ratelimit` and `forwardauth`. Pure.

The functions take a middleware's options without its prefix, and raise ValueError for what cannot be converted.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping

from cli.compose.convert.https.routes import Login, login_at
from kybern.api.records.ingress.ingress_annotations import MAX_RATE_WINDOW_MS

_MILLISECONDS = {"ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000}
_PERIOD = re.compile(r"([0-9]{1,9})(ms|s|m|h)")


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


def _require_known(middleware: str, options: Mapping[str, str], known: Collection[str]) -> None:
    if unknown := [name for name in options if name not in known]:
        raise ValueError(
            f"the middleware option {middleware}.{unknown[0]} may restrict access, and cannot be converted"
        )


def _number(options: Mapping[str, str], name: str) -> int:
    if not re.fullmatch(r"[0-9]{1,9}", text := options.get(name, "0")):
        raise ValueError(f"ratelimit.{name} must be a whole number")
    return int(text)
