"""When a client pauses its watches and lists."""

from __future__ import annotations

import asyncio
from pathlib import Path
from types import SimpleNamespace

import grpc
import pytest

from kybern.client.masters import Masters
from kybern.clock import run_virtual
from kybern.config.models import Tls


def paused_seconds(monkeypatch, keepalive, connected, rounds):
    """How long a watch waits after each of some failures of the first master."""

    def fake(_, address):
        state = grpc.ChannelConnectivity.READY
        return SimpleNamespace(address=address, connected=address in connected, cool_until=0.0, state=lambda: state)

    async def main():
        monkeypatch.setattr(Masters, "_open", fake)
        masters, loop, waits = Masters(["m1", "m2"], Tls(Path(), Path(), Path())), asyncio.get_running_loop(), []
        masters.set_keepalive(keepalive)
        await masters.pick()
        for _ in range(rounds):
            masters.failed(masters._masters[0])
            began = loop.time()
            await masters.wait()
            waits.append(loop.time() - began)
        await asyncio.sleep(20)  # the replaced channels drain
        return waits

    return run_virtual(main())


def test_watches_back_off_while_all_masters_of_a_large_cluster_refuse(monkeypatch):
    waits = paused_seconds(monkeypatch, 30, ["m1"], 30)
    assert 0 < waits[0] <= 5
    assert 30 < max(waits) <= 60


@pytest.mark.parametrize(
    ("keepalive", "connected"), [(0, ["m1"]), (30, ["m1", "m2"]), (30, [])], ids=["small", "another master", "cut off"]
)
def test_watches_resume_at_once_otherwise(monkeypatch, keepalive, connected):
    assert paused_seconds(monkeypatch, keepalive, connected, 3) == [0, 0, 0]
