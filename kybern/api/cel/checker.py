"""Parses expressions and checks their types, with CEL's own library.

The library is not used for evaluation, because it has neither cost limits nor Kubernetes' functions. It is loaded on
first use. Objects are declared to it as Protobuf messages, with only the fields that an expression mentions.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from itertools import count
from typing import Any

from google.protobuf import descriptor_pb2, descriptor_pool, duration_pb2, struct_pb2, timestamp_pb2

from kybern.api.cel.comprehensions import MACROS
from kybern.api.cel.declarations import Declared, escaped
from kybern.api.cel.functions import ADDED
from kybern.api.cel.values import CompileError
from kybern.pb.cel import syntax_pb2 as syntax

# As long as an expression may be.
MAX_EXPRESSION_LENGTH = 64 * 1024
# The type checker holds the GIL. Each map with a computed key may double its work (`.map(x, {x: x})`), and lists and
# maps cost it quadratic time. Beyond these numbers it is left out, and wrong types are errors of the evaluation.
_MAX_COMPUTED_KEYS = 6
_MAX_LITERALS = 300

_Field = descriptor_pb2.FieldDescriptorProto
_VALUE = ".google.protobuf.Value"
_TYPES: Mapping[str, tuple[int, str]] = {
    "int": (_Field.TYPE_INT64, ""),
    "double": (_Field.TYPE_DOUBLE, ""),
    "bool": (_Field.TYPE_BOOL, ""),
    "string": (_Field.TYPE_STRING, ""),
    "bytes": (_Field.TYPE_BYTES, ""),
    "timestamp": (_Field.TYPE_MESSAGE, ".google.protobuf.Timestamp"),
    "duration": (_Field.TYPE_MESSAGE, ".google.protobuf.Duration"),
}
_PACKAGE = "kybern.declared"
_WELL_KNOWN = (struct_pb2, timestamp_pb2, duration_pb2)


@dataclass(frozen=True, slots=True)
class Parsed:
    """A syntax tree and the names that it uses."""

    text: str
    expression: syntax.Expr
    variables: frozenset[str]
    fields: frozenset[str]
    # Whether it uses syntax that the checker lacks: two-variable loops, or object constructors; or is too much for it.
    unusual: bool


def parse(text: str) -> Parsed:
    """The expression that a text is.

    Raises:
        CompileError: when it is malformed.
    """
    if len(text) > MAX_EXPRESSION_LENGTH:
        raise CompileError(f"the expression has {len(text)} characters; the limit is {MAX_EXPRESSION_LENGTH}")
    try:
        data = _environment().compile(text, disable_check=True).serialize()
    except RuntimeError as error:
        raise CompileError(_message(str(error))) from None
    expression = syntax.Parsed.FromString(syntax.Any.FromString(data).value).expr
    nodes = _nodes(expression)
    names = _names(nodes)
    unusual = bool(names["message_name"]) or not MACROS.keys().isdisjoint(names["function"]) or _too_complex(nodes)
    fields = frozenset(names["field"] | names["string_value"])
    return Parsed(text, expression, frozenset(names["name"]), fields, unusual)


def _nodes(expression: syntax.Expr) -> list[Any]:
    """All messages of a syntax tree."""
    nodes: list[Any] = [expression]
    for node in nodes:
        for field, value in node.ListFields():
            if field.message_type is not None:
                nodes += value if field.is_repeated else [value]
    return nodes


def _names(nodes: list[Any]) -> Mapping[str, set[str]]:
    """The strings in a syntax tree, grouped by the node field that holds them."""
    by_field: dict[str, set[str]] = defaultdict(set)
    for node in nodes:
        for field, value in node.ListFields():
            if isinstance(value, str):
                by_field[field.name].add(value)
    return by_field


def _too_complex(nodes: list[Any]) -> bool:
    literals = sum(isinstance(node, syntax.List | syntax.Struct) for node in nodes)
    computed = sum(isinstance(node, syntax.Entry) and not node.map_key.HasField("constant") for node in nodes)
    return literals > _MAX_LITERALS or computed > _MAX_COMPUTED_KEYS


def check(parsed: Parsed, variables: Mapping[str, Declared | None]) -> str:
    """Type-check an expression and return its result type: `bool`, `string`, `dyn`.

    Args:
        parsed: The expression.
        variables: The declaration of each variable; None for a dynamic one.

    Raises:
        CompileError: when types do not fit.
    """
    messages = _DescriptorBuilder(parsed.fields)
    declared = {name: messages.type_of(value) for name, value in variables.items()}
    environment = _environment(messages.pool(), declared)
    try:
        return str(environment.compile(parsed.text).return_type().name()).lower()
    except RuntimeError as error:
        serious = _relevant_errors(str(error))
    if serious:
        raise CompileError(serious)
    return "dyn"


# False positives of the checker: numbers of different types are comparable, and Kubernetes' network types convert to
# strings.
_HARMLESS = re.compile(
    r"found no matching overload for '(?:_[<>]=?_' applied to '\((?:int|uint|double), (?:int|uint|double)\)"
    r"|string' applied to '\(net\.\w+\))'"
)


def _relevant_errors(text: str) -> str:
    """The errors that count, as Kubernetes shows them."""
    complaints = re.split(r"\n?(?=ERROR: <input>)", _message(text))
    return "\n".join(c for c in complaints if c and not _HARMLESS.search(c))


def _message(text: str) -> str:
    text = re.sub(r"^INVALID_ARGUMENT: |\s*\[INVALID_ARGUMENT\]$", "", text)
    return re.sub(r" not found in struct '[\w.]*'", "", text)


# --- the library


@cache
def _library() -> Any:
    # 15 MB of code, which clusters without rules never need.
    from cel_expr_python import cel  # noqa: PLC0415

    return cel


@cache
def _extensions() -> Sequence[Any]:
    from cel_expr_python.ext import ext_bindings, ext_optional  # noqa: PLC0415

    return [ext_bindings.ExtBindings(), ext_optional.ExtOptional()]


@cache
def _functions() -> Sequence[Any]:
    """Declarations of Kubernetes' additional functions."""
    cel = _library()
    types = _library_types()
    numbers = count()
    by_name: dict[str, list[Any]] = {}
    for overloads in ADDED.values():
        for overload in overloads:
            parameters = [types[p] for p in overload.parameters]
            declared = cel.Overload(
                f"kybern_{next(numbers)}",
                return_type=types[overload.result],
                parameters=parameters,
                is_member=overload.member,
            )
            by_name.setdefault(overload.name, []).append(declared)
    return [cel.FunctionDecl(name, declared) for name, declared in by_name.items()]


_CHECKS = ("PathCheck", "GroupCheck", "ResourceCheck", "Decision")


@cache
def _library_types() -> Mapping[str, Any]:
    kind = _library().Type
    library_names = {"Quantity": "kubernetes.Quantity", "URL": "kubernetes.URL", "IP": "net.IP", "CIDR": "net.CIDR",
           "Format": "kubernetes.NamedFormat", "Semver": "kubernetes.Semver"}  # fmt: skip
    library_names |= {n: f"kubernetes.authorization.{n}" for n in ("Authorizer", *_CHECKS)}
    return {
        "bool": kind.BOOL, "int": kind.INT, "uint": kind.UINT, "double": kind.DOUBLE, "string": kind.STRING,
        "bytes": kind.BYTES, "timestamp": kind.TIMESTAMP, "duration": kind.DURATION, "dyn": kind.DYN, "type": kind.TYPE,
        "list": kind.List(kind.DYN), "map": kind.Map(kind.DYN, kind.DYN),
        # The library has no name for the optional type, but accepts `dyn` in its place.
        "Optional": kind.DYN,
        **{name: kind.AbstractType(full) for name, full in library_names.items()},
    }  # fmt: skip


@cache
def _base_environment() -> Any:
    return _library().NewEnv(extensions=_extensions())


def _environment(pool: Any = None, variables: Mapping[str, Any] | None = None) -> Any:
    if variables is None:
        return _base_environment()
    return _library().NewEnv(pool, variables=variables, extensions=_extensions(), functions=_functions())


# --- objects as messages


class _DescriptorBuilder:
    """Describes the objects of some schemas, with the fields that are used."""

    def __init__(self, used: frozenset[str]) -> None:
        self._used = used
        # Values of the same schema must have the same type to be comparable.
        self._names: dict[Declared, str] = {}
        self._file = descriptor_pb2.FileDescriptorProto(name="declared.proto", package=_PACKAGE, syntax="proto2")
        self._file.dependency.extend(module.DESCRIPTOR.name for module in _WELL_KNOWN)

    def pool(self) -> Any:
        """The descriptions, complete."""
        pool = descriptor_pool.DescriptorPool()
        for module in _WELL_KNOWN:
            pool.AddSerializedFile(module.DESCRIPTOR.serialized_pb)
        pool.AddSerializedFile(self._file.SerializeToString())
        return pool

    def type_of(self, declared: Declared | None) -> Any:
        """The library's type of a variable."""
        types = _library_types()
        if declared is None or declared.kind in ("", "dyn"):
            return types["dyn"]
        kind = _library().Type
        if declared.kind == "object":
            return kind(f"{_PACKAGE}.{self._message(declared)}")
        if declared.kind == "list":
            return kind.List(self.type_of(declared.element))
        if declared.kind == "map":
            return kind.Map(types["string"], self.type_of(declared.element))
        return types[declared.kind]

    def _message(self, declared: Declared) -> str:
        if declared in self._names:
            return self._names[declared]
        message = self._file.message_type.add(name=f"Object{len(self._file.message_type)}")
        name = self._names[declared] = str(message.name)
        for field, child in declared.fields.items():
            # A reserved word such as `namespace` may be written with or without escaping.
            for spelling in self._used & {escaped(field) or "", field}:
                if spelling.isidentifier() and spelling.isascii():
                    self._field(message, spelling, len(message.field) + 1, child)
        return name

    def _field(self, message: Any, name: str, number: int, declared: Declared) -> None:
        inner, label = declared, _Field.LABEL_OPTIONAL
        if declared.kind == "list":
            inner, label = declared.element or Declared({}), _Field.LABEL_REPEATED
        elif declared.kind == "map":
            self._map(message, name, number, declared.element or Declared({}))
            return
        kind, type_name = self._reference(inner)
        message.field.add(name=name, number=number, label=label, type=kind, type_name=type_name or None)

    def _map(self, message: Any, name: str, number: int, element: Declared) -> None:
        # The library wants the name that Protobuf's own compiler would give.
        entry = message.nested_type.add(name="".join(p[:1].upper() + p[1:] for p in name.split("_")) + "Entry")
        entry.options.map_entry = True
        kind, type_name = self._reference(element)
        optional = _Field.LABEL_OPTIONAL
        entry.field.add(name="key", number=1, label=optional, type=_Field.TYPE_STRING)
        entry.field.add(name="value", number=2, label=optional, type=kind, type_name=type_name or None)
        full = f".{_PACKAGE}.{message.name}.{entry.name}"
        message.field.add(
            name=name, number=number, label=_Field.LABEL_REPEATED, type=_Field.TYPE_MESSAGE, type_name=full
        )

    def _reference(self, declared: Declared) -> tuple[int, str]:
        if declared.kind == "object":
            return _Field.TYPE_MESSAGE, f".{_PACKAGE}.{self._message(declared)}"
        # Protobuf has no lists of lists; what is in them is not checked.
        return _TYPES.get(declared.kind, (_Field.TYPE_MESSAGE, _VALUE))
