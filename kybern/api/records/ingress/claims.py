"""What Ingresses and Gateways claim, as far as it decides whose a host is. Pure.

The proxy makes its claims while it compiles its rules. `test_acme_ownership.py` compares the outcomes.
"""

from __future__ import annotations

import itertools
import math
import re
from collections.abc import Iterable

from kybern.api.records.ingress.host_ownership import HOST, Budget, CertificateClaim, Claim, Problems, Source, Stage
from kybern.api.records.ingress.ingress_annotations import NGINX
from kybern.api.records.ingress.route_claims import ClaimTimes, created_at
from kybern.api.types.acme import secret_of, wants_certificates
from kybern.api.types.gateways import Match, Origin, RoutingTable, ServedListener
from kybern.api.types.ingresses import Ingress, IngressPath, literal_prefixes
from kybern.key import Key

# The label of the Ingresses with which cert-manager answers its own challenges.
_SOLVER = "acme.cert-manager.io/http01-solver"
_GLOB = re.compile(r"(/[^*()|^$\[\]?\\]*)?/\*")
_EXPRESSION = re.compile(r"[*+?()|^$\[\]{}\\]")


class Claims:
    """`rules` claim requests, `certificates` name a user's Secret, and `requested` ask for a certificate by ACME."""

    def __init__(self, ingresses: Iterable[Ingress], table: RoutingTable, *, cert_manager: bool) -> None:
        self.rules: list[Claim] = []
        self.certificates: list[CertificateClaim] = []
        self.requested: list[CertificateClaim] = []
        self._budget = Budget(Problems())
        for ingress in sorted(ingresses, key=lambda i: (created_at(i), i.key)):
            size = sum(len(rule.http.paths) if rule.http else 1 for rule in ingress.spec.rules) or 1
            size += sum(len(tls.hosts) or 1 for tls in ingress.spec.tls)
            if self._budget.spend(Source("Ingress", ingress.key), size) and not _flag(ingress, "canary"):
                self._add_rules(ingress)
                self._add_certificates(ingress, cert_manager=cert_manager)
        for listener in (*table.listeners, *table.closed_listeners):
            self._add_listener(listener, table)
        for listener in (listener for listener in table.listeners if listener.secure):
            exact = listener.hostname and not listener.hostname.startswith("*")
            self._request(listener.since, Source("Gateway", listener.gateway), listener.hostname)
            for host in () if exact else itertools.chain(*listener.routes.values()):
                self._request(math.inf, Source("Gateway", listener.gateway), host)

    def _request(self, since: float, source: Source, host: str) -> None:
        """The host of a rule has no age of its own: only a rule that is admitted gives it one."""
        self.requested.append(CertificateClaim(since, source, secret_of(host), host))

    def _add_rules(self, ingress: Ingress) -> None:
        source, spec, times = Source("Ingress", ingress.key), ingress.spec, ClaimTimes.of(ingress)
        owners, regex = frozenset({ingress.namespace}), _flag(ingress, "use-regex")
        regex = regex or f"{NGINX}rewrite-target" in ingress.metadata.annotations
        rules = [rule for rule in spec.rules if not rule.host or HOST.fullmatch(_plain(rule.host))]
        for rule in rules:
            for path in rule.http.paths if rule.http else ():
                since = times.since(("rule", rule.host, path.path or "/", path.path_type == "Exact"))
                if (place := _place(path, regex=regex)) is not None:
                    self.rules.append(Claim(since, source, owners, Stage.INGRESS, _plain(rule.host), *place))
        if spec.default_backend is not None:
            for written in [rule.host for rule in rules] if spec.rules else [""]:
                since = times.since(("default", written))
                self.rules.append(Claim(since, source, owners, Stage.DEFAULT_BACKEND, _plain(written), "/"))

    def _add_certificates(self, ingress: Ingress, *, cert_manager: bool) -> None:
        source, spec, times = Source("Ingress", ingress.key), ingress.spec, ClaimTimes.of(ingress)
        metadata = ingress.metadata
        wanted = wants_certificates(metadata.annotations, cert_manager=cert_manager)
        wanted = wanted and _SOLVER not in metadata.labels and not ingress.deleting
        hosts = dict.fromkeys(_plain(rule.host) for rule in spec.rules)
        for tls in spec.tls:
            for written in tls.hosts:
                since = times.since(("tls", written))
                self.certificates.append(
                    CertificateClaim(since, source, Key(ingress.namespace, tls.secret_name), _plain(written))
                )
                if wanted and _plain(written) not in hosts:
                    self._request(since, source, _plain(written))
        # The names in a Secret are not known here. Those of the rules stand in for them.
        for name in dict.fromkeys(tls.secret_name for tls in spec.tls if not tls.hosts):
            since, secret = times.since(("tls", "")), Key(ingress.namespace, name)
            self.certificates += [CertificateClaim(since, source, secret, host) for host in hosts]
        for host in hosts if wanted else ():
            self._request(math.inf, source, host)

    def _add_listener(self, listener: ServedListener, table: RoutingTable) -> None:
        gateway = Source("Gateway", listener.gateway)
        for secret in listener.certificates:
            self.certificates.append(CertificateClaim(listener.since, gateway, secret, listener.hostname))
        for route, hosts in (listener.routes | listener.closed_routes).items():
            namespace, _, name = route.rpartition("/")
            source, origin = Source("HTTPRoute", Key(namespace, name)), table.origins.get(route, Origin())
            rules = table.closed_routes.get(route) or table.routes.get(route, ())
            paths = [match.path for rule in rules for match in rule.matches or (Match(),)]
            if not self._budget.spend(source, len(paths) * len(hosts)):
                continue
            times = ClaimTimes(origin.created, origin.claimed_at)
            owners = frozenset({namespace, listener.gateway.namespace or namespace})
            for host, path in itertools.product(hosts, paths):
                text, exact = path.value or "/", path.type == "Exact"
                claimed = times.since(("host", host), ("host", ""), ("path", text, exact))
                since = max(listener.since, listener.attached.get(route, 0.0), claimed)
                narrowest = min(host, listener.hostname, key=lambda name: (name[:1] in ("", "*"), -len(name)))
                self.rules.append(Claim(since, source, owners, Stage.ROUTE, narrowest, text, exact))


def _flag(ingress: Ingress, name: str) -> bool:
    return ingress.metadata.annotations.get(NGINX + name, "").strip().lower() in ("true", "t", "1")


def _place(path: IngressPath, *, regex: bool) -> tuple[str, bool] | None:
    """The path that is claimed, and whether exactly; None if the proxy leaves the rule out."""
    text, free = path.path or "/", path.path_type == "ImplementationSpecific"
    if free and _GLOB.fullmatch(text):
        text = text.removesuffix("*")
    if _EXPRESSION.search(text) and (regex or free):
        return (literal_prefixes(text)[-1], False) if regex else None
    return text, path.path_type == "Exact"


def _plain(host: str) -> str:
    return host.lower().rstrip(".")
