"""Shared values: the addresses and node ports of Services, the pod ranges of Nodes.

Each value is claimed with its own key in the transaction that stores the object, and released in the one that drops it.
So API servers can allocate concurrently and nothing leaks. This module only picks values; the transaction checks that
they are free. After a lost race, the caller reads the taken values and picks again.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import chain
from random import Random
from typing import Any

from kybern.api import errors
from kybern.api.errors import Cause, CauseType, StatusError
from kybern.api.field_errors import forbidden, show
from kybern.api.records.compose.node_ports import MAX_NODE_PORTS
from kybern.api.resources import Resource
from kybern.config.live import LiveSettings
from kybern.config.rules.dualstack import ipv6_ranges
from kybern.document import Document
from master.storage.keys import Claim

IPV4 = "IPv4"
IPV6 = "IPv6"
CLUSTER_IP = "clusterip"
NODE_PORT = "nodeport"
POD_CIDR = "podcidr"

# Random guesses before the range is searched in order.
_GUESSES = 16
# The first nodes get their pod ranges in order, which people find easier to read. That takes knowing every range in
# use, and only one of the nodes that register together can win: in a large cluster, or a crowd, ranges are random.
ORDERED_NODES = 64
_ORDERED_RACES = 8


class RangeFullError(Exception):
    """Every value of a range is taken."""


@dataclass
class AllocatedValues:
    """The values that are known to be taken, by kind. Grows while one request tries again."""

    values: dict[str, set[str]] = field(default_factory=dict)
    lost_races: int = 0

    def has(self, kind: str, value: str) -> bool:
        """Whether a value is known to be taken."""
        return value in self.values.get(kind, ())

    def add(self, claim: Claim) -> None:
        """A value turned out to be taken."""
        self.values.setdefault(claim.kind, set()).add(claim.value)


class Allocator:
    """Chooses values out of the cluster's ranges."""

    def __init__(self, settings: LiveSettings, rng: Random) -> None:
        self._settings = settings
        cluster = settings.current
        self.ipv6_ranges = ipv6_ranges(cluster)
        # By family; the first one is what Services get that ask for none.
        self.services: dict[str, ipaddress.IPv4Network | ipaddress.IPv6Network] = {
            IPV4: ipaddress.IPv4Network(cluster.service_cidr)
        }
        if self.ipv6_ranges is not None:
            self.services[IPV6] = self.ipv6_ranges.services
        self.pods = ipaddress.ip_network(cluster.pod_cidr)
        self.node_bits = cluster.node_cidr_bits
        self._rng = rng

    @property
    def first_port(self) -> int:
        """The lowest node port."""
        return self._settings.current.node_port_first

    @property
    def last_port(self) -> int:
        """The highest node port."""
        return self._settings.current.node_port_last

    def cluster_ip(self, taken: AllocatedValues, family: str = IPV4) -> str:
        """A free Service address. The lower band of the range is kept for explicit requests."""
        services = self.services[family]
        count = services.num_addresses - 2
        band = min(max(16, count // 16), 256)
        index = self._choose(1, count, band, lambda i: taken.has(CLUSTER_IP, str(services[i])))
        return str(services[index])

    def node_port(self, taken: AllocatedValues) -> int:
        """A free node port, likewise."""
        count = self.last_port - self.first_port + 1
        band = min(max(16, count // 32), 128)
        return self._choose(self.first_port, self.last_port, band, lambda p: taken.has(NODE_PORT, str(p)))

    def pod_cidr(self, taken: AllocatedValues) -> str:
        """A free range for a node's pods."""
        if self.pods.prefixlen > self.node_bits:
            raise RangeFullError(f"pod_cidr {self.pods} is smaller than a node's range of /{self.node_bits}")
        count, size = 1 << (self.node_bits - self.pods.prefixlen), 1 << (self.pods.max_prefixlen - self.node_bits)
        ordered = len(taken.values.get(POD_CIDR, ())) < ORDERED_NODES and taken.lost_races < _ORDERED_RACES

        def subnet(index: int) -> str:
            return f"{self.pods[index * size]}/{self.node_bits}"

        try:
            return subnet(self._choose(0, count - 1, count if ordered else 0, lambda i: taken.has(POD_CIDR, subnet(i))))
        except RangeFullError:
            raise RangeFullError(f"every /{self.node_bits} of {self.pods} is taken") from None

    def _choose(self, first: int, last: int, band: int, is_taken: Callable[[int], bool]) -> int:
        upper = first + band
        for _ in range(_GUESSES if upper <= last else 0):
            guess = self._rng.randint(upper, last)
            if not is_taken(guess):
                return guess
        for candidate in chain(range(upper, last + 1), range(first, min(upper, last + 1))):
            if not is_taken(candidate):
                return candidate
        raise RangeFullError("range is full")


# --- what objects claim


def claims_of(resource: Resource, document: Mapping[str, Any] | None) -> frozenset[Claim]:
    """The values that an object uses."""
    if document is None:
        return frozenset()
    reader = _CLAIMS.get((resource.group, resource.kind))
    return frozenset(claim for claim, _ in reader(document)) if reader is not None else frozenset()


def _service_claims(document: Mapping[str, Any]) -> Iterator[tuple[Claim, str]]:
    spec = document.get("spec") or {}
    if spec.get("type") != "ExternalName":
        addresses = spec.get("clusterIPs") or ([spec["clusterIP"]] if spec.get("clusterIP") else [])
        for address in addresses:
            if address != "None":
                yield Claim(CLUSTER_IP, address), "spec.clusterIPs"
    if spec.get("type") in ("NodePort", "LoadBalancer"):
        for index, port in enumerate(spec.get("ports") or ()):
            if port.get("nodePort"):
                yield Claim(NODE_PORT, str(port["nodePort"])), f"spec.ports[{index}].nodePort"
        if spec.get("healthCheckNodePort"):
            yield Claim(NODE_PORT, str(spec["healthCheckNodePort"])), "spec.healthCheckNodePort"


def _node_claims(document: Mapping[str, Any]) -> Iterator[tuple[Claim, str]]:
    spec = document.get("spec") or {}
    for value in spec.get("podCIDRs") or ([spec["podCIDR"]] if spec.get("podCIDR") else []):
        yield Claim(POD_CIDR, value), "spec.podCIDR"


_CLAIMS: Mapping[tuple[str, str], Callable[[Mapping[str, Any]], Iterator[tuple[Claim, str]]]] = {
    ("", "Service"): _service_claims,
    ("", "Node"): _node_claims,
}


# --- giving values to objects


def allocate(resource: Resource, document: Document, allocator: Allocator, taken: AllocatedValues) -> frozenset[Claim]:
    """Allocate the values that the object does not specify, and return their claims.

    Raises:
        StatusError: 422 when a value that is asked for lies outside of its range; 500 when a range is full.
    """
    allocate_values = _ALLOCATORS.get((resource.group, resource.kind))
    if allocate_values is None:
        return frozenset()
    requested = claims_of(resource, document)
    try:
        allocate_values(document, allocator, taken)
    except RangeFullError as error:
        raise errors.internal(
            f"failed to allocate for {resource.kind} {document['metadata'].get('name')}: {error}"
        ) from error
    return claims_of(resource, document) - requested


def check_ranges(resource: Resource, document: Document, old: Document | None, allocator: Allocator) -> list[Cause]:
    """Validate the values that an object newly requests."""
    if (resource.group, resource.kind) != ("", "Service"):
        return []
    old_claims, causes = claims_of(resource, old), _check_families(document, old, allocator)
    if _node_port_count(document) > max(MAX_NODE_PORTS, _node_port_count(old or {})):
        advice = "split it, or use a LoadBalancer with allocateLoadBalancerNodePorts: false"
        causes.append(forbidden("spec.ports", f"a Service may have at most {MAX_NODE_PORTS} node ports; {advice}"))
    for claim, path in _service_claims(document):
        if claim in old_claims:
            continue
        if claim.kind == CLUSTER_IP:
            services = allocator.services.get(_family(claim.value))
            if services is not None and ipaddress.ip_address(claim.value) not in services:
                text = (
                    f"failed to allocate IP {claim.value}: the provided IP ({claim.value}) is not in the valid range. "
                    f"The range of valid IPs is {services}"
                )
                causes.append(_invalid_value(path, claim, text))
        if claim.kind == NODE_PORT and not allocator.first_port <= int(claim.value) <= allocator.last_port:
            valid = f"{allocator.first_port}-{allocator.last_port}"
            text = f"provided port is not in the valid range. The range of valid ports is {valid}"
            causes.append(_invalid_value(path, claim, text))
    return causes


def _node_port_count(service: Document) -> int:
    spec = service.get("spec") or {}
    if spec.get("type") not in ("NodePort", "LoadBalancer"):
        return 0
    ports = spec.get("ports") or ()
    given = {port["nodePort"] for port in ports if port.get("nodePort")}
    missing = {port.get("port") for port in ports if not port.get("nodePort")}
    return len(given) + (len(missing) if spec.get("allocateLoadBalancerNodePorts", True) else 0)


def _check_families(document: Document, old: Document | None, allocator: Allocator) -> list[Cause]:
    """Report IP families that the cluster does not have."""
    spec, before = document.get("spec") or {}, (old or {}).get("spec") or {}
    same = all(spec.get(key) == before.get(key) for key in ("type", "ipFamilyPolicy", "ipFamilies"))
    if same or spec.get("type") == "ExternalName" or _is_headless_without_selector(spec):
        return []
    causes = []
    policy = spec.get("ipFamilyPolicy")
    if policy == "RequireDualStack" and len(allocator.services) == 1:
        text = "this cluster is not configured for dual-stack services"
        causes.append(Cause("spec.ipFamilyPolicy", f"Invalid value: {show(policy)}: {text}", CauseType.INVALID))
    for index, family in enumerate(spec.get("ipFamilies") or ()):
        if family not in allocator.services:
            text = f"Invalid value: {show(family)}: not configured on this cluster"
            causes.append(Cause(f"spec.ipFamilies[{index}]", text, CauseType.INVALID))
    return causes


def _is_headless_without_selector(spec: Mapping[str, Any]) -> bool:
    """Headless without a selector: its endpoints are managed by hand and may be of any family."""
    return spec.get("clusterIP") == "None" and not spec.get("selector")


def _family(address: str) -> str:
    return IPV6 if ":" in address else IPV4


def taken_error(resource: Resource, document: Document, taken: frozenset[Claim]) -> StatusError:
    """422: values that the object asks for belong to others."""
    reader = _CLAIMS[resource.group, resource.kind]
    causes = [_invalid_value(path, c, _TAKEN[c.kind].format(c.value)) for c, path in reader(document) if c in taken]
    return errors.invalid(resource.kind, resource.group, document["metadata"].get("name", ""), causes)


_TAKEN = {
    CLUSTER_IP: "failed to allocate IP {}: provided IP is already allocated",
    NODE_PORT: "provided port is already allocated",
    POD_CIDR: "the range {} belongs to another node",
}


def _invalid_value(path: str, claim: Claim, text: str) -> Cause:
    value: Any = [claim.value] if claim.kind == CLUSTER_IP else claim.value
    shown = claim.value if claim.kind == NODE_PORT else show(value)
    return Cause(path, f"Invalid value: {shown}: {text}", CauseType.INVALID)


def _allocate_service(document: Document, allocator: Allocator, taken: AllocatedValues) -> None:
    spec = document["spec"]
    kind = spec.get("type")
    if kind == "ExternalName":
        return
    _allocate_cluster_ips(spec, allocator, taken)
    if kind == "NodePort" or (kind == "LoadBalancer" and spec.get("allocateLoadBalancerNodePorts") is not False):
        _allocate_node_ports(spec, allocator, taken)
    if kind == "LoadBalancer" and spec.get("externalTrafficPolicy") == "Local" and not spec.get("healthCheckNodePort"):
        spec["healthCheckNodePort"] = allocator.node_port(_with_own(spec, taken))


def _allocate_cluster_ips(spec: dict[str, Any], allocator: Allocator, taken: AllocatedValues) -> None:
    """One address for each of its families; dual-stack Services get a second one if the cluster has two."""
    families = list(spec.get("ipFamilies") or (IPV4,))
    dual_stack = spec.get("ipFamilyPolicy") in ("PreferDualStack", "RequireDualStack")
    if dual_stack and len(families) == 1 and (len(allocator.services) > 1 or _is_headless_without_selector(spec)):
        families.append(IPV6 if families[0] == IPV4 else IPV4)
    spec["ipFamilies"] = families
    addresses = list(spec.get("clusterIPs") or ([spec["clusterIP"]] if spec.get("clusterIP") else []))
    if addresses != ["None"]:
        addresses += [allocator.cluster_ip(taken, family) for family in families[len(addresses) :]]
    spec["clusterIP"], spec["clusterIPs"] = addresses[0], addresses


def _allocate_node_ports(spec: dict[str, Any], allocator: Allocator, taken: AllocatedValues) -> None:
    for port in spec.get("ports") or ():
        if not port.get("nodePort"):
            # The same port on TCP and UDP has the same node port, as in Kubernetes.
            twin = next(
                (p["nodePort"] for p in spec["ports"] if p.get("nodePort") and _same_port_other_protocol(p, port)), None
            )
            port["nodePort"] = twin or allocator.node_port(_with_own(spec, taken))


def _same_port_other_protocol(port: Mapping[str, Any], other: Mapping[str, Any]) -> bool:
    return port.get("port") == other.get("port") and port.get("protocol") != other.get("protocol")


def _with_own(spec: Mapping[str, Any], taken: AllocatedValues) -> AllocatedValues:
    own = {str(p["nodePort"]) for p in spec.get("ports") or () if p.get("nodePort")}
    return AllocatedValues({NODE_PORT: taken.values.get(NODE_PORT, set()) | own})


def _allocate_pod_cidrs(document: Document, allocator: Allocator, taken: AllocatedValues) -> None:
    spec = document.setdefault("spec", {})
    if not spec.get("podCIDR"):
        cidr = (spec.get("podCIDRs") or [None])[0] or allocator.pod_cidr(taken)
        spec["podCIDR"] = cidr
    if not spec.get("podCIDRs"):
        spec["podCIDRs"] = [spec["podCIDR"]]
        first = ipaddress.ip_network(spec["podCIDR"])
        ipv6_ranges = allocator.ipv6_ranges
        if (
            ipv6_ranges is not None
            and isinstance(first, ipaddress.IPv4Network)
            and first.subnet_of(ipv6_ranges.first_pods)
        ):
            spec["podCIDRs"].append(str(ipv6_ranges.network(first)))


_ALLOCATORS: Mapping[tuple[str, str], Callable[[Document, Allocator, AllocatedValues], None]] = {
    ("", "Service"): _allocate_service,
    ("", "Node"): _allocate_pod_cidrs,
}
