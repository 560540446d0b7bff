"""A container's log, read from the files that the runtime writes on this node, as kubelets do.

Docker's log stream inserts timestamps into long lines and loses its place when files rotate. Here files are tracked by
inode: a follower reads a rotated file to its end and then moves to the next.
"""

from __future__ import annotations

import asyncio
import glob
import os
import re
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, nullcontext, suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, BinaryIO

import msgspec

from kybern.linux import open_regular, pinned
from node.runtime.interface import ContainerRuntimeError, LogOptions
from node.runtime.logs.changes import folder_changes
from node.runtime.logs.lines import stamp

# Few threads of their own: users decide how many logs are read, and that must delay nothing but logs.
_READERS = ThreadPoolExecutor(4, thread_name_prefix="logs")
_CHUNK_SIZE = 64 * 1024
# Of a line that is not complete yet, so much is held back.
_MAX_HELD_BYTES = 64 * 1024
# Seconds between looks at a followed log that keeps changing, so that its lines are read in batches.
_MIN_LOOK_INTERVAL = 0.1
_FRACTION_DIGITS = 9
_ATTEMPT = re.compile(r"\d+\.log")
_ROTATED = re.compile(r"\.(\d+|\d{8}-\d{6})")


@dataclass(frozen=True, slots=True)
class LogEntry:
    """One log record: a line with its newline, or part of a long line."""

    at: str
    data: bytes
    # `stdout` or `stderr`.
    stream: str = "stdout"


Decode = Callable[[bytes], LogEntry | None]


class _Json(msgspec.Struct):
    log: str = ""
    stream: str = "stdout"
    time: str = ""


_decode_json = msgspec.json.Decoder(_Json).decode


def json_file(line: bytes) -> LogEntry | None:
    """A line of Docker's json-file; None when it is damaged."""
    try:
        record = _decode_json(line)
    except msgspec.MsgspecError:
        return None
    return LogEntry(utc(record.time), record.log.encode(), record.stream)


def cri(line: bytes) -> LogEntry | None:
    """A line of a CRI runtime: time, stream, `F` (full) or `P` (part), text; None when it is damaged."""
    at, _, rest = line.partition(b" ")
    stream, _, rest = rest.partition(b" ")
    tags, separator, text = rest.partition(b" ")
    if not separator:
        return None
    data = text if tags.split(b":")[0] == b"P" else text + b"\n"
    return LogEntry(utc(at.decode(errors="replace")), data, stream.decode(errors="replace"))


def any_format(line: bytes) -> LogEntry | None:
    """A line of either kind of runtime."""
    return json_file(line) if line.startswith(b"{") else cri(line)


def only(decode: Decode, stream: str) -> Decode:
    """Decodes what was written on one stream, as if the log had nothing else."""

    def decode_one(line: bytes) -> LogEntry | None:
        entry = decode(line)
        return entry if entry is not None and entry.stream == stream else None

    return decode_one


def utc(text: str) -> str:
    """A time of RFC 3339 in UTC and with nine digits of a second, so that texts compare as times do."""
    if text.endswith("Z"):
        whole, _, fraction = text[:-1].partition(".")
        return f"{whole}.{fraction[:_FRACTION_DIGITS].ljust(_FRACTION_DIGITS, '0')}Z"
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        return text
    fraction = text.partition(".")[2].partition("+")[0].partition("-")[0]
    whole = moment.astimezone(UTC).strftime("%Y-%m-%dT%H:%M:%S")
    return f"{whole}.{fraction[:_FRACTION_DIGITS].ljust(_FRACTION_DIGITS, '0')}Z"


async def read(
    path: Path, decode: Decode, options: LogOptions, ended: Callable[[], Coroutine[Any, Any, None]]
) -> AsyncIterator[bytes]:
    """The part of a log that is asked for; with `follow` until `ended` returns and all is read.

    Raises:
        ContainerRuntimeError: when the log cannot be read.
    """
    decode = only(decode, options.stream) if options.stream else decode
    left, loop = options.limit_bytes, asyncio.get_running_loop()
    end = asyncio.ensure_future(ended()) if options.follow else None
    changes = folder_changes()
    try:
        opening = loop.run_in_executor(_READERS, LogReader, path, decode, options)
        with closing(await opening) as reader, changes.following():
            while left is None or left > 0:
                # Both are set up before reading, so that nothing is missed that is written meanwhile.
                last = end is None or end.done()
                with nullcontext() if last else changes.next_in(path.parent) as change:
                    while (data := await loop.run_in_executor(_READERS, reader.read)) is not None:
                        if data := data[:left]:
                            yield data
                        if left is not None and (left := left - len(data)) <= 0:
                            return
                    if end is None or change is None:
                        if data := reader.unfinished()[:left]:
                            yield data
                        return
                    await asyncio.wait({end}, timeout=_MIN_LOOK_INTERVAL)
                    await asyncio.wait({end, change}, return_when=asyncio.FIRST_COMPLETED)
    except OSError as error:
        raise ContainerRuntimeError(f"the log {path} cannot be read: {error.strerror}") from error
    finally:
        if end is not None:
            end.cancel()
            await asyncio.wait({end})


class LogReader:
    """Reads on from where it is, through any number of rotations."""

    def __init__(self, path: Path, decode: Decode, options: LogOptions) -> None:
        self._path = path
        self._decode = decode
        self._since = stamp(options.since) if options.since is not None else ""
        self._rest = b""
        self._stamper = _Stamper(self._since) if options.timestamps else None
        self._file = _open_at(path, decode, options.tail_lines)

    def read(self) -> bytes | None:
        """The next piece, which may be empty; None when there is nothing more now."""
        while True:
            lines = self._lines()
            if lines is not None:
                return b"".join(self._render(lines))
            following = _after(self._path, self._file)
            if following is None:
                return None
            # What was written between the last look and the rotation.
            lines = self._lines()
            if lines is not None:
                following.close()
                return b"".join(self._render(lines))
            if self._file is not None:
                self._file.close()
            self._file, self._rest = following, b""

    def unfinished(self) -> bytes:
        """At the end: the lines that have no end."""
        return b"".join(self._stamper.flush()) if self._stamper is not None else b""

    def close(self) -> None:
        """Close the file."""
        if self._file is not None:
            self._file.close()

    def _lines(self) -> Sequence[bytes] | None:
        data = self._file.read(_CHUNK_SIZE) if self._file is not None else b""
        if not data:
            return None
        *lines, self._rest = (self._rest + data).split(b"\n")
        return lines

    def _render(self, lines: Sequence[bytes]) -> Iterator[bytes]:
        for line in lines:
            entry = self._decode(line)
            if entry is not None and self._stamper is not None:
                yield from self._stamper.take(entry)
            elif entry is not None and entry.at >= self._since:
                yield entry.data


class _Stamper:
    """Puts a time before each line. Its parts are joined first: lines of the other stream may lie between them."""

    def __init__(self, since: str) -> None:
        self._since = since
        # By stream.
        self._held: dict[str, LogEntry] = {}
        # The time of the last line, and its stream if it is too long to be held and goes on.
        self._at, self._open = "", ""

    def take(self, entry: LogEntry) -> Iterator[bytes]:
        if (held := self._held.pop(entry.stream, None)) is not None:
            # Whoever resumes a log goes by the time, so it must not fall behind that of a line in between.
            entry = LogEntry(max(held.at, self._at), held.data + entry.data, entry.stream)
        if entry.data.endswith(b"\n") or len(entry.data) > _MAX_HELD_BYTES or entry.stream == self._open:
            yield from self._write(entry)
        else:
            self._held[entry.stream] = entry

    def flush(self) -> Iterator[bytes]:
        for held in self._held.values():
            yield from self._write(LogEntry(max(held.at, self._at), held.data, held.stream))
        self._held.clear()

    def _write(self, entry: LogEntry) -> Iterator[bytes]:
        if entry.stream != self._open:
            self._at = entry.at
            if entry.at < self._since:
                return
            yield (b"\n" if self._open else b"") + entry.at.encode() + b" "
        self._open = "" if entry.data.endswith(b"\n") else entry.stream
        yield entry.data


def parts(path: Path) -> list[Path]:
    """The files of a log, the newest first: its own, then `.1`, `.2` (Docker) or `.TIME` (kubelets), not compressed."""
    older = [p for p in path.parent.glob(f"{glob.escape(path.name)}.*") if _ROTATED.fullmatch(p.suffix)]
    return [path, *sorted(older, key=_age)]


def last_bytes(path: Path, limit: int) -> tuple[bytes, bool]:
    """As many of a log's last records as fit into `limit` bytes, as they were written; and whether it has more."""
    data = b""
    with ExitStack() as stack:
        for file in [stack.enter_context(file) for file in _open_all(path)]:
            # One byte more shows whether the first record is whole.
            wanted = limit + 1 - len(data)
            file.seek(max(0, file.seek(0, os.SEEK_END) - wanted))
            data = file.read(wanted) + data
    return (data, False) if len(data) <= limit else (data.partition(b"\n")[2], True)


def _age(part: Path) -> tuple[int, int]:
    text = part.suffix[1:]
    return (int(text), 0) if text.isdecimal() else (0, -int(text.replace("-", "")))


def _identity(file: BinaryIO) -> tuple[int, int]:
    status = os.fstat(file.fileno())
    return status.st_dev, status.st_ino


def _open_all(path: Path) -> list[BinaryIO]:
    """All files, the newest first. In this order a rotation meanwhile shows a file twice, and hides none."""
    files: dict[tuple[int, int], BinaryIO] = {}
    # Log collectors may write in the kubelet's layout, so the folders of pod and container must be no links either.
    root = path.parent.parent.parent if _ATTEMPT.fullmatch(path.name) else path.parent
    with ExitStack() as stack, suppress(FileNotFoundError), pinned(root, path.parent.relative_to(root).parts) as folder:
        for part in parts(folder / path.name):
            try:
                file = stack.enter_context(open_regular(folder, part.name))
            except FileNotFoundError:
                continue
            if _identity(file) in files:
                file.close()
            else:
                files[_identity(file)] = file
        stack.pop_all()
    return list(files.values())


def _after(path: Path, current: BinaryIO | None) -> BinaryIO | None:
    """The file after the current one, or the oldest if the current one is gone."""
    if current is not None:
        try:
            status = path.lstat()
        except FileNotFoundError:
            return None
        if (status.st_dev, status.st_ino) == _identity(current):
            return None
    files = _open_all(path)
    is_current = [current is not None and _identity(file) == _identity(current) for file in files]
    index = is_current.index(True) if True in is_current else len(files)
    for number, file in enumerate(files):
        if number != index - 1:
            file.close()
    return files[index - 1] if index > 0 else None


def _open_at(path: Path, decode: Decode, tail: int | None) -> BinaryIO | None:
    """The file in which the last `tail` lines begin, at their beginning; None when there is no log yet."""
    files = _open_all(path)
    if not files:
        return None
    chosen, position = (files[-1], 0) if tail is None else _tail(files, decode, tail)
    for file in files:
        if file is not chosen:
            file.close()
    chosen.seek(position)
    return chosen


def _tail(files: Sequence[BinaryIO], decode: Decode, line_count: int) -> tuple[BinaryIO, int]:
    if line_count <= 0:
        return files[0], files[0].seek(0, os.SEEK_END)
    # The lines begin behind the end of the one before them.
    left = line_count + 1
    first = True
    for file in files:
        for position, line in _backwards(file):
            entry = decode(line)
            if entry is None:
                continue
            whole = entry.data.endswith(b"\n")
            # A line that is not complete yet is one as well.
            left -= whole + (first and not whole)
            first = False
            if left == 0:
                return file, position
    return files[-1], 0


def _backwards(file: BinaryIO) -> Iterator[tuple[int, bytes]]:
    """The complete lines of a file, the last one first, each with the position behind it."""
    begin = file.seek(0, os.SEEK_END)
    rest: bytes | None = None
    while begin > 0:
        size = min(_CHUNK_SIZE, begin)
        begin -= size
        file.seek(begin)
        block = file.read(size) + (rest or b"")
        head, *lines = block.split(b"\n")
        end = begin + len(block)
        for line in reversed(lines):
            if rest is not None:
                yield end + 1, line
            # What follows on the last newline of the file is not complete.
            rest = b""
            end -= len(line) + 1
        rest = head if lines or rest is not None else None
    if rest:
        yield len(rest) + 1, rest
