"""When webhooks and policies apply to a write, and what their failures lead to."""

from __future__ import annotations

import base64
from collections.abc import Mapping
from typing import Any

import pytest

from kybern.api import errors, resources
from kybern.api.errors import StatusError
from kybern.document import Document
from master.admission.attributes import AdmissionRequest, Operation
from master.admission.policy.mutating import MutatingPolicyAdmission
from master.admission.policy.validating import ValidatingPolicyAdmission
from master.admission.webhook import versioned_attributes
from master.admission.webhook.dispatcher import MutatingWebhookAdmission, ValidatingWebhookAdmission
from master.webhooks import Webhooks
from tests.unit.master.admission.rules import CONFIG_MAP, RULE
from tests.unit.master.lookups import ALICE, KINDS, check, denial, lookup_of, stored

REGISTRY = resources.built_in()
BROKEN = "object.missing == 1"
IGNORE = {"failurePolicy": "Ignore"}
MATCHING, OTHER = {"matchLabels": {"a": "b"}}, {"matchLabels": {"a": "c"}}


def conditions(*expressions: str) -> Document:
    return {"matchConditions": [{"name": "c", "expression": expression} for expression in expressions]}


async def webhook_denial(settings: Document, response: Document | StatusError, kind: str = "validating") -> str:
    async def post(_config: Mapping[str, Any], review: Document, _seconds: float) -> Document:
        if isinstance(response, StatusError):
            raise response
        return {"response": {"uid": review["request"]["uid"], **response}}

    webhooks = Webhooks()
    webhooks.post = post
    webhook = {"name": "w", "rules": [RULE], "admissionReviewVersions": ["v1"], "clientConfig": {"url": "https://w"}}
    namespace = stored(KINDS["namespaces"], "default")
    namespace[1]["metadata"]["labels"] = {"a": "b"}
    configuration = stored(KINDS[f"{kind}webhookconfigurations"], "c", webhooks=[{**webhook, **settings}])
    async with lookup_of(namespace, configuration) as (lookup, authorizer):
        admission = ValidatingWebhookAdmission if kind == "validating" else MutatingWebhookAdmission
        return await denial(admission(lookup, webhooks, authorizer, REGISTRY), "configmaps", CONFIG_MAP)


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({}, "denied the request"),
        ({"rules": [{**RULE, "scope": "Cluster"}]}, ""),
        ({"rules": [{**RULE, "resources": ["*/*"]}]}, "denied the request"),
        ({"rules": [{**RULE, "resources": ["configmaps/status"]}]}, ""),
        ({"rules": [{**RULE, "apiVersions": ["v2"]}]}, ""),
        ({"rules": [{**RULE, "apiVersions": ["v2"]}], "matchPolicy": "Exact"}, ""),
        ({"namespaceSelector": MATCHING}, "denied the request"),
        ({"namespaceSelector": OTHER}, ""),
        ({"objectSelector": MATCHING}, "denied the request"),
        ({"objectSelector": OTHER}, ""),
        (conditions("true"), "denied the request"),
        (conditions(BROKEN, "false"), ""),
        (conditions(BROKEN), "failed calling webhook"),
        (conditions(BROKEN) | IGNORE, ""),
    ],
)
async def test_which_writes_a_denying_webhook_matches(settings: Document, expected: str) -> None:
    check(await webhook_denial(settings, {"allowed": False}), expected)


@pytest.mark.parametrize(
    ("settings", "response", "expected"),
    [
        ({}, {"allowed": True}, ""),
        ({}, {"allowed": True, "uid": "other"}, "wrong uid"),
        ({}, {"allowed": "false"}, "wrong type"),
        ({}, {"allowed": True, "patch": base64.b64encode(b"{").decode()}, "cannot be applied"),
        ({}, errors.unavailable("down"), "down"),
        (IGNORE, errors.unavailable("down"), ""),
        (IGNORE, errors.too_many_requests("overloaded"), "overloaded"),
    ],
)
async def test_webhook_failure_policy(settings: Document, response: Document | StatusError, expected: str) -> None:
    check(await webhook_denial(settings, response, "mutating"), expected)


PARAMS = {"paramKind": {"apiVersion": "v1", "kind": "ConfigMap"}}
UNKNOWN_PARAMS = {"paramKind": {"apiVersion": "v1", "kind": "Unknown"}}
MISSING = {"paramRef": {"name": "none", "parameterNotFoundAction": "Deny"}}


@pytest.mark.parametrize(
    ("policy", "binding", "expected"),
    [
        ({}, {}, "failed expression: false"),
        ({}, {"policyName": "none"}, ""),
        ({}, {"matchResources": {"objectSelector": OTHER}}, ""),
        ({}, {"matchResources": {"namespaceSelector": OTHER}}, ""),
        ({}, {"matchResources": {"excludeResourceRules": [RULE]}}, ""),
        (conditions("false"), {}, ""),
        (conditions(BROKEN), {}, f"expression '{BROKEN}' resulted in error"),
        (conditions(BROKEN) | IGNORE, {}, ""),
        ({"validations": [{"expression": BROKEN}]}, {}, "resulted in error"),
        ({"validations": [{"expression": BROKEN}], **IGNORE}, {}, ""),
        ({"validations": [{"expression": "false", "messageExpression": BROKEN, "message": "plain"}]}, {}, "plain"),
        (
            {"variables": [{"name": "v", "expression": BROKEN}], "validations": [{"expression": "variables.v"}]},
            {},
            'variable "v" fails to evaluate',
        ),
        (PARAMS, {"paramRef": {"selector": {}}}, "failed expression: false"),
        (PARAMS, {"paramRef": {"selector": OTHER, "parameterNotFoundAction": "Allow"}}, ""),
        (PARAMS, MISSING, "'p' with binding 'b' denied request: failed to configure binding: no params found"),
        (PARAMS, MISSING | {"validationActions": ["Warn"]}, "no params found"),
        (PARAMS, {"paramRef": {"name": "params", "parameterNotFoundAction": "Deny"}}, "failed expression: false"),
        (
            PARAMS,
            {"paramRef": {"name": "params", "namespace": "other", "parameterNotFoundAction": "Deny"}},
            "no params",
        ),
        (PARAMS | IGNORE, MISSING, ""),
        (UNKNOWN_PARAMS, MISSING, "failed to find resource"),
        (UNKNOWN_PARAMS | IGNORE, MISSING, ""),
    ],
)
async def test_validating_policy(policy: Document, binding: Document, expected: str) -> None:
    policy = {"matchConstraints": {"resourceRules": [RULE]}, "validations": [{"expression": "false"}], **policy}
    binding = {"policyName": "p", "validationActions": ["Deny"], **binding}
    async with lookup_of(
        stored(KINDS["validatingadmissionpolicies"], "p", spec=policy),
        stored(KINDS["validatingadmissionpolicybindings"], "b", spec=binding),
        stored(KINDS["configmaps"], "params"),
    ) as (lookup, authorizer):
        check(await denial(ValidatingPolicyAdmission(lookup, REGISTRY, authorizer), "configmaps", CONFIG_MAP), expected)


@pytest.mark.parametrize(
    ("expression", "settings", "expected"),
    [
        ("Object{data: {'a': 'b'}}", {}, ""),
        ("1", {}, "must be an Object"),
        ("1", IGNORE, ""),
        ("Object{metadata: Object.metadata{ownerReferences: [{'name': 'no-uid'}]}}", {}, "resulted in error"),
        ("1", conditions("false"), ""),
    ],
)
async def test_mutating_policy_failure(expression: str, settings: Document, expected: str) -> None:
    mutation = {"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}}
    policy = {"matchConstraints": {"resourceRules": [RULE]}, "mutations": [mutation], **settings}
    async with lookup_of(
        stored(KINDS["mutatingadmissionpolicies"], "p", spec=policy),
        stored(KINDS["mutatingadmissionpolicybindings"], "b", spec={"policyName": "p"}),
    ) as (lookup, authorizer):
        webhooks = MutatingWebhookAdmission(lookup, Webhooks(), authorizer, REGISTRY)
        plugin = MutatingPolicyAdmission(lookup, REGISTRY, authorizer, webhooks)
        check(await denial(plugin, "configmaps", CONFIG_MAP), expected)


@pytest.mark.parametrize(
    ("mutated", "expected"),
    [([], "not an object"), ({**CONFIG_MAP, "data": 1}, "data"), ({"kind": "ConfigMap"}, "may not be removed")],
)
async def test_a_malformed_mutation_is_refused(mutated: object, expected: str) -> None:
    request = AdmissionRequest(ALICE, Operation.CREATE, KINDS["configmaps"], "default", "x", document=dict(CONFIG_MAP))
    with pytest.raises(StatusError, match=expected):
        await versioned_attributes.change(request, request, mutated)
    assert request.document == CONFIG_MAP
