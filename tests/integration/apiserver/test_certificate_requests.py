"""Certificate requests on an API server, with the controller that signs them."""

from __future__ import annotations

import asyncio
import base64
from collections.abc import AsyncIterator
from typing import Any

import pytest
from cryptography import x509

from kybern import pki
from kybern.api.errors import StatusError
from kybern.api.kinds import rbac
from kybern.api.kinds.certificates import CERTIFICATE_REQUESTS
from kybern.client.controller import ControllerContext
from kybern.client.informer import Informers
from master.apiserver.local_client import LocalClient
from master.auth import users
from master.controllers.auth.certificates import CertificateController
from master.interface import User
from tests.integration.apiserver.api import Api, forbidden
from tests.integration.apiserver.certificate_requests import AUTHORITY, NODE, decided, request
from tests.integration.apiserver.roles import ANN, binding
from tests.waiting import eventually_async


@pytest.fixture
async def signing(api: Api) -> AsyncIterator[Api]:
    """The API with its default roles and the controller."""
    await api.bootstrap()
    client = LocalClient(api.handlers, users.CONTROLLERS)
    informers = Informers(client)
    controller = CertificateController(ControllerContext(client, informers), lambda: AUTHORITY)
    tasks = [asyncio.create_task(informers.run()), asyncio.create_task(controller.run())]
    yield api
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


async def status_with(api: Api, name: str, field: str) -> dict[str, Any]:
    async def status_if_set() -> dict[str, Any] | None:
        status: dict[str, Any] = (await api.get(CERTIFICATE_REQUESTS, name, "")).get("status") or {}
        return status if status.get(field) else None

    return await eventually_async(status_if_set, f"the request has status.{field}")


async def test_approved_csr_is_signed(signing: Api) -> None:
    created = await signing.as_user(User("kubernetes-admin", ("system:masters", "x"))).create(
        CERTIFICATE_REQUESTS, request("bob", ("team",))
    )
    assert (created["spec"]["username"], created["spec"]["groups"]) == ("kubernetes-admin", ["system:masters", "x"])
    await signing.patch(CERTIFICATE_REQUESTS, "bob", decided(), "", sub="approval")
    status = await status_with(signing, "bob", "certificate")
    pem = base64.b64decode(status["certificate"])
    assert pki.identity_of_pem(pem) == pki.Identity("bob", ("team",))
    issued = x509.load_pem_x509_certificate(pem)
    issued.verify_directly_issued_by(AUTHORITY.cert)
    assert status["conditions"][0]["type"] == "Approved"
    with pytest.raises(StatusError, match="mutually exclusive"):
        both = {
            "status": {"conditions": [*decided()["status"]["conditions"], *decided("Denied")["status"]["conditions"]]}
        }
        await signing.patch(CERTIFICATE_REQUESTS, "bob", both, "", sub="approval")


async def test_node_renews_its_certificate_by_csr(signing: Api) -> None:
    document = request(NODE.name, ("system:nodes",), "kube-apiserver-client-kubelet")
    name = document["metadata"]["name"]
    await signing.as_user(NODE).create(CERTIFICATE_REQUESTS, document)
    await signing.create(
        *_allowing("system:certificates.k8s.io:certificatesigningrequests:selfnodeclient", "system:nodes")
    )
    await signing.patch(CERTIFICATE_REQUESTS, name, {"metadata": {"labels": {"look": "again"}}}, "")
    status = await status_with(signing, name, "certificate")
    assert [c["reason"] for c in status["conditions"]] == ["AutoApproved"]


def _allowing(role: str, group: str) -> tuple[Any, dict[str, Any]]:
    subjects = [{"kind": "Group", "name": group}]
    reference = {"kind": "ClusterRole", "name": role}
    return rbac.CLUSTER_ROLE_BINDINGS, {"metadata": {"name": "auto"}, "roleRef": reference, "subjects": subjects}


async def test_csr_approval_needs_permission(signing: Api) -> None:
    await signing.create(CERTIFICATE_REQUESTS, request("eve"))
    rule = {"apiGroups": ["certificates.k8s.io"], "resources": ["*"], "verbs": ["create", "get", "patch"]}
    await signing.create(rbac.CLUSTER_ROLES, {"metadata": {"name": "csr"}, "rules": [rule]})
    await signing.create(rbac.CLUSTER_ROLE_BINDINGS, binding("csr", "ClusterRole", "csr"))
    ann = signing.as_user(ANN)
    text = "not permitted to approve requests with signerName"
    await forbidden(ann.patch(CERTIFICATE_REQUESTS, "eve", decided(), "", sub="approval"), text)
    # The status cannot decide either, and nobody is made an administrator.
    with pytest.raises(StatusError, match='updates may not add a condition of type "Approved"'):
        await ann.patch(CERTIFICATE_REQUESTS, "eve", decided(), "", sub="status")
    assert not (await signing.get(CERTIFICATE_REQUESTS, "eve", "")).get("status", {}).get("conditions")
    await forbidden(signing.create(CERTIFICATE_REQUESTS, request("root", ("system:masters",))), "system:masters")


async def test_csr_conditions_through_approval_and_status(api: Api) -> None:
    async def write(sub: str, *types: str, **fields: str) -> list[dict[str, Any]]:
        conditions = [{"type": kind, "status": "True", **fields} for kind in types]
        written = await api.patch(CERTIFICATE_REQUESTS, "ann", {"status": {"conditions": conditions}}, "", sub=sub)
        return list(written["status"].get("conditions") or ())

    await api.create(CERTIFICATE_REQUESTS, request("ann"))
    (seen,) = await write("approval", "Seen")
    assert seen.keys() == {"type", "status", "lastUpdateTime", "lastTransitionTime"}
    assert await write("status") == []
    _, approved = await write("approval", "Seen", "Approved")
    assert (await write("status", "Approved", "Failed", reason="Other"))[0] == approved
    for sub, kept, lost in (("status", "Failed", "Approved"), ("approval", "Approved", "Failed")):
        with pytest.raises(StatusError, match=f'updates may not remove a condition of type "{lost}"'):
            await write(sub, kept)


async def test_csr_spec_is_immutable(api: Api) -> None:
    created = await api.create(CERTIFICATE_REQUESTS, request("ann"))
    assert await api.patch(CERTIFICATE_REQUESTS, "ann", {"spec": {"username": "other"}}) == created
