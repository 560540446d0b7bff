"""The client side of joining with a token: verifies the CA by its fingerprint, then requests a bundle.

`kybern join` runs this on the joining host, through `join_steps.obtain_bundle`. The join bundle is a tar file with the
certificates and the cluster description that the host needs. `fetch_ca` must come before `request_bundle`, so that the
token is sent only to a master whose certificate comes from the CA with that fingerprint.
"""

from __future__ import annotations

import hashlib
import socket
import ssl
from typing import Any

import grpc
import grpc.aio
from cryptography import x509
from cryptography.hazmat.primitives import serialization

from kybern.bootstrap.health_checks import describe_rpc_error
from kybern.config.addresses import split
from kybern.errors import UserError
from kybern.pb.v1 import joining_pb2, joining_pb2_grpc
from kybern.rpc.credentials import DIRECT_OPTIONS
from kybern.tls_client import context_trusting

JOIN_PORT = 6445
_CONNECT_TIMEOUT = 10.0
# Seconds. A master may have to wait for its store, and delays its answer to a wrong token.
_JOIN_TIMEOUT = 30.0
_FINGERPRINT_PREFIX = "sha256:"
# Every master's certificate is valid for this name.
_SERVER_NAME = "kubernetes"


def fingerprint(cert: x509.Certificate) -> str:
    """Return a CA's fingerprint: the SHA-256 of its public key, as in `kubeadm join`."""
    key = cert.public_key().public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)
    return _FINGERPRINT_PREFIX + hashlib.sha256(key).hexdigest()


def with_port(address: str) -> str:
    """Add the default join port to an address that has no port.

    Raises:
        UserError: when it is not an address.
    """
    full = address if ":" in address else f"{address}:{JOIN_PORT}"
    try:
        split(full)
    except ValueError as error:
        raise UserError(f"--master {address}: must be HOST or HOST:PORT") from error
    return full


def local_address(master: str) -> str:
    """Return this host's source address on the route to a master. No packet is sent.

    Raises:
        UserError: when there is no route.
    """
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.connect(split(master))
            return str(probe.getsockname()[0])
    except OSError as error:
        raise UserError(f"there is no route to {master}: {error.strerror}", "--address names one") from error


def is_local(address: str) -> bool:
    """Return whether this IPv4 address is one of this host's own."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.bind((address, 0))
        except OSError:
            return False
    return True


def fetch_ca(master: str, ca_fingerprint: str) -> bytes:
    """Fetch the CA certificate (PEM) that has this fingerprint from the master's handshake.

    Raises:
        UserError: when the master cannot be reached, or is of another cluster.
    """
    # The connection is not verified, because the CA is not known yet. No data is sent on it.
    context = context_trusting("", insecure_skip_verify=True)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.set_alpn_protocols(["h2"])
    try:
        with (
            socket.create_connection(split(master), _CONNECT_TIMEOUT) as raw,
            context.wrap_socket(raw, server_hostname=_SERVER_NAME) as connection,
        ):
            chain = [x509.load_der_x509_certificate(der) for der in _peer_chain(connection)]
    except OSError as error:
        raise UserError(
            f"cannot reach the master at {master}: {error.strerror or error}",
            "check that kybern-master is running there, and that no firewall blocks the port",
        ) from error
    ca = next((cert for cert in chain if fingerprint(cert) == ca_fingerprint.lower()), None)
    if ca is None:
        raise UserError(
            f"the master at {master} does not belong to the cluster of {ca_fingerprint}; nothing was sent to it",
            "`kybern token create` on a master prints the whole line",
        )
    return ca.public_bytes(serialization.Encoding.PEM)


def _peer_chain(connection: ssl.SSLSocket) -> list[bytes]:
    """Return the peer's certificate chain as DER. The method for that is public only since Python 3.13."""
    untyped: Any = connection
    if hasattr(untyped, "get_unverified_chain"):
        return list(untyped.get_unverified_chain())
    return [ssl.PEM_cert_to_DER_cert(cert.public_bytes()) for cert in untyped._sslobj.get_unverified_chain()]


async def request_bundle(master: str, ca: bytes, request: joining_pb2.JoinRequest) -> bytes:
    """Send a join request to a master, and return the join bundle for this host.

    Raises:
        UserError: with the master's reason, when it refuses.
    """
    credentials = grpc.ssl_channel_credentials(root_certificates=ca)
    options = [("grpc.ssl_target_name_override", _SERVER_NAME), *DIRECT_OPTIONS]
    async with grpc.aio.secure_channel(master, credentials, options=options) as channel:
        try:
            response = await joining_pb2_grpc.JoiningStub(channel).Join(request, timeout=_JOIN_TIMEOUT)
        except grpc.aio.AioRpcError as error:
            problem = f"the master at {master} refused this host: {describe_rpc_error(error)}"
            # The CA has been checked by its fingerprint, so a failed verification most likely means a wrong clock.
            if "CERTIFICATE_VERIFY_FAILED" in (error.details() or ""):
                problem += "; is this host's clock right? `timedatectl` shows it"
            raise UserError(problem) from error
    return response.bundle
