"""The files of the access log: their bounds, their gaps, and how they are read."""

from __future__ import annotations

import contextlib
from datetime import UTC, datetime
from pathlib import Path

import pytest

from kybern.sites import Site
from node.proxy.ingress.config.access_log import key_of
from node.proxy.ingress.haproxy import log_copier, log_files
from node.proxy.ingress.haproxy.log_copier import GAP, Copier
from node.runtime.interface import LogOptions

SHOP = Site("Ingress", "shop", "web", "u1")


def line(second: int) -> bytes:
    return f"{key_of(SHOP)} {second} 5 {second}".encode()


def texts(data: bytes) -> list[bytes]:
    return [each.partition(b" ")[2] for each in data.splitlines()]


async def read(folder: Path, options: LogOptions) -> list[bytes]:
    return texts(b"".join([data async for data in log_files.read(folder, SHOP, options)]))


async def test_a_log_keeps_its_newest_lines_within_its_bound(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_copier, "MAX_FILE_BYTES", 120)
    monkeypatch.setattr(log_files, "_POLL_INTERVAL", 0)
    (folder := tmp_path / log_files.FOLDER).mkdir()
    copier = Copier(folder)
    for second in range(1, 9):
        copier.copy(
            [line(second), b"../../../../../../../etc 1 1 x", b"192.0.2.1:1 [date] web/2: SSL handshake failure"]
        )
    assert [path.stat().st_size <= 120 for path in folder.iterdir()] == [True, True]
    assert await read(tmp_path, LogOptions()) == [b"4ms", b"5ms", b"6ms", b"7ms", b"8ms"]
    assert await read(tmp_path, LogOptions(since=datetime.fromtimestamp(6.000005, UTC))) == [b"6ms", b"7ms", b"8ms"]
    assert await read(tmp_path, LogOptions(tail_lines=0)) == []
    async with contextlib.aclosing(log_files.read(tmp_path, SHOP, LogOptions(follow=True, tail_lines=1))) as following:
        assert texts(await anext(following)) == [b"8ms"]
        for second in (9, 10):
            copier.copy([line(second)])
        assert texts(await anext(following)) == [b"9ms", b"10ms"]


@pytest.mark.parametrize("note", [b"17 events dropped", b"17 events dropped\0"], ids=["HAProxy 2", "HAProxy 3"])
async def test_lines_that_are_lost_leave_a_remark(tmp_path: Path, note: bytes) -> None:
    copier = Copier(folder := tmp_path / log_files.FOLDER)
    copier.copy([line(1)])
    folder.mkdir()
    for lines in ([line(2)], [line(3)], [note, line(4)]):
        copier.copy(lines)
    assert await read(tmp_path, LogOptions()) == [GAP, b"2ms", b"3ms", GAP, b"4ms"]


async def test_a_loss_also_leaves_a_remark_in_a_log_that_the_copier_has_not_written_yet(tmp_path: Path) -> None:
    (folder := tmp_path / log_files.FOLDER).mkdir()
    Copier(folder).copy([b"1 event dropped", line(1)])
    assert await read(tmp_path, LogOptions()) == [GAP, b"1ms"]


async def test_a_visitors_bytes_mean_nothing_to_a_terminal(tmp_path: Path) -> None:
    (folder := tmp_path / log_files.FOLDER).mkdir()
    Copier(folder).copy([line(1) + "\x1b[2J\r\u202e 1".encode()])
    assert await read(tmp_path, LogOptions()) == [b"1%1B[2J%0D%E2%80%AE 1ms"]


async def test_a_restarted_copier_repeats_no_line(tmp_path: Path) -> None:
    (folder := tmp_path / log_files.FOLDER).mkdir()
    for last in (2, 3):
        Copier(folder).copy([line(second) for second in range(1, last + 1)])
    assert await read(tmp_path, LogOptions()) == [b"1ms", b"2ms", b"3ms"]
