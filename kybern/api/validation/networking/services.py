"""Rules for Services."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from kybern.api.field_errors import (
    IMMUTABLE,
    Causes,
    duplicate,
    forbidden,
    in_range,
    invalid,
    not_supported,
    one_of,
    required,
    too_many,
)
from kybern.api.syntax import names
from kybern.api.types.network import SOURCE_RANGES
from kybern.api.validation import selectors
from kybern.api.validation.pod.containers import PROTOCOLS
from kybern.api.validation.pod.probes import port_reference

_TYPES = frozenset({"ClusterIP", "NodePort", "LoadBalancer", "ExternalName"})
_AFFINITIES = frozenset({"ClientIP", "None"})
_POLICIES = frozenset({"Cluster", "Local"})
_FAMILIES = frozenset({"IPv4", "IPv6"})
_FAMILY_POLICIES = frozenset({"SingleStack", "PreferDualStack", "RequireDualStack"})
# A day.
_MAX_AFFINITY_SECONDS = 86400
# Every node reads these lists at every change of the Service.
_MAX_ITEMS = {"ports": 20_000, "externalIPs": 1_000, "loadBalancerSourceRanges": 5_000}
_IP_MODES = frozenset({"VIP", "Proxy"})


def service(document: Mapping[str, Any], out: Causes) -> None:
    """Validate a Service."""
    spec = document.get("spec") or {}
    excess = [too_many(f"spec.{f}", len(spec[f]), n) for f, n in _MAX_ITEMS.items() if len(spec.get(f) or ()) > n]
    if excess:
        out += excess
        return
    kind = spec.get("type") or "ClusterIP"
    headless = spec.get("clusterIP") == "None"
    if kind not in _TYPES:
        out.append(not_supported("spec.type", kind, _TYPES))
    ports = spec.get("ports") or ()
    if not ports and not headless and kind != "ExternalName":
        out.append(required("spec.ports"))
    _type_rules(spec, kind, headless, out)
    _ports(ports, kind, headless, out)
    selectors.validate_map(spec.get("selector") or {}, "spec.selector", out)
    _affinity(spec, out)
    _addresses(spec, kind, out)
    _policies(spec, kind, out)
    annotated = ((document.get("metadata") or {}).get("annotations") or {}).get(SOURCE_RANGES, "").strip()
    for value in annotated.split(",")[: _MAX_ITEMS["loadBalancerSourceRanges"]] if annotated else ():
        out += [invalid(f"metadata.annotations[{SOURCE_RANGES}]", value, w) for w in names.cidr(value.strip())]


def _type_rules(spec: Mapping[str, Any], kind: str, headless: bool, out: Causes) -> None:
    if kind == "ExternalName":
        if spec.get("clusterIP"):
            out.append(forbidden("spec.clusterIP", "may not be set when `type` is 'ExternalName'"))
        elif spec.get("clusterIPs"):
            out.append(forbidden("spec.clusterIPs", "may not be set when `type` is 'ExternalName'"))
        # A fully qualified name may end with a dot.
        name = (spec.get("externalName") or "").removesuffix(".")
        if not name:
            out.append(required("spec.externalName"))
        else:
            out += [invalid("spec.externalName", name, w) for w in names.subdomain(name)]
    elif headless and kind in ("NodePort", "LoadBalancer"):
        out.append(invalid("spec.clusterIPs[0]", "None", f"may not be set to 'None' for {kind} services"))


def _ports(ports: Sequence[Mapping[str, Any]], kind: str, headless: bool, out: Causes) -> None:
    seen_names: set[str] = set()
    seen_ports: set[tuple[Any, Any]] = set()
    seen_node_ports: set[tuple[Any, Any]] = set()
    for index, port in enumerate(ports):
        at = f"spec.ports[{index}]"
        _port(port, at, len(ports) > 1, headless, out)
        name, protocol, number = port.get("name"), port.get("protocol"), port.get("port")
        if name and name in seen_names:
            out.append(duplicate(f"{at}.name", name))
        seen_names.add(name or "")
        if (protocol, number) in seen_ports:
            out.append(duplicate(at, {"protocol": protocol, "port": number}))
        seen_ports.add((protocol, number))
        node_port = port.get("nodePort")
        if not node_port:
            continue
        if kind not in ("NodePort", "LoadBalancer"):
            out.append(forbidden(f"{at}.nodePort", f"may not be used when `type` is '{kind}'"))
        elif (protocol, node_port) in seen_node_ports:
            out.append(duplicate(f"{at}.nodePort", node_port))
        seen_node_ports.add((protocol, node_port))


def _port(port: Mapping[str, Any], path: str, several: bool, headless: bool, out: Causes) -> None:
    name = port.get("name")
    if name:
        out += [invalid(f"{path}.name", name, w) for w in names.label(name)]
    elif several:
        out.append(required(f"{path}.name"))
    number = port.get("port") or 0
    in_range(f"{path}.port", number, 1, 65535, out)
    one_of(f"{path}.protocol", port.get("protocol"), PROTOCOLS, out)
    target = port.get("targetPort")
    if target is not None and number:
        port_reference(target, f"{path}.targetPort", out)
    application = port.get("appProtocol")
    if application:
        out += [invalid(f"{path}.appProtocol", application, w) for w in names.qualified(application)]
    node_port = port.get("nodePort")
    if node_port:
        in_range(f"{path}.nodePort", node_port, 1, 65535, out)


def _affinity(spec: Mapping[str, Any], out: Causes) -> None:
    affinity = spec.get("sessionAffinity")
    one_of("spec.sessionAffinity", affinity, _AFFINITIES, out)
    config = spec.get("sessionAffinityConfig")
    if affinity == "ClientIP":
        seconds = ((config or {}).get("clientIP") or {}).get("timeoutSeconds")
        path = "spec.sessionAffinityConfig.clientIP.timeoutSeconds"
        if seconds is None:
            out.append(required(path))
        elif not 0 < seconds <= _MAX_AFFINITY_SECONDS:
            out.append(invalid(path, seconds, f"must be greater than 0 and less than {_MAX_AFFINITY_SECONDS}"))
    elif config is not None:
        out.append(forbidden("spec.sessionAffinityConfig", "must not be set when session affinity is None"))


def _addresses(spec: Mapping[str, Any], kind: str, out: Causes) -> None:
    addresses = spec.get("clusterIPs") or ()
    first = spec.get("clusterIP")
    if kind != "ExternalName" and addresses and first != addresses[0]:
        out.append(invalid("spec.clusterIPs", addresses, "first value must match `clusterIP`"))
    if len(addresses) > 2:
        out.append(invalid("spec.clusterIPs", addresses, "may only hold up to 2 values"))
    for index, address in enumerate(addresses[:2]):
        if address != "None":
            # Addresses are allocated by their text: another spelling would take another Service's address.
            out += [invalid(f"spec.clusterIPs[{index}]", address, w) for w in names.canonical_ip(address)]
        elif len(addresses) > 1:
            out.append(invalid(f"spec.clusterIPs[{index}]", address, "'None' must be the first and only value"))
    one_of("spec.ipFamilyPolicy", spec.get("ipFamilyPolicy"), _FAMILY_POLICIES, out, needed=False)
    _families(spec, addresses, out)
    for index, address in enumerate(spec.get("externalIPs") or ()):
        out += [invalid(f"spec.externalIPs[{index}]", address, w) for w in names.endpoint_ip(address)]
    ranges = spec.get("loadBalancerSourceRanges") or ()
    if ranges and kind != "LoadBalancer":
        detail = "may only be used when `type` is 'LoadBalancer'"
        out.append(forbidden("spec.loadBalancerSourceRanges", detail))
    for index, value in enumerate(ranges):
        out += [invalid(f"spec.loadBalancerSourceRanges[{index}]", value, w) for w in names.cidr(value.strip())]


def _families(spec: Mapping[str, Any], addresses: Sequence[str], out: Causes) -> None:
    families = spec.get("ipFamilies") or ()
    # There are two families, so a longer list has an error among its first three items.
    for index, family in enumerate(families[:3]):
        one_of(f"spec.ipFamilies[{index}]", family, _FAMILIES, out)
        if family in families[:index]:
            out.append(duplicate(f"spec.ipFamilies[{index}]", family))
        elif index < len(addresses) and addresses[index] != "None" and (":" in addresses[index]) != (family == "IPv6"):
            detail = f"expected an {family} value as indicated by `ipFamilies[{index}]`"
            out.append(invalid(f"spec.clusterIPs[{index}]", addresses[index], detail))
    if len(addresses) == 2 and (":" in addresses[0]) == (":" in addresses[1]):
        detail = "may specify no more than one IP for each IP family"
        out.append(invalid("spec.clusterIPs", list(addresses), detail))
    if spec.get("ipFamilyPolicy") == "SingleStack":
        for values, noun in ((addresses, "cluster IPs"), (families, "IP families")):
            if len(values) == 2:
                detail = f"must be 'RequireDualStack' or 'PreferDualStack' when multiple {noun} are specified"
                out.append(invalid("spec.ipFamilyPolicy", "SingleStack", detail))


def _policies(spec: Mapping[str, Any], kind: str, out: Causes) -> None:
    reachable = kind in ("NodePort", "LoadBalancer") or bool(spec.get("externalIPs"))
    external = spec.get("externalTrafficPolicy")
    if external and not reachable:
        out.append(
            invalid("spec.externalTrafficPolicy", external, "may only be set for externally-accessible services")
        )
    elif reachable:
        one_of("spec.externalTrafficPolicy", external, _POLICIES, out)
    if spec.get("healthCheckNodePort") and kind == "LoadBalancer" and external != "Local":
        out.append(forbidden("spec.healthCheckNodePort", "may only be set when `externalTrafficPolicy` is 'Local'"))
    one_of("spec.internalTrafficPolicy", spec.get("internalTrafficPolicy"), _POLICIES, out, needed=False)
    if kind != "LoadBalancer":
        for field in ("allocateLoadBalancerNodePorts", "loadBalancerClass"):
            if spec.get(field) is not None:
                out.append(forbidden(f"spec.{field}", "may only be used when `type` is 'LoadBalancer'"))


def service_status(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    """Validate a Service's status, whose addresses nodes route."""
    if _new_ingress_points(new, old) and (new.get("spec") or {}).get("type") != "LoadBalancer":
        out.append(forbidden("status.loadBalancer.ingress", "may only be used when `spec.type` is 'LoadBalancer'"))
    load_balancer_status(new, old, out)


def _new_ingress_points(new: Mapping[str, Any], old: Mapping[str, Any]) -> Any:
    entries, before = (
        ((document.get("status") or {}).get("loadBalancer") or {}).get("ingress") or () for document in (new, old)
    )
    return () if entries == before else entries


def load_balancer_status(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    """Validate the addresses in the status of a Service or Ingress."""
    for index, entry in enumerate(_new_ingress_points(new, old)):
        path = f"status.loadBalancer.ingress[{index}]"
        if address := entry.get("ip"):
            out += [invalid(f"{path}.ip", address, w) for w in names.ip_address(address)]
        one_of(f"{path}.ipMode", entry.get("ipMode"), _IP_MODES, out, needed=False)
        if hostname := entry.get("hostname"):
            out += [invalid(f"{path}.hostname", hostname, w) for w in names.subdomain(hostname)]
            if not names.ip_address(hostname):
                out.append(invalid(f"{path}.hostname", hostname, "must be a DNS name, not an IP address"))


def service_update(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    """Reject changed addresses: they stay with a Service as long as it has any."""
    spec, before = new.get("spec") or {}, old.get("spec") or {}
    if "ExternalName" in (spec.get("type"), before.get("type")):
        return
    then: Sequence[str] = before.get("clusterIPs") or ()
    now: Sequence[str] = spec.get("clusterIPs") or ()
    if before.get("clusterIP") and spec.get("clusterIP") != before["clusterIP"]:
        out.append(invalid("spec.clusterIPs[0]", now, "may not change once set"))
    elif len(then) > 1 and len(now) > 1 and now[1] != then[1]:
        out.append(invalid("spec.clusterIPs[1]", now, "may not change once set"))
    families, old_families = spec.get("ipFamilies") or (), before.get("ipFamilies") or ()
    if families and old_families and families[0] != old_families[0]:
        out.append(invalid("spec.ipFamilies[0]", families, "may not change once set"))
    balanced = spec.get("type") == before.get("type") == "LoadBalancer"
    then_class, now_class = before.get("loadBalancerClass"), spec.get("loadBalancerClass")
    if balanced and then_class and now_class != then_class:
        out.append(invalid("spec.loadBalancerClass", now_class, IMMUTABLE))
    port, old_port = spec.get("healthCheckNodePort"), before.get("healthCheckNodePort")
    if port and old_port and port != old_port:
        out.append(forbidden("spec.healthCheckNodePort", IMMUTABLE))
