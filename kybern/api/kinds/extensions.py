"""The group `apiextensions.k8s.io`: CustomResourceDefinitions. `kybern.api.custom` builds their kinds."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from kybern.api.custom import definitions
from kybern.api.kinds.kind import STATUS, Document, Kind, Resource
from kybern.api.printers.base import NAME, Column, table

ACCEPTED, ESTABLISHED, TERMINATING = "NamesAccepted", "Established", "Terminating"


def condition(document: Mapping[str, Any], kind: str) -> bool:
    """Whether a condition of a definition is true."""
    found = (document.get("status") or {}).get("conditions") or ()
    return any(c.get("type") == kind and c.get("status") == "True" for c in found)


def _begin_deletion(document: Document) -> None:
    """A definition goes after its objects: the finalizer keeps it until a controller has deleted them."""
    finalizers = document["metadata"].setdefault("finalizers", [])
    if definitions.FINALIZER not in finalizers:
        finalizers.append(definitions.FINALIZER)


CUSTOM_RESOURCE_DEFINITIONS = Resource(
    "apiextensions.k8s.io", "v1", "CustomResourceDefinition", "customresourcedefinitions", namespaced=False,
    short_names=("crd", "crds"), categories=("api-extensions",), status_isolated=True, has_generation=True,
    subresources=(STATUS,),
    definition=Kind(
        default=definitions.default, validate=definitions.validate, validate_change=definitions.validate_change,
        costly_rules=definitions.validate_schemas, status_annotations=False,
        first_status=definitions.first_status, carry_over=definitions.carry_over, begin_deletion=_begin_deletion,
        printer=table(
            (NAME, Column("Created At", "date")), lambda it, _: (it["metadata"].get("creationTimestamp", ""),)
        ),
    ),
)  # fmt: skip

SERVED: tuple[Resource, ...] = (CUSTOM_RESOURCE_DEFINITIONS,)
