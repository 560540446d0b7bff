"""YAML that is exchanged with Kubernetes' tools, whose parser guesses the types of plain values unlike PyYAML.

For kubectl, `Y` is a boolean and `1e3` a number, but `12:30` and `=` are strings. PyYAML sees each the other way round.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any

import yaml
from typing_extensions import override

# libyaml composes documents recursively, and not every build of it has a limit that protects the C stack.
MAX_DEPTH = 200
# Characters that aliases may add to one document: twice the largest object that the store takes.
MAX_ALIASED = 3_000_000
# What each value counts beside its text, so that empty ones add up too.
_PER_VALUE = 4

_TAG = "tag:yaml.org,2002:"
# Strings that PyYAML would leave unquoted although kubectl reads them as something else. Underscores do not count.
_AMBIGUOUS = re.compile(r"[yn]|[-+]?(0[box][0-9a-f]+|(\d+(\.\d*)?|\.\d+)(e[-+]?\d+)?)", re.IGNORECASE)


class Loader(yaml.CSafeLoader):
    """Reads dates, times of day and `=` as strings. Raises `yaml.YAMLError` for a text beyond the limits."""

    def __init__(self, stream: bytes | str) -> None:
        _check_limits(stream)
        super().__init__(stream)

    @override
    def resolve(self, kind: type[yaml.Node], value: str, implicit: tuple[bool, bool]) -> str:
        tag: str = super().resolve(kind, value, implicit)  # type: ignore[no-untyped-call]
        if kind is yaml.ScalarNode and (":" in value or tag in (f"{_TAG}timestamp", f"{_TAG}value")):
            return f"{_TAG}str"
        return tag


def load(text: bytes | str) -> Any:
    """The only document of a text; raises `yaml.YAMLError`."""
    return Loader(text).get_single_data()


def load_all(text: bytes | str) -> list[Any]:
    """The documents of a text, without empty ones; raises `yaml.YAMLError`."""
    return [document for document in yaml.load_all(text, Loader) if document is not None]


def _check_limits(text: bytes | str) -> None:
    """Measure the documents from the parser's events, without building or expanding anything."""
    size = aliased = 0
    anchors: dict[str | None, int] = {}
    enclosing: list[tuple[str | None, int]] = []
    for event in yaml.parse(text, yaml.CSafeLoader):
        problem = ""
        if isinstance(event, yaml.ScalarEvent):
            anchors[event.anchor] = len(event.value) + _PER_VALUE
            size += anchors[event.anchor]
        elif isinstance(event, yaml.CollectionStartEvent):
            enclosing.append((event.anchor, size))
            size += _PER_VALUE
            if len(enclosing) > MAX_DEPTH:
                problem = f"values are nested more than {MAX_DEPTH} levels deep"
        elif isinstance(event, yaml.CollectionEndEvent):
            anchor, before = enclosing.pop()
            anchors[anchor] = size - before
        elif isinstance(event, yaml.AliasEvent):
            size += anchors.get(event.anchor, 0)
            aliased += anchors.get(event.anchor, 0)
            if event.anchor not in anchors:
                problem = f"the alias *{event.anchor} is undefined or contains itself"
            elif aliased > MAX_ALIASED:
                problem = f"aliases expand to more than {MAX_ALIASED:,} characters"
        else:
            anchors, aliased = {}, 0
        if problem:
            raise yaml.YAMLError(f"{problem}\n{event.start_mark}")


def dump(documents: Iterable[object], *, sort_keys: bool = False) -> str:
    """Documents as YAML without anchors, quoted so that every string stays a string."""
    return yaml.dump_all(documents, Dumper=_Dumper, sort_keys=sort_keys, allow_unicode=True, width=120)


class _Dumper(yaml.CSafeDumper):
    @override
    def ignore_aliases(self, data: object) -> bool:
        return True


def _string(dumper: _Dumper, text: str) -> yaml.ScalarNode:
    style = "|" if "\n" in text else "'" if _AMBIGUOUS.fullmatch(text.replace("_", "")) else None
    return dumper.represent_scalar(f"{_TAG}str", text, style=style)


_Dumper.add_representer(str, _string)
