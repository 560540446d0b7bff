"""Fields and well-known keys that no other test of the API server sets or looks at."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

import msgspec
import pytest

from kybern.api import resources
from kybern.api.custom.resources import resources_of
from kybern.api.errors import StatusError
from kybern.api.kinds import autoscaling, events
from kybern.api.kinds.certificates import CERTIFICATE_REQUESTS, POD_CERTIFICATE_REQUESTS
from kybern.api.kinds.core.limits import LIMIT_RANGES
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.kinds.metrics import NODE_METRICS, POD_METRICS
from kybern.api.kinds.scheduling import PRIORITY_CLASSES, RUNTIME_CLASSES
from kybern.api.quota_usage import usage_of
from kybern.clock import rfc3339
from kybern.document import Document
from master.admission.policy.validating import ValidatingPolicyAdmission
from master.apiserver.registry.pod_location import choose_container
from master.interface import User
from tests.integration.apiserver.api import Api, node, pod
from tests.integration.apiserver.certificate_requests import NODE
from tests.integration.apiserver.certificate_requests import request as signing_request
from tests.integration.apiserver.pod_certificates import WANTED, mount
from tests.integration.control.custom_kinds import definition
from tests.unit.kybern.api.custom.crontabs import no_webhook
from tests.unit.master.admission.rules import CONFIG_MAP, RULE
from tests.unit.master.lookups import KINDS, denial, lookup_of, stored
from tests.unit.master.usage.readings import reading
from tests.unit.master.usage.readings import running as running_pod

SERVED = {resource.kind: resource for resource in resources.BUILT_IN}


async def test_admission_completes_a_pod_from_its_classes_account_and_limit_range(api: Api) -> None:
    await api.create(PRIORITY_CLASSES, {"metadata": {"name": "usual"}, "value": 7, "globalDefault": True})
    toleration = {"key": "sandboxed", "operator": "Exists"}
    runtime = {"metadata": {"name": "r"}, "handler": "r", "scheduling": {"tolerations": [toleration]}}
    await api.create(RUNTIME_CLASSES, runtime)
    await api.patch(resources.SERVICE_ACCOUNTS, "default", {"imagePullSecrets": [{"name": "login"}]})
    limits = [{"type": "Container", "defaultRequest": {"cpu": "50m"}}]
    await api.create(LIMIT_RANGES, {"metadata": {"name": "l"}, "spec": {"limits": limits}})
    await api.server.cacher.fresh()
    created = await api.create(resources.PODS, pod("p", runtimeClassName="r"))
    spec = created["spec"]
    assert (spec["priority"], spec["imagePullSecrets"]) == (7, [{"name": "login"}])
    assert toleration in spec["tolerations"]
    assert spec["containers"][0]["resources"]["requests"] == {"cpu": "50m"}
    assert "cpu request" in created["metadata"]["annotations"]["kubernetes.io/limit-ranger"]


async def test_an_account_can_limit_its_pods_to_its_secrets(api: Api) -> None:
    metadata = {"annotations": {"kubernetes.io/enforce-mountable-secrets": "true"}}
    await api.patch(resources.SERVICE_ACCOUNTS, "default", {"metadata": metadata, "secrets": [{"name": "ours"}]})
    await api.server.cacher.fresh()
    await api.create(resources.PODS, pod("a", volumes=[{"name": "v", "secret": {"secretName": "ours"}}]))
    with pytest.raises(StatusError, match='Secret "theirs" is not allowed'):
        await api.create(resources.PODS, pod("b", volumes=[{"name": "v", "secret": {"secretName": "theirs"}}]))


async def test_pod_security_warns_by_the_version_that_the_namespace_names(api: Api) -> None:
    labels = {"pod-security.kubernetes.io/warn": "baseline", "pod-security.kubernetes.io/warn-version": "v1.30"}
    await api.patch(resources.NAMESPACES, "default", {"metadata": {"labels": labels}})
    await api.server.cacher.fresh()
    warnings: list[str] = []
    await api.create(resources.PODS, pod("p", hostPID=True), warnings=warnings)
    assert warnings == ['would violate PodSecurity "baseline:v1.30": host namespaces (hostPID=true)']
    wrong = {"pod-security.kubernetes.io/audit-version": "new"}
    with pytest.raises(StatusError, match="audit-version"):
        await api.patch(resources.NAMESPACES, "default", {"metadata": {"labels": wrong}})


def test_a_pod_names_its_default_container() -> None:
    document = pod("p", containers=[{"name": "a"}, {"name": "b"}])
    document["metadata"]["annotations"] = {"kubectl.kubernetes.io/default-container": "b"}
    assert choose_container(document, "") == "b"


async def test_a_token_expires_when_it_was_asked_to(api: Api) -> None:
    before = datetime.now(UTC).replace(microsecond=0)
    answer = await api.post(resources.SERVICE_ACCOUNTS, "default", "token", {"spec": {"expirationSeconds": 86400}})
    assert (datetime.fromisoformat(answer["status"]["expirationTimestamp"]) - before).days == 1


async def test_a_certificate_request_says_what_the_projection_asks_for(api: Api) -> None:
    projection = {**WANTED, "certificateChainPath": "chain", "maxExpirationSeconds": 20000}
    volume = await mount(api, {"podCertificate": {**projection, "userAnnotations": {"mesh.example/a": "b"}}})
    with pytest.raises(StatusError, match="waits for the signer"):
        await volume.files()
    request = await volume.pending()
    spec = request["spec"]
    assert (spec["maxExpirationSeconds"], spec["unverifiedUserAnnotations"]) == (20000, {"mesh.example/a": "b"})
    assert (spec["podName"], spec["serviceAccountName"]) == ("p", "default")
    await api.update(POD_CERTIFICATE_REQUESTS, volume.issued(request), sub="status")
    assert (await volume.files())["chain"].startswith(b"-----BEGIN CERTIFICATE-----")


async def test_events_have_other_names_for_their_fields_in_the_newer_group(api: Api) -> None:
    first, last = "2026-01-01T00:00:00Z", "2026-01-02T00:00:00Z"
    about, source = {"kind": "Pod", "namespace": "default", "name": "p"}, {"component": "c", "host": "h"}
    core = {
        "metadata": {"name": "e"}, "type": "Normal", "reason": "R",
        "involvedObject": about, "message": "m", "reportingComponent": "example.com/r",
        "reportingInstance": "i", "source": source, "firstTimestamp": first, "lastTimestamp": last, "count": 2,
    }  # fmt: skip
    await api.create(resources.EVENTS, core)
    expected = {
        "regarding": about, "note": "m", "reportingController": "example.com/r", "reportingInstance": "i",
        "deprecatedSource": source, "deprecatedFirstTimestamp": first, "deprecatedLastTimestamp": last,
        "deprecatedCount": 2, "type": "Normal", "reason": "R",
    }  # fmt: skip
    assert (await api.get(events.EVENTS, "e")).items() >= expected.items()


async def test_an_autoscaler_shows_its_cpu_and_its_status_in_v1(api: Api) -> None:
    v2, v1 = autoscaling.SERVED
    target = {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}
    spec = {"scaleTargetRef": target, "maxReplicas": 5, "targetCPUUtilizationPercentage": 40}
    await api.create(v1, {"metadata": {"name": "a"}, "spec": spec})
    assert (await api.get(v2, "a"))["spec"]["metrics"][0]["resource"]["target"]["averageUtilization"] == 40
    counts = {"currentReplicas": 2, "desiredReplicas": 3, "observedGeneration": 1}
    metrics = [{"type": "Resource", "resource": {"name": "cpu", "current": {"averageUtilization": 60}}}]
    await api.patch(v2, "a", {"status": {**counts, "currentMetrics": metrics}}, sub="status")
    assert (await api.get(v1, "a"))["status"] == {**counts, "currentCPUUtilizationPercentage": 60}


@pytest.mark.parametrize(
    "keyword",
    [
        {"$ref": "#/a"}, {"$schema": "a"}, {"id": "a"}, {"additionalItems": True}, {"uniqueItems": True},
        {"dependencies": {"a": ["b"]}}, {"patternProperties": {"a": {"type": "string"}}},
        {"definitions": {"a": {"type": "string"}}},
    ],
)  # fmt: skip
async def test_a_definition_is_refused_for_a_keyword_that_is_not_supported(api: Api, keyword: Document) -> None:
    document = definition()
    document["spec"]["versions"][0]["schema"] = {"openAPIV3Schema": {"type": "object", **keyword}}
    with pytest.raises(StatusError) as caught:
        await api.create(resources.CUSTOM_RESOURCE_DEFINITIONS, document)
    assert f"openAPIV3Schema.{next(iter(keyword))}: Forbidden" in str(caught.value)


async def test_a_definition_cannot_preserve_all_unknown_fields(api: Api) -> None:
    document: dict[str, Any] = definition()
    document["spec"]["preserveUnknownFields"] = True
    with pytest.raises(StatusError, match=r"spec\.preserveUnknownFields"):
        await api.create(resources.CUSTOM_RESOURCE_DEFINITIONS, document)


def test_a_version_has_its_deprecation_columns_and_scale_selector() -> None:
    column = {"name": "A", "type": "string", "jsonPath": ".a", "format": "name", "priority": 1, "description": "d"}
    scale = {"specReplicasPath": ".spec.n", "statusReplicasPath": ".status.n", "labelSelectorPath": ".status.s"}
    document = {**definition(), "metadata": {"uid": "u", "generation": 1}}
    document["spec"]["versions"][1] |= {
        "deprecated": True, "deprecationWarning": "use v1", "additionalPrinterColumns": [column],
        "subresources": {"scale": scale},
    }  # fmt: skip
    current, old = resources_of(msgspec.json.encode(document), no_webhook).served
    assert (current.deprecation, old.deprecation, old.definition.scale[2]) == ("", "use v1", "status.s")
    assert old.definition.printer is not None
    shown = old.definition.printer.columns[1]
    assert (shown.format, shown.priority, shown.description) == ("name", 1, "d")


async def test_a_minimum_of_a_custom_resource_can_be_exclusive(api: Api) -> None:
    document = definition()
    size = {"type": "integer", "minimum": 1, "exclusiveMinimum": True, "default": 1}
    document["spec"]["versions"][0]["schema"] = {"openAPIV3Schema": {"type": "object", "properties": {"size": size}}}
    with pytest.raises(StatusError, match="greater than 1"):
        await api.create(resources.CUSTOM_RESOURCE_DEFINITIONS, document)


async def test_a_policy_refuses_the_objects_that_it_names_with_its_reason() -> None:
    rule = {**RULE, "resourceNames": ["named"]}
    spec = {
        "matchConstraints": {"resourceRules": [rule]},
        "validations": [{"expression": "false", "reason": "Forbidden"}],
    }
    async with lookup_of(
        stored(KINDS["validatingadmissionpolicies"], "p", spec=spec),
        stored(
            KINDS["validatingadmissionpolicybindings"], "b", spec={"policyName": "p", "validationActions": ["Deny"]}
        ),
    ) as (lookup, authorizer):
        plugin = ValidatingPolicyAdmission(lookup, resources.built_in(), authorizer)
        assert "is forbidden" in await denial(plugin, "configmaps", CONFIG_MAP, name="named")
        assert await denial(plugin, "configmaps", CONFIG_MAP, name="other") == ""


async def test_a_review_says_why_the_rules_of_a_node_are_incomplete(api: Api) -> None:
    agent = api.as_user(NODE)
    await api.bootstrap()
    await api.server.cacher.fresh()
    rules = await agent.create(SERVED["SelfSubjectRulesReview"], {"spec": {"namespace": "default"}})
    assert "cannot be listed" in rules["status"]["evaluationError"]


async def test_a_signing_request_records_all_of_its_requester(api: Api) -> None:
    user = User("jane", ("system:masters",), "uid-1", (("team", ("shop",)),))
    spec = (await api.as_user(user).create(CERTIFICATE_REQUESTS, signing_request("a")))["spec"]
    assert (spec["uid"], spec["extra"]) == ("uid-1", {"team": ["shop"]})


def test_a_quota_counts_what_is_allocated_to_a_claim_if_that_is_more() -> None:
    document = {
        "spec": {"resources": {"requests": {"storage": "1"}}},
        "status": {"allocatedResources": {"storage": "5"}},
    }
    assert usage_of(PERSISTENT_VOLUME_CLAIMS, document)["requests.storage"] == 5


async def test_metrics_say_when_and_over_how_long_they_were_measured(api: Api) -> None:
    await api.create(resources.NODES, node("n1"))
    await api.create(resources.PODS, pod("a", nodeName="n1"))
    status = {"addresses": [{"type": "InternalIP", "address": "127.0.0.1"}]}
    await api.patch(resources.NODES, "n1", {"status": status}, sub="status")
    await api.server.cacher.fresh()
    api.server.scraper.follow()
    began = datetime.now(UTC).replace(microsecond=0) - timedelta(minutes=2)
    for seconds in (105, 120):
        api.server.scraper.take("n1", reading(seconds, running_pod("a", seconds / 2, now=began), cores=1, now=began))
    of_node, of_pod = await api.get(NODE_METRICS, "n1"), await api.get(POD_METRICS, "a")
    for metrics in (of_node, of_pod):
        assert (metrics["timestamp"], metrics["window"]) == (rfc3339(began + timedelta(minutes=2)), "15.000s")
    assert of_node["usage"].keys() == of_pod["containers"][0]["usage"].keys() == {"cpu", "memory"}


@pytest.mark.parametrize(("name", "allowed"), [("n1", True), ("n2", False)])
async def test_a_review_takes_the_field_selector_into_account(api: Api, name: str, allowed: bool) -> None:
    selector = {"requirements": [{"key": "spec.nodeName", "operator": "In", "values": [name]}]}
    spec = {"resourceAttributes": {"verb": "list", "version": "v1", "resource": "pods", "fieldSelector": selector}}
    await api.bootstrap()
    await api.server.cacher.fresh()
    review = await api.as_user(NODE).create(SERVED["SelfSubjectAccessReview"], {"spec": spec})
    assert review["status"]["allowed"] is allowed


@pytest.mark.parametrize(("text", "allowed"), [("=n1", True), ("=n2", False), ("!=n1", False), ("", False)])
async def test_a_review_takes_a_raw_field_selector(api: Api, text: str, allowed: bool) -> None:
    selector = {"rawSelector": f"spec.nodeName{text}"}
    spec = {"resourceAttributes": {"verb": "list", "version": "v1", "resource": "pods", "fieldSelector": selector}}
    await api.bootstrap()
    await api.server.cacher.fresh()
    review = await api.as_user(NODE).create(SERVED["SelfSubjectAccessReview"], {"spec": spec})
    assert review["status"]["allowed"] is allowed


async def test_a_component_is_unhealthy_while_no_master_leads(api: Api) -> None:
    [condition] = (await api.get(SERVED["ComponentStatus"], "scheduler"))["conditions"]
    assert condition == {"type": "Healthy", "status": "False", "message": "no master holds its Lease"}


@pytest.mark.parametrize(
    ("groups", "subresource", "allowed"), [(["ops"], "log", True), (["ops"], "", False), ([], "log", False)]
)
async def test_a_review_takes_groups_and_a_subresource(
    api: Api, groups: list[str], subresource: str, allowed: bool
) -> None:
    rule = {"verbs": ["get"], "apiGroups": [""], "resources": ["pods/log"]}
    await api.create(SERVED["ClusterRole"], {"metadata": {"name": "logs"}, "rules": [rule]})
    granted = {"roleRef": {"kind": "ClusterRole", "name": "logs"}, "subjects": [{"kind": "Group", "name": "ops"}]}
    await api.create(SERVED["ClusterRoleBinding"], {"metadata": {"name": "logs"}, **granted})
    await api.server.cacher.fresh()
    about = {"verb": "get", "resource": "pods", "subresource": subresource}
    spec = {"user": "ann", "groups": groups, "resourceAttributes": about}
    assert (await api.create(SERVED["SubjectAccessReview"], {"spec": spec}))["status"]["allowed"] is allowed


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ({"type": "array", "items": {"type": "integer"}, "minItems": 2, "default": [1]}, "at least 2"),
        (
            {"type": "object", "additionalProperties": True, "maxProperties": 1, "default": {"a": 1, "b": 2}},
            "at most 1",
        ),
    ],
)
async def test_lists_and_maps_keep_to_their_sizes(api: Api, value: Document, message: str) -> None:
    document = definition()
    document["spec"]["versions"][0]["schema"] = {"openAPIV3Schema": {"type": "object", "properties": {"a": value}}}
    with pytest.raises(StatusError, match=message):
        await api.create(resources.CUSTOM_RESOURCE_DEFINITIONS, document)
