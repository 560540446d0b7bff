"""Reads and removes the files that `log_copier` writes."""

from __future__ import annotations

import asyncio
import contextlib
from bisect import bisect_right
from collections.abc import AsyncGenerator, Collection
from datetime import datetime
from pathlib import Path
from typing import Protocol

from kybern.sites import Site
from node.proxy.ingress.config.access_log import key_of
from node.proxy.ingress.haproxy.log_copier import STAMP_LENGTH, files_of, stamp

# Below the proxy's folder.
FOLDER = "access"
_POLL_INTERVAL = 1.0


class LineChoice(Protocol):
    """Which lines are wanted, as of a container's log."""

    @property
    def since(self) -> datetime | None:
        """The time of the first."""

    @property
    def tail_lines(self) -> int | None:
        """How many of the last ones."""

    @property
    def follow(self) -> bool:
        """Whether to wait for more."""


async def read(proxy_folder: Path, site: Site, options: LineChoice) -> AsyncGenerator[bytes, None]:
    """A site's lines, each after its time."""
    earlier, present = files_of(proxy_folder / FOLDER, key_of(site))
    after = stamp(max(0, round(options.since.timestamp() * 1e6) - 1)) if options.since is not None else b""
    tail, seen = options.tail_lines, None
    while True:
        if (version := await asyncio.to_thread(_version, present)) != seen:
            seen, lines = version, await asyncio.to_thread(_lines_after, earlier, present, after)
            after = lines[-1][:STAMP_LENGTH] if lines else after
            if wanted := lines if tail is None else lines[max(0, len(lines) - tail) :]:
                yield b"\n".join([*wanted, b""])
        if not options.follow:
            return
        tail = None
        await asyncio.sleep(_POLL_INTERVAL)


def _version(path: Path) -> tuple[int, int]:
    with contextlib.suppress(FileNotFoundError):
        status = path.stat()
        return status.st_mtime_ns, status.st_size
    return 0, 0


def _lines_after(earlier: Path, present: Path, after: bytes) -> list[bytes]:
    lines = _whole_lines(present)
    if not lines or lines[0][:STAMP_LENGTH] > after:
        # If the files were rotated in between, this one has the same lines again.
        lines = [*(line for line in _whole_lines(earlier) if not lines or line < lines[0]), *lines]
    return lines[bisect_right(lines, after, key=lambda line: line[:STAMP_LENGTH]) :]


def _whole_lines(path: Path) -> list[bytes]:
    try:
        return path.read_bytes().split(b"\n")[:-1]
    except FileNotFoundError:
        return []


def prune(folder: Path, keys: Collection[str]) -> None:
    """Remove all logs but these. This blocks."""
    for path in folder.glob("*"):
        if path.stem not in keys:
            path.unlink(missing_ok=True)
