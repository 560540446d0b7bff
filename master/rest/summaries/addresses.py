"""Where Services can be reached from outside the cluster. Pure."""

from __future__ import annotations

from collections.abc import Container, Iterator, Mapping
from typing import Any
from urllib.parse import quote

import msgspec

from kybern.api.syntax import ip, names
from kybern.api.types.gateways import GatewaySpec, RouteSpec
from kybern.key import Key
from kybern.struct import Frozen
from master.explain.cluster_state import AnyObject

# The usual ports of ssh, mail, DNS, databases and message queues. A link to them would lead a browser nowhere.
_NOT_HTTP = frozenset({21, 22, 25, 53, 110, 143, 389, 465, 587, 636, 993, 995, 1883, 3306, 5432, 5672, 6379, 27017})
_HTTPS_PORTS = frozenset({443, 8443})
_DEFAULT_PORTS = {"http": 80, "https": 443}
# The limit of the Gateway API for a route's hosts, parents and backends.
_MAX_ROUTE_ITEMS = 16
# A route with more pairs of a Service and a host shows all of its hosts only for its first Service.
_MAX_ROUTE_PAIRS = 64
# A summary repeats an address for each application behind it.
_MAX_PATH_LENGTH = 200


class Address(Frozen):
    """A way to reach an application. `url` is empty if a browser cannot open the address."""

    text: str
    url: str = ""


def _address(scheme: str, host: str, port: int = 0, path: str = "") -> Address:
    is_valid = ip.parse_address(host) is not None or not names.subdomain(host)
    text = f"[{host}]" if ":" in host else host
    if port not in (0, _DEFAULT_PORTS.get(scheme)):
        text += f":{port}"
    # A path with other characters is a pattern.
    if path.startswith("/") and len(path) <= _MAX_PATH_LENGTH and quote(path) == path:
        text += path.rstrip("/")
    return Address(text, f"{scheme}://{text}" if scheme and is_valid else "")


def _balancer(subject: AnyObject) -> str:
    entries = subject.found.get("loadBalancer", {}).get("ingress") or [{}]
    return str(entries[0].get("ip") or entries[0].get("hostname", ""))


def of_ingress(ingress: AnyObject, certified: Container[str]) -> Iterator[tuple[str, Address]]:
    """Each address with the name of its Service. `certified` are the hosts that have an automatic certificate."""
    secured = {host for tls in ingress.wanted.get("tls", ()) for host in tls.get("hosts", ())}
    default = [{"backend": backend}] if (backend := ingress.wanted.get("defaultBackend")) else []
    for rule in ingress.wanted.get("rules") or [{}]:
        if not (host := rule.get("host") or _balancer(ingress)):
            continue
        is_secure = host in certified or host in secured or f"*.{host.partition('.')[2]}" in secured
        for path in rule.get("http", {}).get("paths", default):
            service = path["backend"].get("service", {}).get("name", "")
            yield service, _address("https" if is_secure else "http", host, path=path.get("path", ""))


class _Backend(Frozen):
    name: str = ""
    namespace: str = ""


class _Rule(Frozen, rename="camel"):
    backend_refs: tuple[_Backend, ...] = ()


def of_route(
    route: AnyObject, gateways: Mapping[Key, AnyObject], certified: Container[str]
) -> Iterator[tuple[str, Address]]:
    """As `of_ingress`, for an HTTPRoute. A malformed route has no addresses."""
    try:
        spec = msgspec.convert(route.wanted, RouteSpec)
        rules = msgspec.convert(spec.rules, list[_Rule])
        keys = [Key(each.namespace or route.namespace, each.name) for each in spec.parent_refs[:_MAX_ROUTE_ITEMS]]
        parents = [msgspec.convert(gateways[key].wanted, GatewaySpec) for key in keys if key in gateways]
    except msgspec.ValidationError:
        return
    listeners = [listener for parent in parents for listener in parent.listeners]
    secured = {listener.hostname for listener in listeners if listener.protocol == "HTTPS"}
    hosts = spec.hostnames or [listener.hostname for listener in listeners if listener.hostname]
    services = {each.name for rule in rules for each in rule.backend_refs if each.namespace in ("", route.namespace)}
    hosts = hosts[:_MAX_ROUTE_ITEMS]
    later_hosts = hosts if len(services) * len(hosts) <= _MAX_ROUTE_PAIRS else hosts[:1]
    for number, service in enumerate(sorted(services)):
        for host in later_hosts if number else hosts:
            is_secure = host in certified or secured & {"", host, f"*.{host.partition('.')[2]}"}
            yield service, _address("https" if is_secure else "http", host)


def of_service(service: AnyObject, node_address: str) -> Iterator[Address]:
    """The ports of its load balancer, or else those on the nodes. `node_address` is empty if none is known."""
    host = _balancer(service) or next(iter(service.wanted.get("externalIPs", ())), "")
    for port in service.wanted.get("ports", ()):
        if host:
            yield _address(_scheme(port), host, port["port"])
        elif (number := port.get("nodePort")) and node_address:
            yield _address(_scheme(port), node_address, number)
        elif number:
            yield Address(f"port {number} of every node")


def _scheme(port: Mapping[str, Any]) -> str:
    numbers = {port["port"], port.get("targetPort")}
    if port.get("protocol", "TCP") != "TCP" or numbers & _NOT_HTTP:
        return ""
    return "https" if numbers & _HTTPS_PORTS or "https" in (port.get("name"), port.get("appProtocol")) else "http"
