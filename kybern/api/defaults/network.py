"""Defaults of Services and endpoints."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

# Three hours: how long a client is sent to the same pod.
_AFFINITY_SECONDS = 10800


def service(document: dict[str, Any]) -> None:
    """Defaults of a Service. Addresses and node ports are claimed elsewhere."""
    spec = document.setdefault("spec", {})
    kind = spec["type"] = spec.get("type") or "ClusterIP"
    _session_affinity(spec)
    for port in spec.get("ports") or ():
        if not port.get("protocol"):
            port["protocol"] = "TCP"
        if port.get("targetPort") in (None, 0, "") and "port" in port:
            port["targetPort"] = port["port"]
    if kind == "ExternalName":
        return
    if not spec.get("internalTrafficPolicy"):
        spec["internalTrafficPolicy"] = "Cluster"
    if kind in ("NodePort", "LoadBalancer") or spec.get("externalIPs"):
        spec["externalTrafficPolicy"] = spec.get("externalTrafficPolicy") or "Cluster"
    if kind == "LoadBalancer":
        spec.setdefault("allocateLoadBalancerNodePorts", True)
    _families(spec)


def _session_affinity(spec: dict[str, Any]) -> None:
    affinity = spec["sessionAffinity"] = spec.get("sessionAffinity") or "None"
    if affinity == "None":
        spec.pop("sessionAffinityConfig", None)
    elif affinity == "ClientIP":
        config = spec.setdefault("sessionAffinityConfig", {}).setdefault("clientIP", {})
        config.setdefault("timeoutSeconds", _AFFINITY_SECONDS)


def _families(spec: dict[str, Any]) -> None:
    addresses = spec.get("clusterIPs") or ([spec["clusterIP"]] if spec.get("clusterIP") else [])
    if addresses:
        spec["clusterIPs"] = addresses
        spec["clusterIP"] = spec.get("clusterIP") or addresses[0]
    families = spec.get("ipFamilies") or []
    # The families of the requested addresses, or else the cluster's primary one.
    address_families = ["IPv6" if ":" in address else "IPv4" for address in addresses if address != "None"]
    spec["ipFamilies"] = [*families, *address_families[len(families) :]] or ["IPv4"]
    if not spec.get("ipFamilyPolicy"):
        # Manually managed endpoints may be of any family.
        free = spec.get("clusterIP") == "None" and not spec.get("selector")
        spec["ipFamilyPolicy"] = "RequireDualStack" if free else "SingleStack"


def endpoints(document: dict[str, Any]) -> None:
    """Defaults of Endpoints."""
    for subset in document.get("subsets") or ():
        for port in subset.get("ports") or ():
            if not port.get("protocol"):
                port["protocol"] = "TCP"


def endpoint_slice(document: dict[str, Any]) -> None:
    """Defaults of an EndpointSlice."""
    document.setdefault("endpoints", [])
    for port in document.get("ports") or ():
        port.setdefault("name", "")
        port.setdefault("protocol", "TCP")


# --- what updates of a Service keep and drop


def carry_over(new: dict[str, Any], old: Mapping[str, Any]) -> None:
    """Before an update of a Service is defaulted: keep what it leaves out, drop what its new type cannot have."""
    spec, before = new.setdefault("spec", {}), old.get("spec") or {}
    now, then = spec.get("type") or "ClusterIP", before.get("type") or "ClusterIP"
    if now != "ExternalName" and then != "ExternalName":
        _keep_addresses(spec, before)
    if now == "ExternalName" and then != "ExternalName":
        _drop_addresses(spec, before)
    external = ("NodePort", "LoadBalancer")
    if _gets_node_ports(spec) and _gets_node_ports(before):
        _keep_ports(spec, before)
    elif now not in external and then in external:
        _drop_ports(spec, before)
    if now not in external and before.get("externalIPs") and not spec.get("externalIPs"):
        _drop_unchanged(spec, before, "externalTrafficPolicy")
    if then == "LoadBalancer":
        _carry_load_balancer(spec, before)
        if now != then and "status" in new:
            new["status"]["loadBalancer"] = {}


def _keep_addresses(spec: dict[str, Any], before: Mapping[str, Any]) -> None:
    if not spec.get("clusterIP") and not spec.get("clusterIPs"):
        for key in ("clusterIP", "clusterIPs"):
            if key in before:
                spec[key] = before[key]
    elif spec.get("clusterIP") == before.get("clusterIP") and not spec.get("clusterIPs") and "clusterIPs" in before:
        spec["clusterIPs"] = before["clusterIPs"]
    for key in ("ipFamilies", "ipFamilyPolicy"):
        if not spec.get(key) and key in before:
            spec[key] = before[key]
    if spec.get("ipFamilyPolicy") == "SingleStack":
        # Switching to a single stack keeps the primary family.
        for key in ("clusterIPs", "ipFamilies"):
            if spec.get(key) == before.get(key) and spec.get(key):
                spec[key] = spec[key][:1]


def _drop_addresses(spec: dict[str, Any], before: Mapping[str, Any]) -> None:
    """A patch that only changes the type still carries the old addresses."""
    _drop_unchanged(spec, before, "clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy", "internalTrafficPolicy")


def _gets_node_ports(spec: Mapping[str, Any]) -> bool:
    """A load balancer that gets none must be able to give up those that it has, by leaving them out."""
    kind = spec.get("type")
    return kind == "NodePort" or (kind == "LoadBalancer" and spec.get("allocateLoadBalancerNodePorts") is not False)


def _keep_ports(spec: dict[str, Any], before: Mapping[str, Any]) -> None:
    """Ports are matched by name, so one keeps its node port when its number or protocol changes."""
    old_ports = {p.get("name") or "": p.get("nodePort") for p in before.get("ports") or ()}
    used = {p["nodePort"] for p in spec.get("ports") or () if p.get("nodePort")}
    for port in spec.get("ports") or ():
        node_port = old_ports.get(port.get("name") or "")
        if not port.get("nodePort") and node_port and node_port not in used:
            port["nodePort"] = node_port


def _carry_load_balancer(spec: dict[str, Any], before: Mapping[str, Any]) -> None:
    if spec.get("type") != "LoadBalancer":
        _drop_unchanged(spec, before, "allocateLoadBalancerNodePorts", "loadBalancerClass", "healthCheckNodePort")
    elif spec.get("externalTrafficPolicy") != "Local":
        _drop_unchanged(spec, before, "healthCheckNodePort")
    elif not spec.get("healthCheckNodePort") and before.get("healthCheckNodePort"):
        spec["healthCheckNodePort"] = before["healthCheckNodePort"]


def _drop_ports(spec: dict[str, Any], before: Mapping[str, Any]) -> None:
    then = {p.get("nodePort") for p in before.get("ports") or ()}
    for port in spec.get("ports") or ():
        if port.get("nodePort") in then:
            port.pop("nodePort", None)
    _drop_unchanged(spec, before, "externalTrafficPolicy")


def _drop_unchanged(spec: dict[str, Any], before: Mapping[str, Any], *keys: str) -> None:
    for key in keys:
        if spec.get(key) == before.get(key):
            spec.pop(key, None)
