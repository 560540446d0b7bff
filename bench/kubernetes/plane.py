"""A control plane under measurement: its processes' CPU time and memory, and requests that are timed."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import re
import statistics
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any

import aiohttp
import msgspec

from tests.compare.control_planes import ControlPlane

JSON, MERGE, APPLY = "application/json", "application/merge-patch+json", "application/apply-patch+yaml"
SMALL_REQUEST = "/api/v1/namespaces/default"
# The calls that can wait for the disk, and the lines of strace for those that do.
_TRACED = "fsync,fdatasync,sync_file_range,syncfs,msync,pwritev2"
_SYNC = re.compile(r"^.*(?:sync\w*\(|RWF_D?SYNC)", re.MULTILINE)
_TICK = os.sysconf("SC_CLK_TCK")


class RequestError(Exception):
    """The API has refused a request."""


class Plane:
    """`figures` gets a list of values for each row, by the name of the control plane."""

    def __init__(
        self, name: str, control: ControlPlane, http: aiohttp.ClientSession, figures: dict[str, dict[str, list[float]]]
    ) -> None:
        self.name, self.control, self.http = name, control, http
        self._figures = figures
        # Whether `many` also tells the shares of the store, the master and its API workers.
        self.by_process = False
        # The number of measurements of which `many` and `repeated` take the median.
        self.repeats = 1

    def _pids(self) -> list[int]:
        pids = [process.pid for process in self.control.processes if process.returncode is None]
        for pid in pids:
            for children in Path(f"/proc/{pid}/task").glob("*/children"):
                with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                    pids += map(int, children.read_text().split())
        return pids

    def cpu_by_process(self) -> dict[int, float]:
        """Seconds of CPU that each of its processes has used."""
        rows = {pid: Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split() for pid in self._pids()}
        return {pid: (int(row[11]) + int(row[12])) / _TICK for pid, row in rows.items()}

    def cpu(self) -> float:
        """Their sum."""
        return sum(self.cpu_by_process().values())

    def megabytes(self) -> float:
        """Their proportional set size."""
        texts = [Path(f"/proc/{pid}/smaps_rollup").read_text() for pid in self._pids()]
        return sum(int(text.split("Pss:")[1].split()[0]) for text in texts) * 1024 / 1e6

    def say(self, row: str, value: float) -> None:
        """Record and print a figure."""
        self._figures.setdefault(row, {}).setdefault(self.name, []).append(value)
        print(json.dumps({"plane": self.name, "name": row, "value": round(value, 3)}), flush=True)

    async def call(self, method: str, path: str, body: object = None, form: str = JSON, accept: str = JSON) -> bytes:
        """The body of a response; a 429 is retried."""
        data = None if body is None else msgspec.json.encode(body)
        while True:
            headers = {"Content-Type": form, "Accept": accept}
            async with self.http.request(method, path, data=data, headers=headers) as response:
                text = await response.read()
            if response.status != 429:
                break
            await asyncio.sleep(0.1)
        if response.status >= 300:
            raise RequestError(f"{method} {path}: {response.status} {text[:300]!r}")
        return text

    async def drain(self, path: str, accept: str = JSON, method: str = "GET") -> None:
        """Read a large response without keeping it, which would delay this process's other requests."""
        async with self.http.request(method, path, headers={"Accept": accept}, raise_for_status=True) as response:
            async for _ in response.content.iter_any():
                await asyncio.sleep(0)

    async def idle(self, row: str, seconds: float) -> None:
        """Record the share of a core that it uses."""
        cpu, began = self.cpu(), time.monotonic()
        await asyncio.sleep(seconds)
        self.say(f"{row}: % of a core", (self.cpu() - cpu) / (time.monotonic() - began) * 100)

    def bytes_written(self) -> int:
        """What its processes have sent to the disk, logs included, in whole pages and without the file system's own."""
        texts = [Path(f"/proc/{pid}/io").read_text() for pid in self._pids()]
        return sum(int(text.split("\nwrite_bytes:")[1].split()[0]) for text in texts)

    async def idle_disk(self, row: str, seconds: float) -> None:
        """Record what it writes. strace counts the fsyncs and slows the processes, so CPU time is measured apart."""
        with tempfile.NamedTemporaryFile("r") as calls:
            tracer = await asyncio.create_subprocess_exec(
                "strace", "-f", "-qq", "-o", calls.name, f"--trace={_TRACED}", "--signal=none", "-s0",
                *(f"--attach={pid}" for pid in self._pids()),
            )  # fmt: skip
            written, began = self.bytes_written(), time.monotonic()
            try:
                await asyncio.sleep(seconds)
                written, days = self.bytes_written() - written, (time.monotonic() - began) / 86_400
                if tracer.returncode is not None:
                    raise RequestError("strace cannot follow the control plane's processes")
            finally:
                with contextlib.suppress(ProcessLookupError):
                    tracer.terminate()
                await tracer.wait()
            syncs = len(_SYNC.findall(calls.read()))
        if syncs and not written:
            raise RequestError("its files are not on a disk; set TMPDIR")
        self.say(f"{row}: MB written a day", written / 1e6 / days)
        self.say(f"{row}: fsyncs a day", syncs / days)

    async def many(self, row: str, count: int, request: Callable[[int], Awaitable[Any]], width: int = 32) -> None:
        """Make numbered requests, `width` at a time; without a `row`, nothing is recorded.

        The time of each is the median of `repeats` batches. The CPU time and the percentile are those of all requests.
        """
        times, paces = list[float](), list[float]()

        async def client(numbers: Iterator[int]) -> None:
            for number in numbers:
                asked = time.monotonic()
                await request(number)
                times.append(time.monotonic() - asked)

        before, batches = self.cpu_by_process(), min(self.repeats if row else 1, count)
        for index in range(batches):
            batch, began = range(count * index // batches, count * (index + 1) // batches), time.monotonic()
            await asyncio.gather(*map(client, [iter(batch)] * width))
            paces.append((time.monotonic() - began) / len(batch))
        if row:
            self.say(f"{row}: ms each, {width} at a time", statistics.median(paces) * 1000)
            used = [(seconds - before.get(pid, 0.0)) / count * 1000 for pid, seconds in self.cpu_by_process().items()]
            self.say(f"{row}: ms of CPU", sum(used))
            if self.by_process:
                for part, share in {"store": used[0], "master": used[1], "workers": sum(used[2:])}.items():
                    self.say(f"{row}: ms of CPU of the {part}", share)
            self.say(f"{row}: p99 ms", _p99(times) * 1000)

    async def beside(self, row: str, work: Awaitable[Any]) -> None:
        """Record how long heavy work takes, and how long it makes somebody else's small request wait."""
        for figure, value in (await self._beside(work)).items():
            self.say(f"{row}: {figure}", value)

    async def repeated(self, row: str, work: Callable[[], Awaitable[Any]]) -> None:
        """As `beside`, with the medians of `repeats` measurements."""
        runs = [await self._beside(work()) for _ in range(self.repeats)]
        for figure in runs[0]:
            if all(figure in run for run in runs):
                self.say(f"{row}: {figure}", statistics.median(run[figure] for run in runs))

    async def _beside(self, work: Awaitable[Any]) -> dict[str, float]:
        cpu, began, waits = self.cpu(), time.monotonic(), list[float]()

        async def timed() -> float:
            await work
            return time.monotonic() - began

        task = asyncio.ensure_future(timed())
        while not task.done():
            asked = time.monotonic()
            await self.call("GET", SMALL_REQUEST)
            waits.append(time.monotonic() - asked)
            await asyncio.wait([task], timeout=0.02)
        figures = {"s": task.result(), "s of CPU": self.cpu() - cpu, "longest wait of others, ms": max(waits) * 1000}
        if len(waits) >= 200:
            figures["p99 wait of others, ms"] = _p99(waits) * 1000
        return figures


def _p99(values: list[float]) -> float:
    return sorted(values)[int(len(values) * 0.99)]
