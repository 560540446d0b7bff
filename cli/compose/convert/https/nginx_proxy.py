"""Reads `VIRTUAL_HOST` and the other variables of nginx-proxy as routes. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from cli.compose.convert.https.routes import Access, Route, RouteError, port_number

_FIELD = "environment"
# What `NETWORK_ACCESS=internal` admits.
_PRIVATE_RANGES = ("127.0.0.0/8", "10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "fc00::/7")
_PROTOCOLS = ("HTTP", "HTTPS", "GRPC", "GRPCS")


def routes(service: str, variables: Mapping[str, str], labels: Mapping[str, str]) -> list[Route]:
    """Return the routes that a service's `VIRTUAL_*` variables ask for.

    Raises:
        RouteError: when they cannot be served as they are written.
    """
    if variables.get("VIRTUAL_HOST_MULTIPORTS"):
        raise RouteError(service, _FIELD, "VIRTUAL_HOST_MULTIPORTS cannot be converted")
    hosts = variables.get("VIRTUAL_HOST", "").lower().replace(",", " ").split()
    if not hosts:
        return []
    if any(key.endswith("nginx-proxy.ssl_verify_client") for key in labels):
        raise RouteError(service, "labels", "the Ingress proxy cannot ask for client certificates")
    protocol = (variables.get("VIRTUAL_PROTO") or "http").upper()
    destination = variables.get("VIRTUAL_DEST", "")
    access = variables.get("NETWORK_ACCESS") or "external"
    for valid, rule in (
        (protocol in _PROTOCOLS, "VIRTUAL_PROTO must be http, https, grpc or grpcs"),
        (destination in ("", "/"), "VIRTUAL_DEST must be empty or /"),
        (access in ("external", "internal"), "NETWORK_ACCESS must be external or internal"),
    ):
        if not valid:
            raise RouteError(service, _FIELD, rule)
    path = variables.get("VIRTUAL_PATH") or "/"
    return [
        Route(
            service,
            _FIELD,
            host,
            port_number(variables.get("VIRTUAL_PORT"), service, _FIELD),
            path,
            strips_path=bool(destination) and path != "/",
            access=Access(ranges=_PRIVATE_RANGES if access == "internal" else ()),
            https_only=variables.get("HTTPS_METHOD") == "nohttp",
            backend_protocol=protocol,
        )
        for host in hosts
    ]
