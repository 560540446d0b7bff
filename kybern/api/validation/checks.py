"""Small checks of one value, which tables of rules are made of. An empty text counts as a field that is not set."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from kybern.api import names
from kybern.api.validation.field import Causes, duplicate, forbidden, in_range, invalid, one_of, required

# Gets a value, its path, and the list that it adds complaints to.
Check = Callable[[Any, str, Causes], None]


def among(*supported: str) -> Check:
    """One of some words."""
    known = frozenset(supported)
    return lambda value, path, out: one_of(path, value, known, out, needed=False)


def between(low: int, high: int = 2**63 - 1) -> Check:
    """A number in a range."""
    return lambda value, path, out: in_range(path, value, low, high, out)


def named(rule: Callable[[str], tuple[str, ...]]) -> Check:
    """A name by one of the rules of `kybern.api.names`."""

    def check(value: str, path: str, out: Causes) -> None:
        if value and (wrong := rule(value)):
            out += [invalid(path, value, text) for text in wrong]

    return check


LABEL, SUBDOMAIN, QUALIFIED, SEGMENT = map(named, (names.label, names.subdomain, names.qualified, names.path_segment))
DRIVER = named(lambda value: names.subdomain(value.lower()))


def needs(*fields: str) -> Check:
    """A struct in which some fields are not empty."""
    return lambda it, path, out: out.extend(required(f"{path}.{f}".lstrip(".")) for f in fields if not it.get(f))


def exactly_one(*fields: str) -> Check:
    """A struct that has one of some fields."""

    def check(it: Mapping[str, Any], path: str, out: Causes) -> None:
        if sum(it.get(f) not in (None, "", False) for f in fields) != 1:
            out.append(required(path, f"must specify exactly one of {', '.join(f'`{f}`' for f in fields)}"))

    return check


def only_with(field: str, switch: str, value: str, *, needed: bool = True) -> Check:
    """A struct that has a field when, and only when, another field has some value."""

    def check(it: Mapping[str, Any], path: str, out: Causes) -> None:
        present = it.get(field) not in (None, "")
        if it.get(switch) != value and present:
            out.append(forbidden(f"{path}.{field}", f"may only be set when `{switch}` is {value}"))
        elif it.get(switch) == value and needed and not present:
            out.append(required(f"{path}.{field}", f"must be set when `{switch}` is {value}"))

    return check


def unique_names(field: str) -> Check:
    """A struct with a list whose items have different names."""

    def check(it: Mapping[str, Any], path: str, out: Causes) -> None:
        seen = set()
        for index, item in enumerate(it.get(field) or ()):
            if item.get("name") in seen:
                out.append(duplicate(f"{path}.{field}[{index}].name", item.get("name")))
            seen.add(item.get("name"))

    return check
