"""Tells which objects of a namespace `kybern compose up` has created, and so may change or delete."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from cli.compose import naming
from kybern.api.records.compose import docker_network

Document = Mapping[str, Any]
# This label marks the objects that match nothing in the Compose file: copies of mounted files, and our own records.
ROLE = "compose.kybern.io/role"
COPY = "copy"
RECORD = "record"
field_manager = docker_network.field_manager


def role_of(document: Document) -> str:
    """Return the value of an object's label `ROLE`, or "" if it has none."""
    return str((document["metadata"].get("labels") or {}).get(ROLE, ""))


def is_labelled(document: Document, project: str) -> bool:
    """Return whether an object has the project's label."""
    return bool((document["metadata"].get("labels") or {}).get(naming.PROJECT) == project)


def is_applied(document: Document, project: str) -> bool:
    """Return whether `up` has applied an object for this project.

    The label alone does not show that, because a copy that a user has made of the object has it too.
    """
    managers = {entry.get("manager") for entry in document["metadata"].get("managedFields") or ()}
    return is_labelled(document, project) and field_manager(project) in managers
