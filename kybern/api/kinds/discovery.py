"""The group `discovery.k8s.io`: EndpointSlices."""

from __future__ import annotations

from kybern.api import printers
from kybern.api.defaults import network as defaults
from kybern.api.kind import Kind, Resource
from kybern.api.kinds.validators import endpoints

ENDPOINT_SLICES = Resource(
    "discovery.k8s.io", "v1", "EndpointSlice", "endpointslices", has_generation=True,
    definition=Kind(
        generation_metadata=("labels",),
        default=defaults.endpoint_slice, validate=endpoints.endpoint_slice,
        validate_change=endpoints.endpoint_slice_update, printer=printers.discovery.ENDPOINT_SLICES,
    ),
)  # fmt: skip

SERVED: tuple[Resource, ...] = (ENDPOINT_SLICES,)
