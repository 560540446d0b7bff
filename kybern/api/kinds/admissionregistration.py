"""The group `admissionregistration.k8s.io`: admission webhooks and policies."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from kybern.api.kind import STATUS, Kind, Resource
from kybern.api.kinds.validators import configuration
from kybern.api.kinds.validators import status as statuses
from kybern.api.printers.base import AGE, NAME, UNSET, Cell, Column, number, table
from kybern.document import Document


def _default_webhooks(document: Document) -> None:
    for webhook in document.get("webhooks") or ():
        webhook.setdefault("failurePolicy", "Fail")
        webhook.setdefault("matchPolicy", "Equivalent")
        webhook.setdefault("timeoutSeconds", 10)
        for field in ("namespaceSelector", "objectSelector"):
            webhook.setdefault(field, {})
        if document.get("kind") == "MutatingWebhookConfiguration":
            webhook.setdefault("reinvocationPolicy", "Never")
        for rule in webhook.get("rules") or ():
            rule.setdefault("scope", "*")
        service = (webhook.get("clientConfig") or {}).get("service")
        if service:
            service.setdefault("port", 443)


def _webhooks(kind: str, plural: str) -> Resource:
    return Resource(
        "admissionregistration.k8s.io", "v1", kind, plural, namespaced=False, categories=("api-extensions",),
        has_generation=True,
        definition=Kind(
            default=_default_webhooks, validate=configuration.webhooks,
            printer=table((NAME, number("Webhooks"), AGE), lambda obj, _: (len(obj.get("webhooks") or ()),)),
        ),
    )  # fmt: skip


MUTATING_WEBHOOKS = _webhooks("MutatingWebhookConfiguration", "mutatingwebhookconfigurations")
VALIDATING_WEBHOOKS = _webhooks("ValidatingWebhookConfiguration", "validatingwebhookconfigurations")


def _default_policy(document: Document) -> None:
    spec = document.setdefault("spec", {})
    spec.setdefault("failurePolicy", "Fail")
    _default_match(spec.get("matchConstraints"))


def _default_match(match: Document | None) -> None:
    if match is None:
        return
    match.setdefault("matchPolicy", "Equivalent")
    for field in ("namespaceSelector", "objectSelector"):
        match.setdefault(field, {})
    for field in ("resourceRules", "excludeResourceRules"):
        for rule in match.get(field) or ():
            rule.setdefault("scope", "*")


def _default_binding(document: Document) -> None:
    _default_match((document.get("spec") or {}).get("matchResources"))


def _kind_of(parameters: Mapping[str, Any] | None) -> str:
    return f"{parameters.get('apiVersion', '')}/{parameters.get('kind', '')}" if parameters else UNSET


def _policy_row(obj: Mapping[str, Any], _: datetime) -> tuple[Cell, ...]:
    spec = obj.get("spec") or {}
    return len(spec.get("validations") or spec.get("mutations") or ()), _kind_of(spec.get("paramKind"))


def _binding_row(obj: Mapping[str, Any], _: datetime) -> tuple[Cell, ...]:
    spec = obj.get("spec") or {}
    reference = spec.get("paramRef")
    name = "*" if reference and not reference.get("name") else (reference or {}).get("name", "")
    parameters = f"{reference.get('namespace') or '*'}/{name}" if reference else UNSET
    return spec.get("policyName", ""), parameters


def _policy(kind: str, plural: str, entries_field: str, *, status: bool) -> Resource:
    return Resource(
        "admissionregistration.k8s.io", "v1", kind, plural, namespaced=False, categories=("api-extensions",),
        has_generation=True, status_isolated=status, subresources=(STATUS,) if status else (),
        definition=Kind(
            default=_default_policy, validate=configuration.policy, status_metadata=(),
            validate_status=statuses.admission_policy,
            printer=table((NAME, number(entries_field), Column("ParamKind"), AGE), _policy_row),
        ),
    )  # fmt: skip


def _policy_binding(kind: str, plural: str) -> Resource:
    return Resource(
        "admissionregistration.k8s.io", "v1", kind, plural, namespaced=False, categories=("api-extensions",),
        has_generation=True,
        definition=Kind(
            default=_default_binding, validate=configuration.binding,
            printer=table((NAME, Column("PolicyName"), Column("ParamRef"), AGE), _binding_row),
        ),
    )  # fmt: skip


VALIDATING_POLICIES = _policy(
    "ValidatingAdmissionPolicy", "validatingadmissionpolicies", "Validations", status=True
)  # fmt: skip
VALIDATING_BINDINGS = _policy_binding("ValidatingAdmissionPolicyBinding", "validatingadmissionpolicybindings")
MUTATING_POLICIES = _policy("MutatingAdmissionPolicy", "mutatingadmissionpolicies", "Mutations", status=False)
MUTATING_BINDINGS = _policy_binding("MutatingAdmissionPolicyBinding", "mutatingadmissionpolicybindings")

SERVED: tuple[Resource, ...] = (
    MUTATING_BINDINGS, MUTATING_POLICIES, MUTATING_WEBHOOKS, VALIDATING_BINDINGS, VALIDATING_POLICIES,
    VALIDATING_WEBHOOKS,
)  # fmt: skip
