"""MutatingAdmissionPolicies: CEL expressions that modify objects before they are stored.

They run before the mutating webhooks, and can ask to be reinvoked if the object changes after them.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from kybern.api import cel
from kybern.api.cel import Budget, BudgetError, CompileError, EvaluationError
from kybern.api.errors import StatusError
from kybern.api.kind import Registry, Resource
from kybern.api.kinds.admissionregistration import MUTATING_BINDINGS, MUTATING_POLICIES
from kybern.api.managed_fields import merge
from kybern.api.metadata import copy_json
from kybern.api.patch.json_patch import apply_operations
from kybern.api.schema import ListType, Schema
from kybern.api.validation.admission import expressions
from kybern.document import Document
from master.admission import skipped
from master.admission.attributes import AdmissionRequest, Operation
from master.admission.policy import validating
from master.admission.webhook import cel_authorizer, matching, versioned_attributes
from master.admission.webhook.dispatcher import MutatingWebhookAdmission
from master.auth.authorizer import Authorizer
from master.storage.lookup import Lookup

# A policy with a binding, in force for a write, one of the binding's parameters, and the version that it reads.
_Invocation = tuple[Document, Document, Document | None, Resource]

# The error itself may quote the object.
_SKIPPED = "one of its expressions ends in an error"


class _MutationError(Exception):
    """A mutation cannot be made; the text says why."""


class MutatingPolicyAdmission:
    """Policies, then webhooks."""

    def __init__(
        self, lookup: Lookup, registry: Registry, authorizer: Authorizer, hooks: MutatingWebhookAdmission
    ) -> None:
        self._lookup = lookup
        self._registry = registry
        self._authorizer = authorizer
        self._hooks = hooks

    async def admit(self, request: AdmissionRequest) -> None:
        """Apply the mutations of policies and webhooks.

        Raises:
            StatusError: when one denies the request, or fails with the failure policy Fail.
        """
        changes = 0
        # Each with the change count at its last evaluation.
        reinvocations: list[tuple[_Invocation, int]] = []
        for applied in self._matching_policies(request):
            changes += await self._apply(applied, request)
            if (applied[0].get("spec") or {}).get("reinvocationPolicy") == "IfNeeded":
                reinvocations.append((applied, changes))
        before, request.changed = request.changed, False
        await self._hooks.admit(request)
        changes += request.changed
        request.changed = request.changed or before
        for applied, evaluated_at in reinvocations:
            if evaluated_at < changes:
                changes += await self._apply(applied, request)

    def _matching_policies(self, request: AdmissionRequest) -> Iterator[_Invocation]:
        if request.document is None or request.verb is Operation.CONNECT or matching.exempt(request):
            return
        for entry in list(self._lookup.complete(MUTATING_BINDINGS)):
            self._lookup.complete(MUTATING_POLICIES)
            binding = entry.document()
            binding_spec = binding.get("spec") or {}
            policy_entry = self._lookup.cached(MUTATING_POLICIES, "", binding_spec.get("policyName", ""))
            if policy_entry is None:
                continue
            policy = policy_entry.document()
            spec = policy.get("spec") or {}
            if version := validating.matched_version(spec, binding_spec, request, self._lookup, self._registry):
                try:
                    found = validating.parameters(self._lookup, self._registry, request, spec, binding_spec)
                except validating.ConfigurationError as error:
                    raise _denial(request, policy, binding, error) from None
                yield from ((policy, binding, parameters, version) for parameters in found)

    async def _apply(self, applied: _Invocation, request: AdmissionRequest) -> bool:
        """Make the changes of a policy; whether there were any."""
        policy, binding, parameters, version = applied
        spec = policy.get("spec") or {}
        changed = False
        try:
            for index, mutation in enumerate(spec.get("mutations") or ()):
                view = await versioned_attributes.for_mutation(request, version)
                activation = {**matching.variables(view, self._lookup, self._authorizer), "params": parameters}
                if not index and not await matching.by_conditions(spec.get("matchConditions") or (), activation):
                    return False
                changed |= await _mutate(mutation, spec, activation, request, view)
        except (matching.ConditionError, _MutationError, BudgetError) as error:
            if spec.get("failurePolicy") == "Ignore":
                name = policy["metadata"]["name"]
                skipped.report(MUTATING_POLICIES, name, f"The policy {name}", _SKIPPED)
                return changed
            raise _denial(request, policy, binding, error) from None
        return changed


def _denial(request: AdmissionRequest, policy: Document, binding: Document, error: Exception) -> StatusError:
    source = f"MutatingAdmissionPolicy '{policy['metadata']['name']}' with binding '{binding['metadata']['name']}'"
    return validating.denial(request, source, str(error))


async def _mutate(
    mutation: Mapping[str, Any], spec: Document, activation: Document, request: AdmissionRequest, view: AdmissionRequest
) -> bool:
    by_patch = mutation.get("patchType") == "JSONPatch"
    expression = (mutation.get("jsonPatch" if by_patch else "applyConfiguration") or {}).get("expression", "")

    def evaluate(limit: int) -> Any:
        variables = validating.with_variables(spec, activation)
        return cel.to_json(expressions.compiled(expression).evaluate(variables, Budget(limit)))

    before = view.document
    if before is None:
        return False
    schema = versioned_attributes.schema_of(view)
    try:
        result = await cel_authorizer.evaluated(activation, evaluate)
        after = apply_operations(copy_json(before), result) if by_patch else merged(schema, before, result)
        return await versioned_attributes.change(request, view, after)
    except (CompileError, EvaluationError, StatusError) as error:
        raise _MutationError(f"expression '{expression}' resulted in error: {error}") from None


def merged(schema: Schema, document: Document, configuration: Any) -> Document:
    """The document with an apply configuration merged in, as server-side apply does it.

    Raises:
        EvaluationError: when it is malformed, or would replace an atomic list or map.
    """
    if not isinstance(configuration, dict):
        raise EvaluationError("an apply configuration must be an Object")
    try:
        merge.check(schema, configuration)
    except merge.NotMergeableError as error:
        raise EvaluationError(str(error)) from None
    for path in _atomic_paths(schema, configuration, ""):
        raise EvaluationError(f"may not mutate atomic arrays, maps or structs: {path}")
    result: Document = merge.merge(schema, document, configuration)
    return result


def _atomic_paths(schema: Schema | None, value: Any, path: str) -> Iterator[str]:
    """The paths of lists and maps that are replaced whole."""
    if schema is None:
        return
    if isinstance(value, dict):
        if schema.atomic:
            yield path
            return
        for key, child in value.items():
            yield from _atomic_paths(schema.child(key), child, f"{path}.{key}")
    elif isinstance(value, list):
        if schema.list_type not in (ListType.MAP, ListType.SET):
            yield path
            return
        for item in value:
            yield from _atomic_paths(schema.items, item, f"{path}[]")
