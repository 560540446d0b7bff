"""Stands in for the nodes of a cluster that is not Kybern: pods that run tar start at once, and tar runs here."""

from __future__ import annotations

import asyncio
import contextlib
import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

import msgspec
import pytest

from cli.data.moving import discovery, folder, tar_pods
from kybern.api import resources
from kybern.client import remote_command
from kybern.client.objects import ObjectsClient, path
from kybern.client.remote_command import Streams
from kybern.document import Document
from kybern.tasks import stop


@dataclass
class OtherNodes:
    """A claim's files are in `folder`, as NAMESPACE-CLAIM. The commands in the claims of `failing` fail."""

    folder: Path
    failing: set[str] = field(default_factory=set)
    # The claims in which tar has run.
    used: list[str] = field(default_factory=list)

    def install(self, monkeypatch: pytest.MonkeyPatch) -> None:
        async def never(_: ObjectsClient) -> bool:
            return False

        monkeypatch.setattr(discovery, "is_kybern", never)
        monkeypatch.setattr(tar_pods, "start_pod", self._start)
        monkeypatch.setattr(remote_command, "execute", self._execute)

    async def _start(self, api: ObjectsClient, namespace: str, pod: Document) -> None:
        if await api.find(resources.SERVICE_ACCOUNTS, "default", namespace) is None:
            await api.create(resources.SERVICE_ACCOUNTS, {"metadata": {"name": "default"}}, namespace)
        await api.ask("POST", path(resources.PODS, namespace), {}, msgspec.json.encode(pod))

    async def _execute(
        self, api: ObjectsClient, namespace: str, pod: str, _: str, command: Sequence[str], streams: Streams
    ) -> int:
        volumes = msgspec.json.decode(await api.read(resources.PODS, pod, namespace))["spec"]["volumes"]
        (inside,) = re.findall(r"/claims/\d+", " ".join(command))
        claim = volumes[int(inside.rpartition("/")[2])]["persistentVolumeClaim"]["claimName"]
        if claim in self.failing:
            streams.stderr(b"the disk has failed")
            return 2
        self.used += [claim] if "tar" in command else []
        (directory := self.folder / f"{namespace}-{claim}").mkdir(exist_ok=True)
        words, pipe = (word.replace(inside, str(directory)) for word in command), asyncio.subprocess.PIPE
        process = await asyncio.create_subprocess_exec(*words, stdin=pipe, stdout=pipe, stderr=pipe)
        assert process.stdout is not None
        assert process.stderr is not None
        ended, feeding = asyncio.create_task(process.wait()), asyncio.create_task(_feed(process, streams))
        try:
            while data := await process.stdout.read(1 << 20):
                # As through a kubelet, what is still on its way when the command ends is lost.
                if not (await asyncio.wait([ended], timeout=0.01))[0]:
                    streams.stdout(data)
            streams.stderr(await process.stderr.read())
            return await asyncio.shield(ended)
        finally:
            await stop(feeding)
            if process.returncode is None:
                process.kill()
            await process.communicate()
            await ended


async def _feed(process, streams):
    with contextlib.closing(process.stdin), contextlib.suppress(ConnectionError):
        if streams.stdin is not None:
            async for chunk in streams.stdin:
                process.stdin.write(chunk)
                await process.stdin.drain()


@dataclass
class Said:
    """Collects what a command prints."""

    text: str = ""

    def line(self, text: str) -> None:
        self.text += f"{text}\n"

    def progress(self, title: str, done: int = 0, total: int = 0) -> None:
        pass


def with_defaults(path: Path, **defaults: str) -> None:
    """Make an export look as if its source had had these default classes, by kind."""
    index = folder.read_index(path)
    index.default_classes = defaults
    folder.write_index(path, index)
