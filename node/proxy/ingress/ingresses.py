"""The rules of Ingresses as claims, entries of maps and backends. Pure."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from kybern.api.helpers import ingress_annotations
from kybern.api.helpers.route_claims import ClaimTimes
from kybern.api.types.ingresses import Ingress, IngressBackend, IngressPath, literal_prefixes
from kybern.key import Key
from node.proxy.ingress.annotations import regexes
from node.proxy.ingress.annotations.auth import Authentication
from node.proxy.ingress.annotations.policy import CLOSED, Policy
from node.proxy.ingress.annotations.text import digest
from node.proxy.ingress.backends import Services
from node.proxy.ingress.certificates import CertificateClaim
from node.proxy.ingress.ownership import HOST, MAX_PATH_LENGTH, Budget, Claim, Problems, Source, Stage

# The host of rules without one. No host has such a name.
ANY_HOST = "_"
# How the names of backends begin that keep some clients out.
GUARDED = "guarded-"
_UNAVAILABLE = "unavailable"
_PATH = re.compile(rf"/[!-~]{{0,{MAX_PATH_LENGTH - 1}}}")
# `/*`, as cloud load balancers write a prefix.
_GLOB = re.compile(r"(/[^*()|^$\[\]?\\]*)?/\*")
_PATTERN = re.compile(r"[*()|^$\[\]?\\]|\.\+")


class _Target(NamedTuple):
    """Where a claim leads. `path` is as written; `pattern` is set if the claim only encloses what matches."""

    backend: IngressBackend
    path: str = ""
    pattern: str = ""


@dataclass
class IngressMaps:
    """Backends by host and path, and default backends by host."""

    exact: dict[str, str] = field(default_factory=dict)
    prefix: dict[str, str] = field(default_factory=dict)
    defaults: dict[str, str] = field(default_factory=dict)
    # In the order in which they are tried.
    regexes: list[regexes.Rule] = field(default_factory=list)
    backends: dict[str, list[str]] = field(default_factory=dict)
    # The namespace of each backend.
    owners: dict[str, str] = field(default_factory=dict)
    # The files that backends and expressions name.
    lists: dict[str, str] = field(default_factory=dict)


class Ingresses:
    """Collects the claims of Ingresses, and compiles those that were admitted."""

    def __init__(
        self,
        ingresses: Iterable[Ingress],
        folder: str,
        budget: Budget,
        rejected: Collection[Source],
        problems: Problems,
    ) -> None:
        self._folder = folder
        self._budget = budget
        self._rejected = rejected
        self._problems = problems
        self._maps = IngressMaps()
        self._targets: dict[Claim, _Target] = {}
        self._policies: dict[Source, Policy] = {}
        self.certificates: list[CertificateClaim] = []
        for ingress in ingresses:
            spec = ingress.spec
            size = sum(len(rule.http.paths) if rule.http else 1 for rule in spec.rules) or 1
            if budget.spend(Source("Ingress", ingress.key), size + sum(len(tls.hosts) or 1 for tls in spec.tls)):
                self._add(ingress)

    @property
    def claims(self) -> Iterable[Claim]:
        """One for each path, and for the default backend on each host."""
        return self._targets.keys()

    def _add(self, ingress: Ingress) -> None:
        source, spec, times = Source("Ingress", ingress.key), ingress.spec, ClaimTimes.of(ingress)
        owners = frozenset({ingress.namespace})
        policy = self._policies[source] = Policy(ingress, self._folder, self._problems)
        if policy.nginx.canary:
            return
        hosts = {} if spec.rules else {"": ""}
        for rule in spec.rules:
            host = hosts[rule.host] = rule.host.lower().rstrip(".")
            if rule.host and not HOST.fullmatch(host):
                self._problems.add(source, "InvalidHost", f"the host {rule.host[:80]!r} is not a DNS name")
                del hosts[rule.host]
                continue
            paths = rule.http.paths if rule.http is not None else ()
            for path in paths:
                since = times.since(("rule", rule.host, path.path or "/", path.path_type == "Exact"))
                places = self._places(source, path)
                if policy.nginx.app_root and path is paths[0] and all(other.path != "/" for other in paths):
                    places.append(("/", True, ""))
                for text, exact, pattern in places:
                    claim = Claim(since, source, owners, Stage.INGRESS, host, text, exact)
                    self._targets[claim] = _Target(path.backend, path.path or "/", pattern)
        if spec.default_backend is not None:
            for written, host in hosts.items():
                claim = Claim(times.since(("default", written)), source, owners, Stage.DEFAULT_BACKEND, host, "/")
                self._targets[claim] = _Target(spec.default_backend)
        for tls in (tls for tls in spec.tls if tls.secret_name and source not in self._rejected):
            secret = Key(ingress.namespace, tls.secret_name)
            self.certificates += [
                CertificateClaim(times.since(("tls", host)), source, secret, host.lower().rstrip("."))
                for host in tls.hosts or ("",)
            ]

    def _places(self, source: Source, path: IngressPath) -> list[tuple[str, bool, str]]:
        """The paths to claim, whether exactly, and an expression that must match too; none if the rule is left out."""
        text, free, exact = path.path or "/", path.path_type == "ImplementationSpecific", path.path_type == "Exact"
        policy = self._policies[source]
        if free and _GLOB.fullmatch(text):
            text = text.removesuffix("*")
        valid = _PATH.fullmatch(text) is not None
        rule = f"a path has at most {MAX_PATH_LENGTH} visible ASCII characters"
        if valid and policy.nginx.regex and regexes.is_expression(text):
            if self._takes_expression(source, text):
                return [(literal_prefixes(text)[-1], False, text)]
            rule = "an expression has balanced parentheses, and no quotes, back references or options"
        # Charts also write expressions with the type Prefix, and mean a guard to cover them.
        elif valid and (free or policy.guarded) and _PATTERN.search(text):
            rule = f"a regular expression needs the annotation {ingress_annotations.NGINX}use-regex"
        elif valid:
            # nginx would guard this path in any case.
            pattern = regexes.for_prefix(text)
            any_case = policy.nginx.regex and policy.guarded and not exact and text != "/"
            return [(text, exact, pattern if any_case and self._takes_expression(source, pattern) else "")]
        if source not in self._rejected:
            self._problems.add(source, "UnsupportedPath", f"the path {text[:80]!r} is not served: {rule}")
        if not policy.guarded:
            return []
        # Left out, its requests would reach a shorter rule without the guard.
        policy.closed = True
        return [(prefix, False, "") for prefix in literal_prefixes(text)]

    def _takes_expression(self, source: Source, pattern: str) -> bool:
        return (
            source not in self._rejected and regexes.is_supported(pattern) and self._budget.spend(source, regexes.COST)
        )

    def compile(
        self,
        admitted: Iterable[Claim],
        tenants: Mapping[str, Collection[str]],
        services: Services,
        auth: Authentication,
    ) -> IngressMaps:
        """The maps for the admitted claims, which come oldest first. Call it once.

        `tenants` are the namespaces that may answer for each host.
        """
        maps = self._maps
        names: dict[tuple[Source, IngressBackend, tuple[str, ...]], str] = {}
        holders: dict[tuple[Stage, bool, str, str], Source] = {}
        expressions: dict[Claim, str] = {}
        prefixes: dict[str, list[Claim]] = defaultdict(list)
        for claim in (claim for claim in admitted if claim in self._targets):
            source, target, host = claim.source, self._targets[claim], claim.host or ANY_HOST
            entries, key = (maps.exact, host + claim.path) if claim.exact else (maps.prefix, host + claim.prefix)
            if claim.stage is Stage.DEFAULT_BACKEND:
                entries, key = maps.defaults, host
            place = (claim.stage, claim.exact, key, target.pattern)
            if place in holders:
                if holders[place] != source and entries is not maps.defaults:
                    text = f"the path {target.path[:80]} of {claim.host or 'all hosts'} is not served"
                    self._problems.add(source, "RuleConflict", f"{text}: an older Ingress has it")
                continue
            holders[place] = source
            identity = (source, target.backend, self._policies[source].for_rule(target.path, claim.prefix))
            if identity not in names:
                names[identity] = self._backend(*identity, services, auth)
            if target.pattern:
                expressions[claim] = names[identity]
                continue
            entries[key] = names[identity]
            if entries is maps.prefix:
                prefixes[claim.host].append(claim)
        self._order(expressions, prefixes, tenants)
        return maps

    def _order(
        self,
        expressions: Mapping[Claim, str],
        prefixes: Mapping[str, Sequence[Claim]],
        tenants: Mapping[str, Collection[str]],
    ) -> None:
        """Within a namespace the longer text wins, as in ingress-nginx; between namespaces the longer claim.

        Around guards the longer claim wins too: nginx would let `/(.*)` take the requests of a guarded `/api`.
        """

        def shared(claim: Claim) -> bool:
            return len(tenants.get(claim.host, ())) > 1

        guarding = {claim.host for claim, backend in expressions.items() if backend.startswith(GUARDED)}

        def rank(claim: Claim) -> tuple[int, int]:
            by_claim = shared(claim) or claim.host in guarding
            return -len(claim.prefix) if by_claim else 0, -len(self._targets[claim].path)

        def precedes(plain: Claim, claim: Claim) -> bool:
            if plain.owners != claim.owners or self._policies[plain.source].guarded:
                return len(plain.prefix) > len(claim.prefix)
            return len(plain.path) > len(self._targets[claim].path)

        for claim in sorted(expressions, key=rank):
            target, start = self._targets[claim], claim.prefix.lower()
            below = (other for other in prefixes.get(claim.host, ()) if other.prefix.lower().startswith(start))
            shadows = [other.prefix for other in below if precedes(other, claim)]
            guarded, file = expressions[claim].startswith(GUARDED), ""
            if len(shadows) > regexes.MAX_SHADOWS:
                why = f"more than {regexes.MAX_SHADOWS} paths below {claim.path[:80]} come before it"
                self._problems.add(
                    claim.source, "UnsupportedPath", f"{target.path[:80]!r} is served as a prefix: {why}"
                )
                self._maps.prefix.setdefault((claim.host or ANY_HOST) + claim.prefix, expressions[claim])
                continue
            if text := "".join(f"{prefix}\n" for prefix in sorted(shadows)):
                self._maps.lists[f"paths{digest(text)}.list"] = text
                file = f"{self._folder}/paths{digest(text)}.list"
            prefix = claim.prefix if shared(claim) else ""
            rule = regexes.Rule(claim.host or ANY_HOST, target.pattern, expressions[claim], prefix, file, guarded)
            self._maps.regexes.append(rule)

    def _backend(
        self, source: Source, backend: IngressBackend, shaping: Iterable[str], services: Services, auth: Authentication
    ) -> str:
        if source in self._rejected:
            return _UNAVAILABLE
        namespace, service_ref, policy = source.key.namespace, backend.service, self._policies[source]
        lines, guarded = policy.admission(services, auth), policy.guarded
        self._maps.lists |= policy.lists
        service = None if service_ref is None else services.service(Key(namespace, service_ref.name))
        if service is not None and (keys := ingress_annotations.guards_of(service.metadata.annotations)):
            text = f"on Service {service.name}, {ingress_annotations.refusal(keys)}"
            self._problems.add(source, "UnsupportedAnnotation", text)
            lines, guarded = [CLOSED], True
        servers: list[str] = []
        if service_ref is None:
            self._problems.add(source, "UnsupportedBackend", "a resource backend is not supported; name a Service")
        elif service is not None and service.spec.type == "ExternalName":
            text = f"Service {service.name} is of type ExternalName, which is not supported"
            self._problems.add(source, "UnsupportedBackend", f"{text}; give it an EndpointSlice with the address")
        elif CLOSED not in lines:
            servers = policy.servers(services, Key(namespace, service_ref.name), service_ref.port)
        body = lines if CLOSED in lines else [*lines, *shaping, *servers]
        if not body:
            return _UNAVAILABLE
        name = f"{GUARDED if guarded else 'service-'}{digest(repr((namespace, body)))}"
        # Annotations are repeated for each backend, and may be long.
        if name not in self._maps.backends and not self._budget.spend(source, sum(map(len, body)) // 1024):
            return _UNAVAILABLE
        self._maps.backends[name], self._maps.owners[name] = body, namespace
        return name
