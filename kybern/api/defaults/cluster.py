"""Defaults of namespaces, nodes and events."""

from __future__ import annotations

from typing import Any

# Lets selectors of namespaces name one.
NAME_LABEL = "kubernetes.io/metadata.name"


def namespace(document: dict[str, Any]) -> None:
    """Defaults of a Namespace."""
    metadata = document.setdefault("metadata", {})
    if metadata.get("name"):
        metadata.setdefault("labels", {})[NAME_LABEL] = metadata["name"]
    spec = document.setdefault("spec", {})
    # The finalizer is removed once the namespace is empty, and must not come back.
    if "deletionTimestamp" not in metadata:
        spec.setdefault("finalizers", ["kubernetes"])
    status = document.setdefault("status", {})
    if not status.get("phase"):
        status["phase"] = "Active"


def node(document: dict[str, Any]) -> None:
    """Defaults of a Node: allocatable resources equal its capacity."""
    document.setdefault("spec", {})
    status = document.setdefault("status", {})
    if "allocatable" not in status and status.get("capacity"):
        status["allocatable"] = dict(status["capacity"])


def event(document: dict[str, Any]) -> None:
    """Defaults of an Event: the fields that clients expect when printing it."""
    document.setdefault("source", {})
    document.setdefault("reportingComponent", "")
    document.setdefault("reportingInstance", "")
