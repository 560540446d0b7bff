"""ValidatingAdmissionPolicies: CEL rules for writes, enabled by bindings."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

import msgspec

from kybern.api import selectors
from kybern.api.cel import Budget, BudgetError, CompileError, EvaluationError, Lazy
from kybern.api.errors import Cause, Reason, StatusError
from kybern.api.kinds.admission import VALIDATING_BINDINGS, VALIDATING_POLICIES
from kybern.api.kinds.kind import Registry, Resource
from kybern.api.validation import expressions
from master import audit_annotations
from master.admission import asking, matching, views
from master.admission.request import Admission
from master.auth.authorizer import Authorizer
from master.storage.lookup import Lookup

Document = dict[str, Any]

_CODES = {"Unauthorized": 401, "Forbidden": 403, "Invalid": 422, "RequestEntityTooLarge": 413}
_VALIDATION_FAILURE = "validation.policy.admission.k8s.io/validation_failure"
_MAX_ANNOTATION_LENGTH = 10 * 1024


@dataclass(frozen=True, slots=True)
class _Failure:
    message: str
    reason: str = "Invalid"
    # The position in `spec.validations`.
    index: int = 0


@dataclass(slots=True)
class _Result:
    """The outcome of evaluating a policy with one parameter object."""

    failures: list[_Failure] = field(default_factory=list)
    annotations: dict[str, str] = field(default_factory=dict)


class _Enforcement:
    """Gathers the results of all bindings, so that one denial does not hide the others from the audit log."""

    def __init__(self, request: Admission) -> None:
        self._request = request
        self._audited: list[Document] = []
        self._annotations: dict[str, set[str]] = {}
        self._denial: StatusError | None = None

    def add(self, policy: str, binding: str, actions: list[str], result: _Result) -> None:
        for key, value in result.annotations.items():
            self._annotations.setdefault(f"{policy}/{key}", set()).add(value)
        source = f"ValidatingAdmissionPolicy '{policy}' with binding '{binding}'"
        for failure in result.failures:
            if "Warn" in actions:
                self._request.warnings.append(f"Validation failed for {source}: {failure.message}")
            if "Audit" in actions:
                self._audited.append({
                    "message": failure.message, "policy": policy, "binding": binding,
                    "expressionIndex": failure.index, "validationActions": actions,
                })  # fmt: skip
            if "Deny" in actions and self._denial is None:
                self._denial = _denial(self._request, source, failure)

    def finish(self) -> None:
        if self._audited:
            audit_annotations.add(_VALIDATION_FAILURE, msgspec.json.encode(self._audited).decode())
        for key, values in self._annotations.items():
            audit_annotations.add(key, ", ".join(sorted(values)), replace=False)
        if self._denial is not None:
            raise self._denial


def _denial(request: Admission, source: str, failure: _Failure) -> StatusError:
    verdict = "invalid" if failure.reason == "Invalid" else "forbidden"
    text = f"{source} denied request: {failure.message}"
    subject = f'{request.resource.qualified} "{request.name}"'
    error = StatusError(_CODES.get(failure.reason, 422), failure.reason, f"{subject} is {verdict}: {text}")
    # For a 422, kubectl prints the causes instead of the message.
    error.causes = (Cause("", text, failure.reason),)
    return error


class Policies:
    """Evaluates the policies that bindings put in force for a write."""

    def __init__(self, lookup: Lookup, registry: Registry, authorizer: Authorizer) -> None:
        self._lookup = lookup
        self._authorizer = authorizer
        self._registry = registry

    async def admit(self, request: Admission) -> None:
        """Deny, warn about or audit a write that breaks a rule, as each binding specifies.

        Raises:
            StatusError: with the rule's reason.
        """
        # A copy: bindings may come and go while a policy is evaluated.
        bindings = list(self._lookup.all(VALIDATING_BINDINGS))
        if not bindings or matching.exempt(request):
            return
        enforcement = _Enforcement(request)
        for binding in bindings:
            bound = binding.document().get("spec") or {}
            policy = self._lookup.cached(VALIDATING_POLICIES, "", bound.get("policyName", ""))
            if policy is not None:
                async for result in self._results(request, policy.document().get("spec") or {}, bound):
                    enforcement.add(policy.name, binding.name, bound.get("validationActions") or [], result)
        enforcement.finish()

    async def _results(self, request: Admission, spec: Document, bound: Document) -> AsyncIterator[_Result]:
        version = meant(spec, bound, request, self._lookup, self._registry)
        if version is None:
            return
        request = await views.in_version(request, version)
        seen = matching.variables(request, self._lookup, self._authorizer)
        for given in parameters(self._lookup, self._registry, request, spec, bound):
            yield await _evaluated(spec, {**seen, "params": given})


def meant(
    spec: Mapping[str, Any], bound: Mapping[str, Any], request: Admission, lookup: Lookup, registry: Registry
) -> Resource | None:
    """The version in which a policy sees a request; None if it or its binding does not match."""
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
    if not found and reference.get("parameterNotFoundAction") == "Deny" and spec.get("failurePolicy") != "Ignore":
        message = "no params found for policy binding with `Deny` parameterNotFoundAction"
        raise StatusError(403, Reason.FORBIDDEN, message)
    return found


def with_variables(spec: Mapping[str, Any], seen: Document) -> Document:
    """Add the policy's own variables, which are computed on first use."""
    named: Document = {}
    seen = {**seen, "variables": named}
    for variable in spec.get("variables") or ():
        named[variable["name"]] = _lazy(variable["expression"], seen)
    return seen


async def _evaluated(spec: Mapping[str, Any], seen: Document) -> _Result:
    try:
        if not await matching.by_conditions(spec.get("matchConditions") or (), seen):
            return _Result()
        return await asking.evaluated(seen, lambda limit: _evaluate(spec, with_variables(spec, seen), Budget(limit)))
    except (matching.ConditionError, BudgetError) as error:
        return _Result(_on_error(spec, str(error)))


def _evaluate(spec: Mapping[str, Any], seen: Document, budget: Budget) -> _Result:
    result = _Result()
    for index, validation in enumerate(spec.get("validations") or ()):
        text = validation["expression"]
        try:
            if expressions.compiled(text, "bool").evaluate(seen, budget) is not True:
                reason = validation.get("reason") or "Invalid"
                result.failures.append(_Failure(_message(validation, seen, budget), reason, index))
        except (CompileError, EvaluationError) as error:
            result.failures += _on_error(spec, f"expression '{text}' resulted in error: {error}", index)
    for annotation in spec.get("auditAnnotations") or ():
        text = annotation["valueExpression"]
        try:
            if value := _annotation_value(text, seen, budget):
                result.annotations[annotation["key"]] = value
        except (CompileError, EvaluationError) as error:
            result.failures += _on_error(spec, f"expression '{text}' resulted in error: {error}")
    return result


def _annotation_value(expression: str, seen: Document, budget: Budget) -> str:
    value = expressions.compiled(expression).evaluate(seen, budget)
    if not isinstance(value, str | None):
        raise EvaluationError("the value of an audit annotation must be a string or null")
    return (value or "").strip()[:_MAX_ANNOTATION_LENGTH]


def _on_error(spec: Mapping[str, Any], message: str, index: int = 0) -> list[_Failure]:
    return [] if spec.get("failurePolicy") == "Ignore" else [_Failure(message, index=index)]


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
