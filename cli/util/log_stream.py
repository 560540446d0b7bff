"""Prints the stream of a workload's log lines, and resumes it when it breaks off."""

from __future__ import annotations

import asyncio
import json
import re
import sys
import zlib
from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing
from datetime import datetime, timedelta
from typing import TYPE_CHECKING

import msgspec
import typer

from kybern.api.errors import StatusError, unavailable
from kybern.api.records.routes.log_records import LOGS_PATH, MARK_INTERVAL, End, Line, Mark, Notice, Record
from kybern.backoff import Backoff
from kybern.formatting import printable

if TYPE_CHECKING:
    from kybern.client.rest import Api

# After a break, lines are asked for from this long before the last mark, since a node's clock may be behind.
_OVERLAP = timedelta(seconds=60)
_SILENCE_TIMEOUT = 9 * MARK_INTERVAL
_COLOURS = ("cyan", "green", "magenta", "yellow", "blue", "red")
# Colours, movements and titles of terminals.
_ESCAPES = re.compile(r"\x1b(?:\[[0-?]*+[ -/]*+[@-~]|\][^\x07\x1b]*+(?:\x07|\x1b\\))")
# Whatever else moves the cursor, begins a line or reverses the direction of writing.
_CONTROLS = re.compile("[\x00-\x08\x0a-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]")
_decode = msgspec.json.Decoder(Record).decode_lines


def harmless(text: str) -> str:
    """Text that stays on its line and in the plain colour, so that it cannot pass for another pod's."""
    plain = _ESCAPES.sub("", text).removesuffix("\r")
    return _CONTROLS.sub(lambda match: ascii(match[0])[1:-1], plain)


class Printer:
    """Writes lines to standard output and notices to standard error."""

    def __init__(self, *, timestamps: bool = False, as_json: bool = False, coloured: bool = False) -> None:
        self._timestamps = timestamps
        self._as_json = as_json
        self._coloured = coloured
        self.incomplete = False

    def line(self, line: Line) -> None:
        """Print a container's line."""
        if self._as_json:
            print(json.dumps(msgspec.to_builtins(line)))
            return
        prefix = harmless(f"{line.at + ' ' if self._timestamps else ''}{line.pod} {line.container} |")
        print(self.styled(prefix, line), harmless(line.text))

    def styled(self, prefix: str, line: Line) -> str:
        """A line's prefix in the colour of its pod."""
        colour = _COLOURS[zlib.crc32(line.pod.encode()) % len(_COLOURS)]
        return typer.style(prefix, fg=colour) if self._coloured else prefix

    def notice(self, notice: Notice) -> None:
        """Print a remark."""
        self.incomplete |= notice.incomplete
        sys.stdout.flush()
        print(f"kybern: {printable(notice.text)}", file=sys.stderr)


async def show(api: Api, query: Mapping[str, str], printer: Printer) -> None:
    """Print a stream to its end. One that is followed is resumed when it breaks off, as when a master restarts.

    Raises:
        StatusError: the API refuses; or cannot be reached, at first or without `follow`.
    """
    # The time of each container's last line.
    seen: dict[str, str] = {}
    backoff, begun, told = Backoff(base=0.5, cap=5.0), False, False
    while True:
        printed = dict(seen)
        try:
            async with aclosing(_records(api, query)) as records:
                async for record in records:
                    begun, told = True, False
                    match record:
                        case Line() if record.at > printed.get(record.container_id, ""):
                            seen[record.container_id] = max(record.at, seen.get(record.container_id, ""))
                            printer.line(record)
                        case Notice():
                            printer.notice(record)
                        case Mark():
                            backoff.reset()
                            query = _resumed(query, record)
                        case End():
                            return
            if "follow" not in query:
                raise unavailable("the answer broke off, so lines are missing")
        except StatusError as error:
            if not begun or "follow" not in query or 400 <= error.code < 500:
                raise
            if not told:
                printer.notice(Notice(f"{error}; trying again"))
            told = True
        await asyncio.sleep(backoff.next())


async def _records(api: Api, query: Mapping[str, str]) -> AsyncGenerator[Record, None]:
    rest = b""
    async with aclosing(api.stream(LOGS_PATH, query, _SILENCE_TIMEOUT)) as pieces:
        async for data in pieces:
            whole, _, rest = (rest + data).rpartition(b"\n")
            for record in _decode(whole):
                yield record
            sys.stdout.flush()


def _resumed(query: Mapping[str, str], mark: Mark) -> dict[str, str]:
    kept = {name: value for name, value in query.items() if name not in ("sinceSeconds", "tailLines")}
    return {**kept, "sinceTime": (datetime.fromisoformat(mark.at) - _OVERLAP).isoformat()}
