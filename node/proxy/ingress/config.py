"""Ingresses and Gateways as a configuration of HAProxy. Pure.

Text from an Ingress goes only into map files and certificate lists, as single validated tokens, and is never parsed as
configuration. Exact paths win over the longest prefix. Hosts are tried in this order: exact, wildcard, Gateway routes,
catch-all.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from kybern.api.types import EndpointSlice, Service
from kybern.api.types.gateways import RoutingTable
from kybern.api.types.ingresses import Ingress, IngressBackend
from kybern.key import Key
from node.proxy.ingress.backends import Services, section
from node.proxy.ingress.gateways import compile_gateways

# The host of rules without one. No host has such a name.
_EVERYBODY = "_"
_WORD = re.compile(r"[!-~]+")
_HOST = re.compile(r"(\*\.)?[a-z0-9.-]+|_")


@dataclass(frozen=True)
class Files:
    """Everything that HAProxy reads, by file name; certificates hold private keys."""

    texts: Mapping[str, str]
    certificates: Mapping[str, str] = field(default_factory=dict)


@dataclass
class _Routes:
    exact: dict[str, str] = field(default_factory=dict)
    prefix: dict[str, str] = field(default_factory=dict)
    backends: dict[str, list[str]] = field(default_factory=dict)
    default: str = "nobody"


def compile_ingresses(
    ingresses: Iterable[Ingress],
    service: Callable[[Key], Service | None],
    secrets: Mapping[Key, str],
    *,
    folder: str,
    ports: tuple[int, int],
    slices: Callable[[Key], Iterable[EndpointSlice]] = lambda _: (),
    gateways: RoutingTable | None = None,
    ipv6: bool = False,
) -> Files:
    """The configuration for these Ingresses; of two that want the same, the older one has it.

    Args:
        ingresses: those to serve.
        service: finds a Service.
        secrets: certificate and key in PEM, by Secret.
        folder: where the files will be.
        ports: for HTTP and HTTPS.
        slices: finds a Service's endpoints.
        gateways: the listeners and routes to serve on the same ports.
        ipv6: whether to listen on IPv6 as well.
    """
    ordered = sorted(ingresses, key=lambda i: (str(i.metadata.creation_timestamp or ""), i.key))
    routes, services, gateways = _Routes(), Services(service, slices), gateways or RoutingTable()
    for ingress in ordered:
        _add(ingress, services, routes)
    named = [(Key(i.namespace, tls.secret_name), tls.hosts) for i in ordered for tls in i.spec.tls]
    named += [(key, (listener.hostname,)) for listener in gateways.listeners for key in listener.certificates]
    certificates, lines = _certificates(named, secrets, folder)
    rules, backends = compile_gateways(gateways, services)
    backends += [section(name, servers) for name, servers in sorted(routes.backends.items())]
    lookups = "\n  ".join([*_lookups(folder, "txn.host", "txn.wild"), *rules, *_lookups(folder, "txn.any")])
    http, https = (f":{port},:::{port} v6only" if ipv6 else f":{port}" for port in ports)
    text = _FRAME.format(folder=folder, http=http, https=https, default=routes.default, lookups=lookups)
    return Files(
        {
            "haproxy.cfg": "\n".join([text, *backends, ""]),
            "exact.map": _map(routes.exact),
            "prefix.map": _map(routes.prefix),
            "certificates.list": "\n".join([f"{folder}/default.pem", *lines, ""]),
        },
        certificates,
    )


def _add(ingress: Ingress, services: Services, routes: _Routes) -> None:
    if ingress.spec.default_backend is not None and routes.default == "nobody":
        routes.default = _backend(ingress, ingress.spec.default_backend, services, routes)
    for rule in ingress.spec.rules:
        host = rule.host.lower() or _EVERYBODY
        for path in rule.http.paths if rule.http is not None else ():
            where = path.path or "/"
            if not _HOST.fullmatch(host) or not _WORD.fullmatch(where):
                continue
            backend = _backend(ingress, path.backend, services, routes)
            if path.path_type == "Exact":
                routes.exact.setdefault(host + where, backend)
            else:
                routes.prefix.setdefault(f"{host}{where.rstrip('/')}/", backend)


def _backend(ingress: Ingress, backend: IngressBackend, services: Services, routes: _Routes) -> str:
    if backend.service is None:
        return "unavailable"
    wanted = backend.service
    servers = services.servers(Key(ingress.namespace, wanted.name), wanted.port.name or wanted.port.number)
    if not servers:
        return "unavailable"
    name = f"service-{hashlib.sha256(repr(servers).encode()).hexdigest()[:16]}"
    routes.backends[name] = servers
    return name


def _certificates(
    named: Iterable[tuple[Key, Sequence[str]]], secrets: Mapping[Key, str], folder: str
) -> tuple[dict[str, str], list[str]]:
    found: dict[str, str] = {}
    lines = []
    for key, hosts in named:
        if pem := secrets.get(key):
            name = f"{hashlib.sha256(str(key).encode()).hexdigest()[:16]}.pem"
            found[name] = pem
            lines.append(" ".join([f"{folder}/{name}", *filter(_HOST.fullmatch, map(str.lower, hosts))]))
    return found, list(dict.fromkeys(lines))


def _map(entries: Mapping[str, str]) -> str:
    return "".join(f"{key} {value}\n" for key, value in sorted(entries.items()))


_FRAME = """global
  hard-stop-after 1h
  ssl-default-bind-options ssl-min-ver TLSv1.2
  tune.ssl.default-dh-param 2048

defaults
  mode http
  balance roundrobin
  option forwardfor
  option http-server-close
  option redispatch
  retries 3
  timeout connect 5s
  timeout client 60s
  timeout server 60s
  timeout http-request 15s
  timeout tunnel 1h

frontend web
  bind {http}
  bind {https} ssl crt-list {folder}/certificates.list alpn h2,http/1.1
  http-request set-header X-Forwarded-Proto https if {{ ssl_fc }}
  http-request set-header X-Forwarded-Proto http unless {{ ssl_fc }}
  http-request set-header X-Forwarded-Host %[req.hdr(host)]
  http-request set-header X-Real-IP %[src]
  http-request set-var(txn.host) req.hdr(host),host_only,lower
  http-request set-var(txn.wild) var(txn.host),regsub(^[^.]+,*)
  http-request set-var(txn.any) str(_)
  http-request set-var(txn.path) path
  {lookups}
  use_backend %[var(txn.to)] if {{ var(txn.to) -m found }}
  default_backend {default}

backend nobody
  http-request return status 404 content-type text/plain string "no Ingress or HTTPRoute has this host and path\\n"

backend unavailable
  http-request return status 503 content-type text/plain string "the Service of this Ingress does not exist\\n"
"""


def _lookups(folder: str, *hosts: str) -> list[str]:
    lines = []
    for host in hosts:
        for ending, converter in (("", f"map_str({folder}/exact.map)"), ("/", f"map_beg({folder}/prefix.map)")):
            unless = "unless { var(txn.to) -m found }"
            lines.append(f"http-request set-var(txn.to) var({host}),concat(,txn.path,{ending}),{converter} {unless}")
    return lines
