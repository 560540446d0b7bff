"""Matches requests to webhooks and policies by rules, label selectors and conditions."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from kybern.api import resources, selectors
from kybern.api.cel import Budget, BudgetError, CompileError, EvaluationError
from kybern.api.kind import Registry, Resource
from kybern.api.kinds import admissionregistration
from kybern.api.validation.admission import expressions
from kybern.document import Document
from master.admission import heartbeats
from master.admission.attributes import AdmissionRequest, Operation
from master.admission.webhook import cel_authorizer
from master.admission.webhook.cel_authorizer import CachingAuthorizer
from master.auth.authorizer import Authorizer
from master.interface import DeleteOptions
from master.storage.lookup import Lookup

# A webhook or policy that could deny these could prevent its own removal.
_EXEMPT_RESOURCES = frozenset(r.qualified for r in admissionregistration.SERVED)
_OPERATIONS = {
    Operation.CREATE: "CREATE",
    Operation.UPDATE: "UPDATE",
    Operation.DELETE: "DELETE",
    Operation.CONNECT: "CONNECT",
}


def operation(request: AdmissionRequest) -> str:
    """The write as rules name it."""
    return _OPERATIONS[request.verb]


def exempt(request: AdmissionRequest) -> bool:
    """Whether nobody is asked about a write."""
    return request.consulted or request.resource.qualified in _EXEMPT_RESOURCES or heartbeats.is_vital(request)


def by_rule(
    rules: Iterable[Mapping[str, Any]], policy: str | None, request: AdmissionRequest, registry: Registry
) -> Resource | None:
    """The version in which the rules match a request; None if they do not match.

    That is the client's own if a rule names it. Unless the match policy is `Exact`, any other version of the same
    objects will do, so that nobody gets past a rule by choosing a version.
    """
    matching_rules = [rule for rule in rules if _matches_rule(rule, request)]
    if not matching_rules:
        return None
    requested = request.requested or request.resource
    if any(_matches_group_version(rule, requested) for rule in matching_rules):
        return requested
    if policy == "Exact":
        return None
    others = (r for r in registry if r.plural == requested.plural and _stored(r) == _stored(requested))
    return next((r for r in others if any(_matches_group_version(rule, r) for rule in matching_rules)), None)


def _stored(resource: Resource) -> str:
    return (resource if resource.conversion is None else resource.conversion.stored).qualified


def _matches_group_version(rule: Mapping[str, Any], resource: Resource) -> bool:
    groups, versions = rule.get("apiGroups") or (), rule.get("apiVersions") or ()
    return _listed(groups, resource.group) and _listed(versions, resource.version)


def _matches_rule(rule: Mapping[str, Any], request: AdmissionRequest) -> bool:
    """Whether all but group and version fit."""
    scope = rule.get("scope", "*")
    if scope != "*" and (scope == "Namespaced") != request.resource.namespaced:
        return False
    names = rule.get("resourceNames") or ()
    return (
        _listed(rule.get("operations") or (), operation(request))
        and any(_matches_resource(r, request) for r in rule.get("resources") or ())
        and (not names or request.name in names)
    )


def _listed(values: Iterable[str], value: str) -> bool:
    return any(v in ("*", value) for v in values)


def _matches_resource(pattern: str, request: AdmissionRequest) -> bool:
    """`pods`, `pods/status`, `pods/*`, `*/status`, `*` for all but subresources, `*/*` for everything."""
    plural, slash, subresource = pattern.partition("/")
    if plural not in ("*", request.resource.plural):
        return False
    if not slash:
        return not request.subresource
    return subresource in ("*", request.subresource)


def by_labels(config: Mapping[str, Any], request: AdmissionRequest, lookup: Lookup) -> bool:
    """Whether the selectors match the request's namespace, and its old or new object."""
    selector = selectors.from_label_selector(config.get("namespaceSelector"))
    if selector is not None and not selector.empty:
        labels = _namespace_labels(request, lookup)
        if labels is not None and not selector.matches(labels):
            return False
    selector = selectors.from_label_selector(config.get("objectSelector"))
    if selector is None or selector.empty:
        return True
    states = (d for d in (request.document, request.old) if d is not None)
    return any(selector.matches((d.get("metadata") or {}).get("labels") or {}) for d in states)


def _namespace_labels(request: AdmissionRequest, lookup: Lookup) -> Mapping[str, str] | None:
    """None for cluster-scoped objects, which always match."""
    if request.resource == resources.NAMESPACES:
        return ((request.document or request.old or {}).get("metadata") or {}).get("labels") or {}
    if not request.namespace:
        return None
    namespace = lookup.cached(resources.NAMESPACES, "", request.namespace)
    return namespace.labels if namespace is not None else {}


def request_document(request: AdmissionRequest, uid: str = "") -> Document:
    """The write as webhooks and expressions see it, without the objects.

    What is empty is left out, as Kubernetes does: kopf takes `subResource: ""` for a subresource.
    """
    both = request.resource, request.requested or request.resource
    kind, requested_kind = (dict(zip(("group", "version", "kind"), request.kind(r), strict=True)) for r in both)
    named, requested = ({"group": r.group, "version": r.version, "resource": r.plural} for r in both)
    user = request.user
    extra = {key: list(values) for key, values in user.extra}
    user_info = {"username": user.name, "uid": user.uid, "groups": list(user.groups), "extra": extra}
    optional = {
        "subResource": request.subresource,
        "requestSubResource": request.subresource,
        "name": request.name,
        "namespace": request.name if request.resource == resources.NAMESPACES else request.namespace,
        "options": _options(request),
    }
    return {
        "uid": uid,
        "kind": kind,
        "resource": named,
        "requestKind": requested_kind,
        "requestResource": requested,
        **{key: value for key, value in optional.items() if value},
        "operation": operation(request),
        "userInfo": {key: value for key, value in user_info.items() if value},
        "dryRun": request.dry_run,
    }


def _options(request: AdmissionRequest) -> Document | None:
    """The CreateOptions, UpdateOptions or DeleteOptions of a write."""
    options = request.options
    if request.verb is Operation.CONNECT:
        return None
    fields: Document = {"dryRun": ["All"] if request.dry_run else None}
    if isinstance(options, DeleteOptions):
        named = {"uid": options.uid, "resourceVersion": options.resource_version}
        fields["preconditions"] = {key: value for key, value in named.items() if value} or None
        fields |= {"gracePeriodSeconds": options.grace_seconds, "propagationPolicy": options.propagation}
    elif options is not None:
        fields |= {"fieldManager": options.field_manager, "fieldValidation": options.field_validation}
    given = {key: value for key, value in fields.items() if value not in (None, "")}
    return {"apiVersion": "meta.k8s.io/v1", "kind": f"{request.verb.capitalize()}Options", **given}


def variables(request: AdmissionRequest, lookup: Lookup, authorizer: Authorizer) -> Document:
    """The variables for expressions. Use `cel_authorizer.evaluated`, since they may call the authorizer."""
    cache = CachingAuthorizer(authorizer, request)
    namespace = lookup.cached(resources.NAMESPACES, "", request.namespace) if request.namespace else None
    return {
        "object": request.document,
        "oldObject": request.old,
        "request": request_document(request),
        "namespaceObject": namespace.document() if namespace is not None else None,
        "params": None,
        "variables": {},
        "authorizer": cache.variable(),
        "answers": cache,
    }


class ConditionError(Exception):
    """A match condition cannot be decided."""


async def by_conditions(conditions: Iterable[Mapping[str, str]], activation: Document) -> bool:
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
                if not expressions.compiled(condition["expression"], "bool").evaluate(activation, budget):
                    return False, ""
            except (CompileError, EvaluationError) as error:
                failure = failure or f"expression '{condition['expression']}' resulted in error: {error}"
        return True, failure

    try:
        holds, failure = await cel_authorizer.evaluated(activation, decide)
    except BudgetError as error:
        raise ConditionError(str(error)) from None
    if failure:
        raise ConditionError(failure)
    return holds
