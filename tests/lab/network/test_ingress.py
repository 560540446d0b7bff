"""Ingresses and Gateways with real requests through HAProxy."""

from __future__ import annotations

import base64
import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import yaml

from kybern import pki
from kybern.api.types.gateways import ENTRY, TABLE
from tests.lab.network.hosts import NETWORK, Lab, retry
from tests.unit.node.proxy.objects import endpoint, service_document, slice_document

pytestmark = pytest.mark.lab

ROUTING = "iptables ingress"
CLUSTER = {"pod_cidr_v6": "fd00:10:244::/112", "service_cidr_v6": "fd00:10:96::/112"}
# Answers with the request that it got, as its body; upgrades a connection that asks for it.
SERVER = """
import base64, hashlib, http.server, sys
class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    def do_GET(self):
        if self.headers.get("Upgrade") == "websocket":
            key = self.headers["Sec-WebSocket-Key"] + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
            self.send_response(101); self.send_header("Upgrade", "websocket"); self.send_header("Connection", "Upgrade")
            self.send_header("Sec-WebSocket-Accept", base64.b64encode(hashlib.sha1(key.encode()).digest()).decode())
            self.end_headers(); self.wfile.write(b"frames"); self.close_connection = True
            return
        body = f"{sys.argv[1]} {self.path}\\n{self.headers}".encode()
        self.send_response(200); self.send_header("Content-Length", str(len(body))); self.end_headers()
        self.wfile.write(body)
    def log_message(self, *_): pass
http.server.ThreadingHTTPServer(("0.0.0.0", 8000), Handler).serve_forever()
"""


def ingress(*paths: tuple[str, str, str], host: str = "shop.example", **spec: Any) -> dict[str, Any]:
    entries = [
        {"path": path, "pathType": kind, "backend": {"service": {"name": service, "port": {"number": 80}}}}
        for path, kind, service in paths
    ]
    return {
        "metadata": {"namespace": "default", "name": "shop"},
        "spec": {"rules": [{"host": host, "http": {"paths": entries}}], **spec},
    }


def secret(name: str) -> tuple[dict[str, Any], str]:
    """A Secret with a certificate, and the certificate's issuer as curl prints it."""
    pair = pki.new_ca(name, pki.utc_now())
    data = {"tls.crt": pair.cert_pem, "tls.key": pair.key_pem}
    encoded = {key: base64.b64encode(value).decode() for key, value in data.items()}
    return {"metadata": {"namespace": "default", "name": "cert"}, "type": "kubernetes.io/tls", "data": encoded}, name


def test_requests_find_their_service_by_host_and_path(network: Lab) -> None:

    n1 = network.nodes[0]
    servers = []
    try:
        for number, name in enumerate(("web", "api")):
            pod, address = network.pod(name, network.nodes[number])
            command = ["nsenter", f"--net={pod.path}", sys.executable, "-c", SERVER, name]
            servers.append(subprocess.Popen(command))
            ports = [{"name": "http", "port": 8000}]
            place = endpoint(address, network.nodes[number].name)
            network.put("endpointslices", slice_document([place], service=name, ports=ports))
            network.put("services", service_document(name, f"10.96.5.{number + 1}"))
        network.put("endpointslices", slice_document([place], service="headless", ports=ports))
        network.put("services", service_document("headless", "None"))
        document = {"metadata": {"name": "kybern"}, "spec": {"controller": "kybern.io/ingress"}}
        network.put("ingressclasses", document)
        tls = [{"hosts": ["shop.example"], "secretName": "cert"}]
        paths = (("/", "Prefix", "web"), ("/api", "Prefix", "api"), ("/only", "Exact", "api"))
        network.put("ingresses", ingress(*paths, ingressClassName="kybern", tls=tls))
        _check_routes(network, n1.address)
        _check_certificates(network, n1.address)
        _check_gateways(network, n1.address)
        assert n1.ns.run("curl", "-sk", "-H", "Host: shop.example", "https://[::1]/").startswith("web /")
        _check_restart(network)
    finally:
        for server in servers:
            server.kill()
            server.wait()


def _curl(network: Lab, *arguments: str) -> str:
    return network.outside.run("curl", "-sk", "-m20", *arguments, check=False)


def _check_routes(network: Lab, node: str) -> None:
    def get(path: str, host: str = "shop.example", *more: str) -> str:
        return _curl(network, "-H", f"Host: {host}", *more, f"http://{node}{path}")

    retry(lambda: get("/").startswith("web /"), 60)
    # Its server is another process, which may not listen yet.
    retry(lambda: get("/api").startswith("api /api"), 60)
    for path, server in (("/x", "web"), ("/apis", "web"), ("/api", "api"), ("/api/v1?q=1", "api"), ("/only/", "web")):
        assert get(path).startswith(f"{server} {path}\n")
    assert get("/only").startswith("api ")
    assert "no Ingress" in get("/", "other.example")
    # The client is told, whatever it says of itself; and connections can become others.
    assert f"x-forwarded-for: {NETWORK}.100" in get("/").lower()
    upgrade = (
        "-i",
        "-N",
        "-H",
        "Connection: Upgrade",
        "-H",
        "Upgrade: websocket",
        "-H",
        "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==",
    )
    answer = get("/", "shop.example", *upgrade)
    assert "101 Switching" in answer
    assert "frames" in answer


def _check_certificates(network: Lab, node: str) -> None:
    def issuer() -> str:
        return _curl(network, "-v", "--stderr", "-", "--resolve", f"shop.example:443:{node}", "https://shop.example/")

    for name in ("first", "second"):
        document, common_name = secret(name)
        network.put("secrets", document)
        retry(lambda wanted=f"CN={common_name}": wanted in issuer(), 60)  # type: ignore[misc]
    assert "x-forwarded-proto: https" in issuer().lower()


def _check_gateways(network: Lab, node: str) -> None:
    def get(path: str, *more: str, host: str = "a.gate.example") -> str:
        return _curl(network, "-H", f"Host: {host}", *more, f"http://{node}{path}")

    table = json.dumps(yaml.safe_load(Path(__file__).with_name("gateways.yaml").read_text()))
    network.put("configmaps", {"metadata": TABLE._asdict(), "data": {ENTRY: table}})
    # The old HAProxy takes a few more connections while the new one starts.
    retry(lambda: all(get("/").startswith("web /") for _ in range(10)), 60)
    for path in ("/apis", "/only/", "/api/web/x", "/?beta=no"):
        assert get(path).startswith(f"web {path}\n")
    for path in ("/api", "/api/x", "/only", "/?a=b&beta=yes%20please", "/headless"):
        assert get(path).startswith(f"api {path}\n")
    assert get("/", "-H", "x-version: 2, } #x").startswith("api ")
    assert get("/api/web", host="special.gate.example").startswith("api ")
    assert get("/", host="Deep.er.gate.example:80").startswith("web ")
    for host in ("empty.gate.example", "gate.example"):
        assert "HTTP/1.1 404" in get("/", "-i", host=host)
    assert "HTTP/1.1 500" in get("/invalid", "-i")
    split = get("/split/[1-200]")
    assert 8 < split.count("api /split") == 200 - split.count("web /split") < 80

    for path, rewritten in (("/strip", "/"), ("/strip/", "/"), ("/strip/a?b", "/a?b")):
        assert get(path).startswith(f"api {rewritten}\n")
    lines = get("/strip", "-i").splitlines()
    assert {"x-served: gate", "host: inner.example", 'x-text: %[src] "$HOME" #'} <= set(lines)
    assert not any(line.startswith("user-agent") for line in lines)
    for path, answer in (
        ("/secure/a?b", "301 https://a.gate.example/secure/a?b"),
        ("/old/a", "302 http://a.gate.example/new/a"),
        ("/away/a", "302 http://b.example:81/b"),
    ):
        assert get(path, "-w", "%{http_code} %{redirect_url}") == answer
    secure = _curl(network, "-v", "--stderr", "-", "--resolve", f"a.gate.example:443:{node}", "https://a.gate.example/")
    assert "CN=second" in secure
    assert "api /" in secure


def _check_restart(network: Lab) -> None:
    """The proxy serves without the agent, and the next agent takes it over without closing the port."""
    n1 = network.nodes[0]

    def listening() -> set[str]:
        return {word for word in n1.ns.run("ss", "-Hltne", "sport = :80").split() if word.startswith("ino:")}

    def get() -> str:
        return _curl(network, "-H", "Host: shop.example", f"https://{n1.address}/")

    before = listening()
    n1.kill()
    assert get().startswith("web /")
    n1.start()
    network.put("ingresses", ingress(("/", "Prefix", "api"), ingressClassName="kybern"))
    retry(lambda: get().startswith("api /"), 60)
    assert listening() == before != set()
