"""Says who can reach which workload of a namespace, and who would gain access through a change of its objects. Pure.

Nobody may gain access to a service as a side effect of a command. Each command that changes objects therefore calls
`find_gains` with the objects from before and after it. An apply prints what the user's file opens. A rollback and a
restore have no such file, so they keep closed what would open.

A *way in* is a site, a published port, or the pod network where no NetworkPolicy keeps other namespaces out. A new
way is a gain only if no present way leads to the same pages with the same guards or fewer. So another host for a
public site is no gain, but a published port beside a site with a password is.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any, NamedTuple

from kybern.api import selectors
from kybern.api.helpers.ingress_annotations import NGINX, in_maintenance, options_of
from kybern.api.helpers.ingress_order import plain_start
from kybern.api.helpers.pods import pod_security
from kybern.api.types.acme import BUDGET_FACTOR
from kybern.api.types.ingresses import RESERVED_HOSTS
from kybern.api.types.network import SOURCE_RANGES
from kybern.claims.users import claims_of

_Document = Mapping[str, Any]

_WORKLOADS = ("Deployment", "StatefulSet", "DaemonSet", "Job")
# The kinds of objects that `find_gains` reads.
KINDS = (*_WORKLOADS, "Service", "Ingress", "NetworkPolicy")
_IDENTIFYING = (f"{NGINX}auth-secret", f"{NGINX}auth-url")


class Door(Enum):
    """The kinds of ways in."""

    SITE = auto()
    PORT = auto()
    PODS = auto()


class Guard(Enum):
    """What keeps some clients out. The values are for messages."""

    IDENTITY = "password or login"
    ADDRESSES = "list of addresses"
    MAINTENANCE = "maintenance page"
    # An annotation that the proxy does not carry out, and for which it closes the route.
    OTHER = "restriction"


class Ref(NamedTuple):
    """An object of the namespace."""

    kind: str
    name: str


@dataclass(frozen=True)
class Way:
    """One way to a workload's pods."""

    workload: str
    door: Door
    # The object that opens it. For the pod network, that is a policy which admits everybody, or else the workload.
    through: Ref
    guards: frozenset[Guard] = frozenset()
    # What a client names: a host with a path, or a port such as 5432/TCP. It is empty if the node chooses the port.
    address: str = ""
    # The container's port, as in 8080/TCP. It is empty for all ports.
    target: str = ""
    # For a site, the path as the container gets it.
    page: str = ""


@dataclass(frozen=True)
class Gain:
    """A way in that admits more clients than any has admitted before."""

    way: Way
    # The guards that it lacks. There are none if nothing has led to its pages before.
    lost: frozenset[Guard]

    def __str__(self) -> str:
        way = self.way
        audience = f"those who pass its {_listed(way.guards)}" if way.guards else "everybody"
        if way.door is Door.PODS:
            return "open to the pods of other namespaces"
        port = way.address or way.target
        where = f"at {way.address}" if way.door is Door.SITE else f"on port {port}" if port else "on all its ports"
        without = f", without its {_listed(self.lost)}" if self.lost else ""
        return f"open to {audience} {where.removesuffix('/TCP')}{without}"


def find_gains(
    before: Iterable[_Document], after: Iterable[_Document], renamed: Mapping[str, str] | None = None
) -> list[Gain]:
    """Return the ways in that a change opens, at most one for each workload, object and address.

    A workload is compared with the one of its name, with the one that `renamed` gives its name to, or else with
    those whose claims it takes. A workload that has no such predecessor is new, and nobody gains anything there.
    """
    old, new = _Namespace(before), _Namespace(after)
    pages = sorted({"/", *old.pages, *new.pages})
    earlier, later = old.ways_in(pages), new.ways_in(pages)
    by_address = defaultdict[tuple[str, str], list[Way]](list)
    for way in (way for ways in earlier.values() for way in ways if way.address):
        by_address[way.address, way.page].append(way)
    gains: dict[tuple[str, Ref, str], Gain] = {}
    for name, ways in later.items():
        if not (predecessors := old.predecessors_of(new.workloads[name], renamed or {})):
            continue
        known = [way for predecessor in predecessors for way in earlier[predecessor]]
        site_ports = _site_ports(known, ways)
        for way in ways:
            # An address that passes from one workload to another, as from a proxy to its backend, is not new.
            rivals = _leading_to_the_same(way, known, site_ports, pages) or [by_address[way.address, way.page]]
            if (lost := _lost_guards(way, rivals)) is not None:
                gains.setdefault((name, way.through, way.address), Gain(way, lost))
    return list(gains.values())


def _site_ports(known: Sequence[Way], ways: Sequence[Way]) -> set[str]:
    """Return the container's ports that serve the pages of its sites, before or after the change."""
    ports = {way.target for way in (*known, *ways) if way.door is Door.SITE}
    if ports and not any(way.door is Door.SITE for way in ways):
        # Another release may listen on another port, so a new port that replaces the last site has that site's pages.
        ports |= {way.target for way in ways if way.door is Door.PORT} - {way.target for way in known}
    return ports


def _leading_to_the_same(
    way: Way, known: Sequence[Way], site_ports: Collection[str], pages: Sequence[str]
) -> list[list[Way]]:
    """For each page or port that a way leads to, the known ways to that. Empty if there is no such way at all."""
    if way.door is Door.PODS:
        of_pods = [each for each in known if each.door is Door.PODS and each.target in ("", way.target)]
        # Whoever reaches a published port from outside reaches it from a pod too.
        return [[*of_pods, *(each for each in known if each.door is Door.PORT and each.target == way.target)]]
    ports = [each for each in known if each.door is Door.PORT]
    if way.door is Door.PORT:
        same = [each for each in ports if each.target in ("", way.target) or each.address == way.address]
        if way.target not in ("", *site_ports) or any(each.guards <= way.guards for each in same):
            return [same] if same else []
    to_all_pages = [each for each in ports if not each.target or each.target in site_ports]
    sites = [each for each in known if each.door is Door.SITE]
    reached = [way.page] if way.door is Door.SITE else pages
    groups = [[*to_all_pages, *(each for each in sites if each.page == page)] for page in reached]
    return groups if sites or to_all_pages else []


def _lost_guards(way: Way, rivals: Iterable[Sequence[Way]]) -> frozenset[Guard] | None:
    """Return None if each group has a way that admits all whom this one admits."""
    narrower = [group for group in rivals if not any(each.guards <= way.guards for each in group)]
    if not narrower:
        return None
    return frozenset(guard for group in narrower for each in group for guard in each.guards) - way.guards


def rules_of_namespace(metadata: _Document) -> dict[str, dict[str, str]]:
    """Return the labels and annotations with which an administrator restricts a namespace or reserves hosts for it."""
    labels, annotations = metadata.get("labels") or {}, metadata.get("annotations") or {}
    return {
        "labels": {key: value for key, value in labels.items() if key.startswith(pod_security.LABEL_PREFIX)},
        "annotations": {key: value for key, value in annotations.items() if key in (RESERVED_HOSTS, BUDGET_FACTOR)},
    }


class _Rule(NamedTuple):
    """One path of an Ingress."""

    ingress: _Document
    host: str
    path: str
    is_exact: bool
    # Whether the container gets the requests without this path.
    strips: bool
    backend: _Document


class _Namespace:
    """The objects of a namespace at one moment."""

    def __init__(self, objects: Iterable[_Document]) -> None:
        by_kind = defaultdict[str, dict[str, _Document]](dict)
        for document in objects:
            by_kind[document["kind"]][document["metadata"]["name"]] = document
        self.workloads = {name: each for kind in _WORKLOADS for name, each in by_kind[kind].items()}
        self._services, self._policies = by_kind["Service"], by_kind["NetworkPolicy"]
        self._rules = defaultdict[str, list[_Rule]](list)
        rules = (rule for ingress in by_kind["Ingress"].values() for rule in _rules_of(ingress))
        for rule in sorted(rules, key=lambda rule: (not rule.is_exact, -len(rule.path))):
            self._rules[rule.host].append(rule)

    @property
    def pages(self) -> set[str]:
        """The paths at which a rule begins."""
        return {rule.path for rules in self._rules.values() for rule in rules}

    def predecessors_of(self, workload: _Document, renamed: Mapping[str, str]) -> list[str]:
        name = workload["metadata"]["name"]
        if same := [old for old in self.workloads if renamed.get(old, old) == name]:
            return same
        claims = set(claims_of(_pod_spec(workload)))
        return [old for old, each in self.workloads.items() if claims.intersection(claims_of(_pod_spec(each)))]

    def ways_in(self, pages: Sequence[str]) -> dict[str, list[Way]]:
        """By workload, its ways in. A site has one for each of these pages that it serves."""
        ways: dict[str, list[Way]] = {name: [] for name in self.workloads}
        for way in (*self._sites(pages), *self._published_ports(), *self._host_ports(), *self._pod_network()):
            ways[way.workload].append(way)
        return ways

    def _selected_by(self, service: _Document) -> list[str]:
        selector = (service.get("spec") or {}).get("selector")
        return [name for name, each in self.workloads.items() if selector and selector.items() <= _labels(each).items()]

    def _sites(self, pages: Sequence[str]) -> Iterator[Way]:
        for rules in self._rules.values():
            for rule in rules:
                annotations = rule.ingress["metadata"].get("annotations") or {}
                service = self._services.get(rule.backend.get("name", ""))
                if service is None or f"{NGINX}permanent-redirect" in annotations:
                    continue
                through, guards = Ref("Ingress", rule.ingress["metadata"]["name"]), _guards_of(annotations)
                address, target = rule.host + rule.path.removesuffix("/"), _target_of(service, rule.backend)
                asked = {page: rule.path.removesuffix("/") + page if rule.strips else page for page in pages}
                served = [page for page, path in asked.items() if _first_match(rules, path) is rule]
                for workload in self._selected_by(service):
                    yield from (Way(workload, Door.SITE, through, guards, address, target, page) for page in served)

    def _published_ports(self) -> Iterator[Way]:
        for name, service in self._services.items():
            spec, annotations = service.get("spec") or {}, service["metadata"].get("annotations") or {}
            if spec.get("type") not in ("LoadBalancer", "NodePort") and not spec.get("externalIPs"):
                continue
            is_limited = spec.get("loadBalancerSourceRanges") or annotations.get(SOURCE_RANGES)
            guards = frozenset([Guard.ADDRESSES] if is_limited else [])
            for workload in self._selected_by(service):
                for port in spec.get("ports") or ():
                    yield Way(workload, Door.PORT, Ref("Service", name), guards, address_of(port), _target(port))

    def _host_ports(self) -> Iterator[Way]:
        for name, workload in self.workloads.items():
            through, pod = Ref(workload["kind"], name), _pod_spec(workload)
            if pod.get("hostNetwork"):
                yield Way(name, Door.PORT, through)
                continue
            for port in (port for container in pod.get("containers") or () for port in container.get("ports") or ()):
                if port.get("hostPort"):
                    target = _port(port["containerPort"], port)
                    yield Way(name, Door.PORT, through, address=address_of(port), target=target)

    def _pod_network(self) -> Iterator[Way]:
        isolating = [
            (name, policy["spec"], selector)
            for name, policy in self._policies.items()
            if "Ingress" in policy["spec"].get("policyTypes", ["Ingress"])
            and (selector := selectors.from_label_selector(policy["spec"].get("podSelector") or {})) is not None
        ]
        for name, workload in self.workloads.items():
            selecting = [(policy, spec) for policy, spec, selector in isolating if selector.matches(_labels(workload))]
            if not selecting:
                yield Way(name, Door.PODS, Ref(workload["kind"], name))
            for policy, spec in selecting:
                for rule in (rule for rule in spec.get("ingress") or () if _admits_all_namespaces(rule)):
                    targets = [
                        _port(port["port"], port) if "port" in port else "" for port in rule.get("ports") or [{}]
                    ]
                    yield from (Way(name, Door.PODS, Ref("NetworkPolicy", policy), target=each) for each in targets)


def _admits_all_namespaces(rule: _Document) -> bool:
    def is_everybody(peer: _Document) -> bool:
        if block := peer.get("ipBlock"):
            return block["cidr"].endswith("/0") and not block.get("except")
        parts = (*(peer.get("namespaceSelector") or {}).values(), *(peer.get("podSelector") or {}).values())
        return "namespaceSelector" in peer and not any(parts)

    return not rule.get("from") or any(map(is_everybody, rule["from"]))


def address_of(port: _Document) -> str:
    """Return the `address` of the way that a port of a Service or of a container opens."""
    return _port(port.get("hostPort") or port.get("port"), port)


def _port(number: object, port: _Document) -> str:
    return f"{number}/{port.get('protocol', 'TCP')}"


def _target(port: _Document) -> str:
    return _port(port.get("targetPort") or port.get("port"), port)


def _target_of(service: _Document, backend: _Document) -> str:
    wanted = backend.get("port") or {}
    ports = service["spec"].get("ports") or ()
    named = (
        each for each in ports if each["port"] == wanted.get("number") or each.get("name", 0) == wanted.get("name")
    )
    return _target(next(named, {"port": wanted.get("number")}))


def _rules_of(ingress: _Document) -> Iterator[_Rule]:
    spec, strips = ingress.get("spec") or {}, f"{NGINX}rewrite-target" in (ingress["metadata"].get("annotations") or ())
    for rule in spec.get("rules") or ():
        for entry in (rule.get("http") or {}).get("paths") or ():
            path, backend = plain_start(entry.get("path") or "/") or "/", entry["backend"].get("service") or {}
            yield _Rule(ingress, rule.get("host") or "*", path, entry.get("pathType") == "Exact", strips, backend)
    if backend := (spec.get("defaultBackend") or {}).get("service"):
        yield _Rule(ingress, "*", "/", is_exact=False, strips=False, backend=backend)


def _first_match(rules: Sequence[_Rule], path: str) -> _Rule | None:
    return next((rule for rule in rules if (path == rule.path if rule.is_exact else path.startswith(rule.path))), None)


def _guards_of(annotations: Mapping[str, str]) -> frozenset[Guard]:
    options = options_of(annotations)
    found = {
        Guard.IDENTITY: any(map(annotations.get, _IDENTIFYING)),
        Guard.ADDRESSES: options.allowed or options.denied,
        Guard.MAINTENANCE: in_maintenance(annotations),
        Guard.OTHER: [key for key in options.unsupported if not key.startswith(f"{NGINX}auth-")],
    }
    return frozenset(guard for guard, is_there in found.items() if is_there)


def _pod_spec(workload: _Document) -> _Document:
    spec: _Document = workload["spec"]["template"].get("spec") or {}
    return spec


def _labels(workload: _Document) -> Mapping[str, str]:
    return (workload["spec"]["template"].get("metadata") or {}).get("labels") or {}


def _listed(guards: Collection[Guard]) -> str:
    return " and ".join(guard.value for guard in Guard if guard in guards)
