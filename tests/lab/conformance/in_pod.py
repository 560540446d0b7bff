"""The servers and clients that run in the tests' pods: `in_pod.py ROLE [ARGUMENT...]`. It imports nothing of Kybern."""

from __future__ import annotations

import base64
import json
import signal
import socket
import socketserver
import ssl
import sys
import threading
import time
import urllib.request
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any

_ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
_CREDENTIALS, _TRUST = "/v/credentials.pem", "/v/trust.pem"


def _serve(port: int, answer: Callable[[Any], object], context: ssl.SSLContext | None = None) -> None:
    class Handler(BaseHTTPRequestHandler):
        def reply(self) -> None:
            data = json.dumps(answer(self)).encode()
            self.send_response(200)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(data)))
            self.end_headers()
            self.wfile.write(b"" if self.command == "HEAD" else data)

        do_GET = do_HEAD = do_POST = do_PUT = do_PATCH = do_DELETE = do_OPTIONS = reply  # noqa: N815

    server = socketserver.ThreadingTCPServer(("", port), Handler)
    server.daemon_threads = True
    if context:
        server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    server.serve_forever()


def _server_context() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(_CREDENTIALS)
    return context


def echo() -> None:
    """Port 80 tells the method and the path over HTTP, and answers `udp` over UDP."""
    with socket.socket(type=socket.SOCK_DGRAM) as udp:
        udp.bind(("", 80))
        threading.Thread(target=_serve, args=(80, lambda asked: [asked.command, asked.path]), daemon=True).start()
        while True:
            udp.sendto(b"udp", udp.recvfrom(100)[1])


def protocols(address: str) -> None:
    """Keep printing which of TCP and UDP are answered at port 80, each on a new connection."""
    while True:
        answered = []
        for name, kind in (("TCP", socket.SOCK_STREAM), ("UDP", socket.SOCK_DGRAM)):
            with socket.socket(type=kind) as connection:
                connection.settimeout(3)
                try:
                    connection.connect((address, 80))
                    connection.send(b"GET / HTTP/1.0\r\n\r\n")
                    answered += [name] if connection.recv(100) else []
                except OSError:
                    continue
        print("answered:", *answered)
        time.sleep(1)


def health() -> None:
    """Serve gRPC's health check at port 5000, and print a line for each check."""
    from concurrent.futures import ThreadPoolExecutor

    import grpc

    def check(_request: bytes, _context: object) -> bytes:
        print("checked")
        # A HealthCheckResponse with the status SERVING.
        return b"\x08\x01"

    methods: Any = {"Check": grpc.unary_unary_rpc_method_handler(check)}
    server = grpc.server(
        ThreadPoolExecutor(1), [grpc.method_handlers_generic_handler("grpc.health.v1.Health", methods)]
    )
    server.add_insecure_port("0.0.0.0:5000")
    server.start()
    server.wait_for_termination()


def tls_server() -> None:
    """Demand a client's certificate at port 443, and answer with its names."""
    context = _server_context()
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_verify_locations(_TRUST)
    _serve(443, lambda asked: dict(asked.connection.getpeercert()["subjectAltName"]), context)


def tls_client(url: str) -> None:
    """Keep asking that server, and check its certificate."""
    context = ssl.create_default_context(cafile=_TRUST)
    context.load_cert_chain(_CREDENTIALS)
    while True:
        try:
            with urllib.request.urlopen(url, context=context, timeout=10) as answer:
                print("the server saw", json.load(answer)["URI"])
        except OSError as error:
            print(error)
        time.sleep(2)


def verify_token(audience: str) -> None:
    """Verify /v/token with the keys that its issuer publishes, and print its subject."""
    import jwt

    context = ssl.create_default_context(cafile=_ACCOUNT / "ca.crt")

    def fetch(url: str) -> Any:
        request = urllib.request.Request(url, headers={"Authorization": f"Bearer {(_ACCOUNT / 'token').read_text()}"})
        with urllib.request.urlopen(request, context=context, timeout=60) as answer:
            return json.load(answer)

    token = Path("/v/token").read_text()
    issuer = jwt.decode(token, options={"verify_signature": False})["iss"]
    provider = fetch(f"{issuer}/.well-known/openid-configuration")
    key = jwt.PyJWKSet.from_dict(fetch(provider["jwks_uri"]))[jwt.get_unverified_header(token)["kid"]]
    algorithms = provider["id_token_signing_alg_values_supported"]
    print(jwt.decode(token, key, algorithms, audience=audience, issuer=provider["issuer"])["sub"])


def webhook() -> None:
    """At port 8443, /mutate adds a key to a ConfigMap, and /convert splits `address` into `host` and `port`."""

    def converted(item: dict[str, Any], version: str) -> dict[str, Any]:
        if version.endswith("/v2") and "address" in item:
            item["host"], _, item["port"] = item.pop("address").partition(":")
        elif version.endswith("/v1") and "host" in item:
            item["address"] = f"{item.pop('host')}:{item.pop('port', '')}"
        return item | {"apiVersion": version}

    def answer(asked: Any) -> object:
        review = json.loads(asked.rfile.read(int(asked.headers["Content-Length"])))
        request = review.pop("request")
        if asked.path.startswith("/convert"):
            objects = [converted(item, request["desiredAPIVersion"]) for item in request["objects"]]
            response: dict[str, Any] = {"convertedObjects": objects, "result": {"status": "Success"}}
        else:
            patch = json.dumps([{"op": "add", "path": "/data/mutated", "value": "yes"}]).encode()
            response = {"allowed": True, "patchType": "JSONPatch", "patch": base64.b64encode(patch).decode()}
        return review | {"response": {"uid": request["uid"], **response}}

    _serve(8443, answer, _server_context())


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    globals()[sys.argv[1]](*sys.argv[2:])
