"""Trust bundles and pods' own certificates, for projected volumes.

Reads ClusterTrustBundles; creates and reads PodCertificateRequests. Private keys stay in memory.
"""

from __future__ import annotations

import asyncio
import base64
import logging
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from kybern.api import errors, selectors
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers.pods.pod_certificates import certificates, outcome
from kybern.api.kinds.certificates import POD_CERTIFICATE_REQUESTS, TRUST_BUNDLES
from kybern.api.resources import NODES, SERVICE_ACCOUNTS
from kybern.api.types import Object, Pod, decode
from kybern.api.types.pods import CertificateProjection, TrustBundleProjection
from kybern.client.interface import Client
from kybern.clock import is_from_the_future
from node.volumes.interface import VolumeError
from node.volumes.staleness import report_stale

log = logging.getLogger(__name__)

_CURVES = {"ECDSAP256": ec.SECP256R1(), "ECDSAP384": ec.SECP384R1(), "ECDSAP521": ec.SECP521R1()}


async def trust_anchors(client: Client, projection: TrustBundleProjection) -> bytes:
    """The certificates of the selected bundles in PEM, each once.

    Raises:
        VolumeError: when there are none and they are not optional.
        StatusError: when the API does not answer.
    """
    fields = f"metadata.name={projection.name}" if projection.name else f"spec.signerName={projection.signer_name}"
    selector = selectors.EVERYTHING if projection.name else selectors.from_label_selector(projection.label_selector)
    anchors: set[bytes] = set()
    if selector is not None:
        for raw in (await client.list(TRUST_BUNDLES, labels=selectors.to_text(selector), fields=fields)).items:
            anchors.update(_blocks(msgspec.json.decode(raw)["spec"]["trustBundle"]))
    if not anchors and not projection.optional:
        raise VolumeError(f"no ClusterTrustBundle has {fields}{'' if projection.name else ' and the selected labels'}")
    return b"".join(sorted(anchors))


def _blocks(text: str) -> list[bytes]:
    return [certificate.public_bytes(Encoding.PEM) for certificate in certificates(text)]


@dataclass(frozen=True, slots=True)
class IssuedCertificate:
    """A private key and its certificates, in PEM."""

    key: bytes = field(repr=False)
    chain: bytes
    refresh_at: datetime


class PodCertificate:
    """The certificate of one projection, from request to request."""

    def __init__(self, client: Client, pod: Pod, projection: CertificateProjection) -> None:
        self._client = client
        self._pod = pod
        self._projection = projection
        self._issued: IssuedCertificate | None = None
        self._received_at = datetime.min.replace(tzinfo=UTC)
        # Name and private key of the request that the signer has yet to grant.
        self._pending: tuple[str, bytes] | None = None

    async def current(self, now: datetime) -> IssuedCertificate:
        """The newest certificate; asks for another one when that is due.

        Raises:
            VolumeError: when the first request is denied.
            StatusError: while it is not answered, by the signer or the API.
        """
        if self._issued is None:
            self._issued, self._received_at = await self._next(), now
        # A certificate from before the clock was set back may not be valid yet.
        elif now >= self._issued.refresh_at or is_from_the_future(self._received_at, now):
            try:
                self._issued, self._received_at = await self._next(), now
            except (VolumeError, StatusError) as error:
                log.info("pod %s keeps its certificate for now: %s", self._pod.key, error)
                # A signer that does not answer looks like an outage of the API.
                report_stale(self._pod, "its certificate", VolumeError(str(error)))
        return self._issued

    async def _next(self) -> IssuedCertificate:
        name, key = self._pending = self._pending or await self._request()
        try:
            request = msgspec.json.decode(await self._client.get(POD_CERTIFICATE_REQUESTS, name, self._pod.namespace))
        except StatusError as error:
            if error.reason == Reason.NOT_FOUND:
                # Old requests are cleaned up, denied ones too: that is when the signer is asked again.
                self._pending = None
            raise
        condition = outcome(request)
        if not condition:
            raise errors.unavailable(
                f"PodCertificateRequest {name} waits for the signer {self._projection.signer_name}"
            )
        if condition["type"] != "Issued":
            raise VolumeError(f"PodCertificateRequest {name}: {condition['type']}: {condition.get('message', '')}")
        self._pending, status = None, request["status"]
        chain = b"".join(_blocks(status["certificateChain"]))
        return IssuedCertificate(key, chain, datetime.fromisoformat(status["beginRefreshAt"]))

    async def _request(self) -> tuple[str, bytes]:
        pod, projection, client = self._pod, self._projection, self._client
        account = decode(await client.get(SERVICE_ACCOUNTS, pod.spec.service_account_name, pod.namespace), Object)
        node = decode(await client.get(NODES, pod.spec.node_name), Object)
        # An RSA key takes seconds.
        key, stub = await asyncio.to_thread(new_key, projection.key_type)
        spec: dict[str, Any] = {
            "signerName": projection.signer_name,
            "maxExpirationSeconds": projection.max_expiration_seconds,
            "unverifiedUserAnnotations": projection.user_annotations,
            "stubPKCS10Request": base64.b64encode(stub).decode(),
        }
        for name, subject in (("pod", pod), ("serviceAccount", account), ("node", node)):
            spec |= {f"{name}Name": subject.name, f"{name}UID": subject.uid}
        owner = {"apiVersion": "v1", "kind": "Pod", "name": pod.name, "uid": pod.uid}
        document = {"metadata": {"generateName": "req-", "ownerReferences": [owner]}, "spec": spec}
        return decode(await client.create(POD_CERTIFICATE_REQUESTS, document, pod.namespace), Object).name, key


def new_key(key_type: str) -> tuple[bytes, bytes]:
    """A private key in PEM, and an empty PKCS#10 request in DER that proves its possession."""
    key: ed25519.Ed25519PrivateKey | ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey
    if key_type == "ED25519":
        key = ed25519.Ed25519PrivateKey.generate()
    elif key_type in _CURVES:
        key = ec.generate_private_key(_CURVES[key_type])
    elif key_type in ("RSA3072", "RSA4096"):
        key = rsa.generate_private_key(65537, int(key_type[3:]))
    else:
        raise VolumeError(f"the key type {key_type!r} is not supported on this node")
    digest = None if key_type == "ED25519" else hashes.SHA256()
    stub = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([])).sign(key, digest)
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()), stub.public_bytes(Encoding.DER)
