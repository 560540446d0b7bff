"""Struct rules for admission webhooks and policies."""

from __future__ import annotations

from kybern.api.syntax import names
from kybern.api.validation import selectors
from kybern.api.validation.checks import (
    API_VERSION,
    QUALIFIED,
    SEGMENT,
    SUBDOMAIN,
    FieldRules,
    FixedFields,
    StructRules,
    among,
    matching,
    named,
    needs,
    not_empty,
    unique_names,
)

FIELDS: FieldRules = {
    "admissionregistration.v1.AuditAnnotation": {"key": named(lambda key: names.qualified(f"policy/{key}"))},
    "admissionregistration.v1.MatchCondition": {"name": QUALIFIED},
    "admissionregistration.v1.MatchResources": {"matchPolicy": among("Equivalent", "Exact")},
    "admissionregistration.v1.MutatingAdmissionPolicyBindingSpec": {"policyName": SUBDOMAIN},
    "admissionregistration.v1.MutatingWebhook": {"reinvocationPolicy": not_empty},
    "admissionregistration.v1.NamedRuleWithOperations": {
        "apiVersions": not_empty,
        "resources": not_empty,
        "resourceNames": SEGMENT,
    },
    "admissionregistration.v1.ParamKind": {
        "apiVersion": API_VERSION,
        "kind": named(lambda kind: names.label_1035(kind.lower())),
    },
    "admissionregistration.v1.ParamRef": {
        "name": SEGMENT,
        "selector": selectors.validate,
        "parameterNotFoundAction": among("Allow", "Deny"),
    },
    "admissionregistration.v1.RuleWithOperations": {"apiVersions": not_empty, "resources": not_empty},
    "admissionregistration.v1.ServiceReference": {"path": matching(r"(/.*)?", "must start with a '/'")},
    "admissionregistration.v1.ValidatingAdmissionPolicyBindingSpec": {"policyName": SUBDOMAIN},
    "admissionregistration.v1.Validation": {
        "reason": among("Forbidden", "Invalid", "RequestEntityTooLarge", "Unauthorized")
    },
    "admissionregistration.v1.Variable": {
        "name": matching(r"[A-Za-z_][A-Za-z0-9_]*", "must be a valid CEL identifier")
    },
}

WHOLE: StructRules = {
    "admissionregistration.v1.ParamKind": (needs("apiVersion", "kind"),),
    "admissionregistration.v1.ValidatingAdmissionPolicySpec": (unique_names("auditAnnotations", key="key"),),
}

FIXED: FixedFields = {}
