"""Trust bundles and pods' certificates, from a signer through the API server into the files of a node's volume."""

from __future__ import annotations

import base64
from datetime import timedelta
from typing import Any

import msgspec
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from kybern import pki
from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.kinds import rbac
from kybern.api.kinds.certificates import POD_CERTIFICATE_REQUESTS as REQUESTS
from kybern.api.kinds.certificates import TRUST_BUNDLES
from kybern.api.types import Pod
from kybern.clock import rfc3339
from kybern.document import Document
from master.apiserver.local_client import LocalClient
from master.interface import User
from node.agent.api_sources import ApiSources
from node.volumes.interface import HostFacts, VolumeError
from node.volumes.projected.certificates import new_key
from node.volumes.projected.sources import FileCollector, FileOwner
from tests.integration.apiserver.api import Api, node, pod, read
from tests.integration.apiserver.test_certificate_requests import AUTHORITY, NODE
from tests.integration.apiserver.test_rbac import ANN, binding, forbidden, role
from tests.unit.node.volumes.projected.test_sources import Clock

SIGNER = "mesh.example/pods"
OTHER = pki.new_ca("other", pki.utc_now())
WANTED = {"signerName": SIGNER, "keyType": "ED25519", "credentialBundlePath": "both", "keyPath": "key"}


class Mounted:
    """A pod on the node n1 with one projected volume."""

    def __init__(self, api: Api, document: Document) -> None:
        self.api, self.clock, self.pod = api, Clock(), msgspec.convert(document, Pod)
        self.collector = FileCollector(ApiSources(LocalClient(api.handlers, NODE)), HostFacts("n1", ""), self.clock)

    async def files(self) -> dict[str, bytes]:
        collected = await self.collector.collect(self.pod, self.pod.spec.volumes[0], FileOwner())
        return {path: entry.data for path, entry in collected.items()}

    async def pending(self) -> Document:
        (request,) = (
            document for document in map(read, (await self.api.list(REQUESTS)).items) if not document.get("status")
        )
        return request

    def issued(self, request: Document, stub: bytes = b"") -> Document:
        csr = x509.load_der_x509_csr(stub or base64.b64decode(request["spec"]["stubPKCS10Request"]))
        chain = pki.sign(AUTHORITY, csr, self.clock.now(), lifetime=timedelta(hours=2), server=False)
        leaf = x509.load_pem_x509_certificate(chain)
        return answered(
            request, "Issued", certificateChain=chain.decode(), notBefore=rfc3339(leaf.not_valid_before_utc),
            notAfter=rfc3339(leaf.not_valid_after_utc), beginRefreshAt=rfc3339(self.clock.now() + timedelta(hours=1)),
        )  # fmt: skip


async def mount(api: Api, *sources: Document) -> Mounted:
    volumes = [{"name": "v", "projected": {"sources": sources}}]
    document = await api.create(resources.PODS, pod("p", nodeName="n1", volumes=volumes))
    await api.create(resources.NODES, node("n1"))
    return Mounted(api, document)


def answered(request: Document, word: str, **status: Any) -> Document:
    condition = {"type": word, "status": "True", "reason": "R", "message": "so be it"}
    condition["lastTransitionTime"] = "2026-01-01T00:00:00Z"
    return {**request, "status": {"conditions": [condition], **status}}


def bundle(name: str, pem: bytes, **labels: str) -> Document:
    metadata = {"name": f"mesh.example:pods:{name}", "labels": labels}
    return {"metadata": metadata, "spec": {"signerName": SIGNER, "trustBundle": pem.decode()}}


async def without_signers(api: Api) -> Api:
    """A user who may write both kinds, but stands for no signer."""
    kinds = [TRUST_BUNDLES.plural, f"{REQUESTS.plural}/status"]
    await api.create(rbac.CLUSTER_ROLES, role("r", "", "*", apiGroups=[REQUESTS.group], resources=kinds))
    await api.create(rbac.CLUSTER_ROLE_BINDINGS, binding("r", "ClusterRole", "r"))
    return api.as_user(ANN)


async def test_trust_bundles_become_files(api: Api) -> None:
    volume = await mount(
        api,
        {"clusterTrustBundle": {"path": "named", "name": "mesh.example:pods:a"}},
        {"clusterTrustBundle": {"path": "live", "signerName": SIGNER, "labelSelector": {"matchLabels": {"live": "y"}}}},
        {"clusterTrustBundle": {"path": "all", "signerName": SIGNER, "labelSelector": {}}},
        {"clusterTrustBundle": {"path": "none", "signerName": SIGNER, "optional": True}},
    )
    with pytest.raises(VolumeError, match="no ClusterTrustBundle has"):
        await volume.files()
    one, two = AUTHORITY.cert_pem, OTHER.cert_pem
    await api.create(TRUST_BUNDLES, bundle("a", b"\xef\xbb\xbf# ours\n" + one.replace(b"\n", b"\r\n"), live="y"))
    await api.create(TRUST_BUNDLES, bundle("b", one + two))
    assert await volume.files() == {"named": one, "live": one, "all": b"".join(sorted((one, two))), "none": b""}


async def test_invalid_trust_bundles(api: Api) -> None:
    good, leaf = OTHER.cert_pem, pki.issue(OTHER, pki.Identity("x"), pki.utc_now())
    for document, text in (
        (bundle("a", good + OTHER.key_pem), "of type CERTIFICATE"),
        (bundle("a", good * 2), "twice"),
        (bundle("a", leaf.cert_pem), "CA bit"),
        ({**bundle("a", good), "metadata": {"name": "a"}}, "must begin with mesh.example:pods:"),
    ):
        with pytest.raises(StatusError, match=text):
            await api.create(TRUST_BUNDLES, document)
    await forbidden((await without_signers(api)).create(TRUST_BUNDLES, bundle("a", good)), "attest")


@pytest.mark.parametrize("key_type", ["ED25519", "ECDSAP521"])
async def test_pod_certificate_is_issued_and_renewed_in_time(api: Api, key_type: str) -> None:
    volume = await mount(api, {"podCertificate": {**WANTED, "keyType": key_type}})
    for _ in range(2):
        with pytest.raises(StatusError, match=f"waits for the signer {SIGNER}"):
            await volume.files()
    await api.update(REQUESTS, volume.issued(await volume.pending()), sub="status")
    first = await volume.files()
    (leaf,) = x509.load_pem_x509_certificates(first["both"])
    assert first["both"].startswith(first["key"])
    assert load_pem_private_key(first["key"], None).public_key() == leaf.public_key()
    assert (await volume.files(), len(await api.names(REQUESTS))) == (first, 1)
    volume.clock.seconds += 3600
    assert await volume.files() == first
    await api.update(REQUESTS, volume.issued(await volume.pending()), sub="status")
    assert (await volume.files())["key"] != first["key"]
    volume.clock.jump = timedelta(days=-1)
    await volume.files()
    assert await volume.pending()


async def test_pod_certificate_requests_are_checked_for_nodes_and_signers(api: Api) -> None:
    with pytest.raises(StatusError, match=r"podCertificate\.keyPath"):
        await mount(api, {"podCertificate": {**WANTED, "keyPath": "../key"}})
    volume = await mount(api, {"podCertificate": WANTED})
    with pytest.raises(StatusError):
        await volume.files()
    request = await volume.pending()
    again = {"metadata": {"name": "again"}, "spec": request["spec"]}
    stranger = api.as_user(User("system:node:n2", NODE.groups))
    await forbidden(stranger.create(REQUESTS, again), "its own pods")
    await forbidden(stranger.get(REQUESTS, request["metadata"]["name"]))
    for field, value in (("podUID", "x"), ("signerName", "other.example/a")):
        await forbidden(api.as_user(NODE).create(REQUESTS, {**again, "spec": {**again["spec"], field: value}}), field)
    await forbidden((await without_signers(api)).update(REQUESTS, volume.issued(request), sub="status"), "to sign")
    with pytest.raises(StatusError, match="for the requested key"):
        await api.update(REQUESTS, volume.issued(request, new_key("ED25519")[1]), sub="status")
    denied = await api.update(REQUESTS, answered(request, "Denied"), sub="status")
    with pytest.raises(VolumeError, match="Denied: so be it"):
        await volume.files()
    with pytest.raises(StatusError, match="immutable"):
        await api.update(REQUESTS, volume.issued(denied), sub="status")
