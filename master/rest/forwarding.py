"""Requests between the processes of one master, over Unix sockets in a directory that only its user can enter.

Resource usage is scraped by the main process alone, so API workers forward requests for it, with the user's identity.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

import aiohttp
import msgspec
from aiohttp import web
from prometheus_client import generate_latest
from prometheus_client.metrics_core import Metric
from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.registry import Collector
from yarl import URL

from kybern.api import errors, offload
from master.auth import users
from master.interface import User

# Holds the user as JSON. It is read only on the Unix sockets.
USER_HEADER = "Kybern-Forwarded-User"
# Where such a request keeps its user.
FORWARDED_USER = web.RequestKey("forwarded_user", User)
MAIN = "main"
_TIMEOUT = 60.0
_METRICS_TIMEOUT = 5.0


@dataclass(frozen=True, slots=True)
class Processes:
    """The processes of this master, and which of them this is: MAIN, or a worker's number."""

    directory: Path
    workers: int
    own: str = MAIN

    def socket(self, name: str) -> Path:
        """Where a process takes forwarded requests."""
        return self.directory / f"{name}.sock"

    async def forward(self, request: web.BaseRequest, user: User) -> web.Response:
        """The main process's answer to a GET request.

        Raises:
            StatusError: 503 when it does not answer.
        """
        accept = {"Accept": request.headers.get("Accept", "*/*")}
        try:
            return await self._get(MAIN, request.raw_path, user, accept, _TIMEOUT)
        except (aiohttp.ClientError, TimeoutError) as error:
            raise errors.unavailable("this master's main process does not answer") from error

    async def all_metrics(self, own: bytes) -> bytes:
        """The metrics of all processes that answer, each sample with the label `process`."""

        async def metrics_of(name: str) -> bytes:
            try:
                response = await self._get(name, "/metrics", users.APISERVER, {}, _METRICS_TIMEOUT)
            except (aiohttp.ClientError, TimeoutError):
                return b""
            return response.body if response.status == 200 and isinstance(response.body, bytes) else b""

        others = [name for name in (MAIN, *map(str, range(self.workers))) if name != self.own]
        pages = dict(zip(others, await asyncio.gather(*map(metrics_of, others)), strict=True)) | {self.own: own}
        return await offload.run_in_worker(lambda: merge_metrics(pages))

    async def _get(self, name: str, path: str, user: User, headers: Mapping[str, str], seconds: float) -> web.Response:
        # Hexadecimal, because a name may hold what a header cannot.
        identity = {USER_HEADER: msgspec.json.encode(user).hex(), "Accept-Encoding": "identity"}
        connector, timeout = aiohttp.UnixConnector(str(self.socket(name))), aiohttp.ClientTimeout(seconds)
        async with (
            aiohttp.ClientSession(connector=connector, timeout=timeout) as session,
            session.get(URL(f"http://master{path}", encoded=True), headers={**headers, **identity}) as answer,
        ):
            kept = {key: value for key in ("Content-Type", "Retry-After") if (value := answer.headers.get(key))}
            return web.Response(status=answer.status, body=await answer.read(), headers=kept)


def accept_forwarded(request: web.BaseRequest) -> None:
    """Take the user of a request that came over a Unix socket from its header."""
    request[FORWARDED_USER] = msgspec.json.decode(bytes.fromhex(request.headers[USER_HEADER]), type=User)


class _Families(Collector):
    def __init__(self, families: Sequence[Metric]) -> None:
        self._families = families

    def collect(self) -> Iterable[Metric]:
        return self._families


def merge_metrics(pages: Mapping[str, bytes]) -> bytes:
    """One page from those of several processes. Sums would look like a counter's reset whenever a worker restarts."""
    merged: dict[str, Metric] = {}
    for process, page in sorted(pages.items()):
        for family in text_string_to_metric_families(page.decode()):
            target = merged.setdefault(family.name, Metric(family.name, family.documentation, family.type))
            for sample in family.samples:
                target.add_sample(sample.name, {**sample.labels, "process": process}, sample.value)
    return generate_latest(_Families(list(merged.values())))
