"""Prevents privilege escalation: users can only grant permissions that they hold."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from kybern.api import errors, offload
from kybern.api.kinds import rbac
from kybern.api.resources import Resource
from kybern.api.types.rbac import BindingSubject, ClusterRole, PolicyRule, RoleBinding
from kybern.document import Document
from kybern.struct import replace
from master.admission.attributes import AdmissionRequest, Operation
from master.auth.attributes import AccessRequest, deputy_verb
from master.auth.authorizer import Authorizer, privileged
from master.auth.rbac_rules import EVERYTHING, compact, uncovered
from master.interface import User

_ROLES = frozenset({rbac.ROLES, rbac.CLUSTER_ROLES})
_BINDINGS = frozenset({rbac.ROLE_BINDINGS, rbac.CLUSTER_ROLE_BINDINGS})
# Each permission is checked by itself, and one short rule can stand for millions.
MAX_PERMISSIONS = 100_000
_MAX_SHOWN = 1000


def _permissions(rule: PolicyRule) -> int:
    on_resources = len(rule.api_groups) * len(rule.resources) * max(1, len(rule.resource_names))
    return len(rule.verbs) * (on_resources + len(rule.non_resource_urls))


class RbacEscalationCheck:
    """Looks at writes of roles and bindings. The verbs `escalate` and `bind` on a role lift the rule."""

    def __init__(self, authorizer: Authorizer) -> None:
        self._authorizer = authorizer

    async def admit(self, request: AdmissionRequest) -> None:
        """Refuse a role or binding that gives more than its author has."""
        if request.verb is Operation.DELETE or request.document is None or privileged(request.user):
            return
        if request.resource in _ROLES:
            await self._admit_role(request, request.document)
        elif request.resource in _BINDINGS:
            await self._admit_binding(request, request.document)

    async def _admit_role(self, request: AdmissionRequest, document: Document) -> None:
        role = msgspec.convert(document, ClusterRole, strict=False)
        before = msgspec.convert(request.old, ClusterRole, strict=False) if request.old else None
        if before and (role.rules, role.aggregation_rule) == (before.rules, before.aggregation_rule):
            return
        if await self._is_authorized(request, "escalate", request.resource, request.name):
            return
        # An aggregated role could end up with any permission.
        granted = EVERYTHING if role.aggregation_rule else role.rules
        await self._confirm_no_escalation(request, granted)

    async def _admit_binding(self, request: AdmissionRequest, document: Document) -> None:
        binding = msgspec.convert(document, RoleBinding, strict=False)
        before: Sequence[BindingSubject] = ()
        if request.old:
            before = msgspec.convert(request.old, RoleBinding, strict=False).subjects
            if set(binding.subjects) <= set(before):
                return
        reference = binding.role_ref
        resource = rbac.ROLES if reference.kind == "Role" else rbac.CLUSTER_ROLES
        if await self._is_authorized(request, "bind", resource, reference.name):
            return
        namespace = request.namespace if resource == rbac.ROLES else ""
        rules = self._authorizer.roles.role(namespace, reference.name)
        if rules is None:
            await self._authorizer.catch_up()
            rules = self._authorizer.roles.role(namespace, reference.name)
        if rules is None:
            raise errors.not_found(resource.plural, resource.group, reference.name)
        await self._confirm_no_escalation(request, rules)

    async def _is_authorized(self, request: AdmissionRequest, verb: str, resource: Resource, name: str) -> bool:
        access = AccessRequest(request.user, verb, resource, request.namespace, name)
        return (await self._authorizer.decide(access)).allowed

    async def _confirm_no_escalation(self, request: AdmissionRequest, granted: Sequence[PolicyRule]) -> None:
        await self._confirm_held(request, request.user, granted)
        if request.user.deputy is not None:
            # Otherwise a deputy could give itself all rights of the user whom it may act as only in part.
            deputy, mode = request.user.deputy
            rules = [replace(rule, verbs=tuple(deputy_verb(mode, verb) for verb in rule.verbs)) for rule in granted]
            await self._confirm_held(request, deputy, rules)

    async def _confirm_held(self, request: AdmissionRequest, user: User, granted: Sequence[PolicyRule]) -> None:
        owned = list(self._authorizer.roles.rules(user, request.namespace))
        count = sum(map(_permissions, granted))
        if count > MAX_PERMISSIONS:
            text = (
                f"the role has {count} permissions (verbs times API groups times resources times names); without the "
                f"verb escalate or bind, at most {MAX_PERMISSIONS} can be granted"
            )
            raise errors.forbidden(request.resource.plural, request.resource.group, request.name, text)
        missing = await offload.run(lambda: uncovered(owned, granted), comparisons=count * (1 + len(owned)))
        if missing:
            groups = " ".join(f'"{group}"' for group in user.groups)
            text = (
                f'user "{user.name}" (groups=[{groups}]) is attempting to grant RBAC permissions not '
                "currently held:\n" + "\n".join(compact(missing[:_MAX_SHOWN]))
            )
            raise errors.forbidden(request.resource.plural, request.resource.group, request.name, text)
