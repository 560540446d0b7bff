"""Clients that write numbers to an application over HTTP, and read them back."""

from __future__ import annotations

import contextlib
import http.client
import json
import threading
import xmlrpc.client
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Protocol
from urllib.parse import urlencode, urlsplit
from xml.parsers.expat import ExpatError

_CONNECT_TIMEOUT = 2
_ANSWER_TIMEOUT = 30
_WRITE_INTERVAL = 0.25


class RequestError(Exception):
    """The application did not answer, or answered with an error."""


class Client(Protocol):
    """Each method raises RequestError unless the application at `address` reports success."""

    def set_up(self, address: str) -> None: ...
    def write(self, address: str, number: int) -> None: ...
    def read(self, address: str) -> set[int]: ...


@dataclass(frozen=True)
class _HttpClient:
    port: int = 8000
    # The name by which the Ingress knows the site.
    host: str = ""

    def request(self, address: str, path: str, body: str | None = None, *, accept: tuple[int, ...] = (200,)) -> str:
        try:
            with contextlib.closing(
                http.client.HTTPConnection(address, self.port, timeout=_CONNECT_TIMEOUT)
            ) as connection:
                connection.connect()
                connection.sock.settimeout(_ANSWER_TIMEOUT)
                headers = {"Content-Type": "application/x-www-form-urlencoded"}
                headers |= {"Host": self.host} if self.host else {}
                connection.request("GET" if body is None else "POST", path, body, headers)
                response = connection.getresponse()
                text = response.read().decode(errors="replace")
        except (OSError, http.client.HTTPException) as error:
            raise RequestError(repr(error)) from error
        if response.status not in accept:
            raise RequestError(f"HTTP {response.status}: {text[-400:]}")
        return text


class Shop(_HttpClient):
    """A write is an order for `programs/shop`."""

    def set_up(self, address: str) -> None:
        """The shop needs no installation."""

    def write(self, address: str, number: int) -> None:
        self.request(address, f"/{number}", "")

    def read(self, address: str) -> set[int]:
        return set(json.loads(self.request(address, "/")))


class WordPress(_HttpClient):
    """A write is an upload. It is kept if the database lists it, and its file has the right content."""

    def set_up(self, address: str) -> None:
        form = {"user_name": "admin", "admin_email": "admin@blog.test", "weblog_title": "Blog"}
        passwords = {"admin_password": "secret", "admin_password2": "secret"}
        self.request(address, "/wp-admin/install.php?step=2", urlencode(form | passwords))

    def write(self, address: str, number: int) -> None:
        self.upload(address, number)

    def upload(self, address: str, number: int) -> str:
        """Returns the path of the file."""
        content = f"upload {number}".encode()
        upload = self._call(address, "wp.uploadFile", name=f"{number}.txt", type="text/plain", bits=content)
        return str(urlsplit(upload["link"]).path)

    def read(self, address: str) -> set[int]:
        uploads = self._call(address, "wp.getMediaLibrary")
        paths = {int(upload["title"].removesuffix(".txt")): urlsplit(upload["link"]).path for upload in uploads}
        return {n for n, path in paths.items() if self.request(address, path, accept=(200, 404)) == f"upload {n}"}

    def _call(self, address: str, method: str, **fields: str | bytes) -> Any:
        answer = self.request(address, "/xmlrpc.php", xmlrpc.client.dumps((1, "admin", "secret", fields), method))
        try:
            return xmlrpc.client.loads(answer)[0][0]
        except (xmlrpc.client.Error, ExpatError) as error:
            raise RequestError(f"{error}: {answer[-400:]}") from error


class Writer:
    """Writes 1, 2, 3 and so on to `address`, which may change. A write that fails is not repeated."""

    def __init__(self, client: Client, address: str) -> None:
        self._client = client
        self.address = address
        # The write that is under way, or was the last.
        self.current = 0
        self.acknowledged: list[int] = []
        self.last_failed = 0
        self.last_error = ""

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Write in a thread until the block ends."""
        stopped = threading.Event()
        thread = threading.Thread(target=self._write, args=(stopped,))
        thread.start()
        try:
            yield
        finally:
            stopped.set()
            thread.join()

    def _write(self, stopped: threading.Event) -> None:
        while not stopped.wait(_WRITE_INTERVAL):
            self.current += 1
            try:
                self._client.write(self.address, self.current)
            except RequestError as error:
                self.last_failed, self.last_error = self.current, str(error)
            else:
                self.acknowledged.append(self.current)
