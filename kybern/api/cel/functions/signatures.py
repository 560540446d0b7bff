"""Tables of functions, each under its signature: `url(string): URL`, or `string.find(string): string` for a method."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from kybern.api.cel.functions.authorizer import Authorizer, AuthorizerDecision, GroupCheck, PathCheck, ResourceCheck
from kybern.api.cel.functions.semver import Semver
from kybern.api.cel.values import Cidr, EvaluationError, Format, Ip, Optional, Quantity, TypeName, UInt, Url, type_name

Table = Mapping[str, Callable[..., Any]]

# The Python types for each type name in a signature.
CLASSES: Mapping[str, type] = {
    "null": type(None), "bool": bool, "int": int, "uint": UInt, "double": float, "string": str, "bytes": bytes,
    "list": list, "map": dict, "timestamp": datetime, "duration": timedelta, "type": TypeName, "Optional": Optional,
    "dyn": object, "Quantity": Quantity, "URL": Url, "IP": Ip, "CIDR": Cidr, "Format": Format, "Semver": Semver,
    "Authorizer": Authorizer, "PathCheck": PathCheck, "GroupCheck": GroupCheck, "ResourceCheck": ResourceCheck,
    "Decision": AuthorizerDecision,
}  # fmt: skip
_LOOSE = (object, list, dict)
_SIGNATURE = re.compile(r"(?:(?P<target>\w+)\.)?(?P<name>[\w.@]+)\((?P<parameters>[\w, ]*)\): (?P<result>\w+)")
# Names before a dot that are not types but part of a function's name: `sets.contains(...)`.
NAMESPACES = frozenset({"sets", "ip", "format", "optional", "jsonpatch", "base64", "strings"})


@dataclass(frozen=True, slots=True)
class Overload:
    """One way to call a function."""

    name: str
    member: bool
    # Names of types; the target of a method is the first.
    parameters: tuple[str, ...]
    result: str
    call: Callable[..., Any]

    def takes(self, values: tuple[Any, ...]) -> bool:
        """Whether it can be called with these values."""
        return all(
            isinstance(value, kind) if kind in _LOOSE else type(value) is kind
            for value, kind in zip(values, (CLASSES[p] for p in self.parameters), strict=True)
        )


# By name, whether it is a method, and the number of arguments with the target.
Functions = Mapping[tuple[str, bool, int], tuple[Overload, ...]]


def read(tables: Iterable[Table]) -> Functions:
    """The functions of some tables."""
    result: dict[tuple[str, bool, int], tuple[Overload, ...]] = {}
    for table in tables:
        for signature, call in table.items():
            overload = _read(signature, call)
            key = (overload.name, overload.member, len(overload.parameters))
            result[key] = (*result.get(key, ()), overload)
    return result


def _read(signature: str, call: Callable[..., Any]) -> Overload:
    match = _SIGNATURE.fullmatch(signature)
    if match is None:
        raise ValueError(f"not a signature: {signature}")
    target, name = match["target"], match["name"]
    parameters = tuple(p for p in match["parameters"].split(", ") if p)
    if target in NAMESPACES:
        return Overload(f"{target}.{name}", False, parameters, match["result"], call)
    if target is None:
        return Overload(name, False, parameters, match["result"], call)
    return Overload(name, True, (target, *parameters), match["result"], call)


def no_overload(name: str, values: Iterable[Any]) -> EvaluationError:
    """The error of a call whose arguments do not fit."""
    return EvaluationError(f"no such overload: {name}({', '.join(map(type_name, values))})")
