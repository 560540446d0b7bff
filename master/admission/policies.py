"""ValidatingAdmissionPolicies: rules in CEL about writes, put in force by bindings."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from kybern.api import selectors
from kybern.api.cel import Budget, BudgetError, CompileError, EvaluationError, Lazy
from kybern.api.errors import Cause, Reason, StatusError
from kybern.api.kinds.admission import VALIDATING_BINDINGS, VALIDATING_POLICIES
from kybern.api.kinds.kind import Registry, Resource
from kybern.api.validation import expressions
from master.admission import asking, matching, views
from master.admission.request import Admission
from master.auth.authorizer import Authorizer
from master.storage.lookup import Lookup

Document = dict[str, Any]

_CODES = {"Unauthorized": 401, "Forbidden": 403, "Invalid": 422, "RequestEntityTooLarge": 413}


class Policies:
    """Evaluates the policies that bindings put in force for a write."""

    def __init__(self, lookup: Lookup, registry: Registry, authorizer: Authorizer) -> None:
        self._lookup = lookup
        self._authorizer = authorizer
        self._registry = registry

    async def admit(self, request: Admission) -> None:
        """Refuse, or warn of, what breaks a rule.

        Raises:
            StatusError: with the rule's reason.
        """
        if matching.exempt(request):
            return
        # A copy: bindings may come and go while a policy is evaluated.
        for entry in list(self._lookup.all(VALIDATING_BINDINGS)):
            binding = entry.document()
            spec = binding.get("spec") or {}
            policy = self._lookup.cached(VALIDATING_POLICIES, "", spec.get("policyName", ""))
            if policy is not None:
                await self._apply(request, policy.document(), binding)

    async def _apply(self, request: Admission, policy: Document, binding: Document) -> None:
        spec, bound = policy.get("spec") or {}, binding.get("spec") or {}
        version = meant(spec, bound, request, self._lookup, self._registry)
        if version is None:
            return
        request = await views.in_version(request, version)
        seen = matching.variables(request, self._lookup, self._authorizer)
        ignore = spec.get("failurePolicy") == "Ignore"
        for given in parameters(self._lookup, self._registry, request, spec, bound):
            seen = {**seen, "params": given}
            try:
                if not await matching.by_conditions(spec.get("matchConditions") or (), seen):
                    continue
            except matching.ConditionError as error:
                if ignore:
                    continue
                self._act(request, policy, binding, str(error), "Invalid")
                continue
            for message, reason in await _evaluated(spec, seen, ignore=ignore):
                self._act(request, policy, binding, message, reason)

    def _act(self, request: Admission, policy: Document, binding: Document, message: str, reason: str) -> None:
        names = policy["metadata"]["name"], binding["metadata"]["name"]
        text = f"ValidatingAdmissionPolicy '{names[0]}' with binding '{names[1]}' denied request: {message}"
        actions = (binding.get("spec") or {}).get("validationActions") or ()
        if "Warn" in actions:
            request.warnings.append(text.replace("denied request", "would deny request", 1))
        if "Deny" in actions:
            resource = request.resource
            where = f'{resource.qualified} "{request.name}" is forbidden: ' if reason != "Invalid" else ""
            where = where or f'{resource.qualified} "{request.name}" is invalid: '
            error = StatusError(_CODES.get(reason, 422), reason, where + text)
            error.causes = (Cause("", message, reason),)
            raise error


def meant(
    spec: Mapping[str, Any], bound: Mapping[str, Any], request: Admission, lookup: Lookup, registry: Registry
) -> Resource | None:
    """The version in which a policy reads a write; None when it or its binding is not about the write."""
    if _matched(bound.get("matchResources") or {}, request, lookup, registry) is None:
        return None
    return _matched(spec.get("matchConstraints") or {}, request, lookup, registry)


def _matched(match: Mapping[str, Any], request: Admission, lookup: Lookup, registry: Registry) -> Resource | None:
    rules, policy = match.get("resourceRules"), match.get("matchPolicy")
    version = matching.by_rule(rules, policy, request, registry) if rules else request.resource
    if version is None or matching.by_rule(match.get("excludeResourceRules") or (), policy, request, registry):
        return None
    return version if matching.by_labels(match, request, lookup) else None


def parameters(
    lookup: Lookup, registry: Registry, request: Admission, spec: Mapping[str, Any], bound: Mapping[str, Any]
) -> Iterable[Document | None]:
    """The objects that a binding gives the policy; a policy is evaluated for each.

    Raises:
        StatusError: 403 when there is none and the binding wants one.
    """
    kind, reference = spec.get("paramKind"), bound.get("paramRef")
    if not kind or not reference:
        return [None]
    resource = registry.by_kind(kind.get("apiVersion", ""), kind.get("kind", ""))
    found: list[Document | None] = []
    if resource is not None:
        namespace = (reference.get("namespace") or request.namespace) if resource.namespaced else ""
        if reference.get("name"):
            entry = lookup.cached(resource, namespace, reference["name"])
            found = [entry.document()] if entry is not None else []
        else:
            chosen = selectors.from_label_selector(reference.get("selector")) or selectors.EVERYTHING
            found = [e.document() for e in lookup.all(resource, namespace) if chosen.matches(e.labels)]
    if not found and reference.get("parameterNotFoundAction") == "Deny":
        message = "no params found for policy binding with `Deny` parameterNotFoundAction"
        raise StatusError(403, Reason.FORBIDDEN, message)
    return found


def with_variables(spec: Mapping[str, Any], seen: Document) -> Document:
    """What expressions read, with the policy's own variables, which are worked out when they are read."""
    named: Document = {}
    seen = {**seen, "variables": named}
    for variable in spec.get("variables") or ():
        named[variable["name"]] = _lazy(variable["expression"], seen)
    return seen


async def _evaluated(spec: Mapping[str, Any], seen: Document, *, ignore: bool) -> list[tuple[str, str]]:
    try:
        return await asking.evaluated(seen, lambda limit: _broken(spec, seen, limit, ignore=ignore))
    except BudgetError as error:
        return [] if ignore else [(str(error), "Invalid")]


def _broken(spec: Mapping[str, Any], seen: Document, limit: int, *, ignore: bool) -> list[tuple[str, str]]:
    """The messages and reasons of the rules that do not hold."""
    budget, found = Budget(limit), []
    seen = with_variables(spec, seen)
    for validation in spec.get("validations") or ():
        text = validation["expression"]
        reason = validation.get("reason") or "Invalid"
        try:
            if expressions.compiled(text, "bool").evaluate(seen, budget):
                continue
            found.append((_message(validation, seen, budget), reason))
        except (CompileError, EvaluationError) as error:
            if not ignore:
                found.append((f"expression '{text}' resulted in error: {error}", "Invalid"))
    return found


def _lazy(expression: str, seen: Document) -> Lazy:
    return Lazy(lambda budget: expressions.compiled(expression).evaluate(seen, budget))


def _message(validation: Mapping[str, str], seen: Document, budget: Budget) -> str:
    expression = validation.get("messageExpression")
    if expression:
        try:
            made = expressions.compiled(expression).evaluate(seen, budget)
        except (CompileError, EvaluationError):
            made = ""
        if isinstance(made, str) and made.strip() and "\n" not in made:
            return made
    return validation.get("message") or f"failed expression: {' '.join(validation['expression'].split())}"
