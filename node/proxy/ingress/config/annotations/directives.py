"""The lines of a backend for the annotations of ingress-nginx, other than authentication. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator

from node.proxy.ingress.config.annotations import regexes
from node.proxy.ingress.config.annotations.nginx import Cookie, Cors, NginxOptions, Rewrite
from node.proxy.ingress.config.annotations.text import digest, literal


def before_auth(options: NginxOptions) -> Iterator[str]:
    """What is answered without authentication, as by nginx: redirects, and browsers' preflight requests."""
    if options.app_root:
        yield f"http-request redirect code 302 location {options.app_root} if {{ path / }}"
    if options.redirect is not None:
        yield "http-request redirect code {} location {}".format(*options.redirect)
    if options.cors is not None:
        yield from _cors(options.cors)
    if options.max_body:
        yield f"http-request deny deny_status 413 if {{ req.hdr_val(content-length) gt {options.max_body} }}"


def after_auth(options: NginxOptions, path: str, prefix: str) -> Iterator[str]:
    """What shapes the request for a rule with this path. All its requests begin with `prefix`."""
    if options.rewrite is not None and path and options.rewrite != Rewrite("", path, None):
        yield from _rewrite(options.rewrite, path)
    yield from (f"http-request set-header {name} {value}" for name, value in options.request_headers.items())
    if options.connect_timeout_ms:
        yield f"timeout connect {options.connect_timeout_ms}"
    if options.cookie is not None:
        yield from _cookie(options.cookie, prefix)


def _cors(cors: Cors) -> Iterator[str]:
    if cors.origins:
        choices = "|".join(re.escape(origin).replace(r"\*", "[A-Za-z0-9-]{1,63}") for origin in cors.origins)
        origin = "req.fhdr(origin,-1)"
        yield f"http-request set-var(txn.origin) {origin} if {{ {origin} -i -m reg '^({choices})$' }}"
        yield "http-after-response add-header Vary Origin"
    else:
        yield "http-request set-var(txn.origin) str(*)"
    allowed = "{ var(txn.origin) -m found }"
    yield f"http-request return status 204 if METH_OPTIONS {allowed}"
    yield f"http-after-response set-header Access-Control-Allow-Origin %[var(txn.origin)] if {allowed}"
    yield from (f"http-after-response set-header {name} {literal(v)} if {allowed}" for name, v in cors.headers.items())


def _rewrite(target: Rewrite, path: str) -> Iterator[str]:
    def replacement(text: str) -> str:
        return "'" + text.replace("%", "%%").replace("$", "\\") + "'"

    # A plain path has matched already. A request that is not rewritten must not get outside of the target.
    replaced = "^"
    if regexes.is_expression(path) and regexes.is_supported(path):
        expression = regexes.Expression(path)
        replaced = expression.replaced()
        yield f"http-request deny deny_status 400 unless {expression.matches('path')}"
    # A query in the new path comes before the request's, which a bare question mark drops.
    if target.query is not None:
        yield "http-request set-var(txn.query) query"
        yield "http-request set-uri %[path]"
    new = "/" + target.path.removeprefix("/") + (f"?{target.query}" if target.query else "")
    yield f"http-request replace-path '{replaced}' {replacement(new)}"
    if target.query:
        yield "http-request set-query %[query]&%[var(txn.query)] if { var(txn.query) -m len gt 0 }"
    if not target.path.startswith("/"):
        yield "http-request replace-path ^/(/.*) '\\1'"
    # The target and a group together can make such a segment, which would lead out of the target.
    yield "http-request deny deny_status 400 unless { path,url_dec -m found }"
    yield "http-request deny deny_status 400 if { path,url_dec,concat(/) -m sub /../ '/..;' }"
    if target.origin:
        yield f"http-request redirect code 302 location {literal(target.origin)}%[pathq]"


def _cookie(cookie: Cookie, prefix: str) -> Iterator[str]:
    # Rules of one host must not overwrite each other's cookie.
    path = cookie.path or (prefix.rstrip("/") if re.fullmatch("[A-Za-z0-9/._~-]*", prefix) else "")
    attributes = (*cookie.attributes, *([f"Path={path}"] if path else ()))
    yield " ".join(
        [f"cookie {cookie.name} insert indirect nocache httponly dynamic", *(f"attr {a}" for a in attributes)]
    )
    # The value is a hash of the pod's address, so it is the same on every node.
    yield f"dynamic-cookie-key {digest(cookie.name)}"
