"""Finds the keys of labels and annotations that the code names."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterable, Iterator

from tests.tenants.sources import listed

# A domain, a slash and a name. Without the name, it is a prefix to which the code adds names.
_KEY = re.compile(r"[a-z0-9.-]+\.(?:io|org|com|sh|dev|tf|net)/[\w.-]*")
_API_VERSION = re.compile(r".*/v\d\w*")


def listed_keys() -> Iterator[tuple[str, str, str]]:
    """The writer, the place and the key of each entry of the list."""
    for line in listed("keys.txt"):
        writer, place, keys = line.split(" | ")
        yield from ((writer, place, key) for key in keys.split())


def named_keys(nodes: Iterable[ast.AST]) -> Iterator[str]:
    """Every text that has the form of a key with a domain, and every literal that is looked up as a key."""
    for node in nodes:
        match node:
            case ast.Constant(value=str(text)) if _KEY.fullmatch(text) and not _API_VERSION.fullmatch(text):
                yield text
            case (
                ast.Call(func=ast.Attribute(value=mapping, attr="get"), args=[ast.Constant(value=str(key)), *_])
                | ast.Subscript(value=mapping, slice=ast.Constant(value=str(key)))
                | ast.Compare(left=ast.Constant(value=str(key)), comparators=[mapping])
            ) if ast.unparse(mapping).endswith(("annotations", "labels")):
                yield key
