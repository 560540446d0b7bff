"""Normalizes documents for storage: known fields, correct types, no empty values, canonical scalars.

`conform` does everything in one pass; `prune` and `check` each return half of its result. Most documents are already
normalized, and cost only one conversion in C (`kybern.api.schema.strict`).
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from kybern.api.codec import scalars
from kybern.api.decoding import MAX_SHOWN_KEY, RepeatedYamlKey
from kybern.api.errors import MAX_CAUSES, Cause, CauseType, StatusError, bad_request, invalid
from kybern.api.kind import Resource
from kybern.api.schema import Schema, SchemaType
from kybern.api.schema.strict import conforms

# As many as Kubernetes reports before it stops.
_MAX_UNKNOWN_FIELDS = 100
# The walk stops at this many faults: the document is refused anyway.
_MAX_ERRORS = 1000
_UNKNOWN = "unknown field "


@dataclass(slots=True)
class Conformance:
    """What was found in a document: unknown fields (dropped), and faults by field (left in place)."""

    unknown: list[str] = field(default_factory=list)
    causes: list[Cause] = field(default_factory=list)


def conform(schema: Schema, document: dict[str, Any], *, partial: bool = False) -> Conformance:
    """Drop what is unknown or empty, bring scalars into canonical form, and report what remains wrong; in place.

    Empty means null, or a list, map or zero that Kubernetes treats as absent (`Schema.omit_zero`): a manifest with
    `env: []` or `hostNetwork: false` equals one without.

    `partial` is for apply configurations: nothing is required or filled in, and empty values are kept because they
    clear a field.

    Scalars: quantities as Kubernetes writes them, times in UTC (`Time` with whole seconds, `MicroTime` with six
    digits), base64 without line breaks. Below `status` absent required scalars get their zero value, as they do when a
    Kubernetes API server writes them.
    """
    conformance = Conformance()
    if not conforms(schema, document):
        with contextlib.suppress(_TooManyCausesError):
            _Pruner(conformance, partial=partial).root(schema, document)
    return conformance


def prune(schema: Schema, document: dict[str, Any]) -> list[str]:
    """Drop what is unknown or empty, bring scalars into canonical form; in place.

    Returns:
        One line per unknown field, as Kubernetes words it: `unknown field "spec.foo"`.
    """
    return conform(schema, document).unknown


def check(schema: Schema, document: dict[str, Any]) -> list[Cause]:
    """The fields of a pruned document that have a wrong type or form, or are missing though required."""
    return conform(schema, document).causes


def duplicate_fields(paths: Sequence[str]) -> list[str]:
    """One line per field that occurs twice, as Kubernetes words it."""
    return [
        f'duplicate field "{path}"'
        + (f' (line {path.line}: key "{path.key}" already set in map)' if isinstance(path, RepeatedYamlKey) else "")
        for path in paths[:_MAX_UNKNOWN_FIELDS]
    ]


def with_words_of_apply(unknown: Sequence[str]) -> list[str]:
    """Add to each line about an unknown field what Kubernetes says of it in a server-side apply."""
    return [f"{line} (.{line.removeprefix(_UNKNOWN)[1:-1]}: field not declared in schema)" for line in unknown]


def strict_error(resource: Resource, complaints: Sequence[str]) -> StatusError:
    """400: a client that asked for strict validation sent unknown or duplicate fields."""
    return bad_request(f"{_subject(resource)}: strict decoding error: {', '.join(complaints)}")


def schema_error(resource: Resource, document: Mapping[str, Any], causes: Sequence[Cause]) -> StatusError:
    """The error for a document that does not match its schema.

    400 for values of a wrong type: the message names the first field, the details the others. 422 when nothing is
    wrong but that required fields are missing.
    """
    wrong = [cause for cause in causes if cause.reason is not CauseType.REQUIRED]
    if not wrong:
        # Metadata is an object, or its type would be wrong.
        name = (document.get("metadata") or {}).get("name")
        return invalid(resource.kind, resource.group, name or "", causes)
    error = bad_request(f"{_subject(resource)}: {wrong[0]}")
    error.causes = tuple(wrong[:MAX_CAUSES])
    error.kind, error.group = resource.kind, resource.group
    return error


def _subject(resource: Resource) -> str:
    return f'{resource.kind} in version "{resource.version}" cannot be handled as a {resource.kind}'


# --- the walk through a document that is not in order


class _TooManyCausesError(Exception):
    pass


class _Pruner:
    def __init__(self, conformance: Conformance, *, partial: bool) -> None:
        self._conformance = conformance
        self._partial = partial
        self._in_status = False

    def root(self, schema: Schema, document: dict[str, Any]) -> None:
        for key in list(document):
            self._in_status = key == "status"
            self._member(schema, document, key, key[:MAX_SHOWN_KEY])
        self._in_status = False
        self._required(schema, document, "")

    def _object(self, schema: Schema, value: dict[str, Any], path: str) -> None:
        if schema.preserve_unknown and not schema.properties:
            return
        for key in list(value):
            self._member(schema, value, key, f"{path}.{key[:MAX_SHOWN_KEY]}")
        self._required(schema, value, path)

    def _member(self, schema: Schema, parent: dict[str, Any], key: str, path: str) -> None:
        child = schema.properties.get(key)
        if child is None:
            child = schema.additional
            if child is None:
                if not schema.preserve_unknown:
                    del parent[key]
                    if len(self._conformance.unknown) < _MAX_UNKNOWN_FIELDS:
                        self._conformance.unknown.append(f'{_UNKNOWN}"{path}"')
                return
        value = parent[key]
        if value is None and child.type is not SchemaType.ANY and not child.loose:
            if schema.additional is None:
                del parent[key]
                return
            # A null in a map is the zero value of the map's type.
            value = parent[key] = _zero(child)
        faults = len(self._conformance.causes)
        value = self._value(child, value, path)
        # An empty value of the wrong type is kept, so that a second pass reports it too.
        if child.omit_zero and not value and not self._partial and len(self._conformance.causes) == faults:
            del parent[key]
        else:
            parent[key] = value

    def _value(self, schema: Schema, value: Any, path: str) -> Any:
        """The value in canonical form."""
        if len(self._conformance.causes) >= _MAX_ERRORS:
            raise _TooManyCausesError
        if schema.type is SchemaType.OBJECT:
            if isinstance(value, dict):
                self._object(schema, value, path)
                return value
        elif schema.type is SchemaType.ARRAY:
            if isinstance(value, list):
                self._list(schema, value, path)
                return value
        elif schema.type is SchemaType.ANY:
            return value
        else:
            return self._scalar(schema, value, path)
        if not schema.loose:
            self._type_error(schema, value, path)
        return value

    def _list(self, schema: Schema, value: list[Any], path: str) -> None:
        if schema.items is None:
            return
        for index, item in enumerate(value):
            if item is None and not schema.loose:
                item = _zero(schema.items)  # noqa: PLW2901 - Kubernetes reads a null item as the zero value
            value[index] = self._value(schema.items, item, f"{path}[{index}]")

    def _scalar(self, schema: Schema, value: Any, path: str) -> Any:
        try:
            return scalars.canonical(schema, value)
        except scalars.WrongTypeError:
            self._type_error(schema, value, path)
        except ValueError as error:
            self._conformance.causes.append(Cause(path, f"Invalid value: {quoted(value)}: {error}", CauseType.INVALID))
        return value

    def _type_error(self, schema: Schema, value: Any, path: str) -> None:
        message = f"Invalid value: {quoted(value)}: must be {scalars.describe(schema)}, not {_type_of(value)}"
        self._conformance.causes.append(Cause(path, message, CauseType.TYPE_INVALID))

    def _required(self, schema: Schema, value: dict[str, Any], path: str) -> None:
        if self._partial:
            return
        missing = schema.required - value.keys()
        for key in sorted(missing):
            child = schema.properties[key]
            if self._in_status:
                if child.type is not SchemaType.OBJECT and child.format != "date-time":
                    value[key] = _zero(child)
            elif f"{schema.definition.rpartition('.')[2]}.{key}" in _ZERO_SATISFIES_REQUIRED:
                value[key] = self._value(child, _zero(child), f"{path}.{key}")
            else:
                self._conformance.causes.append(
                    Cause(f"{path}.{key}" if path else key, "Required value", CauseType.REQUIRED)
                )


# The definitions call these required, but Kubernetes reads their absence as zero and accepts that.
_ZERO_SATISFIES_REQUIRED = frozenset(
    {
        "CSIDriver.spec", "CSINode.spec", "CSINodeSpec.drivers", "CustomResourceDefinitionVersion.served",
        "CustomResourceDefinitionVersion.storage", "Event.involvedObject", "HTTPHeader.value", "LimitRangeSpec.limits",
        "PodFailurePolicy.rules", "PreferredSchedulingTerm.preference", "ResourcePool.generation",
        "SleepAction.seconds", "Sysctl.value", "TokenRequest.audience", "ForZone.name", "Counter.value",
        "DeviceCapacity.value", "TypedLocalObjectReference.kind", "TypedLocalObjectReference.name",
        "ConfigMapNodeConfigSource.kubeletConfigKey", "ConfigMapNodeConfigSource.name",
        "ConfigMapNodeConfigSource.namespace",
    }
)  # fmt: skip

_ZEROS: Mapping[SchemaType, Callable[[], Any]] = {
    SchemaType.OBJECT: dict,
    SchemaType.ARRAY: list,
    SchemaType.STRING: str,
    SchemaType.INTEGER: int,
    SchemaType.NUMBER: int,
    SchemaType.BOOLEAN: bool,
    SchemaType.ANY: lambda: None,
}


def _zero(schema: Schema) -> Any:
    return "0" if schema.quantity else _ZEROS[schema.type]()


def quoted(value: Any) -> str:
    """A value as error messages show it."""
    if isinstance(value, str):
        return f'"{value}"'
    if isinstance(value, bool):
        return "true" if value else "false"
    return "null" if value is None else ("{...}" if isinstance(value, dict) else _short(value))


def _short(value: Any) -> str:
    return "[...]" if isinstance(value, list) else str(value)


_TYPE_NAMES: Mapping[type, str] = {
    bool: "a boolean", int: "an integer", float: "a number", str: "a string", list: "a list", dict: "an object",
}  # fmt: skip


def _type_of(value: Any) -> str:
    return _TYPE_NAMES.get(type(value), "null")
