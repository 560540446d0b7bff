"""Roles and their bindings, and a user to give them to."""

from __future__ import annotations

from typing import Any

from master.auth import users
from master.interface import User

ANN = User("ann", (users.AUTHENTICATED,))


def role(name: str, resource: str, *verbs: str, **more: Any) -> dict[str, Any]:
    rule = {"apiGroups": [""], "resources": [resource], "verbs": list(verbs), **more}
    return {"metadata": {"name": name}, "rules": [rule]}


def binding(name: str, kind: str, role: str, user: str = "ann") -> dict[str, Any]:
    subjects = [{"kind": "User", "name": user}]
    return {"metadata": {"name": name}, "roleRef": {"kind": kind, "name": role}, "subjects": subjects}
