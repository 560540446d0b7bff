"""MutatingAdmissionPolicies: CEL expressions that modify objects before they are stored.

They run before the mutating webhooks, and can ask to be reinvoked if the object changes after them.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from kybern.api import cel
from kybern.api.cel import Budget, BudgetError, CompileError, EvaluationError
from kybern.api.errors import Reason, StatusError
from kybern.api.kinds.admission import MUTATING_BINDINGS, MUTATING_POLICIES
from kybern.api.kinds.kind import Registry, Resource
from kybern.api.managed_fields import merging
from kybern.api.metadata import copy_json
from kybern.api.patch.operations import apply_operations
from kybern.api.schema import ListType, Schema
from kybern.api.validation import expressions
from master.admission import asking, matching, policies, views
from master.admission.hooks import MutatingHooks
from master.admission.request import Admission, Verb
from master.auth.authorizer import Authorizer
from master.storage.lookup import Lookup

Document = dict[str, Any]
# A policy with a binding, in force for a write, one of the binding's parameters, and the version that it reads.
_Applied = tuple[Document, Document, Document | None, Resource]


class _FailedError(Exception):
    """A mutation cannot be made; the text says why."""


class Mutations:
    """Policies, then webhooks."""

    def __init__(self, lookup: Lookup, registry: Registry, authorizer: Authorizer, hooks: MutatingHooks) -> None:
        self._lookup = lookup
        self._registry = registry
        self._authorizer = authorizer
        self._hooks = hooks

    async def admit(self, request: Admission) -> None:
        """Apply the mutations of policies and webhooks.

        Raises:
            StatusError: when one denies the request, or fails with the failure policy Fail.
        """
        changes = 0
        # Each with the change count at its last evaluation.
        again: list[tuple[_Applied, int]] = []
        for applied in self._in_force(request):
            changes += await self._apply(applied, request)
            if (applied[0].get("spec") or {}).get("reinvocationPolicy") == "IfNeeded":
                again.append((applied, changes))
        before, request.changed = request.changed, False
        await self._hooks.admit(request)
        changes += request.changed
        request.changed = request.changed or before
        for applied, known in again:
            if known < changes:
                changes += await self._apply(applied, request)

    def _in_force(self, request: Admission) -> Iterator[_Applied]:
        if request.document is None or request.verb is Verb.CONNECT or matching.exempt(request):
            return
        for entry in list(self._lookup.all(MUTATING_BINDINGS)):
            binding = entry.document()
            bound = binding.get("spec") or {}
            found = self._lookup.cached(MUTATING_POLICIES, "", bound.get("policyName", ""))
            if found is None:
                continue
            policy = found.document()
            spec = policy.get("spec") or {}
            if version := policies.meant(spec, bound, request, self._lookup, self._registry):
                for parameters in policies.parameters(self._lookup, self._registry, request, spec, bound):
                    yield policy, binding, parameters, version

    async def _apply(self, applied: _Applied, request: Admission) -> bool:
        """Make the changes of a policy; whether there were any."""
        policy, binding, parameters, version = applied
        spec = policy.get("spec") or {}
        changed = False
        try:
            for at, mutation in enumerate(spec.get("mutations") or ()):
                view = await views.in_version(request, version)
                seen = {**matching.variables(view, self._lookup, self._authorizer), "params": parameters}
                if not at and not await matching.by_conditions(spec.get("matchConditions") or (), seen):
                    return False
                changed |= await _mutate(mutation, spec, seen, request, view)
        except (matching.ConditionError, _FailedError, BudgetError) as error:
            if spec.get("failurePolicy") == "Ignore":
                return changed
            names = policy["metadata"]["name"], binding["metadata"]["name"]
            where = f'{request.resource.qualified} "{request.name}" is invalid'
            text = f"MutatingAdmissionPolicy '{names[0]}' with binding '{names[1]}' denied request: {error}"
            raise StatusError(422, Reason.INVALID, f"{where}: {text}") from None
        return changed


async def _mutate(
    mutation: Mapping[str, Any], spec: Document, seen: Document, request: Admission, view: Admission
) -> bool:
    by_patch = mutation.get("patchType") == "JSONPatch"
    expression = (mutation.get("jsonPatch" if by_patch else "applyConfiguration") or {}).get("expression", "")

    def evaluate(limit: int) -> Any:
        known = policies.with_variables(spec, seen)
        return cel.to_json(expressions.compiled(expression).evaluate(known, Budget(limit)))

    before = view.document
    if before is None:
        return False
    schema = views.schema_of(view)
    try:
        wanted = await asking.evaluated(seen, evaluate)
        after = apply_operations(copy_json(before), wanted) if by_patch else merged(schema, before, wanted)
        return await views.change(request, view, after)
    except (CompileError, EvaluationError, StatusError) as error:
        raise _FailedError(f"expression '{expression}' resulted in error: {error}") from None


def merged(schema: Schema, document: Document, wanted: Any) -> Document:
    """The document with an apply configuration merged in, as server-side apply does it.

    Raises:
        EvaluationError: when it is malformed, or would replace an atomic list or map.
    """
    if not isinstance(wanted, dict):
        raise EvaluationError("an apply configuration must be an Object")
    try:
        merging.check(schema, wanted)
    except merging.NotMergeableError as error:
        raise EvaluationError(str(error)) from None
    for path in _whole(schema, wanted, ""):
        raise EvaluationError(f"may not mutate atomic arrays, maps or structs: {path}")
    result: Document = merging.merge(schema, document, wanted)
    return result


def _whole(schema: Schema | None, value: Any, path: str) -> Iterator[str]:
    """The paths of lists and maps that are replaced whole."""
    if schema is None:
        return
    if isinstance(value, dict):
        if schema.atomic:
            yield path
            return
        for key, child in value.items():
            yield from _whole(schema.child(key), child, f"{path}.{key}")
    elif isinstance(value, list):
        if schema.list_type not in (ListType.MAP, ListType.SET):
            yield path
            return
        for item in value:
            yield from _whole(schema.items, item, f"{path}[]")
