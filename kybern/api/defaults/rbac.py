"""Defaults of role bindings: the API groups of roles and subjects."""

from __future__ import annotations

from typing import Any

GROUP = "rbac.authorization.k8s.io"


def binding(document: dict[str, Any]) -> None:
    """Defaults of a RoleBinding or a ClusterRoleBinding."""
    reference = document.get("roleRef")
    if reference is not None and not reference.get("apiGroup"):
        reference["apiGroup"] = GROUP
    for subject in document.get("subjects") or ():
        if not subject.get("apiGroup") and subject.get("kind") in ("User", "Group"):
            subject["apiGroup"] = GROUP
