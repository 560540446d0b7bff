"""Copies of a lab's credentials, and the ports of that lab which accept them."""

from __future__ import annotations

import contextlib
import http.client
import shutil
import socket
import ssl
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc

from kybern.config.models import Tls
from kybern.rpc.credentials import DIRECT_OPTIONS, channel_credentials
from lab.cluster.state import Lab

_PAGES = {6443: "/api", 10250: "/healthz"}
_TIMEOUT = 20


class Credentials:
    """Every kind of certificate that the lab has at this moment, and some tokens by name."""

    def __init__(self, lab: Lab, folder: Path, tokens: dict[str, str]) -> None:
        self._lab = lab
        self._folder = folder
        self._tokens = tokens
        self._channels: list[grpc.Channel] = []
        for host in ("m1", "n1"):
            shutil.copytree(lab.etc(host) / "pki", folder, dirs_exist_ok=True)

    def accepted(self) -> set[tuple[str, str, int]]:
        """Which credential is accepted on which host and port."""
        accepted = set()
        for host in self._lab.hosts:
            for port in (2379, 2380, 6443, 6444) if host in self._lab.file.masters else (10250,):
                for name in ("admin", "master-client", "node", "store", "store-client"):
                    for protocol in ("h2", "http/1.1"):
                        with contextlib.suppress(ssl.SSLError, ConnectionResetError, BrokenPipeError):
                            self._connect(host, port, name, protocol).close()
                            accepted.add((name, host, port))
                for name in self._tokens if port in _PAGES else ():
                    with self._get(host, port, name, _PAGES[port]) as connection:
                        response = http.client.HTTPResponse(connection)
                        response.begin()
                        response.close()
                    if response.status != 401:
                        accepted.add((name, host, port))
        return accepted

    def rest_watches(self, token: str) -> Iterator[ssl.SSLSocket]:
        """Open watches on each master, with a certificate and with a token."""
        for host in self._lab.file.masters:
            for name in ("admin", token):
                yield self._get(host, 6443, name, "/api/v1/namespaces?watch=1&timeoutSeconds=3600")

    def grpc_watches(self) -> Iterator[Any]:
        """Open calls on each kind of gRPC port."""
        for host, port, name, ca in (
            ("m1", 6444, "admin", "ca"),
            ("m1", 2379, "store-client", "store-ca"),
            ("n1", 10250, "master-client", "ca"),
        ):
            tls = Tls(
                cert=self._folder / f"{name}.crt", key=self._folder / f"{name}.key", ca=self._folder / f"{ca}.crt"
            )
            channel = grpc.secure_channel(f"{self._lab.address(host)}:{port}", channel_credentials(tls), DIRECT_OPTIONS)
            self._channels.append(channel)
            watch: Any = channel.unary_stream("/grpc.health.v1.Health/Watch")
            call = watch(b"")
            next(call)
            yield call

    def _get(self, host: str, port: int, name: str, path: str) -> ssl.SSLSocket:
        connection = self._connect(host, port, name, "http/1.1")
        header = f"Authorization: Bearer {self._tokens[name]}\r\n" if name in self._tokens else ""
        connection.sendall(f"GET {path} HTTP/1.1\r\nHost: kubernetes\r\n{header}\r\n".encode())
        return connection

    def _connect(self, host: str, port: int, name: str, protocol: str) -> ssl.SSLSocket:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        # Only the server may refuse.
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.set_alpn_protocols([protocol])
        if name not in self._tokens:
            context.load_cert_chain(self._folder / f"{name}.crt", self._folder / f"{name}.key")
        # With TLS 1.2 the handshake itself fails. The members of the store speak only TLS 1.3.
        if port != 2380:
            context.maximum_version = ssl.TLSVersion.TLSv1_2
        connection = context.wrap_socket(socket.create_connection((self._lab.address(host), port), _TIMEOUT))
        if port == 2380 and not is_open(connection):
            connection.close()
            raise ConnectionResetError
        return connection


def is_open(connection: ssl.SSLSocket) -> bool:
    """Whether the server has not ended a connection."""
    connection.settimeout(1)
    try:
        while connection.recv(65536):
            pass
    except OSError as error:
        return isinstance(error, TimeoutError)
    return False


def has_ended(call: Any) -> bool:
    """Whether the server has ended a gRPC call."""
    timer = threading.Timer(5, call.cancel)
    timer.start()
    with contextlib.suppress(grpc.RpcError):
        list(call)
    timer.cancel()
    return not call.cancelled()
