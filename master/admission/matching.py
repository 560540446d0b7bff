"""Matches requests to webhooks and policies by rules, label selectors and conditions."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from kybern.api import resources, selectors
from kybern.api.cel import Budget, BudgetError, CompileError, EvaluationError
from kybern.api.kinds import admission
from kybern.api.kinds.kind import Registry, Resource
from kybern.api.validation import expressions
from master.admission import asking
from master.admission.asking import Answers
from master.admission.request import Admission, Verb
from master.auth.authorizer import Authorizer
from master.storage.lookup import Lookup

Document = dict[str, Any]

# A webhook or policy that could deny these could prevent its own removal.
_NEVER_ASKED = frozenset(r.qualified for r in admission.SERVED)
_OPERATIONS = {Verb.CREATE: "CREATE", Verb.UPDATE: "UPDATE", Verb.DELETE: "DELETE", Verb.CONNECT: "CONNECT"}


def operation(request: Admission) -> str:
    """The write as rules name it."""
    return _OPERATIONS[request.verb]


def exempt(request: Admission) -> bool:
    """Whether nobody is asked about a write."""
    return request.resource.qualified in _NEVER_ASKED


def by_rule(
    rules: Iterable[Mapping[str, Any]], policy: str | None, request: Admission, registry: Registry
) -> Resource | None:
    """The version in which the rules match a request; None if they do not match.

    That is the client's own if a rule names it. Unless the match policy is `Exact`, any other version of the same
    objects will do, so that nobody gets past a rule by choosing a version.
    """
    fitting = [rule for rule in rules if _rule(rule, request)]
    if not fitting:
        return None
    requested = request.requested or request.resource
    if any(_names(rule, requested) for rule in fitting):
        return requested
    if policy == "Exact":
        return None
    others = (r for r in registry if r.plural == requested.plural and _stored(r) == _stored(requested))
    return next((r for r in others if any(_names(rule, r) for rule in fitting)), None)


def _stored(resource: Resource) -> str:
    return (resource if resource.conversion is None else resource.conversion.stored).qualified


def _names(rule: Mapping[str, Any], resource: Resource) -> bool:
    groups, versions = rule.get("apiGroups") or (), rule.get("apiVersions") or ()
    return _listed(groups, resource.group) and _listed(versions, resource.version)


def _rule(rule: Mapping[str, Any], request: Admission) -> bool:
    """Whether all but group and version fit."""
    scope = rule.get("scope", "*")
    if scope != "*" and (scope == "Namespaced") != request.resource.namespaced:
        return False
    names = rule.get("resourceNames") or ()
    return (
        _listed(rule.get("operations") or (), operation(request))
        and any(_resource(r, request) for r in rule.get("resources") or ())
        and (not names or request.name in names)
    )


def _listed(values: Iterable[str], value: str) -> bool:
    return any(v in ("*", value) for v in values)


def _resource(pattern: str, request: Admission) -> bool:
    """`pods`, `pods/status`, `pods/*`, `*/status`, `*` for all but subresources, `*/*` for everything."""
    plural, slash, subresource = pattern.partition("/")
    if plural not in ("*", request.resource.plural):
        return False
    if not slash:
        return not request.subresource
    return subresource in ("*", request.subresource)


def by_labels(what: Mapping[str, Any], request: Admission, lookup: Lookup) -> bool:
    """Whether the selectors match the request's namespace, and its old or new object."""
    chosen = selectors.from_label_selector(what.get("namespaceSelector"))
    if chosen is not None and not chosen.empty:
        labels = _namespace_labels(request, lookup)
        if labels is not None and not chosen.matches(labels):
            return False
    chosen = selectors.from_label_selector(what.get("objectSelector"))
    if chosen is None or chosen.empty:
        return True
    states = (d for d in (request.document, request.old) if d is not None)
    return any(chosen.matches((d.get("metadata") or {}).get("labels") or {}) for d in states)


def _namespace_labels(request: Admission, lookup: Lookup) -> Mapping[str, str] | None:
    """None for cluster-scoped objects, which always match."""
    if request.resource == resources.NAMESPACES:
        return ((request.document or request.old or {}).get("metadata") or {}).get("labels") or {}
    if not request.namespace:
        return None
    found = lookup.cached(resources.NAMESPACES, "", request.namespace)
    return found.labels if found is not None else {}


def request_document(request: Admission, uid: str = "") -> Document:
    """The write as webhooks and expressions see it, without the objects.

    What is empty is left out, as Kubernetes does: kopf takes `subResource: ""` for a subresource.
    """
    both = request.resource, request.requested or request.resource
    kind, requested_kind = (dict(zip(("group", "version", "kind"), request.kind(r), strict=True)) for r in both)
    named, requested = ({"group": r.group, "version": r.version, "resource": r.plural} for r in both)
    user = request.user
    extra = {key: list(values) for key, values in user.extra}
    who = {"username": user.name, "uid": user.uid, "groups": list(user.groups), "extra": extra}
    maybe = {
        "subResource": request.subresource,
        "requestSubResource": request.subresource,
        "name": request.name,
        "namespace": request.namespace,
    }
    return {
        "uid": uid,
        "kind": kind,
        "resource": named,
        "requestKind": requested_kind,
        "requestResource": requested,
        **{key: value for key, value in maybe.items() if value},
        "operation": operation(request),
        "userInfo": {key: value for key, value in who.items() if value},
        "dryRun": request.dry_run,
    }


def variables(request: Admission, lookup: Lookup, authorizer: Authorizer) -> Document:
    """The variables for expressions. Use `asking.evaluated`, since they may call the authorizer."""
    answers = Answers(authorizer, request)
    namespace = lookup.cached(resources.NAMESPACES, "", request.namespace) if request.namespace else None
    return {
        "object": request.document,
        "oldObject": request.old,
        "request": request_document(request),
        "namespaceObject": namespace.document() if namespace is not None else None,
        "params": None,
        "variables": {},
        "authorizer": answers.variable(),
        "answers": answers,
    }


class ConditionError(Exception):
    """A match condition cannot be decided."""


async def by_conditions(conditions: Iterable[Mapping[str, str]], seen: Document) -> bool:
    """Whether all match conditions hold. A false condition takes precedence over an error.

    Raises:
        ConditionError: when one fails and none is false.
    """
    listed = list(conditions)
    if not listed:
        return True

    def decide(limit: int) -> tuple[bool, str]:
        budget, failure = Budget(limit), ""
        for condition in listed:
            try:
                if not expressions.compiled(condition["expression"], "bool").evaluate(seen, budget):
                    return False, ""
            except (CompileError, EvaluationError) as error:
                failure = failure or f"match condition {condition.get('name', '')}: {error}"
        return True, failure

    try:
        holds, failure = await asking.evaluated(seen, decide)
    except BudgetError as error:
        raise ConditionError(str(error)) from None
    if failure:
        raise ConditionError(failure)
    return holds
