"""Ingress throughput: what a node compiles against a configuration written by hand, and what counts and logs cost.

All route the same hosts to the same two endpoints, and set the same headers. wrk sends the requests, and another
HAProxy answers them. Each round loads every variant briefly, in another order, and a figure is the median of the
rounds' ratios. Runs in a network namespace of its own (root), and needs Debian's `wrk`.

    python -m bench.ingress [--hosts 50] [--seconds 2] [--rounds 9] [--scheme http]
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import ctypes
import json
import random
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec

from bench import plain_errors, require
from kybern import pki
from kybern.api.records.ingress.ingress_annotations import ACCESS_LOG
from kybern.api.types import EndpointSlice, Service
from kybern.api.types.ingresses import Ingress
from kybern.key import Key
from kybern.process.event_loop import EventLoop
from kybern.sites import total
from node.proxy.ingress.backends.endpoints import Pools
from node.proxy.ingress.config.compiler import compile_ingresses
from node.proxy.ingress.config.sites import sites_in
from node.proxy.ingress.haproxy.counters import RequestCounters
from node.proxy.ingress.haproxy.files import ConfigDirectory
from node.proxy.ingress.haproxy.log_copier import GAP
from node.proxy.ingress.haproxy.log_pump import LogPump
from node.proxy.ingress.haproxy.process import Haproxy

ENDPOINTS = ("127.0.0.2", "127.0.0.3")
BACKEND_PORT = 8080
SCHEMES = ("http", "https")
# The variants, with a port for each scheme. HAProxy always counts, so counts cost only their reading: nobody reads
# those of `plain` and `twin`, those of `counts` are read in every round, and `log` has an access log as well.
PORTS = {
    "by_hand": (9000, 9001),
    "plain": (8000, 8001),
    "twin": (8010, 8011),
    "counts": (8020, 8021),
    "log": (8030, 8031),
}
# What is compared with what. `twin` is the same as `plain`, so its ratio shows how much is noise.
COMPARISONS = {"plain": "by_hand", "twin": "plain", "counts": "plain", "log": "plain"}
# Seconds for the last lines to reach the log.
_AFTERMATH = 0.6
_CLONE_NEWNET = 0x40000000
_DEFAULTS = "defaults\n  mode http\n  timeout connect 5s\n  timeout client 60s\n  timeout server 60s\n"


def backend() -> str:
    """The pods: a kilobyte for every request."""
    answer = f"http-request return status 200 content-type text/plain string {'x' * 1024}"
    return f"global\n  nbthread 1\n{_DEFAULTS}frontend pods\n  bind :{BACKEND_PORT}\n  {answer}\n"


def by_hand(hosts: list[str], folder: Path) -> str:
    """What somebody who knows HAProxy would write: a map of hosts, and its defaults otherwise."""
    (folder / "by-hand.map").write_text("".join(f"{host} {host}\n" for host in hosts))
    servers = "".join(f"  server s{number} {address}:{BACKEND_PORT}\n" for number, address in enumerate(ENDPOINTS))
    return f"""{_DEFAULTS}  balance roundrobin
frontend web
  bind :{PORTS["by_hand"][0]}
  bind :{PORTS["by_hand"][1]} ssl crt {folder}/default.pem alpn h2,http/1.1
  http-request set-header X-Forwarded-For %[src]
  http-request set-header X-Forwarded-Proto %[ssl_fc,iif(https,http)]
  http-request set-header X-Forwarded-Host %[req.fhdr(host)]
  http-request set-header X-Real-IP %[src]
  use_backend %[req.fhdr(host),lower,field(1,:),map_str({folder}/by-hand.map)]
""" + "".join(f"backend {host}\n{servers}" for host in hosts)


def compiled(hosts: list[str], folder: ConfigDirectory, variant: str) -> str:
    """What a node loads for an Ingress and a Service for each host."""

    def ingress(host: str) -> Ingress:
        name = host.partition(".")[0]
        path = {"path": "/", "pathType": "Prefix", "backend": {"service": {"name": name, "port": {"number": 80}}}}
        spec = {"rules": [{"host": host, "http": {"paths": [path]}}]}
        annotations = {ACCESS_LOG: "true"} if variant == "log" and host == hosts[-1] else {}
        metadata = {"namespace": "default", "name": name, "annotations": annotations}
        return msgspec.convert({"metadata": metadata, "spec": spec}, Ingress)

    def service(key: Key) -> Service:
        spec = {"clusterIP": "10.96.0.20", "ports": [{"port": 80}]}
        return msgspec.convert({"metadata": key._asdict(), "spec": spec}, Service)

    document = {"endpoints": [{"addresses": [address]} for address in ENDPOINTS], "ports": [{"port": BACKEND_PORT}]}
    slices = [msgspec.convert(document, EndpointSlice)]
    files = compile_ingresses(map(ingress, hosts), service, {}, folder=str(folder.path), ports=PORTS[variant])
    return Pools(folder.stage(files).text, lambda _: slices, lambda _: True).text()


class Sample(NamedTuple):
    """One variant in one round. The CPU time is that of HAProxy, of the agent's code and of the log's copier."""

    requests_per_second: float
    cpu_microseconds: float


class Variant:
    """An HAProxy with the parts of the agent that read it."""

    def __init__(self, name: str, folder: Path) -> None:
        self.name, self.folder = name, ConfigDirectory(folder / name)
        self._haproxy = Haproxy(self.folder.path)
        self._pump = LogPump(self._haproxy, self.folder.path)
        self._counters = RequestCounters(self._haproxy, self._pump)
        self._is_read = name in ("counts", "log")
        self._sent = 0
        self.folder.prepare(pki.utc_now())

    @contextlib.asynccontextmanager
    async def running(self, text: str) -> AsyncIterator[None]:
        """Serve a configuration."""
        self.folder.commit(text)
        try:
            await self._haproxy.load()
            async with asyncio.TaskGroup() as group:
                tasks = [group.create_task(part.run()) for part in (self._pump, self._counters)]
                if self._is_read:
                    await self._counters.follow(sites_in(text), has_log=self.name == "log")
                yield
                for task in tasks:
                    task.cancel()
        finally:
            await self._haproxy.stop()

    def _cpu_seconds(self) -> float:
        master = (self.folder.path / "haproxy.pid").read_text().strip()
        pids = [int(pid) for parent in (master, "self") for pid in _children(parent)]
        # This is how Linux numbers the clock of a process's CPU time, which is finer than the ticks in /proc.
        return time.process_time() + sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)

    async def load(self, scheme: str, host: str, seconds: int) -> Sample:
        """Send as many requests as it takes."""
        url = f"{scheme}://127.0.0.1:{PORTS[self.name][SCHEMES.index(scheme)]}/some/page"
        options = ("--threads=1", "--connections=32", f"--duration={seconds}s", f"--header=Host: {host}")
        before = self._cpu_seconds()
        wrk = await asyncio.create_subprocess_exec("wrk", *options, url, stdout=subprocess.PIPE)
        if self._is_read:
            await asyncio.sleep(seconds / 2)
            await self._counters.refresh()
        output = (await wrk.communicate())[0].decode()
        await asyncio.sleep(_AFTERMATH if self.name == "log" else 0)
        count, rate = re.search(r"(\d+) requests in", output), re.search(r"Requests/sec: +([\d.]+)", output)
        if count is None or rate is None or "Non-2xx" in output or count[1] == "0":
            raise RuntimeError(f"requests to {url} have failed:\n{output}")
        self._sent += int(count[1])
        return Sample(float(rate[1]), (self._cpu_seconds() - before) / int(count[1]) * 1e6)

    async def check(self) -> None:
        """A reader that does not do its work would look cheap."""
        if self._is_read:
            await self._counters.refresh()
            if (counted := total(self._counters.totals.values()).requests) < self._sent:
                raise RuntimeError(f"{self.name} has counted {counted} of {self._sent} requests")
        if self.name == "log":
            kept = b"".join(path.read_bytes() for path in self._pump.folder.glob("*"))
            if not kept:
                raise RuntimeError("the access log is empty")
            # HAProxy drops lines that come faster than the log takes them, as they do from wrk on a fast machine.
            print(json.dumps({"name": "ingress.log.gaps", "value": kept.count(GAP)}), flush=True)


def _children(pid: str) -> list[str]:
    return [child for path in Path(f"/proc/{pid}/task").glob("*/children") for child in path.read_text().split()]


def _compared(own: Sequence[Sample], peer: Sequence[Sample]) -> dict[str, object]:
    result: dict[str, object] = {}
    for part, field in enumerate(Sample._fields):
        ratios = [mine[part] / theirs[part] for mine, theirs in zip(own, peer, strict=True)]
        low, ratio, high = (round(value, 3) for value in statistics.quantiles(ratios))
        medians = [round(statistics.median(sample[part] for sample in samples), 1) for samples in (own, peer)]
        result[field] = {"ratio": ratio, "quartiles": [low, high], "own": medians[0], "peer": medians[1]}
    return result


async def run(folder: Path, hosts: list[str], schemes: Sequence[str], seconds: int, rounds: int) -> None:
    """Print a line of JSON for each scheme and comparison."""
    variants = [Variant(name, folder) for name in PORTS]
    async with contextlib.AsyncExitStack() as stack:
        await stack.enter_async_context(Variant("pods", folder).running(backend()))
        for each in variants:
            own = each.folder
            text = by_hand(hosts, own.path) if each.name == "by_hand" else compiled(hosts, own, each.name)
            await stack.enter_async_context(each.running(text))
        for scheme in schemes:
            samples: dict[str, list[Sample]] = {name: [] for name in PORTS}
            for _ in range(rounds):
                for each in random.sample(variants, len(variants)):
                    samples[each.name].append(await each.load(scheme, hosts[-1], seconds))
            for name, peer in COMPARISONS.items():
                result = {"name": f"ingress.{scheme}.{name}", "peer": peer, **_compared(samples[name], samples[peer])}
                print(json.dumps(result), flush=True)
            for each in variants:
                await each.check()


def main() -> None:
    """Arguments: how many hosts, and how long."""
    parser = argparse.ArgumentParser(description="Measure the Ingress proxy.")
    parser.add_argument("--hosts", type=int, default=50)
    parser.add_argument("--seconds", type=int, default=2, help="for each variant in each round")
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--scheme", choices=SCHEMES, help="default: both")
    arguments = parser.parse_args()
    if arguments.rounds < 2:
        parser.error("--rounds must be at least 2")
    require("haproxy", "wrk", "ip")
    if ctypes.CDLL(None, use_errno=True).unshare(_CLONE_NEWNET) != 0:
        sys.exit("bench.ingress: cannot make a network namespace, which needs root")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with tempfile.TemporaryDirectory() as folder, asyncio.Runner(loop_factory=EventLoop) as runner:
        hosts = [f"app{number}.example" for number in range(arguments.hosts)]
        schemes = [arguments.scheme] if arguments.scheme else SCHEMES
        runner.run(run(Path(folder), hosts, schemes, arguments.seconds, arguments.rounds))


if __name__ == "__main__":
    with plain_errors():
        main()
