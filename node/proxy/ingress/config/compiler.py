"""Ingresses and Gateways as a configuration of HAProxy 2.4 or newer. Pure.

Text from an Ingress goes only into map files and lists, as single validated tokens of bounded length; `annotations`
encodes or quotes what has to be in the configuration itself. Rules are tried in the order that `ownership` describes.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field

from kybern.api.records.ingress.route_claims import created_at
from kybern.api.types import Service
from kybern.api.types.acme import AcmeTable
from kybern.api.types.gateways import RoutingTable
from kybern.api.types.ingresses import Ingress, IngressClass
from kybern.config.models import Cluster
from kybern.key import Key
from node.proxy.ingress.backends import holding
from node.proxy.ingress.backends.reach import Reach
from node.proxy.ingress.backends.services import Services, section
from node.proxy.ingress.config import access_log, acme, requests
from node.proxy.ingress.config.annotations import error_pages, redirects, regexes
from node.proxy.ingress.config.annotations.auth import Authentication, Surroundings
from node.proxy.ingress.config.annotations.limits import LimitTables
from node.proxy.ingress.config.certificates import compile_certificates
from node.proxy.ingress.config.forwarding import Forwarding
from node.proxy.ingress.config.gateways import GatewayLines, Gateways
from node.proxy.ingress.config.ingresses import ANY_HOST, Ingresses, IngressMaps
from node.proxy.ingress.config.ownership import Budget, Ownership, Problems, Reservations, Source

CONFIG = "haproxy.cfg"
CERTIFICATES = "certificates.list"
# The empty directory that is the workers' root.
JAIL = "empty"
_NOT_FOUND = 'status 404 content-type text/plain string "no Ingress or HTTPRoute has this host and path\\n"'
# Pods without an IPv6 range can still have link-local addresses, which their NetworkPolicies do not name.
_NO_LINK_LOCAL = "tcp-request connection reject if { src fe80::/10 }"
_UNLESS_ROUTED = "unless { var(txn.to) -m found }"


@dataclass(frozen=True)
class Files:
    """Everything that HAProxy reads, by file name; certificates hold private keys."""

    texts: Mapping[str, str]
    certificates: Mapping[str, str] = field(default_factory=dict)
    # What is not served as it is written: messages by reason, by object.
    problems: Mapping[Source, Mapping[str, str]] = field(default_factory=dict, compare=False)


def compile_ingresses(
    ingresses: Iterable[Ingress],
    service: Services | Callable[[Key], Service | None],
    secrets: Mapping[Key, str],
    *,
    folder: str,
    ports: tuple[int, int],
    gateways: RoutingTable | None = None,
    automatic: AcmeTable | None = None,
    ipv6: bool = False,
    reservations: Reservations | None = None,
    rejected: Collection[Source] = (),
    user: tuple[int, int] | None = None,
    passwords: Mapping[Key, Mapping[str, str]] | None = None,
    cluster: Cluster | None = None,
    classes: Mapping[str, IngressClass] | None = None,
) -> Files:
    """The configuration for these Ingresses and Gateways, and what it leaves out.

    Args:
        ingresses: those to serve.
        service: finds Services; a mere function knows no endpoints, hosts or policies.
        secrets: certificate and key in PEM, by Secret.
        folder: where the files will be.
        ports: for HTTP and HTTPS.
        gateways: the listeners and routes to serve on the same ports.
        automatic: the hosts that get certificates by ACME.
        ipv6: whether to listen on IPv6 as well.
        reservations: the namespaces for which hosts are reserved.
        rejected: objects that HAProxy refuses. Their rules keep their hosts and paths, and answer with an error.
        user: the uid and gid of the workers; None unless root starts HAProxy.
        passwords: the data of the Secrets for basic authentication.
        cluster: the settings: those below `ingress`, and the DNS server and domain for authentication servers.
        classes: the IngressClasses by name, which may switch the rate limits of ingress-nginx off.
    """
    problems, cluster, table = Problems(), cluster or Cluster(), gateways or RoutingTable()
    budget, automatic = Budget(problems), automatic or AcmeTable()
    services = service if isinstance(service, Services) else Services(service, Reach(cluster))
    ingresses = sorted(ingresses, key=lambda i: (created_at(i), i.key))
    forwarding, redirect = Forwarding(cluster.ingress, services.reach, folder), cluster.ingress.redirect_to_https
    tables = LimitTables(folder, services.reach.pod_ranges[0].network_address)
    logs = access_log.AccessLogs(problems)
    own = Ingresses(
        ingresses, folder, budget, rejected, problems, tables, logs=logs, classes=classes or {}, redirect=redirect
    )
    routes = Gateways(table, budget, rejected, problems, logs)
    ownership = Ownership([*own.claims, *routes.claims], reservations or {}, problems)
    dns, domain = f"{cluster.dns_address}:53", cluster.domain.strip(".")
    where = Surroundings(folder, ports, JAIL if user else "", dns, domain, balanced=bool(forwarding.files))
    auth, servers = Authentication(where, passwords or {}, budget, problems), ownership.servers()
    maps = own.compile(ownership.admitted, {**servers, "": ownership.tenants.get("", {})}, services, auth)
    lines = routes.compile(set(ownership.admitted), services, ports, tables, redirect=redirect)
    named = [*own.certificates, *routes.certificates]
    issued = {host: secret for host, secret in automatic.secrets().items() if secret in secrets}
    pems, listed, certified = compile_certificates(named, secrets, ownership, problems, issued)
    acme.report(automatic, ownership.admitted, table, certified, problems)
    acme.report_named(automatic, ingresses, table, ownership=ownership, certified=certified, problems=problems)
    acme.report_wildcards(automatic, ingresses, table, cluster.acme, ownership, certified, problems)
    challenges, challenged = acme.challenge_rules(automatic, ownership.admitted, folder)
    secured = redirects.secured_hosts(certified, issued, servers)
    rules = [
        *([_NO_LINK_LOCAL] if ipv6 and not cluster.pod_cidr_v6 else ()),
        *forwarding.of_connection(),
        *(access_log.FRONTEND_LINES if logs.in_use else ()),
        *auth.frontend_lines(services.reach),
        *([redirects.NOTE_BALANCER] if secured else ()),
        *requests.checks(forwarding, keep_odd_headers=lines.odd_headers),
        *challenges,
        *redirects.frontend_lines(folder, ports, has_certificates=bool(secured)),
        *_Rules(folder, maps, ownership).lines(lines),
    ]
    backends = [
        *lines.backends,
        *(section(name, body) for name, body in sorted(maps.backends.items())),
        *tables.sections(where.jail),
    ]
    backends += [access_log.SECTION] if logs.in_use else []
    deep = sorted(ownership.deep_wildcards(), key=lambda host: (-len(host), host))
    scripts = lines.scripts | ({holding.SCRIPT: holding.script()} if services.may_hold else {})
    loads = [f"global\n  lua-load {folder}/{name}" for name in scripts]
    texts = {
        CONFIG: "\n".join([*loads, _frame(folder, ports, rules, user, ipv6=ipv6), *auth.all_sections(), *backends, ""]),
        error_pages.DEFAULT_FILE: error_pages.DEFAULT_PAGE,
        "exact.map": _map(maps.exact),
        "prefix.map": _map(maps.prefix),
        "defaults.map": _map(maps.defaults),
        "hosts.map": _map({host: host for host in servers}),
        "suffixes.map": _lines(f"{host[1:]} {host}" for host in deep),
        "owners.map": _map({name: namespace for name, namespace in (maps.owners | lines.owners).items() if namespace}),
        "servers.list": _lines(sorted(f"{host}/{name}" for host, names in servers.items() for name in names)),
        redirects.SECURED: _lines(secured),
        CERTIFICATES: _lines(f"{folder}/{line}" for line in ("default.pem", *listed)),
    }
    texts |= maps.lists | maps.guards.files() | scripts | challenged | auth.files | forwarding.files | tables.files
    return Files(texts, pems, problems.by_source)


def _frame(
    folder: str, ports: tuple[int, int], rules: Iterable[str], user: tuple[int, int] | None, *, ipv6: bool
) -> str:
    http, https = (f":{port},:::{port} v6only" if ipv6 else f":{port}" for port in ports)
    jail = "" if user is None else f"  uid {user[0]}\n  gid {user[1]}\n  chroot {folder}/{JAIL}\n"
    return _FRAME.format(
        folder=folder,
        http=http,
        https=https,
        jail=jail,
        not_found=_NOT_FOUND,
        no_service=error_pages.UNAVAILABLE,
        pages="\n  ".join(error_pages.directives(f"{folder}/{error_pages.DEFAULT_FILE}")),
        rules="\n  ".join(rules),
    )


def _lines(lines: Iterable[str]) -> str:
    return "".join(f"{line}\n" for line in lines)


def _map(entries: Mapping[str, str]) -> str:
    return _lines(f"{key} {value}" for key, value in sorted(entries.items()))


class _Rules:
    """The frontend's lines that choose a backend. Every request pays for each, so none is written without need."""

    def __init__(self, folder: str, maps: IngressMaps, ownership: Ownership) -> None:
        self._folder = folder
        self._maps = maps
        # The kinds of hosts that rules have, in the order in which they are tried.
        used = {_kind(host) for host in ownership.tenants}
        self._kinds = [kind for kind in ("host", "wild", "any") if kind in used]

    def lines(self, routes: GatewayLines) -> Iterator[str]:
        folder, maps, wide = self._folder, self._maps, self._kinds not in ([], ["host"])
        # A kind's variable is set only if the kinds before it have no rule, so guards are looked for no further.
        hosts = {"wild": "var(txn.host),regsub(^[^.]+,*)", "any": f"str({ANY_HOST})"}
        for kind in ("host", "wild", "any"):
            if wide and kind in hosts:
                yield f"http-request set-var(txn.{kind}) {hosts[kind]} {_UNLESS_ROUTED}"
            if kind in self._kinds:
                yield from self._lookups(kind, routes)
        if maps.regexes:
            yield f"http-request deny deny_status 400 if {{ var(txn.to) -m beg {regexes.UNDECIDED} }}"
        if routes.odd_headers:
            yield requests.DROP_ODD_HEADERS
        if maps.guards.namespaces:
            yield "http-request set-var(txn.meant) var(txn.to),concat(:0:0)"
            yield "http-request set-var(txn.to) var(txn.to),field(1,:)"
        if wide or maps.guards.namespaces:
            yield f"http-request set-var(txn.owner) var(txn.to),map_str({folder}/owners.map)"
        if wide:
            yield from self._against_wider_rules()
        if maps.guards.namespaces:
            yield from maps.guards.lines(folder, self._kinds, _kind)

    def _lookups(self, kind: str, routes: GatewayLines) -> Iterator[str]:
        start = f"http-request set-var(txn.to) var(txn.{kind})"
        if self._maps.exact:
            yield f"{start},concat(,txn.path,),map_str({self._folder}/exact.map) {_UNLESS_ROUTED}"
        for number, rule in enumerate(self._maps.regexes):
            if _kind(rule.host) == kind:
                yield from rule.lines(kind, number)
        yield f"{start},concat(,txn.path,/),map_beg({self._folder}/prefix.map) {_UNLESS_ROUTED}"
        yield from routes.lookups.get(kind, ())
        if self._maps.defaults:
            yield f"{start},map_str({self._folder}/defaults.map) {_UNLESS_ROUTED}"

    def _against_wider_rules(self) -> Iterator[str]:
        """A host that a namespace has named does not fall through to just anybody's wider rule."""
        for host, lookup in (("host", "str({}/hosts"), ("wild", "str({}/hosts"), ("host", "end({}/suffixes")):
            sample = f"var(txn.{host}),map_{lookup.format(self._folder)}.map)"
            yield f"http-request set-var(txn.named) {sample} unless {{ var(txn.named) -m found }}"
        has_owner = "{ var(txn.named) -m found } { var(txn.owner) -m found }"
        allowed = f"{{ var(txn.named),concat(/,txn.owner) -m str -f {self._folder}/servers.list }}"
        yield f"http-request return {_NOT_FOUND} if {has_owner} !{allowed}"


def _kind(host: str) -> str:
    """The variable that a request's host is compared in."""
    return "any" if host in ("", ANY_HOST) else "wild" if host.startswith("*") else "host"


# Only failed connections are retried: `retry-on` would copy a whole buffer for each request.
# The buffer takes 32 KiB of headers, as nginx does. Each reload leaves a worker behind while it has a connection, so a
# tenant who keeps editing would fill the node with processes. The agent also bounds their memory.
_FRAME = """global
{jail}  hard-stop-after 1h
  mworker-max-reloads 100
  ssl-default-bind-options ssl-min-ver TLSv1.2
  tune.ssl.default-dh-param 2048
  tune.bufsize 40960
  tune.maxrewrite 6144

defaults
  mode http
  balance roundrobin
  option redispatch 1
  retries 3
  timeout connect 5s
  timeout client 60s
  timeout server 60s
  timeout http-request 15s
  timeout tunnel 1h

frontend web
  bind {http}
  bind {https} ssl crt-list {folder}/certificates.list alpn h2,http/1.1
  {pages}
  {rules}
  use_backend %[var(txn.to)]
  default_backend nobody

backend nobody
  http-request return {not_found}

backend unavailable
  {no_service}
"""
