"""The checks that the tables in `struct_rules` are built from.

Pruning has already dropped the empty strings that mean "unset", so any that remain are checked like other values.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Any

from kybern.api import quantity
from kybern.api.field_errors import Causes, duplicate, forbidden, in_range, invalid, not_supported, required
from kybern.api.syntax import names

# Gets a value, its path, and the list that it adds complaints to.
Check = Callable[[Any, str, Causes], None]
Struct = Mapping[str, Any]
# Checks of the fields that are set; for a list, each item is checked.
FieldRules = Mapping[str, Mapping[str, Check]]
StructRules = Mapping[str, tuple[Check, ...]]
# Immutable fields.
FixedFields = Mapping[str, tuple[str, ...]]


def not_empty(value: Any, path: str, out: Causes) -> None:
    """Reject an empty string or struct."""
    if not value:
        out.append(invalid(path, value, "must not be empty"))


def or_empty(check: Check) -> Check:
    """An empty string, or a value that passes the check."""
    return lambda value, path, out: check(value, path, out) if value else None


def among(*supported: str) -> Check:
    """One of the given strings."""
    return lambda value, path, out: None if value in supported else out.append(not_supported(path, value, supported))


def amount(minimum: int) -> Check:
    """A quantity with a lower bound."""
    return named(lambda value: (f"must be greater than or equal to {minimum}",) if quantity.of(value) < minimum else ())


def between(low: int, high: int = 2**63 - 1) -> Check:
    """A number in a range."""
    return lambda value, path, out: in_range(path, value, low, high, out)


def named(rule: Callable[[str], tuple[str, ...]]) -> Check:
    """A name by one of the rules of `kybern.api.syntax.names`."""

    def check(value: str, path: str, out: Causes) -> None:
        if wrong := rule(value):
            out += [invalid(path, value, text) for text in wrong]

    return check


def matching(pattern: str, message: str) -> Check:
    """A string that fully matches a regular expression."""
    return named(lambda value: () if re.fullmatch(pattern, value, re.DOTALL) else (message,))


def _relative(name: str) -> tuple[str, ...]:
    return ("must be a relative path without '..'",) if name.startswith("/") or ".." in name.split("/") else ()


LABEL, SUBDOMAIN, QUALIFIED, SEGMENT = map(named, (names.label, names.subdomain, names.qualified, names.path_segment))
LABEL_VALUE = named(names.label_value)
RELATIVE = named(_relative)
API_VERSION = matching(r"([^/]*/)?[^/]+", "must be VERSION or GROUP/VERSION")
DRIVER = named(lambda value: names.subdomain(value.lower()))


def needs(*fields: str) -> Check:
    """A struct in which some fields are not empty."""
    return lambda struct, path, out: out.extend(
        required(f"{path}.{f}".lstrip(".")) for f in fields if not struct.get(f)
    )


def without(*fields: str, reason: str) -> Check:
    """A struct in which the fields are unset or false."""
    return lambda struct, path, out: out.extend(
        forbidden(f"{path}.{f}", reason) for f in fields if struct.get(f, False) is not False
    )


def implies(field: str, other: str) -> Check:
    """A struct that has `other` whenever it has `field`."""

    def check(struct: Struct, path: str, out: Causes) -> None:
        if struct.get(field) and struct.get(other) in (None, ""):
            out.append(required(f"{path}.{other}".lstrip("."), f"must be set together with `{field}`"))

    return check


def exactly_one(*fields: str) -> Check:
    """A struct that has one of some fields."""

    def check(struct: Mapping[str, Any], path: str, out: Causes) -> None:
        if sum(struct.get(f) not in (None, "", False) for f in fields) != 1:
            out.append(required(path, f"must specify exactly one of {', '.join(f'`{f}`' for f in fields)}"))

    return check


def only_with(field: str, switch: str, value: str, *, needed: bool = True) -> Check:
    """A struct that has a field when, and only when, another field has some value."""

    def check(struct: Mapping[str, Any], path: str, out: Causes) -> None:
        present = field in struct
        if struct.get(switch) != value and present:
            out.append(forbidden(f"{path}.{field}", f"may only be set when `{switch}` is {value}"))
        elif struct.get(switch) == value and needed and not present:
            out.append(required(f"{path}.{field}", f"must be set when `{switch}` is {value}"))

    return check


def unique_names(field: str, key: str = "name") -> Check:
    """A struct with a list whose items have different names."""

    def check(struct: Mapping[str, Any], path: str, out: Causes) -> None:
        seen = set()
        for index, item in enumerate(struct.get(field) or ()):
            if item.get(key) in seen:
                out.append(duplicate(f"{path}.{field}[{index}].{key}", item.get(key)))
            seen.add(item.get(key))

    return check
