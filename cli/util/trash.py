"""The client's side of the nodes' trash. Functions raise UserError, and StatusError when the API refuses."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterator, Sequence
from datetime import datetime

import msgspec

from cli.data.volumes.volume_requests import Undelete
from cli.util.tables import render
from kybern.api.errors import StatusError
from kybern.api.records.replication import FOLDER_SUFFIX
from kybern.api.records.routes.volume_exports import Note
from kybern.api.records.routes.volume_trash import TRASH_PATH, Item, Listing, Piece, Room
from kybern.client.rest import Api
from kybern.duration import format_age
from kybern.errors import UserError
from kybern.formatting import printable
from kybern.formatting import size as format_size

# A node may have to walk millions of files.
_TIMEOUT = 360.0
_RETRY_TIMEOUT = 30.0
_RETRY_INTERVAL = 1.0


async def list_items(api: Api, tell: Callable[[str], None]) -> Listing:
    """The entries of all nodes that answer. `tell` gets a warning for each other node."""
    listing = msgspec.convert(await api.get(TRASH_PATH, {}, _TIMEOUT), Listing)
    for warning in listing.warnings:
        tell(f"warning: {warning}")
    items = sorted(listing.items, key=lambda item: (item.claim, item.time.timestamp() if item.time else 0))
    return Listing(tuple(items), listing.warnings, listing.undeleted)


def matching(items: Sequence[Item], word: str) -> list[Item]:
    """The entries with this name, or of this `NAMESPACE/CLAIM`. There is at least one."""
    if not (matches := [item for item in items if word and word in (item.name, item.claim)]):
        hint = "name an entry or a NAMESPACE/CLAIM that `kybern volume trash` lists"
        raise UserError(f"{word!r} is not in the trash", hint)
    return matches


def choose(items: Sequence[Item], word: str, *, complete: bool = True) -> Item:
    """The one entry that a word means. A secondary copy, or an entry of an incomplete list, needs its own name."""
    matches = matching(items, word)
    best = [item for item in matches if not item.secondary or item.name == word]
    if len(best) > 1 or len({item.path.rpartition("/")[2] for item in matches}) > 1:
        problem = f"{word} is in the trash more than once"
    elif not best:
        problem = f"the trash has only a secondary copy of {word}, which may lack writes"
    elif not complete and best[0].name != word:
        problem = f"the part of the trash that is not listed may have a newer entry of {word}"
    else:
        return best[0]
    raise UserError(problem, printable(f"name the entry that you want: {', '.join(item.name for item in matches)}"))


def table(items: Sequence[Item], now: datetime) -> str:
    """A row for each entry. An entry without a claim shows the name of its directory."""
    rows = [("ENTRY", "CLAIM", "NODE", "CAPACITY", "AGE", "REASON")]
    for item in items:
        age = format_age(max((now - item.time).total_seconds(), 0)) if item.time else "-"
        reason = f"{item.reason} (secondary copy)" if item.secondary else item.reason or "-"
        reason += " (earlier namespace)" if item.earlier else ""
        rows.append(
            (item.name, item.claim or item.path.rpartition("/")[2], item.node, item.storage or "-", age, reason)
        )
    return render([tuple(map(printable, row)) for row in rows])


async def source_of(
    api: Api, item: Item, claim: str, node: str, storage_class: str
) -> tuple[Iterator[bytes] | Undelete, int | None]:
    """How a `NAMESPACE/CLAIM` gets an entry's files, and their size if it is known. The options may be empty.

    The claim that they belonged to gets them by a rename, and so does another claim if a copy has no room.
    """

    async def copy() -> Iterator[bytes]:
        if not node:
            _require_room(item, await _room(api, item))
        return await open_archive(api, item)

    # The copy of a replicated volume is a file system in a file.
    directory = item.path.rpartition("/")[2]
    is_device = directory.endswith(FOLDER_SUFFIX) and directory.count("_") == 1
    can_rename = not is_device and node in ("", item.node) and storage_class in ("", item.storage_class)
    if can_rename and claim == item.claim:
        return Undelete(item.node, item.name, copy), None
    room = await _room(api, item)
    if can_rename and room.used > room.spare:
        return Undelete(item.node, item.name, copy), None
    return await copy(), None if is_device else room.used or None


async def _room(api: Api, item: Item) -> Room:
    return msgspec.convert(await api.get(TRASH_PATH, _query(item), _TIMEOUT), Room)


def _require_room(item: Item, room: Room) -> None:
    """Refuse a copy that could push other deleted claims out of the trash."""
    if room.used > room.spare:
        raise UserError(
            f"a copy of the files takes {format_size(room.used)}, and node {item.node} has {format_size(room.spare)} "
            "left before it purges deleted claims",
            f"free some room there, or choose a node with --to; --to {item.node} continues regardless",
        )


def _reader(api: Api, item: Item) -> Callable[[int], Coroutine[None, None, bytes]]:
    """A function that reads the piece of an entry's archive at an offset. The last piece is empty."""
    now, query = asyncio.get_running_loop().time, _query(item) | {"reader": secrets.token_hex(8)}

    async def read(offset: int) -> bytes:
        deadline = now() + _RETRY_TIMEOUT
        while True:
            try:
                answer = await api.ask("GET", TRASH_PATH, query | {"offset": str(offset)}, seconds=_TIMEOUT)
                return msgspec.json.decode(answer, type=Piece).data
            except StatusError as error:
                if error.code not in (429, 502, 503) or now() > deadline:
                    raise UserError(printable(f"cannot read the trash of node {item.node}: {error}")) from error
            await asyncio.sleep(_RETRY_INTERVAL)

    return read


async def open_archive(api: Api, item: Item) -> Iterator[bytes]:
    """The pieces of an entry's archive. The first is read at once. The iterator blocks, and is for another thread."""
    loop, read = asyncio.get_running_loop(), _reader(api, item)

    def pieces(data: bytes) -> Iterator[bytes]:
        offset = 0
        while data:
            yield data
            offset += len(data)
            data = asyncio.run_coroutine_threadsafe(read(offset), loop).result()

    return pieces(await read(0))


async def exported(api: Api, item: Item) -> AsyncGenerator[bytes | Note, None]:
    """An entry's archive, in the parts that an export has."""
    read, offset = _reader(api, item), 0
    yield Note(begins=0)
    while data := await read(offset):
        yield data
        offset += len(data)
    yield Note(complete=offset)


async def purge(api: Api, item: Item) -> None:
    """Delete an entry for good."""
    await api.ask("DELETE", TRASH_PATH, _query(item), seconds=_TIMEOUT)


def _query(item: Item) -> dict[str, str]:
    return {"node": item.node, "entry": item.name}
