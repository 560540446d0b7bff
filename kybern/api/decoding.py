"""Reads request bodies: JSON and YAML, with the fields that occur twice.

Parsers silently take the last of two equal keys; clients that ask for strict validation want to be told. Looking for
them costs a slower parser, so that is used only when writing the document again does not give the same text.
"""

from __future__ import annotations

import contextlib
import json
import math
from codecs import BOM_UTF8
from collections.abc import Hashable, Iterable
from itertools import islice
from typing import Any

import msgspec
import yaml

from kybern.api.errors import MAX_CAUSES, StatusError, bad_request, too_large
from kybern.formats import manifest_yaml

# Enough for the deepest schema that a definition may have, and safe for code that recurses through a document.
MAX_DEPTH = 150
# The values (scalars, lists and objects) of one body. The largest known definitions have a tenth of this.
MAX_VALUES = manifest_yaml.MAX_VALUES
# Characters of a key that a path in a message shows. A long key would be copied for every value below it.
MAX_SHOWN_KEY = 320


def count_values(text: bytes) -> int:
    """The number of values in a JSON text, counted without building them. Whitespace in `[ ]` counts as one more."""
    outside_strings = b"s".join(text.replace(b"\\\\", b"").replace(b'\\"', b"").split(b'"')[::2])
    count = outside_strings.count
    return 1 + count(b",") + count(b"{") + count(b"[") - count(b"{}") - count(b"[]")


def has_more_values(text: bytes, limit: int) -> bool:
    """Whether a JSON text has more than `limit` values."""
    if len(text) < 2 * limit or text.count(b",") + text.count(b"{") + text.count(b"[") < limit:
        return False
    return count_values(text) > limit


def too_many_values(limit: int = MAX_VALUES) -> StatusError:
    """413: a body has too many values."""
    return too_large(f"the body of the request has more than {limit:,} values")


def check_depth(value: Any) -> None:
    """Raise a 400 for a value that is nested more than `MAX_DEPTH` levels deep."""
    level = [value] if isinstance(value, dict | list) else []
    for _ in range(MAX_DEPTH):
        level = [
            v
            for container in level
            for v in (container.values() if type(container) is dict else container)
            if type(v) in (dict, list)
        ]
        if not level:
            return
    raise _too_deep()


def _too_deep() -> StatusError:
    return bad_request(f"the document is nested too deeply: the limit is {MAX_DEPTH} levels")


def decode_json(body: bytes) -> tuple[dict[str, Any], list[str]]:
    """The object in a JSON body, and the paths of the fields that occur more than once (the last one counts).

    Raises:
        StatusError: 400 when the body is not JSON, or not an object.
    """
    document = decode_json_value(body)
    if not isinstance(document, dict):
        raise bad_request(f"the body of the request must be a JSON object, not {_json_type(document)}")
    return document, _duplicates(body.removeprefix(BOM_UTF8), document)


def decode_json_value(body: bytes) -> Any:
    """Any JSON value, such as the list of operations of a JSON patch.

    Raises:
        StatusError: 400 when the body is not JSON, 413 when it has too many values.
    """
    if has_more_values(body, MAX_VALUES):
        raise too_many_values()
    try:
        value = msgspec.json.decode(body.removeprefix(BOM_UTF8))
    except RecursionError:
        raise _too_deep() from None
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise bad_request(f"the body of the request is not valid JSON: {error}") from None
    if body.count(b"{") + body.count(b"[") > MAX_DEPTH:
        check_depth(value)
    return value


def is_json(body: bytes) -> bool:
    """Whether a body is JSON. YAML in flow style may start the same way."""
    try:
        msgspec.json.decode(body, type=msgspec.Raw)
    except (msgspec.DecodeError, RecursionError):
        return False
    return True


def decode_yaml(body: bytes) -> tuple[dict[str, Any], list[str]]:
    """The object in a YAML body (JSON is YAML too), and the paths of the fields that occur more than once.

    Raises:
        StatusError: 400 when the body is not YAML, holds more than one document, or is not an object.
    """
    if body[:1] == b"{" and is_json(body):
        return decode_json(body)
    try:
        loader = _Loader(body)
        # The round trip gives each alias its own copy.
        document = decode_json_value(msgspec.json.encode(loader.get_single_data()))
    except manifest_yaml.TooManyValuesError:
        raise too_many_values() from None
    except (yaml.YAMLError, ValueError, RecursionError) as error:
        raise bad_request(f"the body of the request is not valid YAML: {error}") from None
    if not isinstance(document, dict):
        raise bad_request(f"the body of the request must be a YAML mapping, not {_json_type(document)}")
    return document, loader.duplicates


def _json_type(value: Any) -> str:
    match value:
        case None:
            return "null"
        case bool():
            return "a boolean"
        case int() | float():
            return "a number"
        case str():
            return "a string"
        case list():
            return "a list"
        case _:
            return "an object"


# --- keys that occur twice


def _duplicates(body: bytes, document: dict[str, Any]) -> list[str]:
    # A body that equals our own encoding of its document has no key twice, which spares Python's slower parser.
    if msgspec.json.format(body, indent=-1) == msgspec.json.encode(document):
        return []
    # Escapes and numbers have several spellings, so a mismatch proves nothing yet.
    reader = _PairReader()
    tree = json.loads(body, object_pairs_hook=reader.read)
    return list(islice(_paths(tree, ""), MAX_CAUSES)) if reader.any else []


class _Repeated(dict[str, Any]):
    """An object in which keys occur more than once."""

    keys_twice: tuple[str, ...] = ()


class _PairReader:
    def __init__(self) -> None:
        self.any = False

    def read(self, pairs: list[tuple[str, Any]]) -> dict[str, Any]:
        result = dict(pairs)
        if len(result) == len(pairs):
            return result
        self.any = True
        seen: set[str] = set()
        # A key that occurs three times is reported once.
        twice = dict.fromkeys(k for k, _ in pairs if k in seen or seen.add(k))  # type: ignore[func-returns-value]
        repeated = _Repeated(result)
        repeated.keys_twice = tuple(twice)
        return repeated


def _member(path: str, key: str) -> str:
    return f"{path}.{key[:MAX_SHOWN_KEY]}" if path else key[:MAX_SHOWN_KEY]


def _paths(value: Any, path: str) -> Iterable[str]:
    if isinstance(value, _Repeated):
        yield from (_member(path, key) for key in value.keys_twice)
    if isinstance(value, dict):
        for key, item in value.items():
            yield from _paths(item, _member(path, key))
    elif isinstance(value, list):
        for index, item in enumerate(value):
            yield from _paths(item, f"{path}[{index}]")


# --- YAML


class RepeatedYamlKey(str):
    """The path of a key that a YAML mapping has twice. Kubernetes names such a key by its line instead."""

    __slots__ = ("key", "line")
    key: str
    line: int


class _Loader(manifest_yaml.Loader):
    """Only builds what JSON can express, and records duplicate keys."""

    def __init__(self, stream: bytes) -> None:
        super().__init__(stream)
        self.duplicates: list[str] = []
        self._path: list[str] = []

    def construct_object(self, node: yaml.Node, deep: bool = False) -> Any:
        """A value; PyYAML raises arbitrary errors when one does not fit its explicit tag."""
        with contextlib.suppress(LookupError, AttributeError, TypeError):
            value = super().construct_object(node, deep)
            if not isinstance(value, float) or math.isfinite(value):
                return value
        raise ValueError(f"line {node.start_mark.line + 1}: not a valid {node.tag.rpartition(':')[2]} value")

    def construct_mapping(self, node: yaml.MappingNode, deep: bool = False) -> dict[Hashable, Any]:
        """A mapping; remembers keys that occur twice."""
        # Overriding a key that `<<` brings in is not a duplicate.
        explicit_keys, seen = {key_node for key_node, _ in node.value}, set()
        self.flatten_mapping(node)
        result: dict[Hashable, Any] = {}
        for key_node, value_node in node.value:
            key = _text(self.construct_object(key_node, deep=True))
            self._path.append(key[:MAX_SHOWN_KEY])
            if key in seen and len(self.duplicates) < MAX_CAUSES:
                repeated = RepeatedYamlKey(".".join(self._path))
                repeated.key, repeated.line = self._path[-1], value_node.start_mark.line + 1
                self.duplicates.append(repeated)
            if key_node in explicit_keys:
                seen.add(key)
            result[key] = self.construct_object(value_node, deep=True)
            self._path.pop()
        return result


def _text(key: Any) -> str:
    if isinstance(key, bool):
        return "true" if key else "false"
    if isinstance(key, str | int | float):
        return str(key)
    raise ValueError(f"keys must be text, not {key!r}")
