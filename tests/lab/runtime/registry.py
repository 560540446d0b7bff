"""A registry that serves one image to who knows the password. Just enough of the distribution API."""

from __future__ import annotations

import base64
import contextlib
import gzip
import hashlib
import io
import json
import ssl
import tarfile
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from kybern import pki
from node.agent.nodestatus.machine_info import architecture

REPOSITORY, TAG = "team/app", "v1"
AUTH = {"username": "someone", "password": "secret"}
# The same image, behind an index of platforms.
INDEX_TAG = "platforms"
_TLS_HANDSHAKE = b"\x16"
_INDEX = "application/vnd.docker.distribution.manifest.list.v2+json"
_MANIFEST = "application/vnd.docker.distribution.manifest.v2+json"


def _digest(data: bytes) -> str:
    return "sha256:" + hashlib.sha256(data).hexdigest()


class _Content:
    """The documents of an image with one file."""

    def __init__(self) -> None:
        buffer = io.BytesIO()
        with tarfile.open(fileobj=buffer, mode="w") as tar:
            entry = tarfile.TarInfo("hello")
            entry.size = 5
            tar.addfile(entry, io.BytesIO(b"hello"))
        layer = gzip.compress(buffer.getvalue(), mtime=0)
        config = json.dumps(
            {
                "architecture": architecture(),
                "os": "linux",
                "config": {"User": "1234", "Cmd": ["/hello"]},
                "rootfs": {"type": "layers", "diff_ids": [_digest(buffer.getvalue())]},
            }
        ).encode()
        self.manifest = json.dumps(
            {
                "schemaVersion": 2,
                "mediaType": _MANIFEST,
                "config": self._part("application/vnd.docker.container.image.v1+json", config),
                "layers": [self._part("application/vnd.docker.image.rootfs.diff.tar.gzip", layer)],
            }
        ).encode()
        self.blobs = {_digest(config): config, _digest(layer): layer}
        self.digest = _digest(self.manifest)
        listed = self._part(_MANIFEST, self.manifest) | {"platform": {"os": "linux", "architecture": architecture()}}
        self.index = json.dumps({"schemaVersion": 2, "mediaType": _INDEX, "manifests": [listed]}).encode()

    @staticmethod
    def _part(kind: str, data: bytes) -> dict[str, Any]:
        return {"mediaType": kind, "size": len(data), "digest": _digest(data)}


class _Handler(BaseHTTPRequestHandler):
    content: _Content
    # The URL that gives out tokens; empty to take the password itself.
    realm: str

    def handle(self) -> None:
        """Runtimes try TLS first, and turn to HTTP only if the answer begins with a status line."""
        assert isinstance(self.rfile, io.BufferedReader)
        if self.rfile.peek(1).startswith(_TLS_HANDSHAKE):
            self.wfile.write(b"HTTP/1.0 400 Bad Request\r\n\r\n")
        else:
            super().handle()

    def do_GET(self) -> None:
        expected_header = "Basic " + base64.b64encode(f"{AUTH['username']}:{AUTH['password']}".encode()).decode()
        challenge, path = 'Basic realm="registry"', self.path.partition("?")[0]
        if self.realm and path != "/token":
            expected_header, challenge = "Bearer granted", f'Bearer realm="{self.realm}",service="registry"'
        if self.headers.get("Authorization") != expected_header:
            self._answer(401, b"{}", {"WWW-Authenticate": challenge})
            return
        prefix = f"/v2/{REPOSITORY}/"
        kind, _, name = path.removeprefix(prefix).partition("/")
        if path == "/token":
            self._answer(200, b'{"token": "granted"}')
        elif self.path == "/v2/":
            self._answer(200, b"{}")
        elif kind == "manifests" and name in (TAG, self.content.digest):
            self._answer(
                200, self.content.manifest, {"Content-Type": _MANIFEST, "Docker-Content-Digest": self.content.digest}
            )
        elif kind == "manifests" and name in (INDEX_TAG, _digest(self.content.index)):
            self._answer(200, self.content.index, {"Content-Type": _INDEX})
        elif kind == "blobs" and name in self.content.blobs:
            self._answer(200, self.content.blobs[name])
        else:
            self._answer(404, b'{"errors":[{"code":"MANIFEST_UNKNOWN","message":"manifest unknown"}]}')

    do_HEAD = do_GET  # noqa: N815

    def log_message(self, format: str, *args: object) -> None:  # noqa: A002
        """Requests are not printed."""

    def _answer(self, code: int, data: bytes, headers: dict[str, str] | None = None) -> None:
        self.send_response(code)
        self.send_header("Docker-Distribution-Api-Version", "registry/2.0")
        for name, value in {"Content-Type": "application/json", **(headers or {})}.items():
            self.send_header(name, value)
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        if self.command == "GET":
            self.wfile.write(data)


def private_ca(folder: Path, host: str) -> tuple[str, ssl.SSLContext]:
    """A new CA in PEM, and a server's context with a certificate of it."""
    ca = pki.new_ca("corp", pki.utc_now())
    files = folder / "registry.crt", folder / "registry.key"
    pki.issue(ca, pki.Identity("registry"), pki.utc_now(), hosts=[host], server=True).write(*files)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*files)
    return ca.cert_pem.decode(), context


@contextlib.contextmanager
def registry(host: str = "127.0.0.1", tls: ssl.SSLContext | None = None) -> Iterator[tuple[str, str]]:
    """`host:port` and the digest of the image's manifest. With TLS it asks for a token, as public registries do."""
    handler = type("Handler", (_Handler,), {"content": _Content(), "realm": ""})
    server = ThreadingHTTPServer((host, 0), handler)
    if tls is not None:
        server.socket = tls.wrap_socket(server.socket, server_side=True)
        handler.realm = f"https://{host}:{server.server_port}/token"  # type: ignore[attr-defined]
    thread = threading.Thread(target=server.serve_forever, daemon=True)
    thread.start()
    try:
        yield f"{host}:{server.server_port}", handler.content.digest  # type: ignore[attr-defined]
    finally:
        server.shutdown()
        server.server_close()
        thread.join()


if __name__ == "__main__":
    # In a process of its own it can be on another host's loopback interface.
    with registry() as (address, _):
        print(address, flush=True)
        threading.Event().wait()
