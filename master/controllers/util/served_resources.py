"""Derives the served custom resources from their definitions, for controllers that handle every kind."""

from __future__ import annotations

from collections.abc import Iterable

from kybern.api.kinds.apiextensions import ESTABLISHED
from kybern.api.resources import Resource
from kybern.api.types.extensions import CustomResourceDefinition


def resources_of(definition: CustomResourceDefinition) -> list[Resource]:
    """A definition's served resources, storage version first; empty until it is established.

    They only identify the kind.
    """
    if not definition.true(ESTABLISHED):
        return []
    spec, names = definition.spec, definition.spec.names
    served = sorted((v for v in spec.versions if v.served), key=lambda v: not v.storage)
    return [
        Resource(
            spec.group,
            version.name,
            names.kind,
            names.plural,
            namespaced=spec.scope == "Namespaced",
            defined_by=definition.uid,
        )
        for version in served
    ]


def find(definitions: Iterable[CustomResourceDefinition], group: str, kind: str) -> Resource | None:
    """The custom resource of a kind, in whichever version is served."""
    matching = (d for d in definitions if (d.spec.group, d.spec.names.kind) == (group, kind))
    return next((r for d in matching for r in resources_of(d)), None)
