"""A client that keeps a cache as client-go's reflector does, and notes what the masters tell it."""

from __future__ import annotations

import contextlib
import http.client
import itertools
import json
import socket
import ssl
import threading
from collections.abc import Callable, Iterator
from http import HTTPStatus

from kybern.document import Document
from lab.cluster.state import Lab
from tests.fault.cluster.history import Silence, Watched, uptime

# Only a master that sends no bookmarks either is left after this many seconds, as a client's pings would notice.
_READ_TIMEOUT, _CONNECT_TIMEOUT = 45.0, 5.0
_MIN_SILENCE = 10.0
# The revision is too old, or too new.
_LIST_AGAIN = (HTTPStatus.GONE, HTTPStatus.GATEWAY_TIMEOUT)


def revision_of(document: Document) -> int:
    """The resourceVersion of an object or a list."""
    return int(document["metadata"]["resourceVersion"])


class Watcher:
    """Follows the objects at a path. It turns to the next master when a watch ends, and lists only when told to."""

    def __init__(
        self, lab: Lab, path: str, first: int, on_change: Callable[[Document, Document], None] = lambda *_: None
    ) -> None:
        self._lab, self._path, self._on_change = lab, path, on_change
        self._masters = lab.file.masters[first:] + lab.file.masters[:first]
        files = lab.admin_files()
        self._context = ssl.create_default_context(cafile=files["ca"])
        self._context.load_cert_chain(files["cert"], files["key"])
        self._stop = threading.Event()
        self._socket: socket.socket | None = None
        self._objects: dict[str, Document] = {}
        self._revision, self._must_list = 0, True
        self._falls: list[str] = []
        self._silences: list[Silence] = []

    def seen(self) -> Watched:
        """What it knows at the moment."""
        revisions = {name: revision_of(document) for name, document in self._objects.copy().items()}
        name = f"the watcher of {self._path.rpartition('/')[2]} that began at {self._masters[0]}"
        return Watched(name, revisions, [*self._falls], [*self._silences])

    def run(self) -> None:
        """Follow until `stop`."""
        for master in itertools.cycle(self._masters):
            with contextlib.suppress(OSError, http.client.HTTPException):
                if self._must_list:
                    self._list(master)
                self._watch(master)
            if self._stop.wait(0.5):
                return

    def stop(self) -> None:
        """Make `run` return."""
        self._stop.set()
        if self._socket is not None:
            with contextlib.suppress(OSError):
                self._socket.shutdown(socket.SHUT_RDWR)

    def _list(self, master: str) -> None:
        with self._get(master, "") as response:
            listed = json.loads(response.read())
        self._advance(revision_of(listed), f"a list from {master}")
        self._objects = {item["metadata"]["name"]: item for item in listed["items"]}
        self._must_list = False

    def _watch(self, master: str) -> None:
        with self._get(master, f"?watch=true&allowWatchBookmarks=true&resourceVersion={self._revision}") as response:
            heard = uptime()
            try:
                while (line := response.readline()).endswith(b"\n"):
                    event = json.loads(line)
                    kind, document = event["type"], event["object"]
                    if kind == "ERROR":
                        self._must_list = document["code"] in _LIST_AGAIN
                        return
                    self._advance(revision_of(document), f"{kind} from {master}")
                    if kind != "BOOKMARK":
                        heard = self._end_silence(master, heard)
                        self._apply(kind, document)
            finally:
                self._end_silence(master, heard)

    def _apply(self, kind: str, document: Document) -> None:
        name = document["metadata"]["name"]
        if kind == "DELETED":
            self._objects.pop(name, None)
            return
        if name in self._objects:
            self._on_change(self._objects[name], document)
        self._objects[name] = document

    def _advance(self, revision: int, source: str) -> None:
        if revision < self._revision:
            self._falls.append(f"{revision} after {self._revision}, in {source} at {uptime():.1f}")
        self._revision = revision

    def _end_silence(self, master: str, start: float) -> float:
        now = uptime()
        if now - start > _MIN_SILENCE:
            self._silences.append(Silence(master, start, now))
        return now

    @contextlib.contextmanager
    def _get(self, master: str, query: str) -> Iterator[http.client.HTTPResponse]:
        address = self._lab.subnet.host(master)
        connection = http.client.HTTPSConnection(address, 6443, timeout=_CONNECT_TIMEOUT, context=self._context)
        with contextlib.closing(connection):
            connection.connect()
            self._socket = connection.sock
            if self._stop.is_set():
                raise ConnectionAbortedError
            connection.sock.settimeout(_READ_TIMEOUT)
            connection.request("GET", self._path + query)
            with connection.getresponse() as response:
                if response.status != HTTPStatus.OK:
                    self._must_list |= response.status in _LIST_AGAIN
                    raise http.client.HTTPException(response.status)
                yield response
