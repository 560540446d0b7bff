"""Masters that a node's configuration does not name."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Any

import msgspec
import pytest

from kybern.api import resources
from kybern.api.records.nodes.machines import MASTERS_ANNOTATION
from kybern.api.types import EndpointSlice
from kybern.client import kinds
from kybern.client.fake import FakeClient
from kybern.client.informer import Informer
from kybern.config.agent_files import MASTERS_FILE, learned_masters
from kybern.config.models import NodeConfig, Tls
from node.masters import MasterDiscovery, current_masters
from tests.waiting import eventually_async

A, B, C, D = (f"10.0.0.{n}:6444" for n in (1, 2, 3, 4))


def api_slice(up: Sequence[str], members: Sequence[str], name: str = "kubernetes") -> dict[str, Any]:
    def hosts(addresses: Sequence[str]) -> list[str]:
        return [address.rpartition(":")[0].strip("[]") for address in addresses]

    labels, annotations = {"kubernetes.io/service-name": "kubernetes"}, {MASTERS_ANNOTATION: ",".join(hosts(members))}
    return {
        "metadata": {"name": name, "namespace": "default", "labels": labels, "annotations": annotations},
        "addressType": "IPv4",
        "endpoints": [{"addresses": [host]} for host in hosts(up)],
    }


@pytest.mark.parametrize(
    ("configured", "known", "up", "members", "masters"),
    [
        pytest.param([A], [A, B], [C], [C, D], [C, D], id="removed ones go, one that is down stays"),
        pytest.param([A], [], [C], [], [A, C], id="masters of 0.2.0 name no members"),
        pytest.param([A], [B, C], [B, C], [C], [B, C], id="a removed one still runs; no former address returns"),
        pytest.param([A], [B], [], [], [B], id="nothing is listed"),
        pytest.param(["[fd00::1]:7"], [], ["[fd00::2]:1"], ["[fd00::2]:1"], ["[fd00::2]:7"], id="IPv6"),
        pytest.param([A, "10.0.0.2:1"], [], [C], [C], [], id="the port is unknown"),
    ],
)
def test_current_masters(
    configured: list[str], known: list[str], up: list[str], members: list[str], masters: list[str]
) -> None:
    assert current_masters(configured, known, msgspec.convert(api_slice(up, members), EndpointSlice)) == masters


@contextlib.asynccontextmanager
async def following(client: FakeClient, folder: Path) -> AsyncIterator[asyncio.Queue[Sequence[str]]]:
    """What a running discovery tells its client."""
    learnt = asyncio.Queue[Sequence[str]]()
    slices = Informer(client, kinds.ENDPOINT_SLICES)
    config = NodeConfig("n1", "10.0.0.101", "", [A], Tls(folder, folder, folder), folder)
    discovery = MasterDiscovery(config, slices, learnt.put)
    await discovery.start()
    async with asyncio.timeout(30), asyncio.TaskGroup() as group:
        tasks = [group.create_task(slices.run()), group.create_task(discovery.run())]
        yield learnt
        for task in tasks:
            task.cancel()


async def test_masters_are_followed_and_saved_only_when_they_change(tmp_path: Path) -> None:
    client, file = FakeClient(), tmp_path / MASTERS_FILE
    async with following(client, tmp_path) as learnt:

        async def publish(up: list[str], members: list[str]) -> Sequence[str]:
            await client.patch(resources.ENDPOINT_SLICES, "kubernetes", api_slice(up, members), "default")
            return await learnt.get()

        assert await learnt.get() == []
        await client.create(resources.ENDPOINT_SLICES, api_slice([D], [D], "of-a-user"), "default")
        await client.create(resources.ENDPOINT_SLICES, api_slice([A], [A]), "default")
        assert await learnt.get() == [A]
        assert await publish([B, C], [B, C]) == await publish([B], [B, C]) == [B, C]
        written = file.stat()
        assert await publish([C], [B, C]) == await publish([B, C], [B, C]) == [B, C]
        assert (file.stat().st_ino, file.stat().st_mtime_ns) == (written.st_ino, written.st_mtime_ns)
    async with following(FakeClient(), tmp_path) as learnt:
        assert await learnt.get() == [B, C]


@pytest.mark.parametrize("content", [b"{", b'["nobody"]', b'["master.example:6444"]'])
def test_a_corrupt_file_is_ignored(tmp_path: Path, caplog: pytest.LogCaptureFixture, content: bytes) -> None:
    (tmp_path / MASTERS_FILE).write_bytes(content)
    assert learned_masters(tmp_path) == []
    assert "masters.json cannot be read" in caplog.text


async def test_a_damaged_file_of_masters_is_written_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.masters.RESTORE_INTERVAL", 0.05, raising=False)
    client = FakeClient()
    await client.create(resources.ENDPOINT_SLICES, api_slice([B], [B]), "default")
    async with following(client, tmp_path):
        for _ in range(2):
            await eventually_async(lambda: learned_masters(tmp_path) == [B], "the file names the master")
            await asyncio.sleep(0.1)
            (tmp_path / MASTERS_FILE).write_text("damaged")
