"""Visitors of a WordPress site, who come through the Ingress at a steady rate whether or not it answers."""

from __future__ import annotations

import contextlib
import itertools
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from tests.applications.clients import RequestError, WordPress

_REQUESTS_PER_SECOND = 20
# More than come in the time for which the proxy holds one.
_MAX_PARALLEL_REQUESTS = 700


class Visitors:
    """Each second has an upload and a read of the database. The other requests fetch an uploaded file."""

    def __init__(self, client: WordPress, address: str) -> None:
        self._client = client
        self._address = address
        self._numbers = itertools.count(1)
        self._file = client.upload(address, 0)
        self.uploaded = {0}
        # Of the last block: the seconds that each request took, and the errors.
        self.durations: list[float] = []
        self.errors: list[str] = []

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Send requests until the block ends, and wait for their answers. None is repeated."""
        self.durations, self.errors, stopped = [], [], threading.Event()
        with ThreadPoolExecutor(1) as thread:
            sending = thread.submit(self._send, stopped)
            try:
                yield
            finally:
                stopped.set()
                sending.result()

    def _send(self, stopped: threading.Event) -> None:
        due, visits = time.monotonic(), []
        with ThreadPoolExecutor(_MAX_PARALLEL_REQUESTS) as threads:
            while not stopped.wait(due - time.monotonic()):
                visits.append(threads.submit(self._visit, next(self._numbers)))
                due += 1 / _REQUESTS_PER_SECOND
        self.durations = [visit.result() for visit in visits]

    def _visit(self, number: int) -> float:
        began = time.monotonic()
        try:
            self._request(number)
        except RequestError as error:
            self.errors.append(f"{time.strftime('%X')} {error}")
        return time.monotonic() - began

    def _request(self, number: int) -> None:
        turn = number % _REQUESTS_PER_SECOND
        if turn == 0:
            self._client.write(self._address, number)
            self.uploaded.add(number)
            return
        path, text = ("/?feed=rss2", "Hello world!") if turn == _REQUESTS_PER_SECOND // 2 else (self._file, "upload 0")
        if text not in self._client.request(self._address, path):
            raise RequestError(f"{path} lacks {text!r}")
