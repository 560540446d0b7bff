"""Certificate requests on an API server, with the controller that signs them."""

from __future__ import annotations

import asyncio
import base64
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from kybern import pki
from kybern.api.errors import StatusError
from kybern.api.kinds import rbac
from kybern.api.kinds.certificates import CERTIFICATE_REQUESTS
from kybern.client.controller import ControllerContext
from kybern.client.informer import Informers
from master.apiserver.local_client import LocalClient
from master.auth import users
from master.controllers.certificates import CertificateController
from master.interface import User
from tests.integration.apiserver.api import Api
from tests.integration.apiserver.test_roles import ANN, binding, forbidden

AUTHORITY = pki.new_authority("ca", datetime.now(UTC))
NODE = User("system:node:n1", ("system:nodes", users.AUTHENTICATED))


def request(name: str, groups: tuple[str, ...] = (), signer: str = "kube-apiserver-client") -> dict[str, Any]:
    attributes = [x509.NameAttribute(NameOID.ORGANIZATION_NAME, g) for g in groups]
    subject = x509.Name([*attributes, x509.NameAttribute(NameOID.COMMON_NAME, name)])
    made = x509.CertificateSigningRequestBuilder().subject_name(subject)
    pem = made.sign(ec.generate_private_key(ec.SECP256R1()), hashes.SHA256()).public_bytes(serialization.Encoding.PEM)
    spec = {
        "request": base64.b64encode(pem).decode(),
        "signerName": f"kubernetes.io/{signer}",
        "usages": ["client auth", "digital signature"],
        "expirationSeconds": 3600,
    }
    return {"metadata": {"name": name.replace(":", "-")}, "spec": spec}


def decided(word: str = "Approved") -> dict[str, Any]:
    return {"status": {"conditions": [{"type": word, "status": "True", "reason": "ByHand", "message": "yes"}]}}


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


async def until(api: Api, name: str, field: str) -> dict[str, Any]:
    async with asyncio.timeout(30):
        while True:
            status: dict[str, Any] = (await api.get(CERTIFICATE_REQUESTS, name, "")).get("status") or {}
            if status.get(field):
                return status
            await asyncio.sleep(0.01)


async def test_an_approved_request_is_signed(signing: Api) -> None:
    created = await signing.as_user(User("kubernetes-admin", ("system:masters", "x"))).create(
        CERTIFICATE_REQUESTS, request("bob", ("team",))
    )
    assert (created["spec"]["username"], created["spec"]["groups"]) == ("kubernetes-admin", ["system:masters", "x"])
    await signing.patch(CERTIFICATE_REQUESTS, "bob", decided(), "", sub="approval")
    status = await until(signing, "bob", "certificate")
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


async def test_a_node_renews_by_itself(signing: Api) -> None:
    document = request(NODE.name, ("system:nodes",), "kube-apiserver-client-kubelet")
    name = document["metadata"]["name"]
    await signing.as_user(NODE).create(CERTIFICATE_REQUESTS, document)
    await signing.create(
        *_allowing("system:certificates.k8s.io:certificatesigningrequests:selfnodeclient", "system:nodes")
    )
    await signing.patch(CERTIFICATE_REQUESTS, name, {"metadata": {"labels": {"look": "again"}}}, "")
    status = await until(signing, name, "certificate")
    assert [c["reason"] for c in status["conditions"]] == ["AutoApproved"]


def _allowing(role: str, group: str) -> tuple[Any, dict[str, Any]]:
    subjects = [{"kind": "Group", "name": group}]
    reference = {"kind": "ClusterRole", "name": role}
    return rbac.CLUSTER_ROLE_BINDINGS, {"metadata": {"name": "auto"}, "roleRef": reference, "subjects": subjects}


async def test_who_may_not_approve(signing: Api) -> None:
    await signing.create(CERTIFICATE_REQUESTS, request("eve"))
    rule = {"apiGroups": ["certificates.k8s.io"], "resources": ["*"], "verbs": ["create", "get", "patch"]}
    await signing.create(rbac.CLUSTER_ROLES, {"metadata": {"name": "csr"}, "rules": [rule]})
    await signing.create(rbac.CLUSTER_ROLE_BINDINGS, binding("csr", "ClusterRole", "csr"))
    ann = signing.as_user(ANN)
    text = "not permitted to approve requests with signerName"
    await forbidden(ann.patch(CERTIFICATE_REQUESTS, "eve", decided(), "", sub="approval"), text)
    # The status cannot decide either, and nobody is made an administrator.
    await ann.patch(CERTIFICATE_REQUESTS, "eve", decided(), "", sub="status")
    assert not (await signing.get(CERTIFICATE_REQUESTS, "eve", "")).get("status", {}).get("conditions")
    await forbidden(signing.create(CERTIFICATE_REQUESTS, request("root", ("system:masters",))), "system:masters")


async def test_a_request_stays_as_it_was_made(api: Api) -> None:
    made = await api.create(CERTIFICATE_REQUESTS, request("ann"))
    assert await api.patch(CERTIFICATE_REQUESTS, "ann", {"spec": {"username": "other"}}) == made
