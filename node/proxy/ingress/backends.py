"""A port of a Service as the servers of an HAProxy backend. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass

from kybern.api.types import EndpointSlice, Service, ServicePort
from kybern.key import Key
from node.network.addresses import parse_any
from node.proxy.model import Target


@dataclass(frozen=True)
class Services:
    """Finds Services and their endpoints."""

    service: Callable[[Key], Service | None]
    slices: Callable[[Key], Iterable[EndpointSlice]]

    def servers(self, key: Key, wanted: int | str) -> list[str]:
        """The lines for the port of that number or name; none when it leads nowhere.

        The cluster address needs no reload when endpoints change. Only a headless Service's are listed one by one.
        """
        service = self.service(key)
        ports = service.spec.ports if service is not None else ()
        port = next((p for p in ports if wanted in (p.port, p.name) and p.protocol == "TCP"), None)
        if service is None or port is None:
            return []
        options = " proto h2" if port.app_protocol == "kubernetes.io/h2c" else ""
        if (address := parse_any(service.spec.cluster_ip)) is not None:
            return [f"server service {Target(address, port.port)}{options}"]
        targets = sorted(set(map(str, self._endpoints(key, port))))
        return [f"server endpoint-{number} {target}{options}" for number, target in enumerate(targets)]

    def _endpoints(self, key: Key, port: ServicePort) -> Iterator[Target]:
        for each in self.slices(key):
            number = next((p.port for p in each.ports if p.name == port.name), None)
            ready = (
                parse_any(e.addresses[0]) for e in each.endpoints if e.addresses and e.conditions.ready is not False
            )
            yield from (Target(address, number) for address in ready if address is not None and number)


def section(name: str, lines: Iterable[str]) -> str:
    """A backend with these lines."""
    return "\n  ".join([f"backend {name}", *lines])
