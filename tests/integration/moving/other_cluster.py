"""Stands in for the nodes of a cluster that is not Kybern: pods that run tar start at once, and tar runs here."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

import msgspec
import pytest

from kybern.admin.moving import discovery, tar_pods
from kybern.api import resources
from kybern.client import remote_command
from kybern.client.objects import ObjectsClient, path
from kybern.client.remote_command import Streams
from kybern.document import Document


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
        monkeypatch.setattr(tar_pods, "_start", self._start)
        monkeypatch.setattr(remote_command, "execute", self._execute)

    async def _start(self, api: ObjectsClient, namespace: str, pod: Document) -> None:
        if await discovery.find(api, resources.SERVICE_ACCOUNTS, "default", namespace) is None:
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
        self.used += [claim] if command[0] == "tar" else []
        (directory := self.folder / f"{namespace}-{claim}").mkdir(exist_ok=True)
        data = b"".join([chunk async for chunk in streams.stdin]) if streams.stdin is not None else b""
        words, pipe = (word.replace(inside, str(directory)) for word in command), asyncio.subprocess.PIPE
        process = await asyncio.create_subprocess_exec(*words, stdin=pipe, stdout=pipe, stderr=pipe)
        for take, output in zip((streams.stdout, streams.stderr), await process.communicate(data), strict=True):
            take(output)
        return await process.wait()


@dataclass
class Said:
    """Collects what a command prints."""

    text: str = ""

    def line(self, text: str) -> None:
        self.text += f"{text}\n"

    def progress(self, title: str, done: int = 0, total: int = 0) -> None:
        pass
