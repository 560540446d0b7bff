"""Type-checks ValidatingAdmissionPolicies. Writes only their status."""

from __future__ import annotations

import asyncio

import msgspec

from kybern.api import resources, type_checking
from kybern.api.kinds.admissionregistration import VALIDATING_POLICIES
from kybern.api.resources import Resource
from kybern.api.types.base import Object, View
from kybern.api.types.extensions import CustomResourceDefinition
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.client.kinds import Kind
from kybern.key import Key
from master.controllers.util import served_resources

# Kubernetes checks a policy against this many kinds at most.
_MAX_KINDS = 10


class _Rule(View):
    api_groups: tuple[str, ...] = ()
    api_versions: tuple[str, ...] = ()
    resources: tuple[str, ...] = ()


class _Constraints(View):
    resource_rules: tuple[_Rule, ...] = ()


class _ParamKind(View):
    api_version: str = ""
    kind: str = ""


class _Spec(View):
    match_constraints: _Constraints = msgspec.field(default_factory=_Constraints)
    param_kind: _ParamKind = msgspec.field(default_factory=_ParamKind)
    validations: tuple[dict[str, str], ...] = ()


class Policy(Object):
    """The parts of a ValidatingAdmissionPolicy that type checking needs."""

    spec: _Spec = msgspec.field(default_factory=_Spec)

    def matches(self, resource: Resource) -> bool:
        """Whether a rule names the resource explicitly; wildcards are not type-checked."""
        return any(
            resource.group in rule.api_groups
            and resource.version in rule.api_versions
            and resource.plural in rule.resources
            for rule in self.spec.match_constraints.resource_rules
        )

    def takes(self, resource: Resource) -> bool:
        """Whether the policy's parameters are objects of this resource."""
        return (resource.api_version, resource.kind) == (self.spec.param_kind.api_version, self.spec.param_kind.kind)


class PolicyStatusController(Controller):
    """Reconciles a policy when its spec changes, or the definition of a custom kind that it uses."""

    name = "validatingadmissionpolicy-status-controller"
    workers = 1

    def __init__(self, context: ControllerContext) -> None:
        super().__init__(context)
        self._policies = self.watch(Kind(VALIDATING_POLICIES, Policy), facts=lambda p: (p.uid, p.metadata.generation))
        self._definitions = self.watch(kinds.CUSTOM_RESOURCE_DEFINITIONS, self._using)

    def _using(self, definition: CustomResourceDefinition) -> list[Key]:
        versions = served_resources.resources_of(definition)
        return [p.key for p in self._policies.all() if any(p.matches(r) or p.takes(r) for r in versions)]

    async def reconcile(self, key: Key) -> float | None:
        """Write the warnings for the policy's current generation."""
        policy = self._policies.get(key)
        if policy is None or policy.deleting:
            return None
        served = [r for r in resources.BUILT_IN if not r.computed]
        served += [r for definition in self._definitions.all() for r in served_resources.resources_of(definition)]
        matched = sorted(filter(policy.matches, served), key=lambda r: (r.group, r.version, r.plural))
        schemas = {resource: await self._schema(resource) for resource in matched[:_MAX_KINDS]}
        taken = next(filter(policy.takes, served), None)
        parameters = await self._schema(taken) if taken else None
        warnings = await asyncio.to_thread(type_checking.warnings, policy.spec.validations, schemas, parameters)
        status = {"observedGeneration": policy.metadata.generation, "typeChecking": {"expressionWarnings": warnings}}
        patch = {"metadata": {"uid": policy.uid}, "status": status}
        await self.client.patch(VALIDATING_POLICIES, policy.name, patch, subresource="status")
        return None

    async def _schema(self, resource: Resource) -> type_checking.JsonSchema:
        if not resource.defined_by:
            return type_checking.built_in_schema(resource)
        # The informer leaves schemas out to save memory.
        raw = await self.client.get(resources.CUSTOM_RESOURCE_DEFINITIONS, resource.qualified)
        versions = msgspec.json.decode(raw)["spec"]["versions"]
        return next((v["schema"]["openAPIV3Schema"] for v in versions if v["name"] == resource.version), {})
