"""YAML that is exchanged with Kubernetes' tools, whose parser guesses the types of plain values unlike PyYAML.

For kubectl, `Y` is a boolean and `1e3` a number, but `12:30` and `=` are strings. PyYAML sees each the other way round.
"""

from __future__ import annotations

import io
import re
from collections.abc import Iterable
from itertools import chain
from typing import Any

import yaml
from typing_extensions import override

# libyaml composes documents recursively, and not every build of it has a limit that protects the C stack.
MAX_DEPTH = 200
# Characters that aliases may add to one document: twice the largest object that the store takes.
MAX_ALIASED = 3_000_000
# The values of one document, not counting keys.
MAX_VALUES = 250_000
# libyaml compares each %TAG directive with all earlier ones, and PyYAML takes quadratic time for `!!int 1:1:1:...`.
_MAX_DIRECTIVES = 1000
_MAX_TAGGED_NUMBER = 1000
# What each value counts beside its text, so that empty ones add up too.
_PER_VALUE = 4

_TAG = "tag:yaml.org,2002:"
# Strings that PyYAML would leave unquoted although kubectl reads them as something else. Underscores do not count.
_AMBIGUOUS = re.compile(r"[yn]|[-+]?(0[box][0-9a-f]+|(\d+(\.\d*)?|\.\d+)(e[-+]?\d+)?)", re.IGNORECASE)


class TooManyValuesError(yaml.YAMLError):
    """A document has more than `MAX_VALUES` values."""


class Loader(yaml.CSafeLoader):
    """Reads dates, times of day and `=` as strings. Raises `yaml.YAMLError` for a text beyond the limits."""

    def __init__(self, stream: bytes | str) -> None:
        _check_limits(stream)
        super().__init__(stream)

    @override
    def resolve(self, kind: Any, value: Any, implicit: Any) -> str:
        if kind is yaml.ScalarNode and ":" in value:
            return f"{_TAG}str"
        tag: str = super().resolve(kind, value, implicit)
        return f"{_TAG}str" if tag in (f"{_TAG}timestamp", f"{_TAG}value") else tag


def load(text: bytes | str) -> Any:
    """The only document of a text; raises `yaml.YAMLError`."""
    return Loader(text).get_single_data()


def load_all(text: bytes | str) -> list[Any]:
    """The documents of a text, without empty ones; raises `yaml.YAMLError`."""
    return [document for document in yaml.load_all(text, Loader) if document is not None]


def _check_limits(text: bytes | str) -> None:
    """Measure the documents from the parser's events, without building or expanding anything."""
    _check_directives(text)
    # `values` counts halves: a key and its value are one value together.
    size = aliased = values = 0
    anchors: dict[str | None, int] = {}
    enclosing: list[tuple[str | None, int, int]] = []
    for event in yaml.parse(text, yaml.CSafeLoader):
        problem = ""
        values += enclosing[-1][2] if enclosing and isinstance(event, yaml.NodeEvent) else 0
        if values >= 2 * MAX_VALUES:
            raise TooManyValuesError(f"the document has more than {MAX_VALUES:,} values")
        if isinstance(event, yaml.ScalarEvent):
            anchors[event.anchor] = len(event.value) + _PER_VALUE
            size += anchors[event.anchor]
            if len(event.value) > _MAX_TAGGED_NUMBER and event.tag in (f"{_TAG}int", f"{_TAG}float"):
                problem = f"a number has more than {_MAX_TAGGED_NUMBER:,} characters"
        elif isinstance(event, yaml.CollectionStartEvent):
            enclosing.append((event.anchor, size, 1 if isinstance(event, yaml.MappingStartEvent) else 2))
            size += _PER_VALUE
            if len(enclosing) > MAX_DEPTH:
                problem = f"values are nested more than {MAX_DEPTH} levels deep"
        elif isinstance(event, yaml.CollectionEndEvent):
            anchor, before, _ = enclosing.pop()
            anchors[anchor] = size - before
        elif isinstance(event, yaml.AliasEvent):
            size += anchors.get(event.anchor, 0)
            aliased += anchors.get(event.anchor, 0)
            if event.anchor not in anchors:
                problem = f"the alias *{event.anchor} is undefined or contains itself"
            elif aliased > MAX_ALIASED:
                problem = f"aliases expand to more than {MAX_ALIASED:,} characters"
        else:
            anchors, aliased, values = {}, 0, 0
        if problem:
            raise yaml.YAMLError(f"{problem}\n{event.start_mark}")


def _check_directives(text: bytes | str) -> None:
    # Without its zero bytes, UTF-16 reads as ASCII.
    if (text.count("%TAG") if isinstance(text, str) else text.replace(b"\0", b"").count(b"%TAG")) > _MAX_DIRECTIVES:
        raise yaml.YAMLError(f"there are more than {_MAX_DIRECTIVES:,} %TAG directives")


def dump(documents: Iterable[object], *, sort_keys: bool = False) -> str:
    """Documents as YAML without anchors, quoted so that every string stays a string."""
    stream = io.StringIO()
    dumper = _Dumper(stream, sort_keys=sort_keys, allow_unicode=True, width=120)
    dumper.emit(yaml.StreamStartEvent())
    for document in documents:
        dumper.emit(yaml.DocumentStartEvent(explicit=False))
        dumper.emit_value(document)
        dumper.emit(yaml.DocumentEndEvent(explicit=False))
    dumper.emit(yaml.StreamEndEvent())
    return stream.getvalue()


_MAX_CACHED_STRINGS = 4096
_MAPPING = yaml.MappingStartEvent(None, None, True, flow_style=False), yaml.MappingEndEvent()
_SEQUENCE = yaml.SequenceStartEvent(None, None, True, flow_style=False), yaml.SequenceEndEvent()


class _Dumper(yaml.CSafeDumper):
    """Feeds libyaml's emitter directly. By way of PyYAML's tree of nodes, it takes three times as long."""

    def __init__(self, stream: io.StringIO, **options: Any) -> None:
        super().__init__(stream, **options)
        self._strings: dict[str, yaml.ScalarEvent] = {}

    @override
    def ignore_aliases(self, data: object) -> bool:
        return True

    def emit_value(self, value: Any) -> None:
        emit, strings = self.emit, self._strings
        if isinstance(value, dict):
            start: yaml.Event
            end: yaml.Event
            start, end = _MAPPING
            items: Iterable[Any] = chain.from_iterable(sorted(value.items()) if self.sort_keys else value.items())
        elif isinstance(value, list | tuple):
            (start, end), items = _SEQUENCE, value
        else:
            emit(self._scalar(value))
            return
        emit(start)
        for item in items:
            if type(item) is str:
                emit(strings.get(item) or self._new_string(item))
            else:
                self.emit_value(item)
        emit(end)

    def _new_string(self, text: str) -> yaml.ScalarEvent:
        if len(self._strings) >= _MAX_CACHED_STRINGS:
            self._strings.clear()
        return self._strings.setdefault(text, self._scalar(text))

    def _scalar(self, value: object) -> yaml.ScalarEvent:
        node: Any = self.represent_data(value)
        resolve: Any = self.resolve
        plain, quoted = (
            node.tag == resolve(yaml.ScalarNode, node.value, how) for how in ((True, False), (False, True))
        )
        return yaml.ScalarEvent(None, node.tag, (plain, quoted), node.value, style=node.style)


def _string(dumper: _Dumper, text: str) -> yaml.ScalarNode:
    style = "|" if "\n" in text else "'" if _AMBIGUOUS.fullmatch(text.replace("_", "")) else None
    return dumper.represent_scalar(f"{_TAG}str", text, style=style)


_Dumper.add_representer(str, _string)
