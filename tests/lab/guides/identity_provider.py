"""Enough of an OpenID Connect provider for the code flow. It signs in whoever the header `X-User` names, at once."""

from __future__ import annotations

import base64
import json
import secrets
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qsl, urlencode, urlsplit

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import padding, rsa

CLIENT_ID, CLIENT_SECRET = "hello", "a-secret"


def _encoded(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


class IdentityProvider(ThreadingHTTPServer):
    """It knows one client, which has one redirect URL."""

    def __init__(self, host: str, redirect_url: str) -> None:
        super().__init__((host, 0), _Handler)
        self.issuer, self.redirect_url = f"http://{host}:{self.server_port}", redirect_url
        self.key = rsa.generate_private_key(65537, 2048)
        # The address for which each code was given.
        self.codes: dict[str, str] = {}

    def id_token(self, email: str) -> str:
        claims = {"iss": self.issuer, "aud": CLIENT_ID, "sub": email, "email": email, "exp": int(time.time()) + 3600}
        text = ".".join(_encoded(json.dumps(part).encode()) for part in ({"alg": "RS256"}, claims))
        return f"{text}.{_encoded(self.key.sign(text.encode(), padding.PKCS1v15(), hashes.SHA256()))}"


class _Handler(BaseHTTPRequestHandler):
    server: IdentityProvider

    def do_GET(self) -> None:
        url, provider = urlsplit(self.path), self.server
        query = dict(parse_qsl(url.query))
        if url.path == "/.well-known/openid-configuration":
            paths = {"issuer": "", "authorization_endpoint": "/in", "token_endpoint": "/token", "jwks_uri": "/keys"}
            self._answer(200, {name: provider.issuer + path for name, path in paths.items()})
        elif url.path == "/keys":
            modulus = provider.key.public_key().public_numbers().n.to_bytes(256)
            self._answer(200, {"keys": [{"kty": "RSA", "e": "AQAB", "n": _encoded(modulus)}]})
        elif (query.get("client_id"), query.get("redirect_uri")) == (CLIENT_ID, provider.redirect_url):
            provider.codes[code := secrets.token_hex()] = self.headers["X-User"]
            self._answer(302, {}, f"{provider.redirect_url}?{urlencode({'code': code, 'state': query['state']})}")
        else:
            self._answer(400, {"error": "invalid_request", "query": query})

    def do_POST(self) -> None:
        form = dict(parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
        if form.get("client_secret") == CLIENT_SECRET and (email := self.server.codes.pop(form["code"], "")):
            self._answer(200, {"access_token": "a", "token_type": "Bearer", "id_token": self.server.id_token(email)})
        else:
            self._answer(400, {"error": "invalid_grant"})

    def _answer(self, status: int, document: dict[str, Any], location: str = "") -> None:
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        if location:
            self.send_header("Location", location)
        self.end_headers()
        self.wfile.write(json.dumps(document).encode())

    def log_message(self, *_: Any) -> None:
        pass
