"""The client side of joining with a token: verifies the authority by its fingerprint, then requests a bundle."""

from __future__ import annotations

import hashlib
import socket
import ssl
from typing import Any

import grpc
import grpc.aio
from cryptography import x509
from cryptography.hazmat.primitives import serialization

from kybern.cli.asking import reason
from kybern.cli.errors import CliError
from kybern.config.addresses import split
from kybern.pb.v1 import joining_pb2, joining_pb2_grpc

PORT = 6445
_PATIENCE = 10.0
# A master waits for its store, and a wrong token is answered late.
_JOINING = 30.0
_FORM = "sha256:"
# Every master's certificate is valid for this name.
_SERVER_NAME = "kubernetes"


def fingerprint(cert: x509.Certificate) -> str:
    """The authority's fingerprint: SHA-256 of its public key, as in `kubeadm join`."""
    key = cert.public_key().public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)
    return _FORM + hashlib.sha256(key).hexdigest()


def with_port(address: str) -> str:
    """Add the default join port to an address that has no port.

    Raises:
        CliError: when it is not an address.
    """
    full = address if ":" in address else f"{address}:{PORT}"
    try:
        split(full)
    except ValueError as error:
        raise CliError(f"--master {address}: must be HOST or HOST:PORT") from error
    return full


def own_address(master: str) -> str:
    """The local address on the route to a master. Nothing is sent.

    Raises:
        CliError: when there is no route.
    """
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.connect(split(master))
            return str(probe.getsockname()[0])
    except OSError as error:
        raise CliError(f"there is no route to {master}: {error.strerror}", "--address names one") from error


def authority(master: str, wanted: str) -> bytes:
    """Fetch the authority certificate (PEM) that has this fingerprint from the master's handshake.

    Raises:
        CliError: when the master cannot be reached, or is of another cluster.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    # There is nothing to verify against yet, and no data is sent on this connection.
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_alpn_protocols(["h2"])
    try:
        with (
            socket.create_connection(split(master), _PATIENCE) as raw,
            context.wrap_socket(raw, server_hostname=_SERVER_NAME) as connection,
        ):
            chain = [x509.load_der_x509_certificate(der) for der in _chain(connection)]
    except OSError as error:
        raise CliError(
            f"cannot reach the master at {master}: {error.strerror or error}",
            "check that kybern-master is running there, and that no firewall blocks the port",
        ) from error
    found = next((cert for cert in chain if fingerprint(cert) == wanted.lower()), None)
    if found is None:
        raise CliError(
            f"the master at {master} does not belong to the cluster of {wanted}; nothing was sent to it",
            "`kybern token create` on a master prints the whole line",
        )
    return found.public_bytes(serialization.Encoding.PEM)


def _chain(connection: ssl.SSLSocket) -> list[bytes]:
    """The peer's certificate chain. The method is public only since Python 3.13."""
    anyhow: Any = connection
    if hasattr(anyhow, "get_unverified_chain"):
        return list(anyhow.get_unverified_chain())
    return [ssl.PEM_cert_to_DER_cert(cert.public_bytes()) for cert in anyhow._sslobj.get_unverified_chain()]


async def ask(master: str, ca: bytes, request: joining_pb2.JoinRequest) -> bytes:
    """The bundle for this host.

    Raises:
        CliError: with the master's reason, when it refuses.
    """
    credentials = grpc.ssl_channel_credentials(root_certificates=ca)
    options = [("grpc.ssl_target_name_override", _SERVER_NAME)]
    async with grpc.aio.secure_channel(master, credentials, options=options) as channel:
        try:
            answer = await joining_pb2_grpc.JoiningStub(channel).Join(request, timeout=_JOINING)
        except grpc.aio.AioRpcError as error:
            raise CliError(f"the master at {master} refused this host: {reason(error)}") from error
    return answer.bundle
