"""Changing values in a YAML file that an administrator edits, so that its comments, order and encoding stay. Pure."""

from __future__ import annotations

import textwrap
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

import yaml

from kybern.config import yaml_file


class _Splice(NamedTuple):
    start: int
    end: int
    text: str


def edit(data: bytes, old: Mapping[str, Any], new: Mapping[str, Any]) -> bytes:
    """A valid file that stands for `old`, with only the places rewritten in which `new` differs.

    The file may leave defaults out. An alias makes a change apply elsewhere too, so the caller checks the result.
    """
    encoding = yaml_file.encoding_of(data)
    original = data.decode(encoding)
    # A byte order mark is set aside, because it must stay when the first line is removed.
    mark = "\ufeff" if original.startswith("\ufeff") else ""
    newline = next((ending for ending in ("\r\n", "\r") if ending in original), "\n")
    text = original.removeprefix(mark).replace(newline, "\n").removesuffix("\n") + "\n"
    root = next(node for node in yaml.compose_all(text, yaml.SafeLoader) if node.value != "")
    # From the end, so that the positions hold. Of two insertions at one place, the first stays first.
    for splice in sorted(_splices(text, root, old, new), key=lambda splice: splice[:2])[::-1]:
        text = text[: splice.start] + splice.text + text[splice.end :]
    return (mark + text.replace("\n", newline)).encode(encoding)


def _splices(text: str, node: yaml.Node, old: Any, new: Any) -> Iterator[_Splice]:
    if _is_block(node, yaml.MappingNode):
        yield from _mapping_splices(text, node, old, new)
    elif _is_block(node, yaml.SequenceNode):
        yield from _sequence_splices(text, node, old, new)
    else:
        start, end = node.start_mark.index, node.end_mark.index
        # A key without a value ends at its colon.
        yield _Splice(start, end, (" " if start == end else "") + _flow(new))


def _mapping_splices(text: str, node: yaml.Node, old: Any, new: Any) -> Iterator[_Splice]:
    indent = node.value[0][0].start_mark.column
    for key, value in node.value:
        name = key.value
        if old.get(name) == new.get(name) and (name in old) == (name in new):
            continue
        lines = _line_start(text, key), _line_end(text, value)
        if name not in new:
            yield _Splice(*lines, "")
        elif _is_editable(value, old.get(name), new[name]):
            yield from _splices(text, value, old.get(name), new[name])
        else:
            yield _Splice(*lines, _block({name: new[name]}, indent))
    written = {key.value for key, _ in node.value}
    if added := {name: value for name, value in new.items() if name not in written and old.get(name, ...) != value}:
        yield _Splice(_line_end(text, node), _line_end(text, node), _block(added, indent))


def _sequence_splices(text: str, node: yaml.Node, old: Any, new: Any) -> Iterator[_Splice]:
    for item, value in zip(node.value, old, strict=True):
        if value not in new:
            yield _Splice(_line_start(text, item), _line_end(text, item), "")
    if added := [value for value in new if value not in old]:
        yield _Splice(_line_end(text, node), _line_end(text, node), _block(added, node.start_mark.column))


def _is_editable(node: yaml.Node, old: Any, new: Any) -> bool:
    """Whether a value can be changed in place, without writing its whole entry again."""
    if _is_block(node, yaml.MappingNode):
        return isinstance(old, dict) and isinstance(new, dict) and bool(new)
    if _is_block(node, yaml.SequenceNode):
        if not (isinstance(old, list | tuple) and isinstance(new, list | tuple) and new):
            return False
        return [item for item in old if item in new] + [item for item in new if item not in old] == list(new)
    return not (isinstance(node, yaml.ScalarNode) and node.style in ("|", ">"))


def _is_block(node: yaml.Node, kind: type[yaml.CollectionNode]) -> bool:
    return isinstance(node, kind) and not node.flow_style


def _line_start(text: str, node: yaml.Node) -> int:
    return text.rfind("\n", 0, node.start_mark.index) + 1


def _line_end(text: str, node: yaml.Node) -> int:
    """Where the line after a value begins. A block's own end lies behind the comments that follow it."""
    if _is_block(node, yaml.MappingNode):
        return _line_end(text, node.value[-1][1])
    if _is_block(node, yaml.SequenceNode):
        return _line_end(text, node.value[-1])
    return text.index("\n", node.end_mark.index - 1) + 1


def _flow(value: object) -> str:
    # Inside a list, because a lone scalar is followed by the end of its document.
    return yaml.safe_dump([value], default_flow_style=True, sort_keys=False, width=1 << 20).strip()[1:-1]


def _block(value: object, indent: int) -> str:
    return textwrap.indent(yaml.safe_dump(value, default_flow_style=False, sort_keys=False), " " * indent)
