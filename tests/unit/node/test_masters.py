"""Masters that a node's configuration does not name."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Sequence
from pathlib import Path

import msgspec
import pytest

from kybern.api import resources
from kybern.client.fake import FakeClient
from kybern.clock import LoopClock, run_virtual
from node.masters import FILE, MasterDiscovery, discovered_addresses

CONFIGURED = ["10.0.0.1:6444", "10.0.0.2:6444"]


@pytest.mark.parametrize(
    ("configured", "hosts", "found"),
    [
        (CONFIGURED, ["10.0.0.2", "10.0.0.1"], []),
        (CONFIGURED, ["10.0.0.4", "10.0.0.1", "10.0.0.3", "10.0.0.4"], ["10.0.0.3:6444", "10.0.0.4:6444"]),
        (["[fd00::1]:6444"], ["fd00::1", "fd00::2"], ["[fd00::2]:6444"]),
        # As tests have them: nobody can tell the third one's.
        (["127.0.0.1:1000", "127.0.0.1:1001"], ["127.0.0.3"], []),
    ],
)
def test_discovered_masters_use_the_configured_port(configured: list[str], hosts: list[str], found: list[str]) -> None:
    assert discovered_addresses(configured, hosts) == found


def test_masters_are_discovered_saved_and_expired(tmp_path: Path) -> None:
    notifications: list[list[str]] = []

    async def learn(addresses: Sequence[str]) -> None:
        notifications.append(list(addresses))

    async def live(client: FakeClient, *hosts: str) -> None:
        document = {"metadata": {"name": "kubernetes"}, "subsets": [{"addresses": [{"ip": h} for h in hosts]}]}
        with contextlib.suppress(Exception):
            await client.delete(resources.ENDPOINTS, "kubernetes", "default")
        await client.create(resources.ENDPOINTS, document, "default")

    async def scenario() -> None:
        client = FakeClient()
        (tmp_path / FILE).write_bytes(b'["10.0.0.9:6444"]')
        running = asyncio.create_task(MasterDiscovery(CONFIGURED, tmp_path, client, learn, LoopClock()).run())
        # There is no such object yet: what was known stays.
        await asyncio.sleep(30)
        assert notifications == [["10.0.0.9:6444"]]
        await live(client, "10.0.0.1", "10.0.0.3")
        await asyncio.sleep(60)
        assert notifications[-1] == ["10.0.0.3:6444", "10.0.0.9:6444"]
        assert msgspec.json.decode((tmp_path / FILE).read_bytes()) == notifications[-1]
        # One that is down for a while is tried all the same.
        await live(client, "10.0.0.1")
        await asyncio.sleep(1800)
        assert "10.0.0.3:6444" in notifications[-1]
        await asyncio.sleep(3600)
        assert notifications[-1] == []
        assert msgspec.json.decode((tmp_path / FILE).read_bytes()) == []
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)

    run_virtual(scenario())


def test_a_corrupt_file_is_ignored(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    notifications: list[list[str]] = []

    async def learn(addresses: Sequence[str]) -> None:
        notifications.append(list(addresses))

    async def scenario() -> None:
        for content in (b"{", b'["nobody"]', b'["master.example:6444"]'):
            (tmp_path / FILE).write_bytes(content)
            running = asyncio.create_task(MasterDiscovery(CONFIGURED, tmp_path, FakeClient(), learn, LoopClock()).run())
            await asyncio.sleep(1)
            running.cancel()
            await asyncio.gather(running, return_exceptions=True)

    run_virtual(scenario())
    assert notifications == [[], [], []]
    assert caplog.text.count("cannot be read and will be rewritten") == 3
