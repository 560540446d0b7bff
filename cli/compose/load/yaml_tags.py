"""Reads the YAML of Compose files: string keys, merge keys and anchors, `!reset` and `!override`.

Compose follows YAML 1.2: `yes` and `on` are strings, and so is `22:22`, which PyYAML reads as a base-60 number.
"""

from __future__ import annotations

import copy
import re
from collections.abc import Hashable
from functools import lru_cache
from pathlib import Path
from typing import Any

import yaml

from cli.compose.errors import ComposeError
from kybern.document import Document

# Far larger than any legitimate file.
MAX_BYTES = 4 << 20
MAX_VALUES = 200_000
MAX_DEPTH = 50

# Invisible characters inserted by editors or copied from web pages.
_INVISIBLE_CHARACTER_HINTS = {
    "\t": "indent with spaces: YAML does not allow tabs there",
    "\u00a0": "there is a non-breaking space in that line: type an ordinary one",
    "```": "leave out the ``` around the file",
}

_TAG = "tag:yaml.org,2002:"


class Override:
    """A value of a later file that replaces the earlier one (`!override`); None removes it (`!reset`)."""

    def __init__(self, value: Any) -> None:
        self.value = value


def read(path: Path) -> bytes:
    """Read a file of a project.

    Raises:
        ComposeError: when it cannot be read, or is too large.
    """
    try:
        size = path.stat().st_size
        if size > MAX_BYTES:
            raise ComposeError(f"{path} has {size} bytes; at most {MAX_BYTES} are read")
        return path.read_bytes()
    except OSError as error:
        raise ComposeError(f"cannot read {path}: {error.strerror or error}") from error


def decode_text(data: bytes, name: str) -> str:
    """Decode a file of a project that is not YAML.

    Raises:
        ComposeError: when it is not UTF-8.
    """
    try:
        return data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        raise _not_utf8(name, error.object[: error.start]) from error


def _not_utf8(name: str, valid_start: bytes) -> ComposeError:
    line = valid_start.count(b"\n") + 1
    return ComposeError(
        f"{name}, line {line}: this is not UTF-8 text", "save the file as UTF-8 in your editor, and try again"
    )


def parse_all(data: bytes, name: str) -> list[Document]:
    """Parse the YAML mappings of a file; Compose merges them like several files.

    Raises:
        ComposeError: when it is not YAML, not a mapping, too large once its anchors are followed, or repeats a key.
    """
    try:
        documents = _documents_in(data)
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark
        where = f", line {mark.line + 1}" if mark is not None else ""
        problem = " ".join(filter(None, (error.context, error.problem)))
        line = (mark.buffer or "").splitlines()[mark.line :][:1] if mark is not None else []
        hint = next((advice for sign, advice in _INVISIBLE_CHARACTER_HINTS.items() if sign in "".join(line)), "")
        raise ComposeError(f"{name}{where}: {problem}", hint) from error
    except (yaml.YAMLError, ValueError, RecursionError) as error:
        if isinstance(error, yaml.reader.ReaderError) and error.encoding == "utf-8":
            raise _not_utf8(name, data[: error.position]) from error
        raise ComposeError(f"{name} is not YAML: {' '.join(str(error).split())}") from error
    for document in documents:
        if not isinstance(document, dict):
            raise ComposeError(f"{name} must be a mapping with `services:`, not {type(document).__name__}")
    _check_size(documents, name)
    return copy.deepcopy(documents)


@lru_cache(maxsize=8)
def _documents_in(data: bytes) -> list[Any]:
    """Parse a YAML file, with a cache: parsing is slow, and one command reads a file up to three times."""
    return [document for document in yaml.load_all(data, _Loader) if document is not None]


def _check_size(documents: list[Document], name: str) -> None:
    """Reject documents that nested anchors expand too far."""
    waiting: list[tuple[Any, int]] = [(document, 0) for document in documents]
    count = 0
    while waiting:
        value, depth = waiting.pop()
        count += 1
        if count > MAX_VALUES or depth > MAX_DEPTH:
            raise ComposeError(
                f"{name} holds more than {MAX_VALUES} values or {MAX_DEPTH} levels with anchors expanded"
            )
        if isinstance(value, Override):
            value = value.value
        if isinstance(value, dict):
            waiting += [(v, depth + 1) for v in value.values()]
        elif isinstance(value, list):
            waiting += [(v, depth + 1) for v in value]


class _Loader(yaml.SafeLoader):
    yaml_implicit_resolvers: dict[str | None, list[tuple[str, re.Pattern[str]]]] = {}

    def __init__(self, stream: bytes) -> None:
        super().__init__(stream)
        # Mappings already checked for duplicates; after flattening they also hold merged keys.
        self._checked: set[int] = set()

    def flatten_mapping(self, node: yaml.MappingNode) -> None:
        """Resolve `<<` merges, and reject duplicates among a mapping's own keys."""
        if id(node) not in self._checked:
            self._checked.add(id(node))
            keys: set[str] = set()
            for key, _ in node.value:
                if key.tag != f"{_TAG}merge" and isinstance(key, yaml.ScalarNode):
                    if key.value in keys:
                        raise yaml.constructor.ConstructorError(None, None, f"{key.value} occurs twice", key.start_mark)
                    keys.add(key.value)
        super().flatten_mapping(node)

    def construct_mapping(self, node: yaml.MappingNode, deep: bool = False) -> dict[Hashable, Any]:
        """Build a mapping whose keys are always strings, even if they look like numbers or booleans."""
        self.flatten_mapping(node)
        result: dict[Hashable, Any] = {}
        for key, value in node.value:
            if not isinstance(key, yaml.ScalarNode):
                raise yaml.constructor.ConstructorError(None, None, "keys must be text", key.start_mark)
            result[key.value] = self.construct_object(value, deep=True)
        return result


def _resolver(tag: str, pattern: str, first: str) -> None:
    _Loader.add_implicit_resolver(f"{_TAG}{tag}", re.compile(pattern), list(first))


_resolver("bool", r"^(?:true|True|TRUE|false|False|FALSE)$", "tTfF")
_resolver("null", r"^(?:~|null|Null|NULL|)$", "~nN\0")
_resolver("int", r"^[-+]?(?:[0-9][0-9_]*|0x[0-9a-fA-F]+|0o[0-7]+|0b[01]+)$", "-+0123456789")
_resolver("float", r"^[-+]?(?:[0-9]+\.[0-9]*|\.[0-9]+|[0-9]+)(?:[eE][-+]?[0-9]+)?$", "-+0123456789.")
_resolver("merge", r"^(?:<<)$", "<")
_Loader.yaml_implicit_resolvers[""] = [(f"{_TAG}null", re.compile("^$"))]


def _integer(loader: _Loader, node: yaml.ScalarNode) -> int:
    text = node.value.replace("0o", "0", 1).lower().replace("_", "")
    if "x" in text or "b" in text:
        return int(text, 0)
    digits = text.lstrip("+-")
    # A leading zero means octal, as in file modes; 08 is not valid octal.
    octal = len(digits) > 1 and digits[0] == "0" and not set(digits) & {"8", "9"}
    return int(text, 8 if octal else 10)


def _override(loader: _Loader, node: yaml.Node) -> Override:
    if isinstance(node, yaml.MappingNode):
        return Override(loader.construct_mapping(node, deep=True))
    if isinstance(node, yaml.SequenceNode):
        return Override(loader.construct_sequence(node, deep=True))
    tag = loader.resolve(yaml.ScalarNode, node.value, (True, False))
    return Override(loader.construct_object(yaml.ScalarNode(tag, node.value)))


_Loader.add_constructor(f"{_TAG}int", _integer)
_Loader.add_constructor("!override", _override)
_Loader.add_constructor("!reset", lambda _loader, _node: Override(None))
