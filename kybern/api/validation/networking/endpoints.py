"""Rules for EndpointSlices and Endpoints."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from kybern.api.field_errors import (
    IMMUTABLE,
    Causes,
    duplicate,
    in_range,
    invalid,
    not_supported,
    one_of,
    required,
    too_many,
)
from kybern.api.syntax import names
from kybern.api.validation.pod.containers import PROTOCOLS

_ADDRESS_TYPES = frozenset({"IPv4", "IPv6", "FQDN"})
# Kubernetes' bounds of one slice.
_MAX_ENDPOINTS = 1000
_MAX_ADDRESSES = 100
_MAX_PORTS = 20000
# Of one EndpointSlice or Endpoints object. Only an endpoint's first address is routed to.
MAX_TOTAL_ADDRESSES = 10_000


def endpoint_slice(document: Mapping[str, Any], out: Causes) -> None:
    """Validate an EndpointSlice."""
    kind = document.get("addressType")
    one_of("addressType", kind, _ADDRESS_TYPES, out)
    endpoints = document.get("endpoints") or ()
    if len(endpoints) > _MAX_ENDPOINTS:
        out.append(too_many("endpoints", len(endpoints), _MAX_ENDPOINTS))
        return
    total = sum(len(endpoint.get("addresses") or ()) for endpoint in endpoints)
    if total > MAX_TOTAL_ADDRESSES:
        out.append(too_many("endpoints[*].addresses", total, MAX_TOTAL_ADDRESSES))
        return
    for index, endpoint in enumerate(endpoints):
        _endpoint(endpoint, str(kind), f"endpoints[{index}]", out)
    _slice_ports(document.get("ports") or (), out)


def endpoint_slice_update(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    """Reject a changed address type."""
    if new.get("addressType") != old.get("addressType"):
        out.append(invalid("addressType", new.get("addressType"), IMMUTABLE))


def _endpoint(endpoint: Mapping[str, Any], kind: str, path: str, out: Causes) -> None:
    addresses = endpoint.get("addresses") or ()
    if not addresses:
        out.append(required(f"{path}.addresses", "must contain at least 1 address"))
    elif len(addresses) > _MAX_ADDRESSES:
        out.append(too_many(f"{path}.addresses", len(addresses), _MAX_ADDRESSES))
    for index, address in enumerate(addresses):
        _address(address, kind, f"{path}.addresses[{index}]", out)
    if endpoint.get("nodeName"):
        out += [invalid(f"{path}.nodeName", endpoint["nodeName"], w) for w in names.subdomain(endpoint["nodeName"])]
    if endpoint.get("hostname"):
        out += [invalid(f"{path}.hostname", endpoint["hostname"], w) for w in names.label(endpoint["hostname"])]


def _address(address: str, kind: str, path: str, out: Causes) -> None:
    if kind == "FQDN":
        out += [invalid(path, address, w) for w in names.subdomain(address.removesuffix("."))]
        return
    out += [invalid(path, address, w) for w in names.endpoint_ip(address)]
    if kind in ("IPv4", "IPv6") and (":" in address) != (kind == "IPv6") and not names.ip_address(address):
        out.append(invalid(path, address, f"must be an {kind} address"))


def _slice_ports(ports: Sequence[Mapping[str, Any]], out: Causes) -> None:
    if len(ports) > _MAX_PORTS:
        out.append(too_many("ports", len(ports), _MAX_PORTS))
        return
    seen: set[str] = set()
    for index, port in enumerate(ports):
        at = f"ports[{index}]"
        name = port.get("name") or ""
        if name:
            out += [invalid(f"{at}.name", name, w) for w in names.label(name)]
        if name in seen:
            out.append(duplicate(f"{at}.name", name))
        seen.add(name)
        one_of(f"{at}.protocol", port.get("protocol"), PROTOCOLS, out)
        if port.get("port") is not None:
            in_range(f"{at}.port", port["port"], 1, 65535, out)


def endpoints(document: Mapping[str, Any], out: Causes) -> None:
    """Validate Endpoints."""
    subsets = document.get("subsets") or ()
    total = sum(len(subset.get(field) or ()) for subset in subsets for field in ("addresses", "notReadyAddresses"))
    if total > MAX_TOTAL_ADDRESSES:
        out.append(too_many("subsets[*].addresses", total, MAX_TOTAL_ADDRESSES))
        return
    for number, subset in enumerate(subsets):
        path = f"subsets[{number}]"
        addresses, not_ready = subset.get("addresses") or (), subset.get("notReadyAddresses") or ()
        if not addresses and not not_ready:
            out.append(required(path, "must specify `addresses` or `notReadyAddresses`"))
        for field, entries in (("addresses", addresses), ("notReadyAddresses", not_ready)):
            for index, address in enumerate(entries):
                _subset_address(address, f"{path}.{field}[{index}]", out)
        ports = subset.get("ports") or ()
        for index, port in enumerate(ports):
            _subset_port(port, f"{path}.ports[{index}]", len(ports) > 1, out)


def _subset_address(address: Mapping[str, Any], path: str, out: Causes) -> None:
    ip = address.get("ip") or ""
    out += [invalid(f"{path}.ip", ip, w) for w in names.endpoint_ip(ip)]
    if address.get("hostname"):
        out += [invalid(f"{path}.hostname", address["hostname"], w) for w in names.label(address["hostname"])]


def _subset_port(port: Mapping[str, Any], path: str, several: bool, out: Causes) -> None:
    name = port.get("name")
    if name:
        out += [invalid(f"{path}.name", name, w) for w in names.label(name)]
    elif several:
        out.append(required(f"{path}.name"))
    in_range(f"{path}.port", port.get("port") or 0, 1, 65535, out)
    protocol = port.get("protocol")
    if not protocol:
        out.append(required(f"{path}.protocol"))
    elif protocol not in PROTOCOLS:
        out.append(not_supported(f"{path}.protocol", protocol, PROTOCOLS))
