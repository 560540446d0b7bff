"""Receivers of alerts on loopback, which keep what they get."""

from __future__ import annotations

import contextlib
import email
import email.policy
import json
import socketserver
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass
from email.message import EmailMessage
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, TypeVar

Server = TypeVar("Server", bound=socketserver.BaseServer)
# Where a redirect leads.
_ELSEWHERE = "/elsewhere"


@dataclass(frozen=True)
class Request:
    at: float
    path: str
    headers: dict[str, str]
    body: Any


class Webhook(ThreadingHTTPServer):
    """Answers with `status`, and keeps the requests that it has accepted."""

    def __init__(self, port: int = 0, requests: list[Request] | None = None, host: str = "127.0.0.1") -> None:
        super().__init__((host, port), _WebhookHandler)
        self.address = f"{host}:{self.server_port}"
        self.status = 200
        self.requests = [] if requests is None else requests


class _WebhookHandler(BaseHTTPRequestHandler):
    server: Webhook

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if (status := 200 if self.path == _ELSEWHERE else self.server.status) == 200:
            self.server.requests.append(
                Request(time.monotonic(), self.path, dict(self.headers), json.loads(body or "{}"))
            )
        self.send_response(status)
        if 300 <= status < 400:
            self.send_header("Location", _ELSEWHERE)
        self.send_header("Content-Length", "2")
        self.end_headers()
        self.wfile.write(b"ok")

    do_GET = do_POST  # noqa: N815

    def log_message(self, *_: Any) -> None:
        pass


class MailServer(socketserver.ThreadingTCPServer):
    """Enough of SMTP to take a message."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _MailHandler)
        self.address = f"127.0.0.1:{self.server_address[1]}"
        self.recipients: list[str] = []
        self.messages: list[EmailMessage] = []


class _MailHandler(socketserver.StreamRequestHandler):
    server: MailServer

    def handle(self) -> None:
        self.wfile.write(b"220 ready\r\n")
        while (line := self.rfile.readline().upper()) and not line.startswith(b"QUIT"):
            if line.startswith(b"RCPT"):
                self.server.recipients.append(line.decode().partition(":")[2].strip().lower())
            elif line.startswith(b"DATA"):
                self.wfile.write(b"354 go on\r\n")
                data = b"".join(iter(self.rfile.readline, b".\r\n"))
                self.server.messages.append(email.message_from_bytes(data, policy=email.policy.default))
            self.wfile.write(b"250 ok\r\n")
        self.wfile.write(b"221 bye\r\n")


@contextlib.contextmanager
def serving(server: Server) -> Iterator[Server]:
    thread = threading.Thread(target=server.serve_forever, args=(0.05,))
    thread.start()
    try:
        yield server
    finally:
        server.shutdown()
        thread.join()
        server.server_close()
