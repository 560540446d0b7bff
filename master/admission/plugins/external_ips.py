"""Keeps a Service's `externalIPs` off the cluster's own addresses and those of other namespaces' Services.

Every node routes an external IP to its Service, so whoever names one gets the cluster's traffic to it (CVE-2020-8554).
Nodes check again (`node.proxy.reserved`), which also covers stored objects, concurrent writes and the hosts' ports.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from kybern.api import errors, resources
from kybern.api.errors import Cause
from kybern.api.field_errors import invalid
from kybern.api.syntax import ip
from kybern.config import changes
from kybern.config.live import LiveSettings
from kybern.config.models import Cluster
from master.admission.attributes import AdmissionRequest
from master.storage.entry import Entry
from master.storage.lookup import Lookup


class _Usage(NamedTuple):
    """The external addresses of a Service, and the protocols and ports that it has on each."""

    addresses: frozenset[ip.Address]
    ports: frozenset[tuple[str, int]]


class ExternalIps:
    """Reads Services; checks only the addresses and ports that a write adds."""

    only_for = (resources.SERVICES,)

    def __init__(self, lookup: Lookup, settings: LiveSettings) -> None:
        self._lookup = lookup
        self._settings = settings

    async def admit(self, request: AdmissionRequest) -> None:
        """Reject an external IP that is not the Service's to take."""
        document = request.document
        if request.subresource or document is None:
            return
        texts = (document.get("spec") or {}).get("externalIPs")
        if not texts:
            return
        new, old = _usage(document), _usage(request.old or {})
        ranges = _own_ranges(self._settings.current)
        problems = {
            address: f"may not be in the cluster's {setting} ({network})"
            for address in new.addresses - old.addresses
            for network, setting in ranges.items()
            if address in network
        }
        for added in (_Usage(new.addresses - old.addresses, new.ports), _Usage(new.addresses, new.ports - old.ports)):
            if added.addresses and added.ports:
                problems.update(self._conflicts(request.namespace, added))
        causes: list[Cause] = [
            invalid(f"spec.externalIPs[{index}]", text, problems[address])
            for index, text in enumerate(texts)
            if (address := ip.parse_address(text)) in problems and address is not None
        ]
        if causes:
            raise errors.invalid("Service", "", request.name, causes)

    def _conflicts(self, namespace: str, added: _Usage) -> Iterator[tuple[ip.Address, str]]:
        for entry in self._lookup.all(resources.SERVICES):
            if entry.namespace == namespace or not (b'"externalIPs"' in entry.raw or b'"ingress"' in entry.raw):
                continue
            other = _stored_usage(entry)
            if (addresses := added.addresses & other.addresses) and (ports := added.ports & other.ports):
                protocol, port = min(ports)
                detail = f"port {port}/{protocol} of this address belongs to a Service of another namespace"
                yield from ((address, detail) for address in addresses)


def _own_ranges(cluster: Cluster) -> dict[ip.Network, str]:
    return {network: setting for setting, networks in changes.given_out(cluster).items() for network in networks}


def _stored_usage(entry: Entry) -> _Usage:
    if entry.notes is None:
        entry.notes = _usage(entry.document())
    usage: _Usage = entry.notes
    return usage


def _usage(service: Mapping[str, Any]) -> _Usage:
    spec = service.get("spec") or {}
    ingress = ((service.get("status") or {}).get("loadBalancer") or {}).get("ingress") or ()
    texts = (*(spec.get("externalIPs") or ()), *(entry.get("ip") or "" for entry in ingress))
    return _Usage(
        frozenset(address for address in map(ip.parse_address, texts) if address is not None),
        frozenset((port.get("protocol") or "TCP", port.get("port") or 0) for port in spec.get("ports") or ()),
    )
