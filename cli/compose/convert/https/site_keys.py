"""Reads `x-kybern.https` and `--https` as routes.

A *route* leads one host and path to a service, and becomes one Ingress. `sites.py` calls `routes`, which first splits
each item of `https` into an `_Entry` for each host and path. An entry inherits keys such as `password` from the entries
with shorter paths on its host, so that /api is not open merely because only / names the password. The hosts of
`--https` are added last.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, TypeVar

from cli.compose import naming
from cli.compose.convert.https.routes import RESTRICTIONS, Access, Login, Route, RouteError, login_at
from cli.compose.convert.https.site_files import SiteFiles
from cli.compose.convert.https_choices import HttpsChoices, Site
from cli.compose.errors import ComposeError
from cli.compose.load import extension, schema
from cli.compose.load.fields import Fields
from cli.compose.load.project import Project
from kybern.api.records.ingress import ingress_annotations as annotation

T = TypeVar("T")

FIELD = f"{extension.KEY}.https"
# The keys that a route inherits from the routes with shorter paths on the same host.
_INHERITED = (
    *RESTRICTIONS,
    "password_except",
    "headers",
    "compress",
    "access_log",
    "error_page",
    "maintenance",
    "maintenance_except",
)
# The URL of a redirect. It excludes `$`, which would start a variable in the annotation.
_URL = re.compile(r"https?://[!-#%-~]{1,2000}")
# For "did you mean" hints: what other proxies call each key. A comparison of spelling would not find these.
_SYNONYMS = {
    "host": ("domain", "domains", "name", "names", "hostname", "aliases"),
    "password": ("auth", "basic_auth", "basicauth", "users", "user", "htpasswd"),
    "login": ("forward_auth", "forwardauth", "sso", "oauth"),
    "allow": ("whitelist", "allowlist", "allowed_ips", "ips"),
    "certificate": ("cert", "tls", "ssl"),
    "redirect_from": ("www", "redirect", "redirects"),
    "error_page": ("page", "maintenance_page"),
    "password_except": ("satisfy", "satisfy_any"),
    "headers": ("hsts", "csp", "add_header", "response_headers"),
    "compress": ("gzip", "encode"),
    "sticky": ("sticky_sessions", "affinity", "ip_hash"),
    "access_log": ("log", "logs"),
}


@dataclass(frozen=True)
class _Entry:
    """One host and path of an item of `https`. `where` is the item's place in the file."""

    route: Route
    keys: Mapping[str, Any]
    where: str


def routes(project: Project, choices: HttpsChoices, files: SiteFiles) -> list[Route]:
    """Return the routes of all services from `x-kybern.https` and `--https`, in the order of the file.

    Raises:
        ComposeError: when a key is malformed.
        RouteError: when a route cannot be served as it is written.
    """
    entries = [entry for service in project.services for entry in _entries(project, service)]
    # Routes also inherit from restricted services of inactive profiles. Otherwise a path would be open whenever the
    # profile of the service with the shorter path is off.
    whole = replace(project, services=project.dormant)
    guarding = (
        n for n, each in project.dormant.items() if any(k in str(each.get(extension.KEY)) for k in RESTRICTIONS)
    )
    wider = [*(entry for service in guarding for entry in _entries(whole, service)), *entries]
    written = [_route(entry, _with_inherited(entry, wider), files) for entry in entries]
    with_login = {entry.route.service for entry in entries if entry.keys.get("login")}
    written = [replace(route, inherits_login=route.service not in with_login) for route in written]
    result = []
    for service in project.services:
        result += (own := [route for route in written if route.service == service])
        for site in (site for site in choices.sites if site.service == service and site.host):
            result += _on_another_host(own, site)
    return result


def _entries(project: Project, service: str) -> Iterator[_Entry]:
    fields = extension.of_service(project, service)
    value, where = fields.take("https"), f"{fields.path}.https"
    for item in [] if value is None else value if isinstance(value, list) else [value]:
        if not isinstance(item, str | dict):
            raise fields.wrong("https", item, "a host name, a mapping with a host, or a list of those")
        keys = {"host": item} if isinstance(item, str) else item
        entry = Fields(keys, where)
        extension.require_known_keys(entry, schema.SITE, _SYNONYMS)
        # Refuse an empty restriction. Otherwise `password: ${USERS}` would open the site when the variable is unset.
        if empty := [key for key in RESTRICTIONS if key in keys and keys[key] in (None, "", [], {})]:
            raise ComposeError(f"{where}.{empty[0]} is empty", "give it a value, or write `false` to do without it")
        hosts, paths, port = _words(entry, "host") or [""], entry.texts("path") or ["/"], entry.whole("port")
        for host in hosts:
            yield from (_Entry(Route(service, FIELD, host, port, path or "/"), keys, where) for path in paths)
        for host in _words(entry, "redirect_from"):
            route = Route(service, FIELD, host, port, redirect=f"https://{hosts[0]}$request_uri")
            if host in hosts or "*" in hosts[0]:
                raise route.error(
                    f"{host} cannot redirect to {hosts[0]}: list it only in redirect_from of a plain host"
                )
            yield _Entry(route, {key: keys.get(key) for key in ("certificate", "key", "headers")}, where)


def _words(fields: Fields, key: str) -> list[str]:
    """Return a key's items in lower case. One string may have several, since a variable cannot expand to a list."""
    return " ".join(fields.texts(key)).lower().replace(",", " ").split()


def _with_inherited(entry: _Entry, entries: Sequence[_Entry]) -> dict[str, Any]:
    keys: dict[str, Any] = {}
    for wider in sorted((each for each in entries if each.route.covers(entry.route)), key=lambda e: len(e.route.path)):
        keys = _overridden(keys, {key: value for key, value in wider.keys.items() if key in _INHERITED})
    return _overridden(keys, entry.keys)


def _overridden(wider: Mapping[str, Any], own: Mapping[str, Any]) -> dict[str, Any]:
    keys = {**wider, **own}
    # A path with its own password does not inherit `password_except`: clients that are exempt from the site's password
    # are not exempt from that of /admin.
    if "password" in own:
        keys["password_except"] = own.get("password_except", False)
    if isinstance(wider.get("headers"), dict) and isinstance(own.get("headers"), dict):
        keys["headers"] = wider["headers"] | own["headers"]
    return keys


def _route(entry: _Entry, keys: Mapping[str, Any], files: SiteFiles) -> Route:
    route = entry.route
    off = {key for key in _INHERITED if str(keys.get(key)).lower() in ("false", "no", "off")}
    fields = Fields({key: value for key, value in keys.items() if key not in off}, entry.where)

    def from_file(key: str, read: Callable[[str], T]) -> T | None:
        try:
            return None if (name := fields.text(key)) is None else read(name)
        except ValueError as error:
            raise RouteError(route.service, f"{FIELD}.{key}", str(error)) from error

    if "key" in fields and "certificate" not in fields:
        raise ComposeError(f"{entry.where}.key needs `certificate`")
    if "password_except" in fields and "password" not in keys:
        raise ComposeError(f"{entry.where}.password_except needs `password`")
    secret, names = from_file("certificate", lambda n: files.certificate(n, fields.text("key") or n)) or ("", None)
    if names is not None and {route.host, f"*.{route.host.partition('.')[2]}"}.isdisjoint(names):
        text = f"the certificate is for {', '.join(names[:5])}, and not for {route.host}"
        if not route.redirect:
            raise route.error(text)
        files.notes.add(route.service, FIELD, f"{text}, which needs an automatic one")
        secret = ""
    extras = {
        annotation.ACCESS_LOG: "true" if fields.flag("access_log") else "",
        annotation.ERROR_PAGE: from_file("error_page", files.page),
        annotation.MAINTENANCE: "true" if fields.flag("maintenance") else "",
        annotation.MAINTENANCE_EXCEPT: ",".join(_networks(fields, "maintenance_except")),
        annotation.RESPONSE_HEADERS: _headers(fields),
        annotation.COMPRESS: "true" if fields.flag("compress") else "",
        **_cors(fields),
        **_sticky(fields, route.service),
    }
    users = from_file("password", files.users) or ""
    exempt = _networks(fields, "password_except") if users else ()
    return replace(
        route,
        access=Access(ranges=_networks(fields, "allow"), login=_login(fields), users_secret=users, exempt=exempt),
        rate_limit=_rate_limit(fields),
        strips_path=fields.flag("strip_path") and route.path != "/",
        strips_segments=True,
        redirect=route.redirect or _redirect(fields),
        certificate=secret,
        annotations={key: value for key, value in extras.items() if value},
        stated=frozenset(key for key in RESTRICTIONS if key in keys),
    )


def _networks(fields: Fields, key: str) -> tuple[str, ...]:
    if key not in fields:
        return ()
    words = _words(fields, key)
    if networks := annotation.networks_in(" ".join(words)):
        return networks
    wrong = next((word for word in words if not annotation.networks_in(word)), words)
    raise fields.wrong(key, wrong, f"1 to {annotation.MAX_ADDRESSES} addresses or ranges such as 203.0.113.0/24")


def _headers(fields: Fields) -> str:
    # A long value is often written on several lines.
    text = "\n".join(" ".join(f"{name}: {value or ''}".split()) for name, value in fields.pairs("headers").items())
    try:
        annotation.headers_in(text)
    except ValueError as error:
        raise ComposeError(f"{fields.path}.headers: {error}") from error
    return text


def _cors(fields: Fields) -> dict[str, str]:
    origins = [word.removesuffix("/") for word in _words(fields, "cors")]
    if wrong := [origin for origin in origins if not re.fullmatch(annotation.CORS_ORIGIN, origin)]:
        raise fields.wrong("cors", wrong[0], 'origins such as https://app.example, or "*"')
    options = {"enable-cors": "true", "cors-allow-origin": ",".join(origins)} if origins else {}
    return {annotation.NGINX + name: value for name, value in options.items()}


def _sticky(fields: Fields, service: str) -> dict[str, str]:
    # All paths of a service share one cookie, and the other services of the host must not overwrite it.
    cookie = {"session-cookie-name": f"kybern-{naming.label(service)}", "session-cookie-path": "/"}
    options = {"affinity": "cookie", **cookie} if fields.flag("sticky") else {}
    return {annotation.NGINX + name: value for name, value in options.items()}


def _rate_limit(fields: Fields) -> str:
    if (text := fields.text("rate_limit")) is None:
        return ""
    if annotation.rate_in(rate := text.replace(" ", "")) is None:
        raise fields.wrong("rate_limit", text, annotation.RATE_RULE)
    return rate


def _redirect(fields: Fields) -> str:
    if (url := fields.text("redirect_to")) is not None and not _URL.fullmatch(url):
        raise fields.wrong("redirect_to", url, "a URL such as https://example.org/page, without spaces or `$`")
    return url or ""


def _login(fields: Fields) -> Login | None:
    if (value := fields.take("login")) is None:
        return None
    login = Fields(value if isinstance(value, dict) else {"url": value}, f"{fields.path}.login")
    extension.require_known_keys(login, schema.LOGIN)
    url, headers = login.text("url") or "", " ".join(login.texts("headers"))
    try:
        server = login_at(url, headers, (f"{login.path}.url", f"{login.path}.headers"))
    except ValueError as error:
        raise ComposeError(str(error)) from error
    if server.scheme != "http":
        raise login.wrong("url", url, "a URL with http://, because the proxy does not verify the server's certificate")
    return server


def _on_another_host(own: Sequence[Route], site: Site) -> list[Route]:
    """Return the routes for a host that `--https` adds to a service whose routes in the file are `own`.

    The host gets the same paths with the same restrictions. Otherwise it would be a way around them.
    """
    served = sorted((route for route in own if not route.redirect), key=lambda route: len(route.path))
    if not any(route.stated or route.annotations for route in served):
        return [Route(site.service, "--https", site.host, site.port)]
    if any(route.host == site.host for route in served):
        return []
    if served[0].path != "/":
        served.append(replace(served[0], path="/", strips_path=False))
    return [replace(r, field="--https", host=site.host, port=site.port or r.port, certificate="") for r in served]
