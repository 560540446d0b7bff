"""Roles and their bindings."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime

from kybern.api.printers.base import AGE, NAME, UNKNOWN, Cell, Column, age, printer, wide
from kybern.api.types.rbac import Role, RoleBinding
from kybern.clock import rfc3339


def _role(role: Role, _: datetime) -> Sequence[Cell]:
    created = role.metadata.creation_timestamp
    return role.name, rfc3339(created) if created else UNKNOWN


def _binding(binding: RoleBinding, now: datetime) -> Sequence[Cell]:
    reference = binding.role_ref
    return (
        binding.name,
        f"{reference.kind}/{reference.name}",
        age(binding.metadata.creation_timestamp, now),
        *(", ".join(s.name for s in binding.subjects if s.kind == kind) for kind in ("User", "Group")),
        ", ".join(f"{s.namespace}/{s.name}" for s in binding.subjects if s.kind == "ServiceAccount"),
    )


ROLES = printer(Role, (NAME, Column("Created At", "date")), _role)
BINDINGS = printer(
    RoleBinding, (NAME, Column("Role"), AGE, wide("Users"), wide("Groups"), wide("ServiceAccounts")), _binding
)
