"""Rules for admission webhooks and policies."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any
from urllib.parse import urlsplit

from kybern.api.field_errors import Causes, duplicate, forbidden, in_range, invalid, not_supported, one_of, required
from kybern.api.syntax import names
from kybern.api.validation import selectors
from kybern.api.validation.admission import expressions

_FAILURE = frozenset({"Fail", "Ignore"})
_MATCH = frozenset({"Exact", "Equivalent"})
_SIDE_EFFECTS = frozenset({"None", "NoneOnDryRun"})
_REINVOCATION = frozenset({"Never", "IfNeeded"})
_OPERATIONS = frozenset({"*", "CREATE", "UPDATE", "DELETE", "CONNECT"})
_SCOPES = frozenset({"*", "Cluster", "Namespaced"})
_REVIEWS = frozenset({"v1", "v1beta1"})
_ACTIONS = frozenset({"Deny", "Warn", "Audit"})
_MAX_MATCH_CONDITIONS = 64
# Where each type of patch has its expression.
_MUTATIONS = {"ApplyConfiguration": "applyConfiguration", "JSONPatch": "jsonPatch"}


def webhooks(document: Mapping[str, Any], out: Causes) -> None:
    """Validate the webhooks of a configuration."""
    seen: set[str] = set()
    for index, webhook in enumerate(document.get("webhooks") or ()):
        path, name = f"webhooks[{index}]", webhook.get("name") or ""
        if name.count(".") < 2:
            out.append(
                invalid(f"{path}.name", name, "should be a domain with at least three segments separated by dots")
            )
        out += [invalid(f"{path}.name", name, w) for w in names.subdomain(name)]
        if name in seen:
            out.append(duplicate(f"{path}.name", name))
        seen.add(name)
        _webhook(webhook, path, out)


def _webhook(webhook: Mapping[str, Any], path: str, out: Causes) -> None:
    one_of(f"{path}.failurePolicy", webhook.get("failurePolicy"), _FAILURE, out)
    one_of(f"{path}.matchPolicy", webhook.get("matchPolicy"), _MATCH, out)
    one_of(f"{path}.sideEffects", webhook.get("sideEffects"), _SIDE_EFFECTS, out)
    one_of(f"{path}.reinvocationPolicy", webhook.get("reinvocationPolicy"), _REINVOCATION, out, needed=False)
    in_range(f"{path}.timeoutSeconds", webhook.get("timeoutSeconds", 10), 1, 30, out)
    versions = webhook.get("admissionReviewVersions") or ()
    if not versions:
        out.append(required(f"{path}.admissionReviewVersions", "must specify one of v1, v1beta1"))
    elif not _REVIEWS & set(versions):
        detail = "must include at least one of v1, v1beta1"
        out.append(invalid(f"{path}.admissionReviewVersions", list(versions), detail))
    for field in ("namespaceSelector", "objectSelector"):
        selectors.validate(webhook.get(field), f"{path}.{field}", out)
    _rules(webhook.get("rules") or (), f"{path}.rules", out)
    validate_client(webhook.get("clientConfig") or {}, f"{path}.clientConfig", out)
    _conditions(webhook.get("matchConditions") or (), f"{path}.matchConditions", out)


def validate_client(client: Mapping[str, Any], path: str, out: Causes) -> None:
    """Validate how a webhook is reached: by URL or by Service."""
    url, service = client.get("url"), client.get("service")
    if (url is None) == (service is None):
        out.append(required(path, "exactly one of url or service is required"))
    elif service is not None:
        out += [required(f"{path}.service.{f}") for f in ("namespace", "name") if not service.get(f)]
        in_range(f"{path}.service.port", service.get("port", 443), 1, 65535, out)
    elif url is not None:
        parts = urlsplit(url)
        if parts.scheme != "https":
            out.append(invalid(f"{path}.url", url, "'https' is the only allowed URL scheme"))
        if not parts.hostname:
            out.append(invalid(f"{path}.url", url, "host must be specified"))
        if parts.username or parts.query or parts.fragment:
            out.append(invalid(f"{path}.url", url, "user information, query and fragment are not permitted"))


def _rules(rules: Any, path: str, out: Causes) -> None:
    for index, rule in enumerate(rules):
        at = f"{path}[{index}]"
        for field in ("apiGroups", "apiVersions", "resources", "operations"):
            values = rule.get(field) or ()
            if not values:
                out.append(required(f"{at}.{field}"))
            elif "*" in values and len(values) > 1 and field != "resources":
                detail = "if '*' is present, must not specify other " + field
                out.append(invalid(f"{at}.{field}", list(values), detail))
        out += [
            not_supported(f"{at}.operations", o, _OPERATIONS)
            for o in rule.get("operations") or ()
            if o not in _OPERATIONS
        ]
        one_of(f"{at}.scope", rule.get("scope"), _SCOPES, out)


def _conditions(conditions: Any, path: str, out: Causes) -> None:
    if len(conditions) > _MAX_MATCH_CONDITIONS:
        out.append(forbidden(path, f"may have at most {_MAX_MATCH_CONDITIONS} items"))
    seen: set[str] = set()
    for index, condition in enumerate(conditions):
        out += [required(f"{path}[{index}].{f}") for f in ("name", "expression") if not condition.get(f)]
        if condition.get("expression"):
            expressions.validate(condition["expression"], f"{path}[{index}].expression", out, "bool")
        if condition.get("name") in seen:
            out.append(duplicate(f"{path}[{index}].name", condition["name"]))
        seen.add(condition.get("name", ""))


def policy(document: Mapping[str, Any], out: Causes) -> None:
    """Validate an admission policy."""
    spec = document.get("spec") or {}
    one_of("spec.failurePolicy", spec.get("failurePolicy"), _FAILURE, out)
    match = spec.get("matchConstraints")
    if not match:
        out.append(required("spec.matchConstraints"))
    else:
        _match(match, "spec.matchConstraints", out)
        if not match.get("resourceRules"):
            out.append(required("spec.matchConstraints.resourceRules"))
    _conditions(spec.get("matchConditions") or (), "spec.matchConditions", out)
    for index, variable in enumerate(spec.get("variables") or ()):
        expressions.validate(variable.get("expression") or "", f"spec.variables[{index}].expression", out)
    if document.get("kind") == "MutatingAdmissionPolicy":
        if not spec.get("mutations"):
            out.append(required("spec.mutations", "mutations must contain at least one item"))
        one_of("spec.reinvocationPolicy", spec.get("reinvocationPolicy"), _REINVOCATION, out, needed=False)
        for index, mutation in enumerate(spec.get("mutations") or ()):
            _mutation(mutation, f"spec.mutations[{index}]", out)
        return
    if not spec.get("validations") and not spec.get("auditAnnotations"):
        out.append(required("spec.validations", "validations or auditAnnotations must contain at least one item"))
    for index, validation in enumerate(spec.get("validations") or ()):
        _validation(validation, f"spec.validations[{index}]", out)
    for index, annotation in enumerate(spec.get("auditAnnotations") or ()):
        at = f"spec.auditAnnotations[{index}].valueExpression"
        expressions.validate(annotation.get("valueExpression") or "", at, out)


def _validation(validation: Mapping[str, Any], path: str, out: Causes) -> None:
    if (validation.get("expression") or "").strip():
        expressions.validate(validation["expression"], f"{path}.expression", out, "bool")
    else:
        out.append(required(f"{path}.expression", "expression is not specified"))
    if validation.get("messageExpression"):
        expressions.validate(validation["messageExpression"], f"{path}.messageExpression", out, "string")


def _mutation(mutation: Mapping[str, Any], path: str, out: Causes) -> None:
    kind = mutation.get("patchType")
    one_of(f"{path}.patchType", kind, frozenset(_MUTATIONS), out)
    for patch_type, field in _MUTATIONS.items():
        text = (mutation.get(field) or {}).get("expression") or ""
        if patch_type == kind and not text.strip():
            out.append(required(f"{path}.{field}.expression", "expression is not specified"))
        elif text.strip():
            expressions.validate(text, f"{path}.{field}.expression", out)
        elif patch_type != kind and mutation.get(field):
            out.append(forbidden(f"{path}.{field}", f"may not be specified when patchType is {kind}"))


def _match(match: Mapping[str, Any], path: str, out: Causes) -> None:
    for field in ("namespaceSelector", "objectSelector"):
        selectors.validate(match.get(field), f"{path}.{field}", out)
    for field in ("resourceRules", "excludeResourceRules"):
        _rules(match.get(field) or (), f"{path}.{field}", out)


def binding(document: Mapping[str, Any], out: Causes) -> None:
    """Validate the binding of an admission policy."""
    spec = document.get("spec") or {}
    if not spec.get("policyName"):
        out.append(required("spec.policyName"))
    reference = spec.get("paramRef")
    if reference is not None:
        if bool(reference.get("name")) == ("selector" in reference):
            out.append(forbidden("spec.paramRef.name", "name and selector are mutually exclusive, and one is required"))
        if not reference.get("parameterNotFoundAction"):
            out.append(required("spec.paramRef.parameterNotFoundAction"))
    if spec.get("matchResources"):
        _match(spec["matchResources"], "spec.matchResources", out)
    if document.get("kind") == "MutatingAdmissionPolicyBinding":
        return
    actions = spec.get("validationActions") or ()
    if not actions:
        out.append(required("spec.validationActions", "at least one validation action is required"))
    out += [not_supported("spec.validationActions", a, _ACTIONS) for a in actions if a not in _ACTIONS]
    if "Deny" in actions and "Warn" in actions:
        detail = "must not contain both Deny and Warn (repeating the same validation failure information)"
        out.append(invalid("spec.validationActions", list(actions), detail))
