"""NodeRestriction and the node authorizer, rule by rule."""

from __future__ import annotations

import asyncio
import base64
import ipaddress
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.helpers.pods.apparmor import ANNOTATION_PREFIX
from kybern.api.kinds.certificates import CERTIFICATE_REQUESTS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.kinds.storage import CSI_DRIVERS, CSI_NODES
from kybern.api.types.pods import MIRROR
from master.apiserver.bootstrap.controller import api_slices
from master.apiserver.bootstrap.master_leases import Address
from master.interface import Target
from tests.integration.apiserver.api import N1, Api, at, forbidden, node, pod, read
from tests.integration.apiserver.certificates import Certificates
from tests.integration.apiserver.grpc_servers import connected, serving

SIZE = {"storage": "1Mi"}
USES_CLAIM = [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]


async def csi_volume(api: Api, **csi: Any) -> None:
    """A volume, its claim, and a pod on n1 that uses it."""
    modes = {"accessModes": ["ReadWriteOnce"]}
    source = {"driver": "disk.example", "volumeHandle": "h", **csi}
    spec = {**modes, "capacity": SIZE, "claimRef": {"namespace": "default", "name": "data"}, "csi": source}
    await api.create(PERSISTENT_VOLUMES, {"metadata": {"name": "pv"}, "spec": spec})
    claim = {"metadata": {"name": "data"}, "spec": {**modes, "resources": {"requests": SIZE}}}
    await api.create(PERSISTENT_VOLUME_CLAIMS, claim)
    await api.create(resources.PODS, pod("user", nodeName="n1", volumes=USES_CLAIM))


async def test_node_cannot_set_its_owner_references_or_pod_cidr(api: Api) -> None:
    n1 = api.as_user(N1)
    owners = {"ownerReferences": [{"apiVersion": "v1", "kind": "Namespace", "name": "none", "uid": "1"}]}
    await forbidden(n1.create(resources.NODES, {"metadata": {"name": "n1", **owners}}), "ownerReferences")
    await forbidden(n1.create(resources.NODES, node("n1", podCIDR="192.0.2.0/24")), "podCIDR")
    await n1.create(resources.NODES, node("n1"))
    await forbidden(n1.patch(resources.NODES, "n1", {"metadata": owners}), "ownerReferences")
    await forbidden(n1.create(CSI_NODES, {"metadata": {"name": "n2"}, "spec": {"drivers": []}}), "same name")
    await n1.create(CSI_NODES, {"metadata": {"name": "n1"}, "spec": {"drivers": []}})


async def test_a_node_reports_no_address_of_another_machine(api: Api) -> None:
    await api.create(resources.NODES, node("n2") | at("192.0.2.2"))
    await api.create(resources.ENDPOINT_SLICES, api_slices([Address("192.0.2.10", 6443)], ["192.0.2.11"])[0])
    await api.server.cacher.fresh()
    n1 = api.as_user(N1)
    await forbidden(n1.create(resources.NODES, node("n1") | at("192.0.2.2")), 'belongs to node "n2"')
    await n1.create(resources.NODES, node("n1") | at("192.0.2.1"))
    await forbidden(n1.patch(resources.NODES, "n1", at("::ffff:192.0.2.2"), sub="status"), 'belongs to node "n2"')
    await forbidden(n1.patch(resources.NODES, "n1", at("192.0.2.10"), sub="status"), "belongs to a master")
    await forbidden(n1.patch(resources.NODES, "n1", at("192.0.2.11"), sub="status"), "belongs to a master")
    on_master = api.as_user(replace(N1, certified_hosts=("192.0.2.10",)))
    await on_master.patch(resources.NODES, "n1", at("192.0.2.10"), sub="status")


@pytest.mark.parametrize(
    ("owner", "spec", "text"),
    [
        (None, {}, "single controller owner reference"),
        ({"controller": False}, {}, "single controller owner reference"),
        ({"blockOwnerDeletion": True}, {}, "blockOwnerDeletion"),
        ({"uid": "other"}, {}, "the uid in the owner reference"),
        ({}, {"volumes": [{"name": "v", "cephfs": {"monitors": ["m"], "secretRef": {"name": "s"}}}]}, "secrets"),
        ({}, {"volumes": [{"name": "v", "projected": {"sources": [{"serviceAccountToken": {"path": "t"}}]}}]}, "Token"),
        ({}, {"resourceClaims": [{"name": "c", "resourceClaimName": "c"}]}, "resourceclaims"),
    ],
)
async def test_mirror_pods_that_are_refused(api: Api, owner: Any, spec: Any, text: str) -> None:
    uid = (await api.create(resources.NODES, node("n1")))["metadata"]["uid"]
    mirror = pod("a", nodeName="n1", **spec)
    mirror["metadata"]["annotations"] = {MIRROR: "0" * 32}
    if owner is not None:
        right = {"apiVersion": "v1", "kind": "Node", "name": "n1", "uid": uid, "controller": True}
        mirror["metadata"]["ownerReferences"] = [right | owner]
    await forbidden(api.as_user(N1).create(resources.PODS, mirror), text)


async def test_apparmor_annotations_cannot_be_added_later(api: Api) -> None:
    await api.create(resources.PODS, pod("a"))
    patch = {"metadata": {"annotations": {ANNOTATION_PREFIX + "main": "unconfined"}}}
    with pytest.raises(StatusError, match="may not add, change or remove AppArmor annotations"):
        await api.patch(resources.PODS, "a", patch)


async def test_a_node_changes_only_what_it_observes_in_statuses(api: Api) -> None:
    await csi_volume(api)
    n1 = api.as_user(N1)
    await n1.patch(PERSISTENT_VOLUME_CLAIMS, "data", {"status": {"capacity": SIZE}}, sub="status")
    await forbidden(n1.patch(PERSISTENT_VOLUME_CLAIMS, "data", {"status": {"phase": "Lost"}}, sub="status"), "phase")
    claimed = {"status": {"resourceClaimStatuses": [{"name": "c", "resourceClaimName": "c"}]}}
    await forbidden(n1.patch(resources.PODS, "user", claimed, sub="status"), "resource claim statuses")


async def test_a_node_reads_the_node_secrets_of_its_volumes(api: Api) -> None:
    fields = {"nodeExpandSecretRef": "expand", "controllerExpandSecretRef": "controller"}
    await csi_volume(api, **{field: {"namespace": "default", "name": name} for field, name in fields.items()})
    for name in fields.values():
        await api.create(resources.SECRETS, {"metadata": {"name": name}})
    await api.as_user(N1).get(resources.SECRETS, "expand")
    await forbidden(api.as_user(N1).get(resources.SECRETS, "controller"))
    await forbidden(api.as_user(replace(N1, name="system:node:n2")).get(resources.SECRETS, "expand"))


async def test_a_node_gets_tokens_only_for_the_audiences_of_its_pod(api: Api) -> None:
    await csi_volume(api)
    driver = {"metadata": {"name": "disk.example"}, "spec": {"tokenRequests": [{"audience": "disks"}]}}
    await api.create(CSI_DRIVERS, driver)
    uid = (await api.get(resources.PODS, "user"))["metadata"]["uid"]

    async def token(audience: str, uid: str = uid) -> None:
        bound = {"apiVersion": "v1", "kind": "Pod", "name": "user", "uid": uid}
        request = {"spec": {"audiences": [audience] if audience else [], "boundObjectRef": bound}}
        await api.as_user(N1).post(resources.SERVICE_ACCOUNTS, "default", "token", request)

    await token("")
    await token("disks")
    await forbidden(token("vault"), 'audience "vault" not found')
    await forbidden(token("", uid=""), "without a uid")


async def test_a_token_takes_one_round_trip_to_the_store(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    await csi_volume(api)
    await api.create(resources.NODES, {"metadata": {"name": "n1"}})
    bound = {"kind": "Pod", "name": "user", "uid": (await api.get(resources.PODS, "user"))["metadata"]["uid"]}
    await api.server.lookup.catch_up()
    steps, read = [], api.server.lookup.fresh

    async def noted(*arguments: Any) -> object:
        steps.append("asked")
        await asyncio.sleep(0)
        steps.append("answered")
        return await read(*arguments)

    monkeypatch.setattr(api.server.lookup, "fresh", noted)
    await api.as_user(N1).post(resources.SERVICE_ACCOUNTS, "default", "token", {"spec": {"boundObjectRef": bound}})
    assert steps == ["asked", "asked", "answered", "answered"]


def serving_request(name: str, host: x509.GeneralName) -> dict[str, Any]:
    subject = x509.Name.from_rfc4514_string(f"CN=system:node:{name},O=system:nodes")
    builder = x509.CertificateSigningRequestBuilder(subject).add_extension(x509.SubjectAlternativeName([host]), False)
    signed = builder.sign(ec.generate_private_key(ec.SECP256R1()), hashes.SHA256())
    request = base64.b64encode(signed.public_bytes(serialization.Encoding.PEM)).decode()
    spec = {"request": request, "signerName": "kubernetes.io/kubelet-serving", "usages": ["server auth"]}
    return {"metadata": {"name": "r"}, "spec": spec}


async def test_a_node_requests_certificates_only_for_itself(api: Api) -> None:
    await api.create(resources.NODES, node("n2") | at("192.0.2.2"))
    await api.server.cacher.fresh()
    n1 = api.as_user(N1)
    await forbidden(n1.create(CERTIFICATE_REQUESTS, serving_request("n2", x509.DNSName("n1"))), "CN=system:node:n1")
    for host in (x509.DNSName("kubernetes"), x509.DNSName("n2"), x509.IPAddress(ipaddress.ip_address("192.0.2.2"))):
        await forbidden(n1.create(CERTIFICATE_REQUESTS, serving_request("n1", host)))
    await n1.create(CERTIFICATE_REQUESTS, serving_request("n1", x509.DNSName("n1")))


async def test_network_policies_show_a_node_no_spec_of_other_pods(api: Api, tmp_path: Path) -> None:
    container = {"name": "c", "image": "marker", "ports": [{"name": "web", "containerPort": 80}]}
    other = pod("other", nodeName="n2", containers=[container | {"env": [{"name": "PASSWORD", "value": "marker"}]}])
    other["metadata"] |= {"labels": {"app": "web"}, "annotations": {"note": "marker"}}
    await api.create(resources.PODS, other)
    await api.patch(resources.PODS, "other", {"status": {"podIP": "10.244.1.2", "message": "marker"}}, sub="status")
    await api.create(resources.NETWORK_POLICIES, {"metadata": {"name": "p"}, "spec": {"podSelector": {}}})
    await forbidden(api.as_user(N1).list(resources.PODS, ""))
    await forbidden(api.handlers.history(N1, Target(resources.PODS, "default")))
    certificates = Certificates(tmp_path)
    tls = certificates.issue("system:node:n1", "system:nodes")
    async with serving(api, certificates) as server, connected([server.address], tls) as client:
        await forbidden(client.list(resources.PODS, fields="spec.serviceAccountName=default"))
        listed = await client.list(resources.PODS)
        await api.delete(resources.PODS, "other", grace_seconds=0)
        watched = b""
        async for batch in client.watch(resources.PODS, since=listed.revision):
            if watched := next((event.object for event in batch if event.object), b""):
                break
    for document in (*listed.items, watched):
        assert b"marker" not in document
        peer = read(document)
        assert (peer["metadata"]["labels"], peer["status"]["podIP"]) == ({"app": "web"}, "10.244.1.2")
        assert peer["spec"] == {"containers": [{"ports": [{"name": "web", "containerPort": 80, "protocol": "TCP"}]}]}
