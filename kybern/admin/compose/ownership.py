"""Which objects of a namespace `kybern compose up` has created, and so may change or delete."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from kybern.admin.compose import naming

Document = Mapping[str, Any]
# This label marks objects that stand for nothing in the file: a copy of mounted files, or the apply's own records.
ROLE = "compose.kybern.io/role"
COPY = "copy"
RECORD = "record"


def field_manager(project: str) -> str:
    """Each project has its own, so that one cannot take another's objects by accident."""
    return f"kybern-compose-{project}"


def role_of(document: Document) -> str:
    """The value of an object's label `ROLE`; empty if it has none."""
    return str((document["metadata"].get("labels") or {}).get(ROLE, ""))


def is_labelled(document: Document, project: str) -> bool:
    """Whether an object has the project's label."""
    return bool((document["metadata"].get("labels") or {}).get(naming.PROJECT) == project)


def is_applied(document: Document, project: str) -> bool:
    """Whether this command has applied an object. The label alone does not say so: a user's copy has it too."""
    managers = {entry.get("manager") for entry in document["metadata"].get("managedFields") or ()}
    return is_labelled(document, project) and field_manager(project) in managers
