"""Edits an object's `managedFields`, in which the API records which manager owns which field. Pure.

`cli.shared.writers` calls this after it has stopped or started a workload. That patch makes Kybern the owner of
fields such as `replicas`, and the user's next server-side apply would conflict with it unless the fields are given
back. An entry is one item of `managedFields`: a manager, with the tree of its fields in `fieldsV1`.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import reduce

from kybern.document import Document


def without_manager(manager: str, entries: Sequence[Document], earlier: Sequence[Document]) -> list[Document]:
    """Return the entries without those of a manager, whose fields return to their owners in the `earlier` entries.

    All other fields keep their present owners, so an edit by somebody else since then stays that person's.
    """
    fields_of_manager = reduce(_union, (_fields(entry) for entry in entries if entry["manager"] == manager), Document())
    result = {_identity(entry): entry for entry in entries if entry["manager"] != manager}
    for entry in earlier:
        if entry["manager"] != manager and (returned := _intersection(_fields(entry), fields_of_manager)):
            present = result.get(_identity(entry), {**entry, "fieldsV1": {}})
            result[_identity(entry)] = {**present, "fieldsV1": _union(_fields(present), returned)}
    return list(result.values())


def _identity(entry: Document) -> tuple[object, ...]:
    return entry["manager"], entry.get("operation"), entry.get("subresource"), entry.get("apiVersion")


def _fields(entry: Document) -> Document:
    """Return an entry's fields as a tree, in which an empty dictionary is a leaf."""
    return entry.get("fieldsV1") or {}


def _union(first: Document, second: Document) -> Document:
    return {key: _union(first.get(key, {}), second.get(key, {})) for key in first | second}


def _intersection(first: Document, second: Document) -> Document:
    """Return the tree of the leaves that are in both trees."""
    shared = {key: _intersection(first[key], second[key]) for key in first if key in second}
    return {key: below for key, below in shared.items() if below or not (first[key] or second[key])}
