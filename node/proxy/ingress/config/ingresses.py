"""The rules of Ingresses as claims, entries of maps and backends. Pure."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from kybern import reasons
from kybern.api.records.ingress import ingress_annotations
from kybern.api.records.ingress.route_claims import ClaimTimes
from kybern.api.types.ingresses import (
    RATE_LIMITS,
    Ingress,
    IngressBackend,
    IngressClass,
    IngressPath,
    literal_prefixes,
    own_class,
)
from kybern.key import Key
from node.proxy.ingress.backends.endpoints import COPY, Copies
from node.proxy.ingress.backends.services import Access, Services
from node.proxy.ingress.config import sites
from node.proxy.ingress.config.access_log import AccessLogs
from node.proxy.ingress.config.annotations import error_pages, regexes
from node.proxy.ingress.config.annotations.auth import Authentication
from node.proxy.ingress.config.annotations.limits import LimitTables
from node.proxy.ingress.config.annotations.policy import CLOSED, Policy
from node.proxy.ingress.config.annotations.text import digest
from node.proxy.ingress.config.certificates import CertificateClaim
from node.proxy.ingress.config.guards import Guards, Rank
from node.proxy.ingress.config.ownership import HOST, MAX_PATH_LENGTH, Budget, Claim, Problems, Source, Stage

# The host of rules without one. No host has such a name.
ANY_HOST = "_"
# How the names of backends begin that keep some clients out.
_GUARDED = "guarded-"
_UNAVAILABLE = "unavailable"
_PAGE_BYTES_PER_RULE = 4096
_PATH = re.compile(rf"/[!-~]{{0,{MAX_PATH_LENGTH - 1}}}")
# `/*`, as cloud load balancers write a prefix.
_GLOB = re.compile(r"(/[^*()|^$\[\]?\\]*)?/\*")
_PATTERN = re.compile(r"[*()|^$\[\]?\\]|\.\+")


class _Target(NamedTuple):
    """Where a claim leads. `path` is as written; `pattern` is set if the claim only encloses what matches."""

    backend: IngressBackend
    path: str = ""
    pattern: str = ""
    kind: str = "Prefix"


@dataclass
class IngressMaps:
    """Backends by host and path, and default backends by host. A namespace with guards has `Rank.entry`s there."""

    exact: dict[str, str] = field(default_factory=dict)
    prefix: dict[str, str] = field(default_factory=dict)
    defaults: dict[str, str] = field(default_factory=dict)
    # In the order in which they are tried.
    regexes: list[regexes.Rule] = field(default_factory=list)
    guards: Guards = field(default_factory=Guards)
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
        tables: LimitTables,
        *,
        logs: AccessLogs,
        classes: Mapping[str, IngressClass],
        redirect: bool = False,
    ) -> None:
        """`redirect` is the setting `ingress.redirect_to_https`."""
        self._tables = tables
        self._logs = logs
        self._classes = classes
        self._redirect = redirect
        self._folder = folder
        self._budget = budget
        self._rejected = rejected
        self._problems = problems
        self._maps = IngressMaps()
        self._targets: dict[Claim, _Target] = {}
        self._policies: dict[Source, Policy] = {}
        self._uids: dict[Source, str] = {}
        # The backends that the budget has paid for, by the name that their copies have in common.
        self._paid: set[str] = set()
        # Namespaces and hosts: where an Ingress uses expressions, and where one has an unsupported guard of the host.
        self._regex_hosts: set[tuple[str, str]] = set()
        self._closed_hosts: dict[tuple[str, str], str] = {}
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
        owners, self._uids[source] = frozenset({ingress.namespace}), ingress.uid
        own = own_class(ingress, self._classes)
        with_limits = own is None or own.metadata.annotations.get(RATE_LIMITS, "true") == "true"
        policy = self._policies[source] = Policy(
            ingress, self._folder, self._problems, self._tables, redirect=self._redirect, with_limits=with_limits
        )
        if policy.nginx.canary:
            return
        self._logs.ask(source, ingress.uid, ingress.metadata.annotations.get(ingress_annotations.ACCESS_LOG, "false"))
        hosts = {} if spec.rules else {"": ""}
        for rule in spec.rules:
            host = hosts[rule.host] = rule.host.lower().rstrip(".")
            if rule.host and not HOST.fullmatch(host):
                self._problems.add(source, reasons.INVALID_HOST, f"the host {rule.host[:80]!r} is not a DNS name")
                del hosts[rule.host]
                continue
            if policy.nginx.regex:
                self._regex_hosts.add((ingress.namespace, host))
            if policy.closes_hosts:
                self._closed_hosts.setdefault((ingress.namespace, host), ingress.name)
            paths = rule.http.paths if rule.http is not None else ()
            for path in paths:
                since = times.since(("rule", rule.host, path.path or "/", path.path_type == "Exact"))
                places = self._places(source, path)
                if policy.nginx.app_root and path is paths[0] and all(other.path != "/" for other in paths):
                    places.append(("/", True, ""))
                for text, exact, pattern in places:
                    claim = Claim(since, source, owners, Stage.INGRESS, host, text, exact)
                    self._targets[claim] = _Target(path.backend, path.path or "/", pattern, path.path_type or "")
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
            self._problems.add(source, reasons.UNSUPPORTED_PATH, f"the path {text[:80]!r} is not served: {rule}")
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
        admitted: Sequence[Claim],
        tenants: Mapping[str, Collection[str]],
        services: Services,
        auth: Authentication,
    ) -> IngressMaps:
        """The maps for the admitted claims, which come oldest first. Call it once.

        `tenants` are the namespaces that may answer for each host.
        """
        maps, copies = self._maps, services.copies()
        names: dict[tuple[Source, IngressBackend, tuple[str, ...]], str] = {}
        holders: dict[tuple[Stage, bool, str, str], Claim] = {}
        served: dict[Claim, str] = {}
        for claim in (claim for claim in admitted if claim in self._targets):
            source, target = claim.source, self._targets[claim]
            holder = holders.setdefault((claim.stage, claim.exact, _key(claim), target.pattern), claim)
            if holder is not claim and not self._guards_part_of(claim, holder):
                if holder.source != source and claim.stage is not Stage.DEFAULT_BACKEND:
                    text = f"the path {target.path[:80]} of {claim.host or 'all hosts'} is not served"
                    self._problems.add(source, reasons.RULE_CONFLICT, f"{text}: an older Ingress has it")
                continue
            identity = (source, target.backend, self._policies[source].for_rule(target.path, claim.prefix))
            if identity not in names:
                names[identity] = self._backend(*identity, services, auth, copies=copies)
            name = self._closed_with_its_host(claim, copies) or names[identity]
            if self._is_guarded(claim, name) and claim.stage is Stage.INGRESS:
                self._cover(claim, name, ties=holder is not claim)
            if holder is claim:
                served[claim] = name
        self._close_refused_guards(set(admitted), copies)
        entries: dict[Claim, str] = {}
        prefixes: dict[str, list[Claim]] = defaultdict(list)
        for claim, name in served.items():
            ranked = claim.source.key.namespace in maps.guards.namespaces and claim.stage is Stage.INGRESS
            entry = self._rank(claim, name).entry(name) if ranked else name
            if self._targets[claim].pattern:
                entries[claim] = entry
            elif claim.stage is Stage.DEFAULT_BACKEND:
                maps.defaults[_key(claim)] = entry
            elif claim.exact:
                maps.exact[_key(claim)] = entry
            else:
                maps.prefix[_key(claim)] = entry
                prefixes[claim.host].append(claim)
        self._order(entries, prefixes, tenants)
        return maps

    def _close_refused_guards(self, admitted: Collection[Claim], copies: Copies) -> None:
        """A restricted rule that loses to another namespace must not leave its requests to an open rule of its own."""
        serving = {claim.source.key.namespace for claim in admitted}
        for claim in (claim for claim in self._targets if claim not in admitted and claim.stage is Stage.INGRESS):
            if self._policies[claim.source].guarded and claim.source.key.namespace in serving:
                self._cover(claim, self._named(claim.source, [CLOSED], copies, guarded=True), ties=False)

    def _guards_part_of(self, claim: Claim, holder: Claim) -> bool:
        """Whether a guard is another rule to nginx than its namespace's open one that has the same place here."""
        own, other = (self._targets[each] for each in (claim, holder))
        guards = self._policies[claim.source].guarded and not self._policies[holder.source].guarded
        return guards and claim.owners == holder.owners and (own.path, own.kind) != (other.path, other.kind)

    def _is_guarded(self, claim: Claim, backend: str) -> bool:
        return backend.startswith(_GUARDED) or self._policies[claim.source].guarded

    def _closed_with_its_host(self, claim: Claim, copies: Copies) -> str:
        """The backend that answers 403, if another Ingress would guard the whole host; else empty."""
        namespace = claim.source.key.namespace
        closing = self._closed_hosts.get((namespace, claim.host))
        if closing is None or self._policies[claim.source].closed:
            return ""
        text = f"an annotation of Ingress {closing} restricts all of {claim.host or 'its hosts'} and is not implemented"
        self._problems.add(claim.source, reasons.UNSUPPORTED_ANNOTATION, f"{text}, so the rules there answer 403")
        return self._named(claim.source, [CLOSED], copies, guarded=True)

    def _rank(self, claim: Claim, backend: str) -> Rank:
        target, regex = self._targets[claim], (claim.source.key.namespace, claim.host) in self._regex_hosts
        start = regexes.head(target.path) if target.pattern and regexes.is_expression(target.path) else claim.path
        # A rule that only encloses a path is as long as that path only where nginx would take it for an expression.
        text = target.path if regex and not claim.exact else claim.path
        return Rank(
            len(start.rstrip("/")),
            min(len(text), MAX_PATH_LENGTH),
            self._is_guarded(claim, backend),
            claim.exact,
            regex,
        )

    def _cover(self, claim: Claim, backend: str, *, ties: bool) -> None:
        """With `ties`, it also goes before the same path with a trailing slash."""
        target, guards, rank = self._targets[claim], self._maps.guards, self._rank(claim, backend)
        where = (claim.source.key.namespace, claim.host or ANY_HOST)
        if ties:
            rank = rank._replace(text=rank.text + 1)
        if target.pattern and regexes.is_expression(target.path):
            guards.add_expression(*where, target.pattern, rank, backend)
            return
        segments = target.kind == "Prefix" and claim.path == target.path
        guards.add_path(*where, claim.path, rank, backend, segments=segments)
        special = "." in claim.path or regexes.is_expression(claim.path)
        if rank.regex and special and self._takes_expression(claim.source, claim.path):
            guards.add_expression(*where, claim.path, rank, backend)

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

        guarding = {claim.host for claim, backend in expressions.items() if backend.startswith(_GUARDED)}

        def rank(claim: Claim) -> tuple[int, int]:
            by_claim = shared(claim) or claim.host in guarding
            return -len(claim.prefix) if by_claim else 0, -len(self._targets[claim].path)

        def precedes(plain: Claim, claim: Claim) -> bool:
            if plain.owners != claim.owners or self._policies[plain.source].guarded:
                return len(plain.prefix) > len(claim.prefix)
            return len(plain.path) > len(self._targets[claim].path)

        patterns: dict[tuple[str, str], list[str]] = defaultdict(list)
        for claim in expressions:
            patterns[claim.source.key.namespace, claim.host].append(self._targets[claim].pattern)
        bounded = {place: regexes.sharing(listed) for place, listed in patterns.items()}
        for claim in sorted(expressions, key=rank):
            target, start = self._targets[claim], claim.prefix.lower()
            below = (other for other in prefixes.get(claim.host, ()) if other.prefix.lower().startswith(start))
            shadows = [other.prefix for other in below if precedes(other, claim)]
            file = ""
            if len(shadows) > regexes.MAX_SHADOWS:
                why = f"more than {regexes.MAX_SHADOWS} paths below {claim.path[:80]} come before it"
                self._problems.add(
                    claim.source, reasons.UNSUPPORTED_PATH, f"{target.path[:80]!r} is served as a prefix: {why}"
                )
                self._maps.prefix.setdefault((claim.host or ANY_HOST) + claim.prefix, expressions[claim])
                continue
            if text := "".join(f"{prefix}\n" for prefix in sorted(shadows)):
                self._maps.lists[f"paths{digest(text)}.list"] = text
                file = f"{self._folder}/paths{digest(text)}.list"
            prefix = claim.prefix if shared(claim) else ""
            expression = bounded[claim.source.key.namespace, claim.host][target.pattern]
            self._maps.regexes.append(
                regexes.Rule(claim.host or ANY_HOST, expression, expressions[claim], prefix, file)
            )

    def _backend(
        self,
        source: Source,
        backend: IngressBackend,
        shaping: Iterable[str],
        services: Services,
        auth: Authentication,
        *,
        copies: Copies,
    ) -> str:
        if source in self._rejected:
            return _UNAVAILABLE
        namespace, service_ref, policy = source.key.namespace, backend.service, self._policies[source]
        lines, guarded = policy.admission(services, auth), policy.guarded
        self._maps.lists |= policy.lists
        service = None if service_ref is None else services.service(Key(namespace, service_ref.name))
        if service is not None and (keys := ingress_annotations.guards_of(service.metadata.annotations)):
            text = f"on Service {service.name}, {ingress_annotations.refusal(keys)}"
            self._problems.add(source, reasons.UNSUPPORTED_ANNOTATION, text)
            lines, guarded = [CLOSED], True
        servers: list[str] = []
        if service_ref is None:
            self._problems.add(
                source, reasons.UNSUPPORTED_BACKEND, "a resource backend is not supported; name a Service"
            )
        elif service is not None and service.spec.type == "ExternalName":
            text = f"Service {service.name} is of type ExternalName, which is not supported"
            self._problems.add(
                source, reasons.UNSUPPORTED_BACKEND, f"{text}; give it an EndpointSlice with the address"
            )
        elif CLOSED not in lines:
            servers = policy.servers(services, Key(namespace, service_ref.name), service_ref.port)
            port = service_ref.port.name or service_ref.port.number
            if services.access(Key(namespace, service_ref.name), port, namespace) is not Access.ALL:
                text = f"endpoints of Service {service_ref.name} get no requests"
                why = "a NetworkPolicy keeps the namespace's pods from them, or they are an Ingress proxy"
                self._problems.add(source, reasons.UNSUPPORTED_BACKEND, f"{text}: {why}")
        body = lines if CLOSED in lines else [*lines, *shaping, *(servers or [error_pages.UNAVAILABLE])]
        return self._named(source, body, copies, guarded=guarded)

    def _named(self, source: Source, body: list[str], copies: Copies, *, guarded: bool) -> str:
        """HAProxy counts requests by backend, so each Ingress gets its own copy.

        Those for whose copies there is no room share a backend, and are served without being counted.
        """
        namespace, maps = source.key.namespace, self._maps
        body = [*self._logs.backend_lines(source), *body]
        shared = f"{_GUARDED if guarded else 'service-'}{digest(repr((namespace, body)))}"
        name, note = f"{shared}{COPY}{digest(source.key.name)}", sites.note(source, self._uids[source])
        if name in maps.backends:
            return name
        page = self._policies[source].page
        # The errors of planned work would raise an alert, even after that work has ended.
        note = [] if page.in_maintenance else note
        if page.size and not self._budget.spend(source, page.size // _PAGE_BYTES_PER_RULE):
            return _UNAVAILABLE
        if shared not in self._paid:
            # Annotations are repeated for each backend, and may be long.
            if not self._budget.spend(source, sum(map(len, body)) // 1024):
                return _UNAVAILABLE
            self._paid.add(shared)
        elif not copies.take(namespace, body):
            name, note = shared, []
            text = "its requests are not counted, so its failure sends no alert"
            why = "too many older Ingresses of the namespace name the same Services"
            self._problems.add(source, reasons.REQUESTS_NOT_COUNTED, f"{text}: {why}")
        maps.backends[name], maps.owners[name] = [*note, *body], namespace
        return name


def _key(claim: Claim) -> str:
    """Its key in a map."""
    host = claim.host or ANY_HOST
    return host if claim.stage is Stage.DEFAULT_BACKEND else host + (claim.path if claim.exact else claim.prefix)
