"""Makes `Schema` nodes of custom resources, so that pruning, patches and server-side apply work as for built-in kinds.

These nodes do not enforce types; `kybern.api.custom.validation` does, with its own messages.
"""

from __future__ import annotations

from kybern.api.custom.structural import EMBEDDED, PRESERVES, Structural
from kybern.api.schema import ListType, Schema, SchemaType, load_definition

_ANY = Schema(SchemaType.ANY)
_NOTHING: Structural = {}


def schema_of(structural: Structural) -> Schema:
    """The schema of a kind whose objects have this structure."""
    return _SchemaBuilder().whole(structural)


class _SchemaBuilder:
    def __init__(self) -> None:
        # Equal parts are the same object, which lives as long as the structure around it.
        self._made: dict[int, Schema] = {}

    def whole(self, structural: Structural) -> Schema:
        """An object with apiVersion, kind and metadata."""
        node = self._object(structural)
        text = Schema(SchemaType.STRING)
        node.properties = {
            **node.properties,
            "apiVersion": text,
            "kind": text,
            "metadata": load_definition("meta.v1.ObjectMeta"),
        }
        return node

    def node(self, structural: Structural) -> Schema:
        """A value inside of an object."""
        cached = self._made.get(id(structural))
        if cached is None:
            cached = self._made[id(structural)] = self._make(structural)
        return cached

    def _make(self, structural: Structural) -> Schema:
        if structural.get(EMBEDDED):
            return self.whole(structural)
        match structural.get("type"):
            case "object":
                return self._object(structural)
            case "array":
                return self._list(structural)
            case _:
                return _ANY

    def _object(self, structural: Structural) -> Schema:
        node = Schema(SchemaType.OBJECT, loose=True)
        node.properties = {name: self.node(child) for name, child in (structural.get("properties") or {}).items()}
        values = structural.get("additionalProperties")
        if isinstance(values, dict):
            node.additional = self.node(values)
        node.preserve_unknown = bool(structural.get(PRESERVES)) or values is True
        node.atomic = structural.get("x-kubernetes-map-type") == "atomic"
        return node

    def _list(self, structural: Structural) -> Schema:
        node = Schema(SchemaType.ARRAY, loose=True)
        node.items = self.node(structural.get("items") or _NOTHING)
        node.list_type = ListType(structural.get("x-kubernetes-list-type") or ListType.ATOMIC)
        node.list_map_keys = tuple(structural.get("x-kubernetes-list-map-keys") or ())
        return node
