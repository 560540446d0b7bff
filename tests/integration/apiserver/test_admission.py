"""What happens to writes before they are stored: classes, limits, quotas, security levels, webhooks, policies."""

from __future__ import annotations

import base64
import json
from collections.abc import Mapping
from typing import Any

import pytest

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.kinds.admissionregistration import (
    MUTATING_BINDINGS,
    MUTATING_POLICIES,
    MUTATING_WEBHOOKS,
    VALIDATING_BINDINGS,
    VALIDATING_POLICIES,
    VALIDATING_WEBHOOKS,
)
from kybern.api.kinds.batch import CRON_JOBS
from kybern.api.kinds.core.limits import LIMIT_RANGES, RESOURCE_QUOTAS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.kinds.scheduling import PRIORITY_CLASSES
from kybern.api.kinds.storage import IS_DEFAULT, STORAGE_CLASSES
from tests.integration.apiserver.admitting import RULES, configured, pod, refused, webhook
from tests.integration.apiserver.api import Api


async def test_priority_and_other_classes(api: Api) -> None:
    await api.create(PRIORITY_CLASSES, {"metadata": {"name": "high"}, "value": 1000, "preemptionPolicy": "Never"})
    created = await api.create(resources.PODS, pod("a", priorityClassName="high"))
    assert (created["spec"]["priority"], created["spec"]["preemptionPolicy"]) == (1000, "Never")
    assert "no PriorityClass with name lower was found" in await refused(api, pod("b", priorityClassName="lower"))
    assert "must not be provided" in await refused(api, pod("b", priority=5))
    assert "RuntimeClass" in await refused(api, pod("b", runtimeClassName="vm"))
    marked = {"name": "fast", "annotations": {IS_DEFAULT: "true"}}
    await configured(api, STORAGE_CLASSES, {"metadata": marked, "provisioner": "kybern.io/local"})
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    claim = await api.create(PERSISTENT_VOLUME_CLAIMS, {"metadata": {"name": "data"}, "spec": spec})
    assert claim["spec"]["storageClassName"] == "fast"


async def test_limit_ranger(api: Api) -> None:
    item = {"type": "Container", "default": {"cpu": "500m"}, "max": {"cpu": "1"}}
    await configured(api, LIMIT_RANGES, {"metadata": {"name": "l"}, "spec": {"limits": [item]}})
    created = await api.create(resources.PODS, pod("a"))
    assert created["spec"]["containers"][0]["resources"] == {"limits": {"cpu": "500m"}, "requests": {"cpu": "500m"}}
    large = {"resources": {"limits": {"cpu": "2"}}}
    assert "maximum cpu usage per Container is 1, but limit is 2" in await refused(api, pod("b", large))


async def test_resource_quota(api: Api) -> None:
    await configured(
        api, RESOURCE_QUOTAS, {"metadata": {"name": "q"}, "spec": {"hard": {"pods": "1", "requests.cpu": "1"}}}
    )
    asks = {"resources": {"requests": {"cpu": "600m"}}}
    await api.create(resources.PODS, pod("a", asks))
    used = (await api.get(RESOURCE_QUOTAS, "q"))["status"]["used"]
    assert used == {"pods": "1", "requests.cpu": "600m"}
    text = await refused(api, pod("b", asks))
    assert "exceeded quota: q, requested: pods=1,requests.cpu=600m, used: pods=1,requests.cpu=600m" in text


async def test_pod_security_levels(api: Api) -> None:
    labels = {"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "restricted"}}}
    await api.patch(resources.NAMESPACES, "default", labels, namespace="")
    await api.server.cacher.fresh()
    text = await refused(api, pod("a", hostNetwork=True))
    assert 'violates PodSecurity "restricted:latest": host namespaces (hostNetwork=true)' in text
    security = {
        "allowPrivilegeEscalation": False, "runAsNonRoot": True, "capabilities": {"drop": ["ALL"]},
        "seccompProfile": {"type": "RuntimeDefault"},
    }  # fmt: skip
    await api.create(resources.PODS, pod("a", {"securityContext": security}))


async def test_raising_a_pod_security_level(api: Api) -> None:
    async def enforce(level: str) -> None:
        labels = {"metadata": {"labels": {"pod-security.kubernetes.io/enforce": level}}}
        await api.patch(resources.NAMESPACES, "default", labels, warnings=warnings)
        await api.server.cacher.fresh()

    warnings: list[str] = []
    await configured(api, resources.PODS, pod("old", hostPID=True))
    with pytest.raises(StatusError, match="must be one of privileged, baseline, restricted"):
        await enforce("baselin")
    await enforce("baseline")
    assert warnings[1:] == ["old: host namespaces (hostPID=true)"]
    old = await api.patch(resources.PODS, "old", {"metadata": {"labels": {"still": "writable"}}})
    old["spec"]["containers"][0]["image"] = "other"
    with pytest.raises(StatusError, match="violates PodSecurity"):
        await api.update(resources.PODS, old)
    job = {"spec": {"template": pod("a", hostIPC=True, restartPolicy="Never")}}
    nightly = {"metadata": {"name": "a"}, "spec": {"schedule": "@daily", "jobTemplate": job}}
    await api.create(CRON_JOBS, nightly, warnings=warnings)
    assert warnings[2:] == ['would violate PodSecurity "baseline:latest": host namespaces (hostIPC=true)']


async def test_mutating_and_validating_webhooks(api: Api) -> None:
    webhook_calls: list[str] = []

    async def post(config: Mapping[str, Any], body: dict[str, Any], seconds: float) -> dict[str, Any]:
        request = body["request"]
        assert not {"subResource", "requestSubResource"} & request.keys(), "frameworks take an empty one for a name"
        name = config["url"].rpartition("/")[2]
        webhook_calls.append(f"{name} {request['operation']} {request['name']}")
        response: dict[str, Any] = {"uid": request["uid"], "allowed": True}
        if name == "label":
            patch = [{"op": "add", "path": "/metadata/labels", "value": {"seen": "yes"}}]
            response |= {"patchType": "JSONPatch", "patch": base64.b64encode(json.dumps(patch).encode()).decode()}
        elif name == "judge":
            assert request["object"]["metadata"]["labels"] == {"seen": "yes"}
            response["allowed"] = request["name"] != "bad"
            response["status"] = {"message": "not this one"}
        elif name == "dead":
            raise StatusError(503, "ServiceUnavailable", "nobody is there")
        return {"response": response}

    api.server.webhooks.post = post
    only = [{"name": "not-quiet", "expression": "object.metadata.name != 'quiet'"}]
    label = webhook("label", matchConditions=only)
    await configured(api, MUTATING_WEBHOOKS, {"metadata": {"name": "m"}, "webhooks": [label]})
    judge = webhook("judge", matchConditions=only)
    dead = webhook("dead", failurePolicy="Ignore")
    await configured(api, VALIDATING_WEBHOOKS, {"metadata": {"name": "v"}, "webhooks": [judge, dead]})
    created = await api.create(resources.CONFIG_MAPS, {"metadata": {"name": "good"}})
    assert created["metadata"]["labels"] == {"seen": "yes"}
    text = await refused(api, {"metadata": {"name": "bad"}}, resources.CONFIG_MAPS)
    assert text == 'admission webhook "judge.hooks.example" denied the request: not this one'
    webhook_calls.clear()
    await api.create(resources.CONFIG_MAPS, {"metadata": {"name": "quiet"}})
    await api.create(resources.SECRETS, {"metadata": {"name": "other"}})
    assert webhook_calls == ["dead CREATE quiet"]
    strict = {"webhooks": [webhook("dead")]}
    await api.patch(VALIDATING_WEBHOOKS, "v", strict, namespace="")
    await api.server.cacher.fresh()
    assert 'failed calling webhook "dead.hooks.example"' in await refused(
        api, {"metadata": {"name": "x"}}, resources.CONFIG_MAPS
    )


async def test_validating_admission_policies(api: Api) -> None:
    spec = {
        "matchConstraints": {"resourceRules": RULES},
        "variables": [{"name": "size", "expression": "size(object.data)"}],
        "validations": [
            {"expression": "variables.size <= 2", "messageExpression": "'has ' + string(variables.size) + ' keys'"}
        ],
    }
    await configured(api, VALIDATING_POLICIES, {"metadata": {"name": "small"}, "spec": spec})
    await api.create(resources.CONFIG_MAPS, {"metadata": {"name": "a"}, "data": {"a": "", "b": "", "c": ""}})
    bound = {"policyName": "small", "validationActions": ["Deny"], "matchResources": {}}
    await configured(api, VALIDATING_BINDINGS, {"metadata": {"name": "here"}, "spec": bound})
    text = await refused(api, {"metadata": {"name": "b"}, "data": {"a": "", "b": "", "c": ""}}, resources.CONFIG_MAPS)
    assert "ValidatingAdmissionPolicy 'small' with binding 'here' denied request: has 3 keys" in text
    await api.create(resources.CONFIG_MAPS, {"metadata": {"name": "b"}, "data": {"a": ""}})


async def test_mutating_policies(api: Api) -> None:
    def mutation(expression: str) -> dict[str, Any]:
        return {"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}}

    place = "'/metadata/annotations/' + jsonpatch.escapeKey('a/b')"
    patch = f"[JSONPatch{{op: 'add', path: {place}, value: string(size(object.data))}}]"
    spec = {
        "matchConstraints": {"resourceRules": RULES},
        "matchConditions": [{"name": "not-quiet", "expression": "!has(object.metadata.labels)"}],
        "variables": [{"name": "team", "expression": "params.data.team"}],
        "paramKind": {"apiVersion": "v1", "kind": "Secret"},
        "reinvocationPolicy": "IfNeeded",
        "mutations": [
            mutation("Object{data: {'team': variables.team}, metadata: Object.metadata{annotations: {'by': 'us'}}}"),
            {"patchType": "JSONPatch", "jsonPatch": {"expression": patch}},
        ],
    }
    await api.create(resources.SECRETS, {"metadata": {"name": "settings"}, "data": {"team": "cmVk"}})
    await configured(api, MUTATING_POLICIES, {"metadata": {"name": "mark"}, "spec": spec})
    reference = {"name": "settings", "parameterNotFoundAction": "Deny"}
    bound = {"policyName": "mark", "paramRef": reference}
    await configured(api, MUTATING_BINDINGS, {"metadata": {"name": "a"}, "spec": bound})
    later = {**spec, "paramKind": None, "variables": [], "matchConditions": [], "reinvocationPolicy": "Never"}
    later["mutations"] = [mutation("Object{data: {'late': 'yes'}}")]
    await configured(api, MUTATING_POLICIES, {"metadata": {"name": "late"}, "spec": later})
    await configured(api, MUTATING_BINDINGS, {"metadata": {"name": "b"}, "spec": {"policyName": "late"}})
    mutated = await api.create(resources.CONFIG_MAPS, {"metadata": {"name": "m"}, "data": {"own": ""}})
    # The first policy was evaluated once more after the second had added a key.
    assert mutated["data"] == {"own": "", "team": "cmVk", "late": "yes"}
    assert mutated["metadata"]["annotations"] == {"by": "us", "a/b": "3"}
    mutated = await api.create(
        resources.CONFIG_MAPS, {"metadata": {"name": "q", "labels": {"a": "b"}}, "data": {"x": ""}}
    )
    assert mutated["data"] == {"x": "", "late": "yes"}
    broken = {**later, "mutations": [mutation("Object{metadata: Object.metadata{ownerReferences: object.nothing}}")]}
    await configured(api, MUTATING_POLICIES, {"metadata": {"name": "broken"}, "spec": broken})
    await configured(api, MUTATING_BINDINGS, {"metadata": {"name": "c"}, "spec": {"policyName": "broken"}})
    text = await refused(api, {"metadata": {"name": "n"}}, resources.CONFIG_MAPS)
    assert "MutatingAdmissionPolicy 'broken' with binding 'c' denied request: expression" in text
    assert "no such key: nothing" in text


async def test_policies_use_the_cel_authorizer(api: Api) -> None:
    may = "authorizer.group('apps').resource('deployments').namespace('default').check('create').allowed()"
    account = "authorizer.serviceAccount('default', 'nobody').group('').resource('pods').check('get').allowed()"
    spec = {
        "matchConstraints": {"resourceRules": RULES},
        "matchConditions": [{"name": "any", "expression": "authorizer.requestResource.check('create').allowed()"}],
        "validations": [
            {"expression": may, "message": "who may not deploy"},
            {"expression": f"!{account}", "message": "as nobody may"},
            {"expression": "!authorizer.path('/metrics').check('get').allowed()", "message": "who sees figures"},
        ],
    }
    await configured(api, VALIDATING_POLICIES, {"metadata": {"name": "asks"}, "spec": spec})
    bound = {"policyName": "asks", "validationActions": ["Deny"], "matchResources": {}}
    await configured(api, VALIDATING_BINDINGS, {"metadata": {"name": "here"}, "spec": bound})
    assert "denied request: who sees figures" in await refused(api, {"metadata": {"name": "b"}}, resources.CONFIG_MAPS)
