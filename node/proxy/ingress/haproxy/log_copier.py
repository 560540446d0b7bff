"""A program that sorts HAProxy's access log from standard input into bounded files, two for each site.

It is a process of its own, so that the agent does no work for each request, and imports only the standard library to
stay small. Its argument is the folder. Each line of a file begins with its time, and those times only grow.
"""

from __future__ import annotations

import contextlib
import os
import sys
import time
from collections import defaultdict
from datetime import datetime
from functools import lru_cache
from pathlib import Path

MAX_FILE_BYTES = 2 * 2**20
KEY_LENGTH = 24
STAMP_LENGTH = len("2026-01-01T00:00:00.000000000Z")
GAP = b"(lines may be missing here: the node could not keep up, or its disk was full)"
# What HAProxy says in the place of lines that are lost. Whoever else loses some says the same.
DROPPED = b"some events dropped\n"
_MICRO = 1_000_000
_LONGEST_LINE = 16 * 1024
_PRINTABLE = bytes(range(0x20, 0x7F))


def files_of(folder: Path, key: str) -> tuple[Path, Path]:
    """The earlier and the present file of a log."""
    return folder / f"{key}.old", folder / f"{key}.log"


def stamp(microseconds: int) -> bytes:
    """Unix time in the form of a container's log."""
    seconds, fraction = divmod(microseconds, _MICRO)
    return b"%s.%06d000Z" % (_second(seconds), fraction)


@lru_cache(maxsize=4)
def _second(seconds: int) -> bytes:
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(seconds)).encode()


def _printable(text: bytes) -> bytes:
    """A visitor's bytes must mean nothing to a terminal."""
    if not text.translate(None, _PRINTABLE):
        return text
    return b"".join(bytes([byte]) if byte in _PRINTABLE else b"%%%02X" % byte for byte in text)


class _Log:
    def __init__(self, folder: Path, key: str, *, has_gap: bool) -> None:
        self._earlier, self._path = files_of(folder, key)
        # A new agent reads HAProxy's ring from its start, so lines up to this time are in the file already.
        self._copied = self._last = self._last_time()
        self.has_gap = has_gap

    def _last_time(self) -> int:
        with contextlib.suppress(OSError, ValueError, IndexError), self._path.open("rb") as file:
            file.seek(max(0, file.seek(0, os.SEEK_END) - _LONGEST_LINE))
            last = datetime.fromisoformat(file.read().splitlines()[-1][:STAMP_LENGTH].decode())
            # The clock may have been set back since.
            return min(round(last.timestamp() * _MICRO), time.time_ns() // 1000)
        return 0

    def append(self, entries: list[tuple[int, bytes]]) -> None:
        entries = [entry for entry in entries if entry[0] > self._copied]
        if not entries:
            return
        lines = []
        for moment, text in [(entries[0][0], GAP), *entries] if self.has_gap else entries:
            self._last = max(moment, self._last + 1)
            lines.append(b"%s %s\n" % (stamp(self._last), text))
        try:
            self._write(b"".join(lines))
            self.has_gap = False
        except OSError:
            self.has_gap = True

    def _write(self, data: bytes) -> None:
        with contextlib.suppress(FileNotFoundError):
            if self._path.stat().st_size + len(data) > MAX_FILE_BYTES:
                self._path.replace(self._earlier)
        with self._path.open("ab", buffering=0) as file:
            size = file.tell()
            if file.write(data) != len(data):
                file.truncate(size)
                raise OSError("the disk is full")


class Copier:
    """Writes the logs in a folder."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._logs: dict[bytes, _Log] = {}
        self._has_lost = False

    def copy(self, lines: list[bytes]) -> None:
        """Append lines from HAProxy's ring. Those of no site, such as failed handshakes, are left out."""
        by_key: dict[bytes, list[tuple[int, bytes]]] = defaultdict(list)
        for line in lines:
            # HAProxy 3 ends its note of dropped lines with a NUL.
            match line.rstrip(b"\0").split(b" ", 3):
                case [key, seconds, fraction, text] if len(key) == KEY_LENGTH and (seconds + fraction).isdigit():
                    by_key[key].append((int(seconds) * _MICRO + int(fraction), _printable(text) + b"ms"))
                case [_, b"event" | b"events", b"dropped"]:
                    # HAProxy does not say whose they were.
                    self._has_lost = True
                    for log in self._logs.values():
                        log.has_gap = True
        for key, entries in by_key.items():
            if key.isalnum():
                if key not in self._logs:
                    self._logs[key] = _Log(self._folder, key.decode(), has_gap=self._has_lost)
                self._logs[key].append(entries)


def main() -> None:
    """Copy until standard input ends."""
    copier, rest = Copier(Path(sys.argv[1])), b""
    while data := os.read(0, 256 * 1024):
        *lines, rest = (rest + data).split(b"\n")
        copier.copy(lines)


if __name__ == "__main__":
    main()
