"""A pod's certificate volume on an API server, and a signer that answers its requests."""

from __future__ import annotations

import base64
from datetime import timedelta
from typing import Any

import msgspec
from cryptography import x509

from kybern import pki
from kybern.api import resources
from kybern.api.kinds.certificates import POD_CERTIFICATE_REQUESTS as REQUESTS
from kybern.api.types import Pod
from kybern.clock import rfc3339
from kybern.document import Document
from master.apiserver.local_client import LocalClient
from node.agent.api_sources import ApiSources
from node.volumes.interface import HostFacts
from node.volumes.projected.sources import FileCollector, FileOwner
from tests.integration.apiserver.api import Api, node, pod, read
from tests.integration.apiserver.certificate_requests import AUTHORITY, NODE
from tests.unit.node.volumes.projected.clock import Clock

SIGNER = "mesh.example/pods"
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
