"""Pushing a large image twice, and starting it on a new node after a master and a node are lost.

The lab has three masters and three nodes; n3 joins only at the end. The image has five layers, of which the second push
changes the last. `received` counts what arrives at the master's network interface.

    python -m bench.images [--megabytes 500] [--runtime containerd]
"""

from __future__ import annotations

import argparse
import asyncio
import dataclasses
import hashlib
import io
import json
import os
import platform
import random
import re
import signal
import tarfile
import tempfile
import time
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import IO, Any

from bench import plain_errors, report
from kybern.api.errors import StatusError
from kybern.client.kubeconfig import read_access
from kybern.client.rest import Api
from kybern.formats.image_archive import ARCHITECTURES
from kybern.host.example_images import images
from kybern.images.push import list_images, push_archive
from lab.cluster import faults, lifecycle, state, teardown
from lab.cluster.state import Lab
from lab.host.names import Names
from lab.progress import Progress

IMAGE = "large:1"
LAYERS = 5
TIMEOUT = 600.0
_PODS = "/api/v1/namespaces/default/pods"


def _add(archive: tarfile.TarFile, name: str, data: bytes) -> None:
    entry = tarfile.TarInfo(name)
    entry.size = len(data)
    archive.addfile(entry, io.BytesIO(data))


def _layer(seed: int, size: int) -> bytes:
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w") as layer:
        _add(layer, f"data-{seed}", random.Random(seed).randbytes(size))
    return out.getvalue()


def write_image(file: IO[bytes], seeds: Sequence[int], layer_bytes: int) -> None:
    """An archive of busybox and a layer of random data for each seed."""
    digests = []
    with tarfile.open(fileobj=file, mode="w") as archive:
        for seed in (None, *seeds):
            layer = images()[0].layer if seed is None else _layer(seed, layer_bytes)
            digests.append(f"sha256:{hashlib.sha256(layer).hexdigest()}")
            _add(archive, digests[-1], layer)
        config = {"os": "linux", "architecture": ARCHITECTURES[platform.machine()]}
        run = {"config": {"Cmd": ["/bin/sleep", "3600"]}, "rootfs": {"type": "layers", "diff_ids": digests}}
        _add(archive, "config", json.dumps(config | run).encode())
        _add(
            archive,
            "manifest.json",
            json.dumps([{"Config": "config", "RepoTags": [IMAGE], "Layers": digests}]).encode(),
        )
    file.seek(0)


class Gauges:
    """Memory and traffic of a master, from its creation on."""

    def __init__(self, lab: Lab, host: str) -> None:
        process = lab.process(host, "master")
        assert process is not None
        self._proc = Path(f"/proc/{process.pid}")
        # Resets the peak of its resident memory.
        (self._proc / "clear_refs").write_text("5")
        self._memory, self._received = self._status("VmRSS"), self._interface()

    def report(self, name: str) -> None:
        """Print what has changed."""
        report(f"{name}/master_memory_growth", (self._status("VmHWM") - self._memory) / 1e6, "MB")
        report(f"{name}/received", (self._interface() - self._received) / 1e6, "MB")

    def _status(self, field: str) -> int:
        return int(re.findall(rf"{field}:\s+(\d+)", (self._proc / "status").read_text())[0]) * 1024

    def _interface(self) -> int:
        rows = [line.split() for line in (self._proc / "net/dev").read_text().splitlines()[2:]]
        return sum(int(row[1]) for row in rows if row[0] != "lo:")


async def until(holds: Callable[[], Awaitable[Any]]) -> None:
    """Poll the API, which may be electing a leader."""
    async with asyncio.timeout(TIMEOUT):
        while True:
            try:
                if await holds():
                    return
            except StatusError:
                pass
            await asyncio.sleep(0.5)


def api_of(lab: Lab, master: str) -> Api:
    """A client of one master."""
    access = read_access([lab.kubeconfig], "")
    return Api(dataclasses.replace(access, server=f"https://{lab.subnet.host(master)}:6443", direct=True))


async def measure(lab: Lab, layer_bytes: int) -> None:
    """Print the figures."""
    api = api_of(lab, "m1")
    faults.kill(lab, "n3", "node", signal.SIGKILL)
    await api.ask("DELETE", "/api/v1/nodes/n3", {})
    for name, last in (("first", LAYERS), ("changed", LAYERS + 1)):
        with tempfile.TemporaryFile() as file:
            write_image(file, [*range(1, LAYERS), last], layer_bytes)
            gauges, began = Gauges(lab, "m1"), time.monotonic()
            (pushed,) = [image async for image in push_archive(api, file, name)]
        report(f"push/{name}/time", time.monotonic() - began, "s")
        report(f"push/{name}/sent", pushed.sent_bytes / 1e6, "MB")
        gauges.report(f"push/{name}")
    for host in ("m1", "n1"):
        faults.power_off(lab, host)
    api, began = api_of(lab, "m2"), time.monotonic()
    await asyncio.to_thread(faults.start, lab, "n3", "node")
    pod = {"metadata": {"name": "large"}, "spec": {"nodeName": "n3", "containers": [{"name": "c", "image": IMAGE}]}}
    await until(lambda: api.ask("POST", _PODS, {}, json.dumps(pod).encode()))

    async def runs() -> bool:
        return bool((await api.get(f"{_PODS}/large", {}))["status"]["phase"] == "Running")

    async def is_repaired() -> bool:
        return (await list_images(api))[0].copies == 2

    for name, holds in (("runs_on_new_node", runs), ("two_copies_again", is_repaired)):
        await until(holds)
        report(f"loss/{name}", time.monotonic() - began, "s")


def main() -> None:
    """Bring a lab up, measure, and take it down."""
    parser = argparse.ArgumentParser(description="What pushing a large image costs.")
    parser.add_argument("--megabytes", type=int, default=500)
    parser.add_argument("--runtime", choices=["docker", "containerd"], default="docker")
    options = parser.parse_args()
    names, progress = Names(f"img{os.getpid()}"), Progress()
    try:
        lab = lifecycle.up(names, 3, 3, progress, runtime=options.runtime)
        asyncio.run(measure(lab, options.megabytes * 1_000_000 // LAYERS))
    finally:
        teardown.remove(names, state.folder_of(names.lab), progress.say)
        state.release(names)


if __name__ == "__main__":
    with plain_errors():
        main()
