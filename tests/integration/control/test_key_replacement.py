"""While keys are replaced, the API gives no new credential for an old one."""

from __future__ import annotations

import base64
from dataclasses import replace
from typing import Any

import msgspec
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from cli.cluster.keys import held_backups, stored_credentials
from cli.cluster.users import revocation_client
from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.kinds.certificates import CERTIFICATE_REQUESTS
from kybern.api.kinds.rbac import ROLE_BINDINGS
from kybern.api.records.backups import backup_state
from kybern.bootstrap import tokens
from kybern.bootstrap.ca_replacement import Stage
from kybern.client.memory_store import MemoryStore
from kybern.clock import SystemClock
from kybern.config.models import Cluster
from master.apiserver.local_client import LocalClient
from master.apiserver.server import ApiServer
from master.auth import users
from master.auth.service_account_tokens import BoundObject, InvalidTokenError, TokenSigner, TokenSubject
from master.auth.token_keys import keys_at
from master.interface import User

OLD, NEW = (ec.generate_private_key(ec.SECP256R1()) for _ in range(2))


@pytest.mark.parametrize(
    ("pod", "refused_from"), [(None, Stage.REFUSE_OLD_CAS), (BoundObject("p", "2"), Stage.REFUSE_OLD_TOKENS)]
)
def test_when_an_old_token_ends(pod: BoundObject | None, refused_from: Stage) -> None:
    token = TokenSigner(OLD, "api", SystemClock()).sign(TokenSubject("ns", BoundObject("a", "1"), pod), (), 600)
    stage = Stage(refused_from - 1)
    signer = TokenSigner(lambda: keys_at(stage, OLD, NEW), "api", SystemClock())
    signer.read(token)
    stage = refused_from
    with pytest.raises(InvalidTokenError):
        signer.read(token)


async def test_only_a_node_with_its_certificate_gets_a_token_of_the_new_key() -> None:
    keys = keys_at(Stage.NEW_POD_TOKENS, OLD, NEW)
    async with ApiServer(MemoryStore(), cluster=Cluster(), signing_key=lambda: keys) as server:
        admin = LocalClient(server.handlers, users.APISERVER)
        await admin.create(resources.NAMESPACES, {"metadata": {"name": "ns"}})
        await admin.create(resources.SERVICE_ACCOUNTS, {"metadata": {"name": "default"}}, "ns")
        pod = {"metadata": {"name": "p"}, "spec": {"nodeName": "n1", "containers": [{"name": "c", "image": "i"}]}}
        uid = msgspec.json.decode(await admin.create(resources.PODS, pod, "ns"))["metadata"]["uid"]
        await server.lookup.catch_up()

        async def request_as(user: User) -> None:
            request = {"spec": {"boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": uid}}}
            client = LocalClient(server.handlers, user)
            await client.create(resources.SERVICE_ACCOUNTS, request, "ns", name="default", subresource="token")

        impersonated = User("system:node:n1", (users.NODES_GROUP, users.AUTHENTICATED))
        await request_as(replace(impersonated, certified_hosts=("n1",)))
        for user in (users.APISERVER, impersonated):
            with pytest.raises(StatusError, match="no tokens are issued"):
                await request_as(user)


async def test_finalizers_keep_neither_a_join_token_nor_a_certificate_request() -> None:
    subject = x509.Name.from_rfc4514_string("CN=eve")
    csr = x509.CertificateSigningRequestBuilder().subject_name(subject).sign(OLD, hashes.SHA256())
    spec = {
        "request": base64.b64encode(csr.public_bytes(serialization.Encoding.PEM)).decode(),
        "usages": ["client auth"],
    }
    held, secret = {"finalizers": ["example.org/keep"]}, tokens.to_secret(tokens.new(None, masters=True))
    secret["metadata"] |= held
    async with ApiServer(MemoryStore(), cluster=Cluster()) as server:
        admin: Any = LocalClient(server.handlers, users.APISERVER)
        await admin.create(resources.NAMESPACES, {"metadata": {"name": tokens.NAMESPACE}})
        await admin.create(resources.SECRETS, secret, tokens.NAMESPACE)
        for name, signer in (("ours", "kubernetes.io/kube-apiserver-client"), ("other", "example.org/signer")):
            request = {"metadata": {"name": name, **held}, "spec": {**spec, "signerName": signer}}
            await admin.create(CERTIFICATE_REQUESTS, request)
        await stored_credentials.delete_join_tokens_and_csrs(admin)
        assert not (await admin.list(resources.SECRETS)).items
        (kept,) = (await admin.list(CERTIFICATE_REQUESTS)).items
        assert msgspec.json.decode(kept)["metadata"]["name"] == "other"


async def test_the_accounts_that_are_used_from_outside_are_found() -> None:
    async with ApiServer(MemoryStore(), cluster=Cluster()) as server:
        admin: Any = LocalClient(server.handlers, users.APISERVER)
        for namespace, names in (("kybern-users", ["default", "ada"]), ("shop", ["ci", "operator", "without-role"])):
            await admin.create(resources.NAMESPACES, {"metadata": {"name": namespace}})
            for name in names:
                await admin.create(resources.SERVICE_ACCOUNTS, {"metadata": {"name": name}}, namespace)
        subjects = [{"kind": "ServiceAccount", "name": name} for name in ("ci", "operator", "deleted")]
        role = {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "edit"}
        await admin.create(ROLE_BINDINGS, {"metadata": {"name": "b"}, "roleRef": role, "subjects": subjects}, "shop")
        spec = {"serviceAccountName": "operator", "containers": [{"name": "c", "image": "i"}]}
        await admin.create(resources.PODS, {"metadata": {"name": "p"}, "spec": spec}, "shop")
        assert await stored_credentials.outside_accounts(admin) == ["ada", "shop/ci"]


async def test_a_hold_covers_every_destination_and_then_those_of_all_thefts() -> None:
    async with ApiServer(MemoryStore(), cluster=Cluster()) as server:
        admin: Any = LocalClient(server.handlers, users.APISERVER)
        await admin.create(resources.NAMESPACES, {"metadata": {"name": "kube-system"}})

        async def held() -> list[str]:
            data = msgspec.json.decode(await admin.get(resources.CONFIG_MAPS, backup_state.NAME, "kube-system"))["data"]
            return [each for each in ("/a/", "/b", "/c") if backup_state.why_held(data, each)]

        assert await held_backups.hold(admin) == held_backups.Held(frozenset(), has_password=False)
        assert await held() == ["/a/", "/b", "/c"]
        await held_backups.narrow(admin, ["/a"])
        assert await held() == ["/a/"]
        assert list(await revocation_client.stored(admin)) == ["kybern.lock-out"]
        await admin.patch(resources.CONFIG_MAPS, backup_state.NAME, {"data": {backup_state.USED: "/b"}}, "kube-system")
        assert (await held_backups.hold(admin)).destinations == {"/a", "/b"}
