"""Trust bundles and pods' certificates, from a signer through the API server into the files of a node's volume."""

from __future__ import annotations

from datetime import timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from kybern import pki
from kybern.api.errors import StatusError
from kybern.api.kinds import rbac
from kybern.api.kinds.certificates import POD_CERTIFICATE_REQUESTS as REQUESTS
from kybern.api.kinds.certificates import TRUST_BUNDLES
from kybern.document import Document
from master.interface import User
from node.volumes.interface import VolumeError
from node.volumes.projected.certificates import new_key
from tests.integration.apiserver.api import Api, forbidden
from tests.integration.apiserver.certificate_requests import AUTHORITY, NODE
from tests.integration.apiserver.pod_certificates import SIGNER, WANTED, answered, mount
from tests.integration.apiserver.roles import ANN, binding, role

OTHER = pki.new_ca("other", pki.utc_now())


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
