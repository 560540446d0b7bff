"""A port of a Service as the servers of an HAProxy backend. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from kybern.api.types import Service
from kybern.key import Key
from node.network.ipam import parse_any
from node.proxy.ingress.endpoints import Pool
from node.proxy.model import Target

_H2C = "kubernetes.io/h2c"


@dataclass(frozen=True)
class Services:
    """Finds Services."""

    service: Callable[[Key], Service | None]

    def servers(
        self, key: Key, port_ref: int | str, options: str = "", *, by_address: bool = True, by_endpoint: bool = True
    ) -> list[str]:
        """The lines for the port of that number or name; none when it leads nowhere.

        Requests go to the ready endpoints, which `endpoints.Pools` fills in. Without any, they go to the cluster
        address, behind which there may be pods that are terminating.

        Args:
            key: the Service.
            port_ref: its port.
            options: of each server; by default what the port's `appProtocol` asks for.
            by_address: whether the cluster address may be used.
            by_endpoint: whether endpoints may be used though there is a cluster address.
        """
        service = self.service(key)
        ports = service.spec.ports if service is not None else ()
        port = next((p for p in ports if port_ref in (p.port, p.name) and p.protocol == "TCP"), None)
        if service is None or port is None or service.spec.type == "ExternalName":
            return []
        options = options or ("proto h2" if port.app_protocol == _H2C else "")
        address = parse_any(service.spec.cluster_ip)
        lines = []
        if address is not None and by_address:
            # A connection that is kept would tie all requests to one pod.
            lines.append(f"server service {Target(address, port.port)} backup pool-max-conn 0 {options}".rstrip())
        if by_endpoint or not lines:
            version = address.version if address is not None else 6 if service.spec.ip_families[:1] == ("IPv6",) else 4
            lines.append(Pool(key, port.name, version, options).placeholder())
        return lines


def section(name: str, lines: Iterable[str]) -> str:
    """A backend with these lines."""
    return "\n  ".join([f"backend {name}", *lines])
