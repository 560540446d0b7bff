"""Rules for Ingresses and NetworkPolicies."""

from __future__ import annotations

import ipaddress
from collections.abc import Mapping
from typing import Any

from kybern.api.field_errors import Causes, forbidden, in_range, invalid, one_of, required, too_many
from kybern.api.syntax import ip, names
from kybern.api.validation import selectors

_PATH_TYPES = frozenset({"Exact", "Prefix", "ImplementationSpecific"})
_PROTOCOLS = frozenset({"TCP", "UDP", "SCTP"})
_POLICY_TYPES = frozenset({"Ingress", "Egress"})
# Rules, peers, ports and `except` ranges of one NetworkPolicy together.
MAX_POLICY_ENTRIES = 10_000


def ingress(document: Mapping[str, Any], out: Causes) -> None:
    """Validate an Ingress."""
    spec = document.get("spec") or {}
    if not spec.get("rules") and not spec.get("defaultBackend"):
        out.append(invalid("spec", dict(spec), "either `defaultBackend` or `rules` must be specified"))
    if spec.get("defaultBackend"):
        _backend(spec["defaultBackend"], "spec.defaultBackend", out)
    for index, rule in enumerate(spec.get("rules") or ()):
        path = f"spec.rules[{index}]"
        _host(rule.get("host") or "", f"{path}.host", out)
        if "http" in rule and not (rule["http"] or {}).get("paths"):
            out.append(required(f"{path}.http.paths"))
        for number, item in enumerate((rule.get("http") or {}).get("paths") or ()):
            _path(item, f"{path}.http.paths[{number}]", out)
    for index, entry in enumerate(spec.get("tls") or ()):
        for number, host in enumerate(entry.get("hosts") or ()):
            _host(host, f"spec.tls[{index}].hosts[{number}]", out)


def _host(host: str, path: str, out: Causes) -> None:
    if not host:
        return
    try:
        ipaddress.ip_address(host)
    except ValueError:
        out += [invalid(path, host, w) for w in names.subdomain(host.removeprefix("*."))]
    else:
        out.append(invalid(path, host, "must be a DNS name, not an IP address"))


def _path(item: Mapping[str, Any], path: str, out: Causes) -> None:
    kind, value = item.get("pathType"), item.get("path") or ""
    if not kind:
        out.append(required(f"{path}.pathType", "pathType must be specified"))
    else:
        one_of(f"{path}.pathType", kind, _PATH_TYPES, out)
    if (kind in ("Exact", "Prefix") or value) and not value.startswith("/"):
        out.append(invalid(f"{path}.path", value, "must be an absolute path"))
    if kind != "ImplementationSpecific" and (
        "//" in value or "%2f" in value.lower() or {".", ".."} & set(value.split("/"))
    ):
        out.append(invalid(f"{path}.path", value, "must not contain '//', '%2f', or the segments '.' and '..'"))
    _backend(item.get("backend") or {}, f"{path}.backend", out)


def _backend(backend: Mapping[str, Any], path: str, out: Causes) -> None:
    service, other = backend.get("service"), backend.get("resource")
    if service and other:
        out.append(invalid(path, dict(backend), "cannot set both resource and service backends"))
    elif not service and not other:
        out.append(
            required(path, "port name or number is required" if "service" in backend else "a backend is required")
        )
    elif service:
        if not service.get("name"):
            out.append(required(f"{path}.service.name"))
        port = service.get("port") or {}
        if bool(port.get("name")) == bool(port.get("number")):
            detail = "port name or number is required" if not port else "cannot set both port name & port number"
            out.append(required(f"{path}.service.port", detail))
        elif port.get("number"):
            in_range(f"{path}.service.port.number", port["number"], 1, 65535, out)


def network_policy(document: Mapping[str, Any], out: Causes) -> None:
    """Validate a NetworkPolicy."""
    spec = document.get("spec") or {}
    if (entries := _policy_entries(spec)) > MAX_POLICY_ENTRIES:
        out.append(too_many("spec (rules, peers, ports and except ranges)", entries, MAX_POLICY_ENTRIES))
        return
    if len(spec.get("policyTypes") or ()) > len(_POLICY_TYPES):
        out.append(invalid("spec.policyTypes", spec["policyTypes"][:3], "may not specify more than two policyTypes"))
        return
    selectors.validate(spec.get("podSelector"), "spec.podSelector", out)
    for index, kind in enumerate(spec.get("policyTypes") or ()):
        one_of(f"spec.policyTypes[{index}]", kind, _POLICY_TYPES, out)
    for direction, peers in (("ingress", "from"), ("egress", "to")):
        for index, rule in enumerate(spec.get(direction) or ()):
            path = f"spec.{direction}[{index}]"
            for number, port in enumerate(rule.get("ports") or ()):
                _port(port, f"{path}.ports[{number}]", out)
            for number, peer in enumerate(rule.get(peers) or ()):
                _peer(peer, f"{path}.{peers}[{number}]", out)


def _policy_entries(spec: Mapping[str, Any]) -> int:
    count = 0
    for direction, field in (("ingress", "from"), ("egress", "to")):
        for rule in spec.get(direction) or ():
            peers = rule.get(field) or ()
            count += 1 + len(rule.get("ports") or ()) + len(peers)
            count += sum(len((peer.get("ipBlock") or {}).get("except") or ()) for peer in peers)
    return count


def _port(port: Mapping[str, Any], path: str, out: Causes) -> None:
    one_of(f"{path}.protocol", port.get("protocol"), _PROTOCOLS, out)
    value, last = port.get("port"), port.get("endPort")
    if isinstance(value, int):
        in_range(f"{path}.port", value, 1, 65535, out)
    elif value is not None:
        out += [invalid(f"{path}.port", value, w) for w in names.port_name(value)]
    if last is None:
        return
    if not isinstance(value, int):
        out.append(invalid(f"{path}.endPort", last, "may not be specified without a numeric port"))
    elif last < value:
        out.append(invalid(f"{path}.endPort", last, "must be greater than or equal to `port`"))
    else:
        in_range(f"{path}.endPort", last, 1, 65535, out)


def _peer(peer: Mapping[str, Any], path: str, out: Causes) -> None:
    block = peer.get("ipBlock")
    if not any(k in peer for k in ("podSelector", "namespaceSelector", "ipBlock")):
        out.append(required(path, "must specify a peer"))
    if block is not None and ("podSelector" in peer or "namespaceSelector" in peer):
        out.append(forbidden(path, "may not specify both ipBlock and another peer"))
    for field in ("podSelector", "namespaceSelector"):
        selectors.validate(peer.get(field), f"{path}.{field}", out)
    if block is None:
        return
    outer = block.get("cidr") or ""
    if not outer:
        out.append(required(f"{path}.ipBlock.cidr"))
        return
    if wrong := names.cidr(outer):
        out += [invalid(f"{path}.ipBlock.cidr", outer, w) for w in wrong]
        return
    network = ip.parse_cidr(outer)
    for index, inner in enumerate(block.get("except") or ()):
        at = f"{path}.ipBlock.except[{index}]"
        if wrong := names.cidr(inner):
            out += [invalid(at, inner, w) for w in wrong]
        elif not _inside(ip.parse_cidr(inner), network):
            out.append(invalid(at, inner, "must be a strict subset of `cidr`"))


def _inside(inner: ip.Network | None, outer: ip.Network | None) -> bool:
    if inner is None or outer is None:
        return False
    return inner.prefixlen > outer.prefixlen and inner.network_address in outer
