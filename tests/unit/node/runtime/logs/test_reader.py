"""Logs read from a runtime's files: long lines, ends of logs, rotation."""

from __future__ import annotations

import asyncio
import json
import os
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path

import pytest

from node.runtime.interface import LogOptions
from node.runtime.logs import reader
from node.runtime.logs.reader import LogEntry, LogReader, cri, json_file, parts, utc
from tests.waiting import eventually_async

AT = "2026-01-01T12:00:0{}.5Z"


def entry(text: str, second: int = 0) -> str:
    return json.dumps({"log": text, "stream": "stdout", "time": AT.format(second)}) + "\n"


def shown(path: Path, **options: object) -> str:
    async def collect() -> bytes:
        pieces = reader.read(path, json_file, LogOptions(**options), asyncio.Event().wait)  # type: ignore[arg-type]
        return b"".join([piece async for piece in pieces])

    return asyncio.run(collect()).decode()


@pytest.fixture
def log(tmp_path: Path) -> Path:
    """Three files: rotated twice."""
    path = tmp_path / "c-json.log"
    (tmp_path / "c-json.log.2").write_text(entry("a\n", 1) + entry("b" * 5, 2))
    (tmp_path / "c-json.log.1").write_text(entry("b\n", 3) + entry("c\n", 4))
    path.write_text(entry("d\n", 5) + entry("e", 6))
    return path


def test_long_line_has_one_timestamp(log: Path) -> None:
    assert shown(log) == "a\nbbbbbb\nc\nd\ne"
    times = [line.partition(" ")[0][-12:] for line in shown(log, timestamps=True).splitlines()]
    assert times == [f"{second}.500000000Z" for second in (1, 2, 4, 5, 6)]


@pytest.mark.parametrize(
    ("lines", "text"),
    [(0, ""), (1, "e"), (2, "d\ne"), (3, "c\nd\ne"), (4, "bbbbbb\nc\nd\ne"), (9, "a\nbbbbbb\nc\nd\ne")],
)
def test_tail_lines(log: Path, lines: int, text: str) -> None:
    assert shown(log, tail_lines=lines) == text


@pytest.mark.parametrize("size", [3, 50, 64, 1000])
def test_tail_lines_across_blocks(log: Path, size: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reader, "_CHUNK_SIZE", size)
    assert shown(log, tail_lines=4) == "bbbbbb\nc\nd\ne"


def test_since_and_limit(log: Path) -> None:
    assert shown(log, since=datetime(2026, 1, 1, 12, 0, 4, tzinfo=UTC)) == "c\nd\ne"
    assert shown(log, limit_bytes=3) == "a\nb"


def test_a_reader_keeps_its_place_through_rotations(tmp_path: Path) -> None:
    path = tmp_path / "c-json.log"

    def rotate(text: str) -> None:
        for number in (1, 0):
            old = tmp_path / f"c-json.log.{number}" if number else path
            if old.exists():
                old.rename(tmp_path / f"c-json.log.{number + 1}")
        path.write_text(entry(text))

    reader = LogReader(path, json_file, LogOptions())
    assert reader.read() is None
    path.write_text(entry("1\n"))
    assert reader.read() == b"1\n"
    assert reader.read() is None
    with path.open("a") as file:
        file.write(entry("2\n")[:20])
        file.flush()
        assert reader.read() == b""
        file.write(entry("2\n")[20:])
    rotate("3\n")
    rotate("4\n")
    assert _all(reader.read) == b"2\n3\n4\n"
    # So much came that the place itself is gone: it goes on with the oldest that is there.
    for text in ("5\n", "6\n", "7\n", "8\n"):
        rotate(text)
    assert _all(reader.read) == b"6\n7\n8\n"
    path.unlink()
    assert reader.read() is None
    reader.close()


def _all(read: Callable[[], bytes | None]) -> bytes:
    return b"".join(iter(read, None))


def test_following_ends_with_the_container(log: Path) -> None:
    async def steps() -> bytes:
        ended = asyncio.Event()
        seen = b""

        async def end() -> None:
            await ended.wait()

        async for piece in reader.read(log, json_file, LogOptions(follow=True, tail_lines=1), end):
            seen += piece
            if not ended.is_set():
                with log.open("a") as file:
                    file.write(entry("nd\n"))
                ended.set()
        return seen

    assert asyncio.run(steps()) == b"end\n"


async def test_followers_of_a_silent_log_wait_until_it_is_written_or_rotated(
    log: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reader, "_MIN_LOOK_INTERVAL", 0.001)
    read, looks = LogReader.read, []

    def counted(self: LogReader) -> bytes | None:
        looks.append(self)
        return read(self)

    monkeypatch.setattr(LogReader, "read", counted)
    descriptors = len(list(Path("/proc/self/fd").iterdir()))  # noqa: ASYNC240
    ended = asyncio.Event()

    async def end() -> None:
        await ended.wait()

    followers = [reader.read(log, json_file, LogOptions(follow=True, tail_lines=0), end) for _ in range(3)]
    lines = asyncio.gather(*map(anext, followers))
    await eventually_async(lambda: len(looks) >= 3, "each follower has looked")
    await asyncio.sleep(0.1)
    assert len(looks) == 3
    _append(log, "written\n")
    assert await lines == [b"written\n"] * 3
    lines = asyncio.gather(*map(anext, followers))
    await asyncio.sleep(0.1)
    _rotate(log)
    await asyncio.sleep(0.1)
    _append(log, "rotated\n")
    assert await lines == [b"rotated\n"] * 3
    ended.set()
    assert [piece for follower in followers async for piece in follower] == []
    assert len(list(Path("/proc/self/fd").iterdir())) == descriptors  # noqa: ASYNC240


async def test_a_log_is_followed_whose_folder_cannot_be_watched_yet(tmp_path: Path) -> None:
    log, ended = tmp_path / "later/c-json.log", asyncio.Event()

    async def end() -> None:
        await ended.wait()

    follower = reader.read(log, json_file, LogOptions(follow=True), end)
    line = asyncio.ensure_future(anext(follower))
    await asyncio.sleep(0.2)
    _append(log, "first\n")
    assert await line == b"first\n"
    ended.set()
    assert [piece async for piece in follower] == []


def _append(log: Path, text: str) -> None:
    log.parent.mkdir(exist_ok=True)
    with log.open("a") as file:
        file.write(entry(text))


def _rotate(log: Path) -> None:
    log.with_suffix(".log.1").rename(log.with_suffix(".log.2"))
    log.rename(log.with_suffix(".log.1"))


def test_one_stream_alone(tmp_path: Path) -> None:
    path = tmp_path / "c-json.log"
    wrong = entry("wrong\n").replace("stdout", "stderr")
    path.write_text(entry("a\n") + wrong + entry("b\n") + wrong + entry("c\n"))
    assert shown(path, stream="stderr") == "wrong\nwrong\n"
    assert shown(path, stream="stdout", tail_lines=2) == "b\nc\n"


def test_lines_of_a_cri_runtime() -> None:
    assert cri(b"2026-01-01T12:00:00.1Z stdout F a b") == LogEntry("2026-01-01T12:00:00.100000000Z", b"a b\n")
    assert cri(b"2026-01-01T12:00:00Z stderr P part") == LogEntry("2026-01-01T12:00:00.000000000Z", b"part", "stderr")
    assert cri(b"damaged") is None
    assert json_file(b"{damaged") is None
    assert utc("2026-01-01T14:00:00.123456789+02:00") == "2026-01-01T12:00:00.123456789Z"


def test_the_order_of_rotated_files(tmp_path: Path) -> None:
    names = ["0.log", "0.log.20260102-000000", "0.log.20260101-000000"]
    for name in (*names, "0.log.20251231-000000.gz", "0.log.tmp"):
        (tmp_path / name).touch()
    assert [p.name for p in parts(tmp_path / "0.log")] == names


@pytest.mark.parametrize("kind", ["link", "fifo"])
def test_a_log_that_was_replaced_is_not_opened(tmp_path: Path, kind: str) -> None:
    path = tmp_path / "0.log"
    if kind == "link":
        path.symlink_to(__file__)
    else:
        os.mkfifo(path)
    with pytest.raises(OSError, match=r"symbolic link|Not a regular file"):
        LogReader(path, cri, LogOptions())


@pytest.mark.parametrize(
    ("second", "most", "lines"),
    [
        (0, 100, ["2 ERR", "2 abc", "5 out", "6 err"]),
        (2, 100, ["2 ERR", "2 abc", "5 out", "6 err"]),
        (0, 0, ["1 a", "2 ERR", "3 bc", "5 out", "6 err"]),
    ],
)
def test_with_timestamps_one_stream_does_not_land_inside_a_line_of_the_other(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, second: int, most: int, lines: list[str]
) -> None:
    async def read() -> bytes:
        options = LogOptions(timestamps=True, since=datetime(2026, 1, 1, 12, 0, second, tzinfo=UTC))
        return b"".join([data async for data in reader.read(path, cri, options, lambda: asyncio.sleep(0))])

    monkeypatch.setattr(reader, "_MAX_HELD_BYTES", most)
    path = tmp_path / "0.log"
    records = ("stdout P a", "stderr F ERR", "stdout P b", "stdout F c", "stdout P out", "stderr P err")
    path.write_text("".join(f"2026-01-01T12:00:0{n}Z {record}\n" for n, record in enumerate(records, 1)))
    assert [line[18] + line[30:] for line in asyncio.run(read()).decode().split("\n")] == lines
