"""Turns a CustomResourceDefinition into one `Resource` per version, each with its own schema.

Definitions can be large, and are mostly descriptions. So a version only keeps the definition's bytes, which the watch
cache holds anyway, and parses its schema when the first object is written.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, replace
from functools import cached_property, partial
from typing import Any

import msgspec

from kybern.api import cel, offload
from kybern.api.cel.program import INLINE_COST_LIMIT
from kybern.api.codec.pruning import prune
from kybern.api.custom import cel_rules, columns, defaulting, schema, validation
from kybern.api.custom.structural import Structural, slim
from kybern.api.discovery import version_order
from kybern.api.field_errors import invalid
from kybern.api.kind import ALL_VERBS, SCALE, STATUS, Causes, Kind, Resource
from kybern.api.schema.node import Schema
from kybern.document import Document

_MAX_REPLICAS = 2**31 - 1
# Converts documents to an API version, as a definition's `spec.conversion` says.
Converter = Callable[[Mapping[str, Any], str, list[Document]], Awaitable[list[Document]]]


@dataclass(frozen=True, slots=True)
class CustomResources:
    """The resources of a definition: the storage version and each served version."""

    stored: Resource
    served: list[Resource]


def resources_of(raw: bytes, converter: Converter) -> CustomResources:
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
    conversion_spec = spec.get("conversion") or {}
    stored = storage.resource()
    if conversion_spec.get("strategy") != "Webhook":
        # Selectors are matched against stored objects, whose fields are those of every version.
        selectable = dict.fromkeys(field for version in (storage, *versions) for field in version.selectable)
        stored = replace(stored, selectable_fields=tuple(selectable))
    else:
        convert = partial(converter, conversion_spec)
        stored = replace(stored, versions={v.api_version: _WebhookVersion(v, convert) for v in versions})
    # Objects that predate a default get it on read. That cannot happen in a definition's first generation.
    plain = metadata.get("generation", 1) == 1 or b'"default":' not in raw
    # Objects may also still be in an earlier storage version.
    plain = plain and len((document.get("status") or {}).get("storedVersions") or ()) <= 1
    plain = plain and stored.selectable_fields == storage.selectable
    served = [
        stored
        if version is storage and plain
        else replace(
            version.resource(_Conversion(version, versions, stored, conversion_spec, converter)),
            versions=stored.versions,
        )
        for version in versions
        if version.served
    ]
    return CustomResources(stored, served)


def _deprecation_warning(spec: Mapping[str, Any], name: str) -> str:
    """Names the highest version that is served and not deprecated, if it is a later one."""
    group, kind = spec["group"], spec["names"]["kind"]
    usable = (v["name"] for v in spec["versions"] if v.get("served") and not v.get("deprecated"))
    best = max((name, *usable), key=version_order)
    return f"{group}/{name} {kind} is deprecated" + (f"; use {group}/{best} {kind}" if best != name else "")


def _scale_errors(scale: Mapping[str, str], document: Mapping[str, Any]) -> Causes:
    """The fields that the `scale` subresource shows must fit a Scale, whatever the schema allows."""
    out: Causes = []
    for key, path in scale.items():
        value: Any = document
        for segment in path.lstrip(".").split("."):
            value = value.get(segment) if isinstance(value, dict) else None
        if value is None:
            continue
        if key == "labelSelectorPath":
            out += [] if isinstance(value, str) else [invalid(path, value, "should be a string")]
        elif type(value) is not int or not 0 <= value <= _MAX_REPLICAS:
            out.append(invalid(path, value, f"should be a non-negative integer of at most {_MAX_REPLICAS}"))
    return out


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
        self.selectable = tuple(f["jsonPath"].lstrip(".") for f in version.get("selectableFields") or ())
        self._defined_by = defined_by
        self.api_version = f"{self._group}/{self.name}"
        warning = version.get("deprecationWarning") or _deprecation_warning(spec, self.name)
        self._deprecation = str(warning) if version.get("deprecated") else ""

    def resource(self, conversion: _Conversion | None = None) -> Resource:
        """The version as the API server serves it."""
        crd_names, scale = self._names, self._subresources.get("scale")
        subresources = (*((STATUS,) if "status" in self._subresources else ()), *((SCALE,) if scale else ()))
        return Resource(
            self._group,
            self.name,
            crd_names["kind"],
            crd_names["plural"],
            namespaced=self._scope == "Namespaced",
            singular=crd_names.get("singular", ""),
            short_names=tuple(crd_names.get("shortNames") or ()),
            categories=tuple(crd_names.get("categories") or ()),
            verbs=self._verbs,
            subresources=subresources,
            status_isolated="status" in self._subresources,
            has_generation=True,
            selectable_fields=self.selectable,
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
        desired, actual, selector = paths
        return Kind(
            default=self.complete,
            validate_new=self._validate_new,
            validate_change=self._validate_change,
            validate_status=self._validate_change,
            costly_rules=self._rules,
            first_status=lambda _: None,
            status_metadata=(),
            scale=(desired, actual, selector),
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
        return schema.schema_of(self.structural)

    @cached_property
    def _may_have_rules(self) -> bool:
        return b"x-kubernetes-validations" in self._raw

    @cached_property
    def _ruled(self) -> cel_rules.RuleNode | None:
        return cel_rules.compile_rules(self.structural)

    def complete(self, document: Document) -> None:
        """Set the defaults of the version, in place."""
        defaulting.complete(self.structural, document)

    def _validate_new(self, new: Mapping[str, Any], out: Causes) -> None:
        out += validation.validate(self.structural, new) + _scale_errors(self._subresources.get("scale") or {}, new)

    def _validate_change(self, new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
        out += validation.validate(self.structural, new, old)
        scale = self._subresources.get("scale") or {}
        out += [cause for cause in _scale_errors(scale, new) if cause not in _scale_errors(scale, old)]

    def _rules(self, new: Document, old: Document | None, limit: int) -> Causes:
        if not self._may_have_rules:
            return []
        if "_ruled" not in self.__dict__ and limit <= INLINE_COST_LIMIT:
            # Compiling a large definition's rules takes seconds, so it is left to the attempt in a worker.
            raise cel.BudgetError("the rules are not compiled yet")
        return cel_rules.evaluate(self._ruled, new, old, cel.Budget(limit))


@dataclass(frozen=True, slots=True)
class _WebhookVersion:
    """A version that the webhook converts to directly: the way through the storage version would add its defaults."""

    version: _Version
    converter: Callable[[str, list[Document]], Awaitable[list[Document]]]

    @property
    def schema(self) -> Schema:
        """Its schema."""
        return self.version.schema

    async def convert(self, document: Document) -> Document:
        """The document in this version."""
        if document.get("apiVersion") == self.version.api_version:
            return document
        (converted,) = await self.converter(self.version.api_version, [document])
        await offload.run(lambda: prune(self.schema, converted))
        return converted


class _Conversion:
    """Converts between one served version and the storage version."""

    def __init__(
        self,
        version: _Version,
        versions: list[_Version],
        stored: Resource,
        conversion_spec: Mapping[str, Any],
        converter: Converter,
    ) -> None:
        self.stored = stored
        self._version = version
        self._storage = next(v for v in versions if v.storage)
        self._others = {v.api_version: v for v in versions if v is not version}
        self._convert = (
            partial(converter, conversion_spec) if conversion_spec.get("strategy") == "Webhook" else _relabel
        )

    async def to_stored(self, documents: list[Document]) -> list[Document]:
        """Convert documents from the served version to the stored one."""
        return await self._into(self._storage, documents, default=True)

    async def from_stored(self, documents: list[Document]) -> list[Document]:
        """Convert documents from the stored version to the served one. They get only the defaults of the former."""
        if foreign := [d for d in documents if d.get("apiVersion") in self._others]:
            await offload.run(lambda: self._complete_as_stored(foreign))
        return await self._into(self._version, documents, default=False)

    def _complete_as_stored(self, documents: list[Document]) -> None:
        """Set the defaults of the version that each is stored in, which may be an earlier storage version."""
        for document in documents:
            self._others[document["apiVersion"]].complete(document)

    async def _into(self, version: _Version, documents: list[Document], *, default: bool) -> list[Document]:
        converted = await self._convert(version.api_version, documents)

        def finish() -> None:
            for before, after in zip(documents, converted, strict=True):
                foreign = before.get("apiVersion") != version.api_version
                if foreign:
                    prune(version.schema, after)
                if default or not foreign:
                    version.complete(after)

        await offload.run(finish)
        return converted


async def _relabel(api_version: str, documents: list[Document]) -> list[Document]:
    """Conversion without a webhook: only apiVersion changes."""
    return [{**document, "apiVersion": api_version} for document in documents]
