"""ValidatingAdmissionPolicies: CEL rules for writes, enabled by bindings."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

import msgspec

from kybern.api import selectors
from kybern.api.cel import Budget, BudgetError, CompileError, EvaluationError, Lazy
from kybern.api.errors import Cause, StatusError
from kybern.api.kind import Registry, Resource
from kybern.api.kinds.admissionregistration import VALIDATING_BINDINGS, VALIDATING_POLICIES
from kybern.api.validation.admission import expressions
from kybern.document import Document
from master import audit_annotations
from master.admission import skipped
from master.admission.attributes import AdmissionRequest
from master.admission.webhook import cel_authorizer, matching, versioned_attributes
from master.auth.authorizer import Authorizer
from master.storage.lookup import Lookup

_CODES = {"Unauthorized": 401, "Forbidden": 403, "Invalid": 422, "RequestEntityTooLarge": 413}
_VALIDATION_FAILURE = "validation.policy.admission.k8s.io/validation_failure"
_MAX_ANNOTATION_LENGTH = 10 * 1024


@dataclass(frozen=True, slots=True)
class _Failure:
    message: str
    reason: str = "Invalid"
    # The position in `spec.validations`.
    index: int = 0
    # An error that the failurePolicy passes over.
    ignored: bool = False


@dataclass(slots=True)
class _Result:
    """The outcome of evaluating a policy with one parameter object."""

    failures: list[_Failure] = field(default_factory=list)
    annotations: dict[str, str] = field(default_factory=dict)


class ConfigurationError(Exception):
    """A policy cannot be evaluated as it is bound. Such a write is denied, whatever the binding's actions."""


class _Enforcement:
    """Gathers the results of all bindings, so that one denial does not hide the others from the audit log."""

    def __init__(self, request: AdmissionRequest) -> None:
        self._request = request
        self._audited: list[Document] = []
        self._annotations: dict[str, set[str]] = {}
        self._denial: StatusError | None = None

    def add(self, policy: str, binding: str, actions: list[str], result: _Result) -> None:
        for key, value in result.annotations.items():
            self._annotations.setdefault(f"{policy}/{key}", set()).add(value)
        source = f"ValidatingAdmissionPolicy '{policy}' with binding '{binding}'"
        for failure in result.failures:
            if failure.ignored:
                # Not its message, which may quote the object.
                skipped.report(
                    VALIDATING_POLICIES, policy, f"The policy {policy}", "one of its expressions ends in an error"
                )
                continue
            if "Warn" in actions:
                self._request.warnings.append(f"Validation failed for {source}: {failure.message}")
            if "Audit" in actions:
                self._audited.append({
                    "message": failure.message, "policy": policy, "binding": binding,
                    "expressionIndex": failure.index, "validationActions": actions,
                })  # fmt: skip
            if "Deny" in actions and self._denial is None:
                self._denial = denial(self._request, source, failure.message, failure.reason)

    def finish(self) -> None:
        if self._audited:
            audit_annotations.add(_VALIDATION_FAILURE, msgspec.json.encode(self._audited).decode())
        for key, values in self._annotations.items():
            audit_annotations.add(key, ", ".join(sorted(values)), replace=False)
        if self._denial is not None:
            raise self._denial


def denial(request: AdmissionRequest, source: str, message: str, reason: str = "Invalid") -> StatusError:
    """The refusal of a write; `source` names the policy and its binding."""
    text = f"{source} denied request: {message}"
    subject = f'{request.resource.qualified} "{request.name}"'
    error = StatusError(_CODES.get(reason, 422), reason, f"{subject} is forbidden: {text}")
    # For a 422, kubectl prints the causes instead of the message.
    error.causes = (Cause("", text, reason),)
    return error


class ValidatingPolicyAdmission:
    """Evaluates the policies that bindings put in force for a write."""

    def __init__(self, lookup: Lookup, registry: Registry, authorizer: Authorizer) -> None:
        self._lookup = lookup
        self._authorizer = authorizer
        self._registry = registry

    async def admit(self, request: AdmissionRequest) -> None:
        """Deny, warn about or audit a write that breaks a rule, as each binding specifies.

        Raises:
            StatusError: with the rule's reason.
        """
        if matching.exempt(request):
            return
        # A copy: bindings may come and go while a policy is evaluated.
        bindings = list(self._lookup.complete(VALIDATING_BINDINGS))
        if not bindings:
            return
        self._lookup.complete(VALIDATING_POLICIES)
        enforcement = _Enforcement(request)
        for binding in bindings:
            binding_spec = binding.document().get("spec") or {}
            policy = self._lookup.cached(VALIDATING_POLICIES, "", binding_spec.get("policyName", ""))
            if policy is None:
                continue
            try:
                async for result in self._results(request, policy.document().get("spec") or {}, binding_spec):
                    enforcement.add(policy.name, binding.name, binding_spec.get("validationActions") or [], result)
            except ConfigurationError as error:
                enforcement.add(policy.name, binding.name, ["Deny"], _Result([_Failure(str(error))]))
        enforcement.finish()

    async def _results(
        self, request: AdmissionRequest, spec: Document, binding_spec: Document
    ) -> AsyncIterator[_Result]:
        version = matched_version(spec, binding_spec, request, self._lookup, self._registry)
        if version is None:
            return
        request = await versioned_attributes.in_version(request, version)
        activation = matching.variables(request, self._lookup, self._authorizer)
        for params in parameters(self._lookup, self._registry, request, spec, binding_spec):
            yield await _evaluated(spec, {**activation, "params": params})


def matched_version(
    spec: Mapping[str, Any],
    binding_spec: Mapping[str, Any],
    request: AdmissionRequest,
    lookup: Lookup,
    registry: Registry,
) -> Resource | None:
    """The version in which a policy sees a request; None if it or its binding does not match."""
    if _matched(binding_spec.get("matchResources") or {}, request, lookup, registry) is None:
        return None
    return _matched(spec.get("matchConstraints") or {}, request, lookup, registry)


def _matched(
    match: Mapping[str, Any], request: AdmissionRequest, lookup: Lookup, registry: Registry
) -> Resource | None:
    rules, policy = match.get("resourceRules"), match.get("matchPolicy")
    version = matching.by_rule(rules, policy, request, registry) if rules else request.resource
    if version is None or matching.by_rule(match.get("excludeResourceRules") or (), policy, request, registry):
        return None
    return version if matching.by_labels(match, request, lookup) else None


def parameters(
    lookup: Lookup,
    registry: Registry,
    request: AdmissionRequest,
    spec: Mapping[str, Any],
    binding_spec: Mapping[str, Any],
) -> Iterable[Document | None]:
    """The objects that a binding gives the policy; a policy is evaluated for each.

    Raises:
        ConfigurationError: when there is none and the binding wants one, or their kind is not served.
        StatusError: 500 when they cannot be read.
    """
    kind, reference = spec.get("paramKind"), binding_spec.get("paramRef")
    if not kind or not reference:
        return [None]
    resource = registry.by_kind(kind.get("apiVersion", ""), kind.get("kind", ""))
    params: list[Document | None] = []
    fails_closed = spec.get("failurePolicy") != "Ignore"
    if resource is None and fails_closed:
        named = f"{kind.get('apiVersion', '')}, Kind={kind.get('kind', '')}"
        message = f"failed to find resource referenced by paramKind: '{named}'"
        raise ConfigurationError(f"failed to configure policy: {message}")
    if resource is not None:
        namespace = (reference.get("namespace") or request.namespace) if resource.namespaced else ""
        if fails_closed:
            lookup.complete(resource, namespace)
        if reference.get("name"):
            entry = lookup.cached(resource, namespace, reference["name"])
            params = [entry.document()] if entry is not None else []
        else:
            selector = selectors.from_label_selector(reference.get("selector")) or selectors.EVERYTHING
            params = [e.document() for e in lookup.all(resource, namespace) if selector.matches(e.labels)]
    if not params and reference.get("parameterNotFoundAction") == "Deny" and fails_closed:
        message = "no params found for policy binding with `Deny` parameterNotFoundAction"
        raise ConfigurationError(f"failed to configure binding: {message}")
    return params


def with_variables(spec: Mapping[str, Any], activation: Document) -> Document:
    """Add the policy's own variables, which are computed on first use."""
    named: Document = {}
    activation = {**activation, "variables": named}
    for variable in spec.get("variables") or ():
        named[variable["name"]] = _lazy(variable["name"], variable["expression"], activation)
    return activation


async def _evaluated(spec: Mapping[str, Any], activation: Document) -> _Result:
    try:
        if not await matching.by_conditions(spec.get("matchConditions") or (), activation):
            return _Result()
        return await cel_authorizer.evaluated(
            activation, lambda limit: _evaluate(spec, with_variables(spec, activation), Budget(limit))
        )
    except (matching.ConditionError, BudgetError) as error:
        return _Result(_on_error(spec, str(error)))


def _evaluate(spec: Mapping[str, Any], activation: Document, budget: Budget) -> _Result:
    result = _Result()
    for index, validation in enumerate(spec.get("validations") or ()):
        text = validation["expression"]
        try:
            if expressions.compiled(text, "bool").evaluate(activation, budget) is not True:
                reason = validation.get("reason") or "Invalid"
                result.failures.append(_Failure(_message(validation, activation, budget), reason, index))
        except (CompileError, EvaluationError) as error:
            result.failures += _on_error(spec, f"expression '{text}' resulted in error: {error}", index)
    for annotation in spec.get("auditAnnotations") or ():
        text = annotation["valueExpression"]
        try:
            if value := _annotation_value(text, activation, budget):
                result.annotations[annotation["key"]] = value
        except (CompileError, EvaluationError) as error:
            result.failures += _on_error(spec, f"expression '{text}' resulted in error: {error}")
    return result


def _annotation_value(expression: str, activation: Document, budget: Budget) -> str:
    value = expressions.compiled(expression).evaluate(activation, budget)
    if not isinstance(value, str | None):
        raise EvaluationError("the value of an audit annotation must be a string or null")
    return (value or "").strip()[:_MAX_ANNOTATION_LENGTH]


def _on_error(spec: Mapping[str, Any], message: str, index: int = 0) -> list[_Failure]:
    return [_Failure(message, index=index, ignored=spec.get("failurePolicy") == "Ignore")]


def _lazy(name: str, expression: str, activation: Document) -> Lazy:
    def evaluate(budget: Budget) -> Any:
        try:
            return expressions.compiled(expression).evaluate(activation, budget)
        except EvaluationError as error:
            raise EvaluationError(f'composited variable "{name}" fails to evaluate: {error}') from None

    return Lazy(evaluate)


def _message(validation: Mapping[str, str], activation: Document, budget: Budget) -> str:
    expression = validation.get("messageExpression")
    if expression:
        try:
            message = expressions.compiled(expression).evaluate(activation, budget)
        except (CompileError, EvaluationError):
            message = ""
        if isinstance(message, str) and message.strip() and "\n" not in message:
            return message
    return validation.get("message") or f"failed expression: {' '.join(validation['expression'].split())}"
