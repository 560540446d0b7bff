"""What authorization and admission leave in the audit log, over REST and gRPC."""

from __future__ import annotations

import base64
import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest

from kybern.api.errors import StatusError
from kybern.api.kinds.admissionregistration import (
    MUTATING_WEBHOOKS,
    VALIDATING_BINDINGS,
    VALIDATING_POLICIES,
    VALIDATING_WEBHOOKS,
)
from kybern.api.resources import CONFIG_MAPS, NAMESPACES, PODS, SECRETS
from master import audit_annotations
from master.apiserver.grpc.server import grpc_server
from tests.integration.apiserver.admitting import RULES, configured, pod, refused, webhook
from tests.integration.apiserver.api import Api, config_map
from tests.integration.apiserver.audit_logs import MAPS, audit_log, events
from tests.integration.apiserver.certificates import Certificates, free_address
from tests.integration.apiserver.grpc_servers import connected
from tests.integration.rest.serving import serve

DECISION = "authorization.k8s.io/decision"


async def posted(api: Api, folder: Path, level: str = "Metadata", headers: Mapping[str, str] = {}) -> Any:
    """The event of creating a ConfigMap over REST."""
    with audit_log(folder, level) as log:
        async with serve(api.handlers, api.server.authenticator, folder, log) as served, served.session() as session:
            await (await session.post(MAPS, json=config_map("a", key="hidden"), headers=headers)).read()
    (event,) = events(folder)
    return event


async def bound_policy(api: Api, actions: list[str], **spec: Any) -> None:
    spec["matchConstraints"] = {"resourceRules": RULES}
    await configured(api, VALIDATING_POLICIES, {"metadata": {"name": "p"}, "spec": spec})
    for index, action in enumerate(actions):
        binding = {"policyName": "p", "validationActions": [action]}
        await configured(api, VALIDATING_BINDINGS, {"metadata": {"name": f"b{index}"}, "spec": binding})


@pytest.mark.parametrize(("other", "code"), [("Warn", 201), ("Deny", 422)])
async def test_a_policy_is_audited_whatever_other_bindings_do(api: Api, tmp_path: Path, other: str, code: int) -> None:
    values = {"name": "'called ' + object.metadata.name", "null": "null", "empty": "''"}
    await bound_policy(
        api,
        [other, "Audit"],
        validations=[{"expression": "true"}, {"expression": "!has(object.data)", "message": "no data"}],
        auditAnnotations=[{"key": key, "valueExpression": value} for key, value in values.items()],
    )
    event = await posted(api, tmp_path)
    assert event["responseStatus"]["code"] == code
    assert json.loads(event["annotations"]["validation.policy.admission.k8s.io/validation_failure"]) == [
        {"message": "no data", "policy": "p", "binding": "b1", "expressionIndex": 1, "validationActions": ["Audit"]}
    ]
    assert {k: v for k, v in event["annotations"].items() if k.startswith("p/")} == {"p/name": "called a"}


async def test_a_broken_annotation_follows_the_failure_policy(api: Api) -> None:
    await bound_policy(api, ["Deny"], auditAnnotations=[{"key": "k", "valueExpression": "object.metadata"}])
    assert "must be a string or null" in await refused(api, config_map("a"), CONFIG_MAPS)
    await api.patch(VALIDATING_POLICIES, "p", {"spec": {"failurePolicy": "Ignore"}})
    await api.server.cacher.fresh()
    await api.create(CONFIG_MAPS, config_map("a"))


@pytest.mark.parametrize("level", ["Metadata", "Request"])
async def test_webhooks_annotate_and_their_patches_count_as_bodies(api: Api, tmp_path: Path, level: str) -> None:
    async def post(config: Mapping[str, Any], body: dict[str, Any], seconds: float) -> dict[str, Any]:
        if config["url"].endswith("dead"):
            raise StatusError(503, "ServiceUnavailable", "no endpoints")
        patch = base64.b64encode(b'[{"op": "add", "path": "/data/b", "value": "injected"}]').decode()
        notes = {"seen": "yes", "not a key": "x", "number": 1}
        return {"response": {"uid": body["request"]["uid"], "allowed": True, "patch": patch, "auditAnnotations": notes}}

    api.server.webhooks.post = post
    await configured(api, MUTATING_WEBHOOKS, {"metadata": {"name": "m"}, "webhooks": [webhook("add")]})
    dead = webhook("dead", failurePolicy="Ignore")
    await configured(api, VALIDATING_WEBHOOKS, {"metadata": {"name": "v"}, "webhooks": [dead]})
    notes = (await posted(api, tmp_path, level))["annotations"]
    assert {k: v for k, v in notes.items() if k.startswith("add.")} == {"add.hooks.example/seen": "yes"}
    mutation = json.loads(notes["mutation.webhook.admission.k8s.io/round_0_index_0"])
    assert mutation == {"configuration": "m", "webhook": "add.hooks.example", "mutated": True}
    assert notes["failed-open.validating.webhook.admission.k8s.io/round_0_index_0"] == "dead.hooks.example"
    assert ("injected" in str(notes)) == (level == "Request")


async def test_impersonation_does_not_hide_the_real_user(api: Api, tmp_path: Path) -> None:
    event = await posted(api, tmp_path, headers={"Impersonate-User": "quiet"})
    assert (event["user"]["username"], event["impersonatedUser"]["username"]) == ("kubernetes-admin", "quiet")
    assert event["annotations"][DECISION] == "forbid"


async def test_the_audit_level_of_pod_security(api: Api) -> None:
    await api.patch(NAMESPACES, "default", {"metadata": {"labels": {"pod-security.kubernetes.io/audit": "baseline"}}})
    await api.server.cacher.fresh()
    notes: dict[str, str] = {}
    with audit_annotations.collected(notes):
        await api.create(PODS, pod("a", hostPID=True))
    assert "hostPID=true" in notes["pod-security.kubernetes.io/audit-violations"]


async def test_grpc_requests_are_audited(api: Api, tmp_path: Path) -> None:
    issue = Certificates(tmp_path).issue
    with audit_log(tmp_path, "Request") as log:
        server = grpc_server(api.handlers, free_address(), issue("kube-apiserver", server=True), audit=log)
        await server.start()
        try:
            async with connected([server.address], issue("root", "system:masters")) as client:
                await client.create(CONFIG_MAPS, config_map("a", key="value"), "default")
                await client.list(SECRETS)
            async with connected([server.address], issue("guest")) as client:
                with pytest.raises(StatusError):
                    await client.get(SECRETS, "login", "default")
        finally:
            await server.stop(0)
    logged = events(tmp_path)
    assert [(e["user"]["username"], e["verb"], e["responseStatus"]["code"]) for e in logged] == [
        ("root", "create", 201), ("root", "list", 200), ("guest", "get", 403),
    ]  # fmt: skip
    assert (logged[0]["requestObject"]["data"], logged[0]["sourceIPs"]) == ({"key": "value"}, ["127.0.0.1"])
    assert (logged[2]["objectRef"]["name"], logged[2]["annotations"][DECISION]) == ("login", "forbid")


async def test_a_request_for_a_namespace_is_audited_within_it(api: Api, tmp_path: Path) -> None:
    with audit_log(tmp_path, "Metadata") as log:
        async with serve(api.handlers, api.server.authenticator, tmp_path, log) as served, served.session() as session:
            for path in ("/api/v1/namespaces/default", "/api/v1/namespaces"):
                await (await session.get(path)).read()
    assert [event["objectRef"].get("namespace") for event in events(tmp_path)] == ["default", None]
