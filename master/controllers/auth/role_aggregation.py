"""Aggregates ClusterRoles. Writes only the `rules` of roles with an aggregation rule."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

import msgspec

from kybern.api import selectors
from kybern.api.kinds import rbac
from kybern.api.types.rbac import ClusterRole, PolicyRule
from kybern.client.controller import Controller, ControllerContext
from kybern.client.kinds import Kind
from kybern.key import Key

CLUSTER_ROLES = Kind(rbac.CLUSTER_ROLES, ClusterRole)


class RoleAggregationController(Controller):
    """Reconciles one ClusterRole per key."""

    name = "clusterrole-aggregation-controller"

    def __init__(self, context: ControllerContext) -> None:
        super().__init__(context)
        self._roles = self.watch(CLUSTER_ROLES, self._touched)

    def _touched(self, _: ClusterRole) -> Iterable[Key]:
        # Any role may start or stop matching any aggregated role.
        return [role.key for role in self._roles.all() if role.aggregation_rule is not None]

    async def reconcile(self, key: Key) -> float | None:
        """Bring the role's rules in step with its parts."""
        role = self._roles.get(key)
        if role is None or role.aggregation_rule is None or role.deleting:
            return None
        rules = aggregated_rules(role, self._roles.all())
        if rules != role.rules:
            patch: dict[str, Any] = {"rules": msgspec.to_builtins(rules) or None}
            await self.client.patch(rbac.CLUSTER_ROLES, role.name, patch)
        return None


def aggregated_rules(role: ClusterRole, roles: Iterable[ClusterRole]) -> Sequence[PolicyRule]:
    """The rules of the roles that one of the role's selectors matches, by the roles' names, each rule once."""
    assert role.aggregation_rule is not None  # noqa: S101 - asked of such roles alone
    role_selectors = [selectors.from_label_selector(s) for s in role.aggregation_rule.cluster_role_selectors]
    parts = (
        part
        for part in sorted(roles, key=lambda r: r.name)
        if part.name != role.name and any(s is not None and s.matches(part.metadata.labels) for s in role_selectors)
    )
    return tuple(dict.fromkeys(rule for part in parts for rule in part.rules))
