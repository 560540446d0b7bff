"""Reading the YAML files that administrators edit, as their editors save them, without guessing at a slip."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any

import yaml

_MERGE = "tag:yaml.org,2002:merge"


def parse(data: bytes) -> Any:
    """The only document of a file in UTF-8 or UTF-16, with or without a byte order mark; None if it is empty.

    Raises:
        ValueError: naming the line and the cause.
    """
    nodes = _checked_nodes(data)
    try:
        documents = map(yaml.constructor.SafeConstructor().construct_document, nodes)
        return next((document for document in documents if document is not None), None)
    except (yaml.YAMLError, ValueError) as error:
        raise ValueError(_one_line(error)) from error


def encoding_of(data: bytes) -> str:
    """The codec with which the parser reads a valid file. It decodes a byte order mark as a character."""
    return str(yaml.reader.Reader(data).encoding)


def refuse_aliases(data: bytes) -> None:
    """Refuse YAML aliases, with which a short text can stand for a huge document. `check` reports other faults.

    Raises:
        ValueError: naming the line.
    """
    if b"*" not in data:
        return
    with contextlib.suppress(yaml.YAMLError):
        aliases = (token.start_mark for token in yaml.scan(data, yaml.SafeLoader) if isinstance(token, yaml.AliasToken))
        if (mark := next(aliases, None)) is not None:
            raise ValueError(f"line {mark.line + 1}: aliases are not allowed; quote a value that starts with *")


def check(data: bytes) -> None:
    """Refuse a file that is not YAML, or in which PyYAML would silently drop a setting.

    Raises:
        ValueError: naming the line and the cause.
    """
    _checked_nodes(data)


def _checked_nodes(data: bytes) -> list[yaml.Node]:
    try:
        nodes = list(yaml.compose_all(data, yaml.SafeLoader))
    except yaml.reader.ReaderError as error:
        form = "YAML" if error.encoding == "unicode" else "a text in UTF-8"
        raise ValueError(f"it is not {form} (at position {error.position}: {error.reason})") from error
    except yaml.MarkedYAMLError as error:
        hint = "; indent with spaces, not tabs" if "'\\t'" in (error.problem or "") else ""
        raise ValueError(f"it is not YAML: {_one_line(error)}{hint}") from error
    except RecursionError as error:
        raise ValueError("its values are nested too deeply") from error
    documents = [node for node in nodes if node.value != ""]
    if len(documents) > 1:
        raise ValueError(f"line {documents[1].start_mark.line + 1}: a second document begins; remove the `---`")
    for document in documents:
        for problem in _duplicates(document, "", set()):
            raise ValueError(problem)
    return nodes


def _duplicates(node: yaml.Node, path: str, visited: set[int]) -> Iterator[str]:
    # Aliases lead to the same node again, or to one that encloses them.
    if id(node) in visited:
        return
    visited.add(id(node))
    if isinstance(node, yaml.SequenceNode):
        for index, item in enumerate(node.value):
            yield from _duplicates(item, f"{path}[{index}]", visited)
    elif isinstance(node, yaml.MappingNode):
        first: dict[str, tuple[yaml.Node, yaml.Node]] = {}
        for key, value in node.value:
            if isinstance(key, yaml.ScalarNode) and key.tag != _MERGE:
                field = f"{path}.{key.value}" if path else key.value
                first_key, first_value = first.setdefault(key.value, (key, value))
                # A line that is merely there twice loses nothing.
                if first_key is not key and yaml.serialize(first_value) != yaml.serialize(value):
                    lines = f"{first_key.start_mark.line + 1} and {key.start_mark.line + 1}"
                    yield f"{field} is set twice, in lines {lines}; keep one"
                yield from _duplicates(value, field, visited)


def _one_line(error: Exception) -> str:
    return " ".join(str(error).replace(' in "<byte string>",', "").split())
