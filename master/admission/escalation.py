"""Prevents privilege escalation: users can only grant permissions that they hold."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from kybern.api import errors
from kybern.api.kinds import rbac
from kybern.api.resources import Resource
from kybern.api.types.rbac import BindingSubject, ClusterRole, PolicyRule, RoleBinding
from master.admission.request import Admission, Verb
from master.auth.authorizer import Authorizer, privileged
from master.auth.request import Access
from master.auth.rules import EVERYTHING, compact, uncovered
from master.storage.entry import Document

_ROLES = frozenset({rbac.ROLES, rbac.CLUSTER_ROLES})
_BINDINGS = frozenset({rbac.ROLE_BINDINGS, rbac.CLUSTER_ROLE_BINDINGS})


class NoEscalation:
    """Looks at writes of roles and bindings. The verbs `escalate` and `bind` on a role lift the rule."""

    def __init__(self, authorizer: Authorizer) -> None:
        self._authorizer = authorizer

    async def admit(self, request: Admission) -> None:
        """Refuse a role or binding that gives more than its author has."""
        if request.verb is Verb.DELETE or request.document is None or privileged(request.user):
            return
        if request.resource in _ROLES:
            await self._role(request, request.document)
        elif request.resource in _BINDINGS:
            await self._binding(request, request.document)

    async def _role(self, request: Admission, document: Document) -> None:
        role = msgspec.convert(document, ClusterRole, strict=False)
        before = msgspec.convert(request.old, ClusterRole, strict=False) if request.old else None
        if before and (role.rules, role.aggregation_rule) == (before.rules, before.aggregation_rule):
            return
        if await self._may(request, "escalate", request.resource, request.name):
            return
        # An aggregated role could end up with any permission.
        wanted = EVERYTHING if role.aggregation_rule else role.rules
        await self._check(request, wanted)

    async def _binding(self, request: Admission, document: Document) -> None:
        binding = msgspec.convert(document, RoleBinding, strict=False)
        before: Sequence[BindingSubject] = ()
        if request.old:
            before = msgspec.convert(request.old, RoleBinding, strict=False).subjects
            if set(binding.subjects) <= set(before):
                return
        reference = binding.role_ref
        resource = rbac.ROLES if reference.kind == "Role" else rbac.CLUSTER_ROLES
        if await self._may(request, "bind", resource, reference.name):
            return
        where = request.namespace if resource == rbac.ROLES else ""
        rules = self._authorizer.roles.role(where, reference.name)
        if rules is None:
            await self._authorizer.catch_up()
            rules = self._authorizer.roles.role(where, reference.name)
        if rules is None:
            raise errors.not_found(resource.plural, resource.group, reference.name)
        await self._check(request, rules)

    async def _may(self, request: Admission, verb: str, resource: Resource, name: str) -> bool:
        access = Access(request.user, verb, resource, request.namespace, name)
        return (await self._authorizer.decide(access)).allowed

    async def _check(self, request: Admission, wanted: Sequence[PolicyRule]) -> None:
        user = request.user
        missing = uncovered(self._authorizer.roles.rules(user, request.namespace), wanted)
        if missing:
            text = (
                f'user "{user.name}" (groups={list(user.groups)!r}) is attempting to grant RBAC permissions not '
                "currently held:\n" + "\n".join(compact(missing))
            )
            raise errors.forbidden(request.resource.plural, request.resource.group, request.name, text)
