"""EndpointSlices."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime

from kybern.api.printers.base import AGE, NAME, Cell, Column, age, list_with_more, printer
from kybern.api.types.network import EndpointSlice

_UNSET = "<unset>"


def _endpoint_slice(endpoint_slice: EndpointSlice, now: datetime) -> Sequence[Cell]:
    ports = [str(p.port) if p.port is not None else "*" for p in endpoint_slice.ports]
    addresses = [address for endpoint in endpoint_slice.endpoints for address in endpoint.addresses]
    return (
        endpoint_slice.name,
        endpoint_slice.address_type,
        list_with_more(ports) if ports else _UNSET,
        list_with_more(addresses) if addresses else _UNSET,
        age(endpoint_slice.metadata.creation_timestamp, now),
    )


ENDPOINT_SLICES = printer(
    EndpointSlice, (NAME, Column("AddressType"), Column("Ports"), Column("Endpoints"), AGE), _endpoint_slice
)
