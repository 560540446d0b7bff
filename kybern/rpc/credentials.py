"""mTLS for gRPC: server and channel credentials from a daemon's files, and who the peer is."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import Any
from urllib.parse import unquote

import grpc
import grpc.aio

from kybern.config.models import Tls
from kybern.daemon import StartupError
from kybern.pki import Identity, identity_of_pem
from kybern.tls import CertificateReloader, client_context

# Detect a peer that is cut off or stopped: its kernel may still acknowledge, so HTTP/2 pings must be answered.
KEEPALIVE_OPTIONS: list[tuple[str, int]] = [
    ("grpc.keepalive_time_ms", 5_000),
    ("grpc.keepalive_timeout_ms", 3_000),
    # The ping timeout that gRPC's core actually uses; the default is a minute.
    ("grpc.http2.ping_timeout_ms", 3_000),
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.max_pings_without_data", 0),
    # A server must allow what its clients do, or it ends their connections with ENHANCE_YOUR_CALM.
    ("grpc.http2.min_ping_interval_without_data_ms", 2_000),
    ("grpc.http2.max_ping_strikes", 0),
]
# gRPC sizes its flow-control windows with pings, which turn the three packets of an occasional call into eight.
FIXED_WINDOW_OPTIONS: list[tuple[str, int]] = [("grpc.http2.bdp_probe", 0), ("grpc.http2.lookahead_bytes", 1 << 20)]
# For either end of connections of which a master holds thousands, most of them idle.
RARE_KEEPALIVE_OPTIONS: list[tuple[str, int]] = [("grpc.keepalive_time_ms", 60_000), *FIXED_WINDOW_OPTIONS]
# A peer that comes back must be tried again soon; gRPC's own default waits up to two minutes.
RECONNECT_OPTIONS: list[tuple[str, int]] = [
    ("grpc.initial_reconnect_backoff_ms", 200),
    # Despite its name, this is how long one attempt may take, with the TLS handshake of a busy or distant peer.
    ("grpc.min_reconnect_backoff_ms", 2_000),
    ("grpc.max_reconnect_backoff_ms", 2_000),
]
# gRPC follows `https_proxy`, which is set for the internet; a proxy cannot reach the cluster's own addresses.
DIRECT_OPTIONS: list[tuple[str, int]] = [("grpc.enable_http_proxy", 0)]


def server_credentials(tls: Tls, *, allow_anonymous: bool = False) -> grpc.ServerCredentials:
    """Server credentials that require a client certificate from the same CA.

    With `allow_anonymous`, none is required, and the chain includes the CA certificate for clients that only know its
    fingerprint.

    The files are reloaded when they change (`kybern.tls.CertificateReloader`).

    Raises:
        StartupError: when a file cannot be read, or is invalid.
    """

    def make() -> grpc.ServerCertificateConfiguration:
        # Validate now: gRPC accepts anything here and then fails every handshake.
        client_context(tls)
        key, cert, ca = _read(tls)
        chain = cert + ca if allow_anonymous else cert
        return grpc.ssl_server_certificate_configuration([(key, chain)], root_certificates=ca)

    reloader = CertificateReloader(tls, make)
    current = reloader.get()

    def newer() -> grpc.ServerCertificateConfiguration | None:
        """Called from a gRPC thread before each handshake; None means unchanged."""
        nonlocal current
        newest = reloader.get()
        if newest is current:
            return None
        current = newest
        return newest

    return grpc.dynamic_ssl_server_credentials(
        current,
        newer,  # type: ignore[arg-type] # the stubs do not know that None is an answer
        require_client_authentication=not allow_anonymous,
    )


def channel_credentials(tls: Tls) -> grpc.ChannelCredentials:
    """Client credentials that present a certificate and trust only its CA.

    Raises:
        StartupError: when a file cannot be read.
    """
    key, cert, ca = _read(tls)
    return grpc.ssl_channel_credentials(root_certificates=ca, private_key=key, certificate_chain=cert)


def open_channel(address: str, tls: Tls, options: list[tuple[str, Any]] | None = None) -> grpc.aio.Channel:
    """A channel to `address` with mTLS, keep-alive and quick reconnection; `options` win over those.

    Raises:
        StartupError: when a file of `tls` cannot be read.
    """
    merged: dict[str, Any] = dict([*KEEPALIVE_OPTIONS, *RECONNECT_OPTIONS, *DIRECT_OPTIONS, *(options or [])])
    return grpc.aio.secure_channel(address, channel_credentials(tls), options=list(merged.items()))


def peer_identity(context: grpc.aio.ServicerContext[Any, Any]) -> Identity:
    """The user and groups in the caller's certificate; empty without one."""
    return identity_in(context.auth_context())


def identity_in(auth_context: Mapping[str, Iterable[bytes]]) -> Identity:
    """The same from a call's `auth_context()`, which gRPC copies each time that it is asked for."""
    pem = next(iter(auth_context.get("x509_pem_cert", ())), b"")
    return _identity(bytes(pem)) if pem else Identity("")


def peer_address(context: grpc.aio.ServicerContext[Any, Any]) -> str:
    """The caller's IP address. gRPC gives it as `ipv4:10.0.0.1:5000` or `ipv6:%5B::1%5D:5000`."""
    return unquote(context.peer()).partition(":")[2].rpartition(":")[0].strip("[]")


# Room for each of 5,000 nodes.
@lru_cache(maxsize=8192)
def _identity(pem: bytes) -> Identity:
    return identity_of_pem(pem)


def _read(tls: Tls) -> tuple[bytes, bytes, bytes]:
    try:
        return tls.key.read_bytes(), tls.cert.read_bytes(), tls.ca.read_bytes()
    except OSError as error:
        raise StartupError(f"cannot read {error.filename}: {error.strerror}") from error
