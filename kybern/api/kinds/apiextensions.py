"""The group `apiextensions.k8s.io`: CustomResourceDefinitions. `kybern.api.custom` builds their kinds."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from kybern.api import wellknown
from kybern.api.kind import STATUS, Kind, Resource
from kybern.api.kinds.validators import crd
from kybern.api.printers.base import NAME, Column, table
from kybern.document import Document

ACCEPTED = "NamesAccepted"
ESTABLISHED = "Established"
TERMINATING = "Terminating"
# The reason of `Terminating` once every object of a deleted definition is gone.
DELETION_COMPLETED = "InstanceDeletionCompleted"


def condition(document: Mapping[str, Any], kind: str) -> bool:
    """Whether a condition of a definition is true."""
    conditions = (document.get("status") or {}).get("conditions") or ()
    return any(c.get("type") == kind and c.get("status") == "True" for c in conditions)


def _begin_deletion(document: Document) -> None:
    """A definition goes after its objects: the finalizer keeps it until a controller has deleted them."""
    finalizers = document["metadata"].setdefault("finalizers", [])
    if wellknown.FINALIZER_CRD_CLEANUP not in finalizers:
        finalizers.append(wellknown.FINALIZER_CRD_CLEANUP)


CUSTOM_RESOURCE_DEFINITIONS = Resource(
    "apiextensions.k8s.io", "v1", "CustomResourceDefinition", "customresourcedefinitions", namespaced=False,
    short_names=("crd", "crds"), categories=("api-extensions",), status_isolated=True, has_generation=True,
    subresources=(STATUS,),
    definition=Kind(
        default=crd.default, validate=crd.validate, validate_change=crd.validate_change,
        costly_rules=crd.validate_schemas, validate_status=crd.validate_status,
        first_status=crd.initial_status, carry_over=crd.carry_over, begin_deletion=_begin_deletion,
        printer=table(
            (NAME, Column("Created At", "date")), lambda obj, _: (obj["metadata"].get("creationTimestamp", ""),)
        ),
    ),
)  # fmt: skip

SERVED: tuple[Resource, ...] = (CUSTOM_RESOURCE_DEFINITIONS,)
