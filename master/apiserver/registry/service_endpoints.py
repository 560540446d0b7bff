"""The ready endpoints that the API server itself may call for a Service. Reads Endpoints and EndpointSlices.

Both count, so that neither depends on the leader's mirroring controller.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from kybern.api import resources, selectors
from kybern.api.wellknown import LABEL_SERVICE_NAME
from kybern.document import Document
from master.storage.lookup import Lookup

_MANAGED_BY = "endpointslice.kubernetes.io/managed-by"
# Their slices repeat the Service's Endpoints, and would keep an address in use that has been taken out of those.
_OWN_CONTROLLERS = ("endpointslice-controller.k8s.io", "endpointslicemirroring-controller.k8s.io")


class ReadyEndpoint(NamedTuple):
    """One endpoint of a Service; `pod` is empty when none is known to stand behind the address."""

    address: str
    port: int
    pod: str


def custom_slices(lookup: Lookup, namespace: str, service: str) -> list[Document]:
    """The cached EndpointSlices of a Service that users or add-ons have made."""
    selector = selectors.from_mapping({LABEL_SERVICE_NAME: service})
    assert selector is not None  # noqa: S101 - the map is not empty
    return [
        entry.document()
        for entry in lookup.labelled(resources.ENDPOINT_SLICES, namespace, selector)
        if selector.matches(entry.labels) and entry.labels.get(_MANAGED_BY) not in _OWN_CONTROLLERS
    ]


def ready(endpoints: Mapping[str, Any], slices: Sequence[Mapping[str, Any]], port: str) -> list[ReadyEndpoint]:
    """The endpoints that serve the port of that name, each once."""
    candidates = (
        ReadyEndpoint(address, int(offered["port"]), target.get("name", "") if target.get("kind") == "Pod" else "")
        for address, target, ports in _addresses(endpoints, slices)
        for offered in ports
        if offered.get("name", "") == port and offered.get("port")
    )
    return list(dict.fromkeys(candidates))


def _addresses(
    endpoints: Mapping[str, Any], slices: Sequence[Mapping[str, Any]]
) -> Iterator[tuple[str, Document, Sequence[Document]]]:
    """Each ready address with its `targetRef` and its ports."""
    for subset in endpoints.get("subsets") or ():
        for address in subset.get("addresses") or ():
            yield address["ip"], address.get("targetRef") or {}, subset.get("ports") or ()
    for endpoint_slice in slices:
        # A name could resolve to anything, so it is never called.
        if endpoint_slice.get("addressType") == "FQDN":
            continue
        for endpoint in endpoint_slice.get("endpoints") or ():
            if endpoint.get("addresses") and (endpoint.get("conditions") or {}).get("ready") is not False:
                yield endpoint["addresses"][0], endpoint.get("targetRef") or {}, endpoint_slice.get("ports") or ()
