"""Finds the ways into the workloads of a namespace. Pure.

A *way in* is a site (a host and path of an Ingress), a published port, or the pod network where no NetworkPolicy keeps
other namespaces out. Its *audience* is the set of clients that its restrictions admit. `gains.py` builds one
`Namespace` from the objects before a change and one from those after it, and compares the results of their `ways_in`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from itertools import product
from typing import Any, NamedTuple

from cli.shared.reachability.guards import EVERYBODY, Audience, of_ingress, of_service
from kybern.api import selectors
from kybern.api.helpers.pods import pod_security
from kybern.api.records.compose.docker_network import DEFAULT_POLICY
from kybern.api.records.ingress.ingress_annotations import NGINX
from kybern.api.records.ingress.ingress_order import plain_start, wildcard_of
from kybern.api.types.acme import BUDGET_FACTOR
from kybern.api.types.ingresses import RESERVED_HOSTS
from kybern.claims.users import claims_of, program_of

_Document = Mapping[str, Any]

_WORKLOADS = ("Deployment", "StatefulSet", "DaemonSet", "Job")
# The kinds of objects that `Namespace` reads.
KINDS = (*_WORKLOADS, "Service", "Ingress", "NetworkPolicy", "Secret")


class Door(Enum):
    """The kinds of way in: a site of an Ingress, a published port, or the pod network."""

    SITE = auto()
    PORT = auto()
    PODS = auto()


class Ref(NamedTuple):
    """The kind and name of an object in the namespace."""

    kind: str
    name: str


class Url(NamedTuple):
    """The requests for a host and a path prefix, or with `is_exact` for only that path."""

    host: str
    path: str
    is_exact: bool = False


@dataclass(frozen=True)
class Way:
    """One way by which clients reach a workload's pods: a site, a published port or the pod network."""

    workload: str
    door: Door
    # The object that opens the way. For the pod network, that is a NetworkPolicy which admits everybody, or the
    # workload itself if no policy selects it.
    through: Ref
    audience: Audience = EVERYBODY
    # The host and path of a site's rule, or a published port such as 5432/TCP. It is empty for the pod network and the
    # host network.
    address: str = ""
    # The container's port, as in 8080/TCP. It is empty for all ports.
    target: str = ""
    # For a site: the URL that a client requests, and the path that the container receives.
    url: Url | None = None
    page: str = ""

    @property
    def begins_its_rule(self) -> bool:
        """Whether the way is a site whose URL is exactly the host and path of its Ingress rule, not a path below it."""
        return self.url is not None and self.address == self.url.host + self.url.path.removesuffix("/")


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
    url: Url
    # Whether the proxy strips the rule's path from a request before it passes the request to the container.
    strips: bool
    backend: _Document

    def matches(self, url: Url) -> bool:
        return url[1:] == self.url[1:] if self.url.is_exact else url.path.startswith(self.url.path)

    def page_of(self, path: str) -> str:
        return f"/{path.removeprefix(self.url.path).lstrip('/')}" if self.strips else path


class Namespace:
    """The workloads, Services, Ingress rules and NetworkPolicies of a namespace, from which its ways in are found."""

    def __init__(self, objects: Iterable[_Document]) -> None:
        by_kind = defaultdict[str, dict[str, _Document]](dict)
        for document in objects:
            by_kind[document["kind"]][document["metadata"]["name"]] = document
        self.workloads = {name: each for kind in _WORKLOADS for name, each in by_kind[kind].items()}
        self._services, self._policies, self._secrets = by_kind["Service"], by_kind["NetworkPolicy"], by_kind["Secret"]
        self._rules = defaultdict[str, list[_Rule]](list)
        rules = (rule for ingress in by_kind["Ingress"].values() for rule in _rules_of(ingress))
        for rule in sorted(rules, key=lambda rule: (not rule.url.is_exact, -len(rule.url.path))):
            self._rules[rule.url.host].append(rule)

    @property
    def urls(self) -> set[Url]:
        """The host and path of each Ingress rule. Routing changes only at these URLs, so comparing them is enough."""
        return {rule.url for rules in self._rules.values() for rule in rules}

    @property
    def behind_services(self) -> set[str]:
        """The workloads whose pods a Service selects."""
        return {name for service in self._services.values() for name in self._selected_by(service)}

    def predecessors_of(self, workload: _Document, renamed: Mapping[str, str]) -> list[str]:
        """Return the names of this namespace's workloads that a later `workload` succeeds.

        That is the workload with the same name, or the one that was `renamed` to it, or else those whose claims it
        mounts.
        """
        name = workload["metadata"]["name"]
        if same := [old for old in self.workloads if renamed.get(old, old) == name]:
            return same
        claims = set(claims_of(_pod_spec(workload)))
        return [old for old, each in self.workloads.items() if claims.intersection(claims_of(_pod_spec(each)))]

    def programs_of(self, name: str) -> set[str]:
        """Return the programs that a workload's containers run, whatever their versions."""
        containers = _pod_spec(self.workloads[name]).get("containers", ())
        return {program_of(each.get("image", ""), each.get("name", "")) for each in containers}

    def ways_in(self, urls: Collection[Url]) -> dict[str, list[Way]]:
        """Return the ways in, by workload. For sites, each host of `urls` is tried with each path of `urls`."""
        ways: dict[str, list[Way]] = {name: [] for name in self.workloads}
        for way in (*self._sites(urls), *self._published_ports(), *self._host_ports(), *self._pod_network()):
            ways[way.workload].append(way)
        return ways

    def _selected_by(self, service: _Document) -> list[str]:
        """Return the names of the workloads whose pods a Service selects."""
        selector = (service.get("spec") or {}).get("selector")
        return [name for name, each in self.workloads.items() if selector and selector.items() <= _labels(each).items()]

    def _sites(self, urls: Collection[Url]) -> Iterator[Way]:
        """Yield the ways through Ingresses: each host of `urls` with each path goes to its first matching rule."""
        paths = {("/", False), *((url.path, url.is_exact) for url in urls)}
        for host in sorted({url.host for url in urls}):
            names = dict.fromkeys((host, wildcard_of(host), "*"))
            rules = [rule for name in names for rule in self._rules.get(name, ())]
            by_rule = defaultdict[int, list[Url]](list)
            for url in (Url(host, path, is_exact) for path, is_exact in paths):
                by_rule[next((n for n, rule in enumerate(rules) if rule.matches(url)), -1)].append(url)
            for number, rule in enumerate(rules):
                own = set(by_rule[number])
                # A rule that strips its path also exposes each of the container's paths below its own path.
                for path, is_exact in paths - {("/", False)} if rule.strips and own else ():
                    url = Url(host, rule.url.path.removesuffix("/") + path, is_exact)
                    own.update([url] if next((each for each in rules if each.matches(url)), None) is rule else ())
                yield from self._through(rule, sorted(own))

    def _through(self, rule: _Rule, urls: Sequence[Url]) -> Iterator[Way]:
        """Yield a way for each of a rule's URLs and each workload behind its Service. A redirect has none."""
        annotations = rule.ingress["metadata"].get("annotations") or {}
        service = self._services.get(rule.backend.get("name", ""))
        if not urls or service is None or f"{NGINX}permanent-redirect" in annotations:
            return
        through, audience = Ref("Ingress", rule.ingress["metadata"]["name"]), of_ingress(annotations, self._secrets)
        address, target = rule.url.host + rule.url.path.removesuffix("/"), _target_of(service, rule.backend)
        for workload, url in product(self._selected_by(service), urls):
            yield Way(workload, Door.SITE, through, audience, address, target, url, rule.page_of(url.path))

    def _published_ports(self) -> Iterator[Way]:
        """Yield the ways through LoadBalancer and NodePort Services, and Services with external IPs."""
        for name, service in self._services.items():
            spec = service.get("spec") or {}
            if spec.get("type") not in ("LoadBalancer", "NodePort") and not spec.get("externalIPs"):
                continue
            audience = of_service(service)
            for workload in self._selected_by(service):
                for port in spec.get("ports") or ():
                    yield Way(workload, Door.PORT, Ref("Service", name), audience, address_of(port), _target(port))

    def _host_ports(self) -> Iterator[Way]:
        """Yield the ways through host ports, and through the host network, which opens all of a pod's ports."""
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
        """Yield the ways by which pods of all other namespaces reach each workload, given the NetworkPolicies."""
        isolating = [
            (name, policy["spec"], selector)
            for name, policy in self._policies.items()
            if "Ingress" in policy["spec"].get("policyTypes", ["Ingress"])
            and (selector := selectors.from_label_selector(policy["spec"].get("podSelector") or {})) is not None
        ]
        for name, workload in self.workloads.items():
            # Default policies select the pods that no other policy selects, as if those had the label that marks them.
            for labels in (_labels(workload), {**_labels(workload), DEFAULT_POLICY: "true"}):
                if selecting := [(policy, spec) for policy, spec, selector in isolating if selector.matches(labels)]:
                    break
            if not selecting:
                yield Way(name, Door.PODS, Ref(workload["kind"], name))
            for policy, spec in selecting:
                for rule in (rule for rule in spec.get("ingress") or () if _admits_all_namespaces(rule)):
                    targets = [
                        _port(port["port"], port) if "port" in port else "" for port in rule.get("ports") or [{}]
                    ]
                    yield from (Way(name, Door.PODS, Ref("NetworkPolicy", policy), target=each) for each in targets)


def _admits_all_namespaces(rule: _Document) -> bool:
    """Return whether a NetworkPolicy's ingress rule admits the pods of every namespace."""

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
    """Return the container's port to which an Ingress backend leads through this Service, such as 8080/TCP."""
    wanted = backend.get("port") or {}
    ports = service["spec"].get("ports") or ()
    named = (
        each for each in ports if each["port"] == wanted.get("number") or each.get("name", 0) == wanted.get("name")
    )
    return _target(next(named, {"port": wanted.get("number")}))


def _rules_of(ingress: _Document) -> Iterator[_Rule]:
    """Yield a rule for each path of an Ingress, and for its default backend."""
    spec, strips = ingress.get("spec") or {}, f"{NGINX}rewrite-target" in (ingress["metadata"].get("annotations") or ())
    for rule in spec.get("rules") or ():
        for entry in (rule.get("http") or {}).get("paths") or ():
            path, backend = plain_start(entry.get("path") or "/") or "/", entry["backend"].get("service") or {}
            yield _Rule(ingress, Url(rule.get("host") or "*", path, entry.get("pathType") == "Exact"), strips, backend)
    if backend := (spec.get("defaultBackend") or {}).get("service"):
        yield _Rule(ingress, Url("*", "/"), strips=False, backend=backend)


def _pod_spec(workload: _Document) -> _Document:
    spec: _Document = workload["spec"]["template"].get("spec") or {}
    return spec


def _labels(workload: _Document) -> Mapping[str, str]:
    return (workload["spec"]["template"].get("metadata") or {}).get("labels") or {}
