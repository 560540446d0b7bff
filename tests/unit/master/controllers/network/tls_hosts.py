"""Ingresses and Gateways that ask for certificates."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from kybern.api.types.acme import OPT_OUT
from kybern.api.types.gateways import RoutingTable
from kybern.api.types.ingresses import Ingress

OFF = {OPT_OUT: "false"}


def ingress(
    namespace: str, second: int, *rules: str, tls: str = "", secret: str = "", marks: Mapping[str, str] = {}
) -> Ingress:
    """A rule is `host/path`."""
    places = (rule.partition("/") for rule in rules)
    spec = {
        "rules": [{"host": host, "http": {"paths": [{"path": f"/{path}", "backend": {}}]}} for host, _, path in places],
        "tls": [{"hosts": [tls], "secretName": secret}] if tls else [],
    }
    metadata = {"namespace": namespace, "name": f"i{second}", "creationTimestamp": f"1970-01-01T00:00:{second:02}Z"}
    return msgspec.convert({"metadata": metadata | {"annotations": marks}, "spec": spec}, Ingress)


def gateway(namespace: str, second: int, hostname: str, host: str = "", path: str = "/") -> RoutingTable:
    """An HTTPS listener; with `host`, a route of the same age."""
    route = f"{namespace}/r"
    listener = {"port": 443, "secure": True, "hostname": hostname, "gateway": [namespace, "g"], "since": second}
    table: dict[str, Any] = {"listeners": [listener | {"routes": {route: [host]} if host else {}}]}
    table |= {"routes": {route: [{"matches": [{"path": {"value": path}}]}]}, "origins": {route: {"created": second}}}
    return msgspec.convert(table, RoutingTable)
