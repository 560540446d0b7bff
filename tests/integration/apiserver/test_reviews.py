"""Questions about access and tokens, impersonation, bootstrap tokens: as clients ask the API server."""

from __future__ import annotations

from typing import Any

import pytest

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.kinds import authentication, authorization, rbac
from tests.integration.apiserver.api import Api, forbidden
from tests.integration.apiserver.roles import ANN, binding, role


def asked(verb: str, resource: str, where: str = "default", **more: Any) -> dict[str, Any]:
    return {"resourceAttributes": {"verb": verb, "resource": resource, "namespace": where, **more}}


async def may(api: Api, spec: dict[str, Any]) -> bool:
    answer = await api.create(authorization.SELF_SUBJECT_ACCESS_REVIEWS, {"spec": spec})
    return bool(answer["status"]["allowed"])


async def test_subject_access_reviews_match_real_requests(api: Api) -> None:
    await api.bootstrap()
    await api.create(rbac.ROLES, role("reader", "pods", "get", resourceNames=["one"]))
    await api.create(rbac.ROLE_BINDINGS, binding("ann", "Role", "reader"))
    ann = api.as_user(ANN)
    assert await may(ann, asked("get", "pods", name="one"))
    assert not await may(ann, asked("get", "pods", name="two"))
    assert not await may(ann, asked("get", "pods", "other", name="one"))
    assert await may(ann, {"nonResourceAttributes": {"verb": "get", "path": "/version"}})
    assert not await may(ann, {"nonResourceAttributes": {"verb": "get", "path": "/metrics"}})
    assert await may(api, asked("*", "*", "", group="*"))
    about = {"spec": {"user": "ann", **asked("get", "pods", name="one")}}
    status = (await api.create(authorization.SUBJECT_ACCESS_REVIEWS, about))["status"]
    assert status == {
        "allowed": True,
        "reason": 'RBAC: allowed by RoleBinding "ann/default" of Role "reader" to User "ann"',
    }
    await forbidden(ann.create(authorization.SUBJECT_ACCESS_REVIEWS, about))
    assert (await api.create(authorization.LOCAL_SUBJECT_ACCESS_REVIEWS, about))["status"]["allowed"]
    with pytest.raises(StatusError, match=r"must match metadata\.namespace"):
        await api.create(
            authorization.LOCAL_SUBJECT_ACCESS_REVIEWS, {"spec": {"user": "a", **asked("get", "pods", "x")}}
        )
    with pytest.raises(StatusError, match="exactly one of"):
        await may(api, {})


async def test_self_subject_rules_review(api: Api) -> None:
    await api.bootstrap()
    await api.create(rbac.ROLES, role("reader", "pods", "get"))
    await api.create(rbac.ROLE_BINDINGS, binding("ann", "Role", "reader"))
    question = {"spec": {"namespace": "default"}}
    status = (await api.as_user(ANN).create(authorization.SELF_SUBJECT_RULES_REVIEWS, question))["status"]
    assert {"verbs": ["get"], "apiGroups": [""], "resources": ["pods"]} in status["resourceRules"]
    assert any("/version" in r["nonResourceURLs"] for r in status["nonResourceRules"])
    assert status["incomplete"] is False
    everything = (await api.create(authorization.SELF_SUBJECT_RULES_REVIEWS, question))["status"]
    assert everything["resourceRules"] == [{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]}]


async def test_token_review(api: Api) -> None:
    asking = {"spec": {"audiences": ["vault", "api"]}}
    issued = await api.post(resources.SERVICE_ACCOUNTS, "default", "token", asking)

    async def review(token: str, *audiences: str) -> dict[str, Any]:
        spec = {"token": token, "audiences": list(audiences)}
        status: dict[str, Any] = (await api.create(authentication.TOKEN_REVIEWS, {"spec": spec}))["status"]
        return status

    status = await review(issued["status"]["token"], "vault", "other")
    assert (status["authenticated"], status["audiences"]) == (True, ["vault"])
    assert status["user"]["username"] == "system:serviceaccount:default:default"
    assert "authentication.kubernetes.io/credential-id" in status["user"]["extra"]
    for token, audience in ((issued["status"]["token"], "other"), ("nonsense", "vault")):
        status = await review(token, audience)
        assert not status["authenticated"]
        assert status["error"]


async def test_self_subject_review(api: Api) -> None:
    await api.bootstrap()
    answer = await api.as_user(ANN).create(authentication.SELF_SUBJECT_REVIEWS, {})
    assert answer["status"]["userInfo"] == {"username": "ann", "groups": ["system:authenticated"]}
