"""Logs that the node exchanges for new ones."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime
from pathlib import Path
from unittest.mock import Mock

import pytest

from node.runtime.cri import log_rotation
from node.runtime.cri.log_rotator import LogRotator
from node.runtime.interface import ContainerState
from node.runtime.logs import reader
from tests.unit.node.agent.bench import scenario


def test_log_is_rotated_and_removed_with_its_rotated_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_rotation, "MAX_BYTES", 10)
    log = tmp_path / "default_web_1" / "main" / "0.log"
    log.parent.mkdir(parents=True)
    other = log.parent.parent / "side" / "0.log"
    other.parent.mkdir()
    log.write_text("short")
    assert not log_rotation.rotate(log, datetime(2026, 1, 1, tzinfo=UTC))
    for number in range(5):
        log.write_text(f"the text {number}")
        assert log_rotation.rotate(log, datetime(2026, 1, 2, 3, 4, number, tzinfo=UTC))
        assert not log_rotation.rotate(log, datetime(2026, 1, 2, 3, 5, tzinfo=UTC)), (
            "there is none until the next write"
        )
    log.write_text("the last")
    kept = [part.read_text() for part in reader.parts(log)]
    assert kept == ["the last", "the text 4", "the text 3"]
    log.write_text("clock set back")
    assert log_rotation.rotate(log, datetime(2020, 1, 1, tzinfo=UTC))
    log.touch()
    assert [part.read_text() for part in reader.parts(log)] == ["", "clock set back", "the text 4"]
    log_rotation.remove(log)
    assert [path.name for path in (tmp_path / "default_web_1").iterdir()] == ["side"]
    log_rotation.remove(other)
    assert not list(tmp_path.iterdir())


def test_an_oversized_log_takes_the_room_of_older_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_rotation, "MAX_BYTES", 10)
    log = tmp_path / "0.log"
    for size, kept in ((11, [11]), (100, [100]), (12, [12]), (13, [13, 12])):
        log.write_bytes(bytes(size))
        log_rotation.rotate(log, datetime(2026, 1, 1, tzinfo=UTC))
        assert [part.stat().st_size for part in reader.parts(log)[1:]] == kept


def test_a_fast_log_is_rotated_near_its_size_and_a_quiet_one_costs_few_calls(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(log_rotation, "MAX_BYTES", 1000)
    log, sizes, listings = tmp_path / "0.log", list[int](), list[object]()
    log.touch()

    async def inline(function, *arguments):
        return function(*arguments)

    async def containers():
        listings.append(None)
        return [Mock(id="a", log_path=log, state=ContainerState.RUNNING)]

    async def reopen(*_, **__):
        sizes.append(reader.parts(log)[1].stat().st_size)
        log.touch()

    async def steps(node) -> None:
        monkeypatch.setattr(asyncio, "to_thread", inline)
        task = asyncio.create_task(LogRotator(Mock(call=reopen), containers, node.clock).run())
        await asyncio.sleep(60)
        assert len(listings) == 2
        for _ in range(200):
            log.write_bytes(log.read_bytes() + bytes(100))
            await asyncio.sleep(0.1)
        task.cancel()
        await asyncio.wait({task})
        assert sizes[0] <= 3000
        assert max(sizes[1:]) <= 1400

    scenario(tmp_path, steps)
