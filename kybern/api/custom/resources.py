"""Turns a CustomResourceDefinition into one `Resource` per version, each with its own schema.

Definitions can be large, and are mostly descriptions. So a version only keeps the definition's bytes, which the watch
cache holds anyway, and parses its schema when the first object is written.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from functools import cached_property, partial
from typing import Any

import msgspec

from kybern.api import cel
from kybern.api.custom import columns, defaulting, nodes, rules, values
from kybern.api.custom.structural import Structural, slim
from kybern.api.kinds.kind import ALL_VERBS, SCALE, STATUS, Causes, Document, Kind, Resource
from kybern.api.pruning import prune
from kybern.api.schema.node import Schema

# Converts documents to an API version, as a definition's `spec.conversion` says.
Converter = Callable[[Mapping[str, Any], str, list[Document]], Awaitable[list[Document]]]


@dataclass(frozen=True, slots=True)
class Made:
    """The resources of a definition: the storage version and each served version."""

    stored: Resource
    served: list[Resource]


def resources_of(raw: bytes, converter: Converter) -> Made:
    """The resources that a definition makes.

    Args:
        raw: The definition, as it is stored.
        converter: Asks the definition's webhook for other versions of objects.
    """
    document = msgspec.json.decode(raw)
    spec, metadata = document["spec"], document["metadata"]
    defined_by = f"{metadata['uid']}/{metadata.get('generation', 1)}"
    ending = "deletionTimestamp" in metadata
    versions = [_Version(raw, spec, version, defined_by, ending=ending) for version in spec["versions"]]
    storage = next(v for v in versions if v.storage)
    stored = storage.resource()
    # Objects that predate a default get it on read. That cannot happen in a definition's first generation.
    plain = metadata.get("generation", 1) == 1 or b'"default":' not in raw
    # Objects may also still be in an earlier storage version.
    plain = plain and len((document.get("status") or {}).get("storedVersions") or ()) <= 1
    how = spec.get("conversion") or {}
    served = [
        stored
        if version is storage and plain
        else version.resource(_Conversion(version, storage, stored, how, converter))
        for version in versions
        if version.served
    ]
    return Made(stored, served)


class _Version:
    """One version of a custom kind."""

    def __init__(
        self, raw: bytes, spec: Mapping[str, Any], version: Mapping[str, Any], defined_by: str, *, ending: bool
    ) -> None:
        self._raw = raw
        # No objects can be created while the definition is being deleted.
        self._verbs = tuple(verb for verb in ALL_VERBS if not (ending and verb == "create"))
        self.name = str(version["name"])
        self.served, self.storage = bool(version.get("served")), bool(version.get("storage"))
        self._group, self._names, self._scope = str(spec["group"]), spec["names"], spec["scope"]
        self._subresources: Mapping[str, Any] = version.get("subresources") or {}
        self._columns = version.get("additionalPrinterColumns") or ()
        self._selectable = tuple(f["jsonPath"].lstrip(".") for f in version.get("selectableFields") or ())
        self._defined_by = defined_by
        self.api_version = f"{self._group}/{self.name}"
        warning = version.get("deprecationWarning") or f"{self.api_version} {self._names['kind']} is deprecated"
        self._deprecation = str(warning) if version.get("deprecated") else ""

    def resource(self, conversion: _Conversion | None = None) -> Resource:
        """The version as the API server serves it."""
        found, scale = self._names, self._subresources.get("scale")
        subresources = (*((STATUS,) if "status" in self._subresources else ()), *((SCALE,) if scale else ()))
        return Resource(
            self._group,
            self.name,
            found["kind"],
            found["plural"],
            namespaced=self._scope == "Namespaced",
            singular=found.get("singular", ""),
            short_names=tuple(found.get("shortNames") or ()),
            categories=tuple(found.get("categories") or ()),
            verbs=self._verbs,
            subresources=subresources,
            status_isolated="status" in self._subresources,
            has_generation=True,
            selectable_fields=self._selectable,
            defined_by=self._defined_by,
            deprecation=self._deprecation,
            definition=self._kind(scale or {}),
            schema=lambda: self.schema,
            published=self.published,
            conversion=conversion,
        )

    def _kind(self, scale: Mapping[str, str]) -> Kind:
        paths = (
            scale.get(key, "").lstrip(".") for key in ("specReplicasPath", "statusReplicasPath", "labelSelectorPath")
        )
        wanted, actual, selector = paths
        return Kind(
            default=self.complete,
            validate_new=lambda new, out: out.extend(values.validate(self.structural, new)),
            validate_change=self._validate_change,
            validate_status=self._validate_change,
            costly_rules=self._rules,
            first_status=lambda _: None,
            status_annotations=False,
            scale=(wanted, actual, selector),
            printer=columns.printer(self._columns),
        )

    # --- the schema, read when it is first asked for

    def published(self) -> Document:
        """The schema as it was written."""
        versions = msgspec.json.decode(self._raw)["spec"]["versions"]
        schema: Document = next(v["schema"]["openAPIV3Schema"] for v in versions if v["name"] == self.name)
        return schema

    @cached_property
    def structural(self) -> Structural:
        """The schema, made small."""
        return slim(self.published())

    @cached_property
    def schema(self) -> Schema:
        """The schema as pruning, patches and server-side apply read it."""
        return nodes.schema_of(self.structural)

    @cached_property
    def _ruled(self) -> rules.Ruled | None:
        return rules.compile_rules(self.structural)

    def complete(self, document: Document) -> None:
        """Set the defaults of the version, in place."""
        defaulting.complete(self.structural, document)

    def _validate_change(self, new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
        out += values.validate(self.structural, new, old)

    def _rules(self, new: Document, old: Document | None, limit: int) -> Causes:
        return rules.evaluate(self._ruled, new, old, cel.Budget(limit))


class _Conversion:
    """Converts between one served version and the storage version."""

    def __init__(
        self, version: _Version, storage: _Version, stored: Resource, how: Mapping[str, Any], converter: Converter
    ) -> None:
        self.stored = stored
        self._version = version
        self._storage = storage
        self._convert = partial(converter, how) if how.get("strategy") == "Webhook" else _relabel

    async def to_stored(self, documents: list[Document]) -> list[Document]:
        """Convert documents from the served version to the stored one."""
        return await self._into(self._storage, documents)

    async def from_stored(self, documents: list[Document]) -> list[Document]:
        """Convert documents from the stored version to the served one."""
        return await self._into(self._version, documents)

    async def _into(self, version: _Version, documents: list[Document]) -> list[Document]:
        converted = await self._convert(version.api_version, documents)
        for before, after in zip(documents, converted, strict=True):
            if before.get("apiVersion") != version.api_version:
                prune(version.schema, after)
            version.complete(after)
        return converted


async def _relabel(api_version: str, documents: list[Document]) -> list[Document]:
    """Conversion without a webhook: only apiVersion changes."""
    return [{**document, "apiVersion": api_version} for document in documents]
