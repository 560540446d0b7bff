"""Decides which listeners are valid and which routes attach to them: the routing table and all statuses. Pure."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, NamedTuple

import msgspec

from kybern.api import selectors
from kybern.api.types import Condition, Service
from kybern.api.types.base import Object
from kybern.api.types.gateways import (
    CONTROLLER,
    GROUP,
    Backend,
    Gateway,
    GatewayClass,
    HttpRoute,
    Listener,
    Reference,
    ReferenceGrant,
    Reported,
    RoutingTable,
    Rule,
    ServedListener,
)
from kybern.key import Key
from master.controllers import conditions

Document = dict[str, Any]
# Bytes that routes may take in the table; a ConfigMap holds 1 MiB, and listeners need the rest.
MOST_BYTES = 768 * 1024
_PROTOCOLS = ("HTTP", "HTTPS")


class Problem(NamedTuple):
    """Why a condition is false; the reasons are the Gateway API's."""

    reason: str
    message: str


@dataclass(frozen=True)
class Facts:
    """What Gateways and routes refer to."""

    now: datetime
    grants: Collection[ReferenceGrant]
    # Labels by namespace.
    namespaces: Mapping[str, Mapping[str, str]]
    service: Callable[[Key], Service | None]
    # What is wrong with each Secret that exists; empty for a good one.
    secrets: Mapping[Key, str]
    # The addresses of the ready nodes, by the protocols and ports that proxies listen on.
    proxies: Mapping[tuple[str, int], Collection[str]]


@dataclass
class _Listening:
    gateway: Gateway
    spec: Listener
    refused: Problem | None
    uncertified: Problem | None
    routes: dict[str, tuple[str, ...]] = field(default_factory=dict)

    @property
    def problem(self) -> Problem | None:
        return self.refused or self.uncertified

    @property
    def takes_routes(self) -> bool:
        kinds = self.spec.allowed_routes.kinds
        return self.spec.protocol in _PROTOCOLS and (not kinds or any(_is(k, GROUP, "HTTPRoute") for k in kinds))


def resolve(
    classes: Iterable[GatewayClass], gateways: Iterable[Gateway], routes: Iterable[HttpRoute], facts: Facts
) -> tuple[RoutingTable, list[tuple[Reported, Document]]]:
    """The table, and the fields of each object's status. `classes` and `gateways` are ours; `routes` are all."""
    statuses: list[tuple[Reported, Document]] = [
        (each, {"conditions": _conditions(each, each.status, facts, Accepted=None)}) for each in classes
    ]
    ordered = sorted(gateways, key=_age)
    listeners = {
        g.key: [_Listening(g, one, _refusal(g, one, facts), _uncertified(g, one, facts)) for one in g.spec.listeners]
        for g in ordered
    }
    attached: dict[str, tuple[Rule, ...]] = {}
    room = MOST_BYTES
    for route in sorted(routes, key=_age):
        rules, unsupported, unresolved = _rules(route, facts)
        size = len(msgspec.json.encode((route.key, rules, route.key, route.spec.hostnames)))
        if size > room:
            unsupported = Problem("TooManyRoutes", f"the cluster's routes may take {MOST_BYTES // 1024} KiB in all")
        before = route.status.get("parents", [])
        parents = [entry for entry in before if entry.get("controllerName") != CONTROLLER]
        for parent in route.spec.parent_refs:
            candidates = listeners.get(key_of(parent, route))
            if candidates is None or not _is(parent, GROUP, "Gateway"):
                continue
            refused = unsupported or _attach(route, parent, candidates, facts)
            if refused is None:
                attached[str(route.key)] = rules
            entry = {"parentRef": msgspec.to_builtins(parent), "controllerName": CONTROLLER}
            said = _conditions(route, _like(entry, before), facts, Accepted=refused, ResolvedRefs=unresolved)
            parents.append(entry | {"conditions": said})
        room -= size if str(route.key) in attached else 0
        # Another controller may order the entries differently; that is no reason to write.
        if len(parents) != len(before) or any(entry not in before for entry in parents):
            statuses.append((route, {"parents": parents}))
    statuses += [(gateway, _gateway_status(gateway, listeners[gateway.key], facts)) for gateway in ordered]
    served = tuple(_served(one) for group in listeners.values() for one in group if one.problem is None)
    return RoutingTable(listeners=served, routes=attached), statuses


def key_of(reference: Reference, owner: Object) -> Key:
    """The object that is referred to."""
    return Key(reference.namespace or owner.namespace, reference.name)


def _age(found: Object) -> tuple[str, str]:
    return str(found.metadata.creation_timestamp), str(found.key)


def _is(reference: Reference, group: str, kind: str) -> bool:
    return reference.group in (None, group) and reference.kind in ("", kind)


def _ungranted(owner: Object, kind: str, key: Key, facts: Facts) -> Problem | None:
    granted = key.namespace == owner.namespace or any(
        grant.namespace == key.namespace
        and any((s.group, s.kind, s.namespace) == (GROUP, owner.kind, owner.namespace) for s in grant.spec.sources)
        and any(not to.group and to.kind == kind and to.name in ("", key.name) for to in grant.spec.to)
        for grant in facts.grants
    )
    return None if granted else Problem("RefNotPermitted", f"no ReferenceGrant allows the use of {kind} {key}")


# --- listeners


def _refusal(gateway: Gateway, listener: Listener, facts: Facts) -> Problem | None:
    if gateway.spec.addresses:
        return Problem("UnsupportedAddress", "spec.addresses is not supported: a Gateway has the nodes' addresses")
    if listener.protocol not in _PROTOCOLS:
        return Problem("UnsupportedProtocol", "protocol must be HTTP or HTTPS")
    if listener.protocol == "HTTPS" and (gateway.spec.tls or listener.tls.frontend_validation):
        return Problem("UnsupportedValue", "client certificates (spec.tls, frontendValidation) are not supported")
    if (listener.protocol, listener.port) not in facts.proxies:
        setting = f"ingress.{listener.protocol.lower()}_port in node.yaml"
        return Problem("PortUnavailable", f"no node serves {listener.protocol} on port {listener.port} ({setting})")
    return None


def _uncertified(gateway: Gateway, listener: Listener, facts: Facts) -> Problem | None:
    if listener.protocol != "HTTPS":
        return None
    references = listener.tls.certificate_refs
    if not references or not all(_is(reference, "", "Secret") for reference in references):
        return Problem("InvalidCertificateRef", "tls.certificateRefs must name Secrets")
    for key in (key_of(reference, gateway) for reference in references):
        if problem := _ungranted(gateway, "Secret", key, facts):
            return problem
        if wrong := facts.secrets.get(key, f"Secret {key} does not exist"):
            return Problem("InvalidCertificateRef", wrong)
    return None


def _served(one: _Listening) -> ServedListener:
    references = one.spec.tls.certificate_refs if one.spec.protocol == "HTTPS" else ()
    secrets = tuple(key_of(reference, one.gateway) for reference in references)
    return ServedListener(port=one.spec.port, hostname=one.spec.hostname, certificates=secrets, routes=one.routes)


# --- routes


def _rules(route: HttpRoute, facts: Facts) -> tuple[tuple[Rule, ...], Problem | None, Problem | None]:
    """The rules for the table, why they are not supported, and the first backend that is invalid."""
    try:
        rules = msgspec.convert(route.spec.rules, tuple[Rule, ...])
    except msgspec.ValidationError as error:
        return (), Problem("UnsupportedValue", f"not supported: {str(error).replace('`$', '`spec.rules')}"), None
    problems: list[Problem] = []

    def checked(backend: Backend) -> Backend:
        if problem := _invalid(route, backend, facts):
            problems.append(problem)
            return Backend(weight=backend.weight)
        namespace, name = key_of(backend, route)
        return Backend(
            namespace=namespace, name=name, port=backend.port, weight=backend.weight, filters=backend.filters
        )

    rules = tuple(
        Rule(
            matches=r.matches, filters=r.filters, timeouts=r.timeouts, backend_refs=tuple(map(checked, r.backend_refs))
        )
        for r in rules
    )
    return rules, None, next(iter(problems), None)


def _invalid(route: HttpRoute, backend: Backend, facts: Facts) -> Problem | None:
    key = key_of(backend, route)
    if not _is(backend, "", "Service"):
        return Problem("InvalidKind", f"backend {key} must be a Service")
    if problem := _ungranted(route, "Service", key, facts):
        return problem
    service = facts.service(key)
    if service is None or all(port.port != backend.port for port in service.spec.ports):
        return Problem("BackendNotFound", f"there is no Service {key} with port {backend.port}")
    if service.spec.type == "ExternalName":
        return Problem("InvalidKind", f"Service {key} is of type ExternalName, which is not supported")
    return None


def _attach(route: HttpRoute, parent: Reference, listeners: Sequence[_Listening], facts: Facts) -> Problem | None:
    """Attach the route to the listeners that accept it."""
    named = [o for o in listeners if parent.section_name in ("", o.spec.name) and parent.port in (0, o.spec.port)]
    if not named:
        return Problem("NoMatchingParent", "the Gateway has no listener with this sectionName and port")
    allowing = [one for one in named if one.takes_routes and _allows(one, route.namespace, facts)]
    if not allowing:
        return Problem("NotAllowedByListeners", f"allowedRoutes admits no HTTPRoutes of namespace {route.namespace}")
    problem: Problem | None = Problem("NoMatchingListenerHostname", "no listener serves one of spec.hostnames")
    for one in allowing:
        own = one.spec.hostname
        shared = tuple(host for host in route.spec.hostnames or (own,) if _covers(own, host) or _covers(host, own))
        if shared:
            one.routes[str(route.key)], problem = shared, None
    return problem


def _allows(listener: _Listening, namespace: str, facts: Facts) -> bool:
    allowed = listener.spec.allowed_routes.namespaces
    if allowed.source != "Selector":
        return allowed.source == "All" or (allowed.source == "Same" and namespace == listener.gateway.namespace)
    try:
        selector = selectors.from_label_selector(allowed.selector)
    except ValueError:
        return False
    return selector is not None and selector.matches(facts.namespaces.get(namespace, {}))


def _covers(pattern: str, host: str) -> bool:
    return pattern in ("", host) or (pattern.startswith("*.") and host.endswith(pattern[1:]))


# --- statuses


def _gateway_status(gateway: Gateway, listeners: Sequence[_Listening], facts: Facts) -> Document:
    valid = [one.spec for one in listeners if one.problem is None]
    addresses = sorted({address for spec in valid for address in facts.proxies[spec.protocol, spec.port]})
    why = "; ".join(f"listener {one.spec.name}: {one.problem.message}" for one in listeners if one.problem)
    refused = None if valid else Problem("UnsupportedAddress" if gateway.spec.addresses else "ListenersNotValid", why)
    idle = Problem("AddressNotAssigned", "no node with a proxy is ready") if valid else Problem("Invalid", why)
    return {
        # The definition allows no more.
        "addresses": [{"type": "IPAddress", "value": address} for address in addresses[:16]],
        "conditions": _conditions(
            gateway, gateway.status, facts, Accepted=refused, Programmed=None if addresses else idle
        ),
        "listeners": [_listener_status(one, facts) for one in listeners],
    }


def _listener_status(one: _Listening, facts: Facts) -> Document:
    unresolved = one.uncertified
    if not all(_is(kind, GROUP, "HTTPRoute") for kind in one.spec.allowed_routes.kinds):
        unresolved = unresolved or Problem("InvalidRouteKinds", "only HTTPRoutes are supported")
    invalid = Problem("Invalid", one.problem.message) if one.problem else None
    before = _like({"name": one.spec.name}, one.gateway.status.get("listeners", ()))
    said = _conditions(one.gateway, before, facts, Accepted=one.refused, ResolvedRefs=unresolved, Programmed=invalid)
    kinds = [{"group": GROUP, "kind": "HTTPRoute"}] if one.takes_routes else []
    return {"name": one.spec.name, "attachedRoutes": len(one.routes), "supportedKinds": kinds, "conditions": said}


def _like(wanted: Document, entries: Iterable[Document]) -> Document:
    return next((entry for entry in entries if entry | wanted == entry), {})


def _conditions(owner: Object, before: Document, facts: Facts, **problems: Problem | None) -> list[Document]:
    found = msgspec.convert(before.get("conditions", ()), tuple[Condition, ...])
    for kind, problem in problems.items():
        reason, message = problem or (kind, "")
        new = Condition(
            type=kind,
            status=str(problem is None),
            reason=reason,
            message=message,
            observed_generation=owner.metadata.generation,
        )
        found = conditions.with_condition(found, new, facts.now)
    # The definitions require a message, even an empty one.
    return [{"message": ""} | conditions.document(condition) for condition in found]
