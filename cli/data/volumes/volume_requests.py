"""The client's side of `kybern volume`: writes requests on claims and follows them to their end.

Backups, restores, moves and imports all go through `VolumeRequests.run_together`, also those of Compose:

1. It writes a `Request` into an annotation of each claim. A missing claim is created as provisional, with a hold that
   keeps pods away until it has its data.
2. It watches the `Result` annotation, in which the leading master reports progress. For an import, it uploads the tar
   archive in pieces once the node is ready.
3. If the command is interrupted, it withdraws the requests by removing them. Provisional claims that have got no data
   are deleted again.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import math
import secrets
import threading
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass
from typing import Any, TypeVar

import msgspec

from cli.data.volumes.archives import Rereadable
from cli.shared import reporting
from cli.shared.reporting import Notice, Report
from cli.shared.requests import Requests
from cli.shared.retrying import retried
from cli.shared.waiting import Watched, until
from kybern.api import resources, wellknown
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers.volume_binding import StorageObject
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, VOLUME_HOLD
from kybern.api.records import record_json
from kybern.api.records.backups import volume_backups, volume_transfers
from kybern.api.records.backups.volume_backups import Backup
from kybern.api.records.backups.volume_transfers import (
    PROVISIONAL,
    REQUEST,
    REQUEST_HINTS,
    Hints,
    Receipt,
    Request,
    Result,
)
from kybern.api.types import Node, decode
from kybern.client.objects import ObjectsClient, path
from kybern.document import Document
from kybern.errors import UserError
from kybern.formats import packing
from kybern.formats.checksums import KEY_BYTES, Checksum
from kybern.formats.tar import MAX_PIECES_IN_FLIGHT, PIECE_BYTES, reuse_buffers
from kybern.formatting import size as format_size

T = TypeVar("T")
# A callback that gets the number of an archive's bytes that the node has received.
Progress = Callable[[int], object]

# Seconds. The master may have to ask several nodes in turn for a list of backups.
_LIST_TIMEOUT = 200.0
# Seconds for which a request may be unanswered before the user is told.
_QUEUED_NOTICE = 5.0
# Seconds to wait for the result of a request after cancelling it.
_CANCEL_TIMEOUT = 10.0
# Seconds after which an empty piece is sent while the source is silent, because a node aborts an idle import.
_KEEPALIVE_INTERVAL = 10.0
_QUICK_PIECE_SECONDS = 3.0
# Smaller pieces are not compressed, because they cross a link in one round trip anyway.
_MIN_PACKED_BYTES = 16 << 10
_NODE_OF = PERSISTENT_VOLUMES.definition.fields["spec.nodeName"]


class QueuedError(UserError):
    """A request was withdrawn, because it has waited too long behind an import."""


@dataclass(frozen=True, slots=True)
class Undelete:
    """An import from an entry of a node's trash, which the node renames back.

    If the node cannot rename the entry, `copy` opens its archive for an ordinary upload.
    """

    node: str
    entry: str
    copy: Callable[[], Awaitable[Iterator[bytes]]]


@dataclass(frozen=True, slots=True)
class _PieceInFlight:
    """A piece of an upload that the node has not acknowledged yet."""

    task: asyncio.Task[bytes]
    # The event loop's time at which the task began.
    began: float
    # The offset of the piece's end in the archive.
    end: int


class VolumeRequests:
    """A client for requests on the claims of one namespace: backups, restores, moves and imports.

    Its methods raise UserError, or StatusError when the API refuses.
    """

    def __init__(
        self,
        api: ObjectsClient,
        namespace: str,
        tell: Report,
        *,
        manager: str = "",
        max_wait: float = math.inf,
        tidy_later: bool = False,
    ) -> None:
        """Create a client whose new claims have the field manager `manager`.

        A request is withdrawn after waiting `max_wait` seconds behind an import. With `tidy_later`, a backup is
        answered before expired backups are deleted.
        """
        self.api = api
        self.namespace = namespace
        self._tell = tell
        self._manager = manager
        self._max_wait = max_wait
        self._requests = Requests(api, tell)
        self._tidy_later = tidy_later
        # By name, each claim as it was last read while waiting for the result of its request.
        self._answered: dict[str, StorageObject] = {}

    async def backups(self) -> list[Backup]:
        """Fetch the namespace's backups, oldest first."""
        listed = await self.api.get(volume_backups.LIST_PATH, {"namespace": self.namespace}, _LIST_TIMEOUT)
        return msgspec.convert(listed, list[Backup])

    async def claims(self) -> list[StorageObject]:
        """Return all claims of the namespace."""
        listing = await self.api.list(PERSISTENT_VOLUME_CLAIMS, self.namespace)
        return [decode(item, StorageObject) for item in listing.items]

    async def find(self, name: str) -> StorageObject | None:
        """Return the claim with this name, or None."""
        try:
            return decode(await self.api.read(PERSISTENT_VOLUME_CLAIMS, name, self.namespace), StorageObject)
        except StatusError as error:
            if error.reason != Reason.NOT_FOUND:
                raise
            return None

    async def claim(self, name: str) -> StorageObject:
        """Return the claim with this name, or raise UserError."""
        if (claim := await self.find(name)) is None:
            hint = f"`kubectl get pvc -n {self.namespace}` lists the claims"
            raise UserError(f"there is no claim {name} in namespace {self.namespace}", hint)
        return claim

    async def check_node(self, name: str) -> None:
        """Refuse a node that cannot take a volume. The cluster checks again, also for users who may not read nodes."""
        try:
            if not decode(await self.api.read(resources.NODES, name), Node).ready:
                raise UserError(f"--to: node {name} is not ready")
        except StatusError as error:
            if error.reason == Reason.NOT_FOUND:
                raise UserError(f"--to: there is no node {name}") from error
            if error.reason != Reason.FORBIDDEN:
                raise

    async def fence(self, name: str, claims: Sequence[str]) -> None:
        """Taint the lost node `name` as out of service, with the user's own rights, if these claims are all on it."""
        for claim in claims:
            volume = (await self.claim(claim)).spec.get("volumeName")
            document = msgspec.json.decode(await self.api.read(PERSISTENT_VOLUMES, volume)) if volume else None
            if document is None or _NODE_OF(document) != name:
                raise UserError(f"--fence: the volume of claim {claim} is not on node {name}")
        # Conflicts are retried, because the node controller also writes to a Node that it has just found lost.
        await _retry_on([Reason.CONFLICT], lambda: self._mark_out_of_service(name))

    async def _mark_out_of_service(self, name: str) -> None:
        """Add the out-of-service taint to a Node, unless it is gone. Raise UserError if the Node is ready."""
        try:
            document = msgspec.json.decode(await self.api.read(resources.NODES, name))
        except StatusError as error:
            if error.reason != Reason.NOT_FOUND:
                raise
            return
        if msgspec.convert(document, Node).ready:
            raise UserError(f"--fence: node {name} is ready", "`kybern volume move` takes a volume off a working node")
        taints = document["spec"].get("taints") or []
        if all(taint.get("key") != wellknown.TAINT_OUT_OF_SERVICE for taint in taints):
            taint = {"key": wellknown.TAINT_OUT_OF_SERVICE, "value": "nodeshutdown", "effect": "NoExecute"}
            meta = {"resourceVersion": document["metadata"]["resourceVersion"]}
            await self.api.patch(resources.NODES, name, {"metadata": meta, "spec": {"taints": [*taints, taint]}})
            self._tell(
                f"node {name} is out of service. If it comes back: "
                f"kubectl taint node {name} {wellknown.TAINT_OUT_OF_SERVICE}-"
            )

    async def run(self, name: str, **fields: Any) -> Result:
        """Make a request and wait for its result. Cancelling this cancels the request."""
        return (await self.run_together({name: fields}))[name]

    async def back_up(self, name: str, moments: set[str], *, init: bool = False, along: Iterable[str] = ()) -> Result:
        """Back up a claim, unless an earlier backup of the same command has included it.

        Claims that are read together share a moment id. `moments` collects the ids of this command's backups, by which
        such a claim is recognized. The claims `along` are read together with this one.
        """
        if moments and (last := await self.last_backup(name)) is not None and last.moment in moments:
            return Result("", "Succeeded", last.summary, last.warnings)
        result = await self.run(name, action="backup", init=init, group=tuple(along)[: volume_transfers.MAX_GROUP])
        if result.phase == "Succeeded" and (last := await self.last_backup(name)) is not None and last.moment:
            moments.add(last.moment)
        return result

    async def last_backup(self, name: str) -> volume_backups.LastBackup | None:
        """Return the record of a claim's last backup, or None. After a request, the claim is not read again."""
        claim = self._answered.get(name) or await self.find(name)
        return volume_backups.last_backup(claim.metadata.annotations) if claim is not None else None

    async def run_together(
        self,
        wanted: Mapping[str, Mapping[str, Any]],
        documents: Mapping[str, Document] | None = None,
        archive: Iterator[bytes] | Undelete | None = None,
        progress: Progress = lambda _: None,
        *,
        size: int | None = None,
    ) -> dict[str, Result]:
        """Make a request on several claims that change together or not at all, and return each claim's result.

        `wanted` has the fields of each claim's request. A claim that does not exist is created from its entry in
        `documents`, and is deleted again unless the request succeeds.

        `archive` has the pieces of an import, and may block. Given their `size`, the node can warn of the trash entries
        that it purges to make room. A `Rereadable` archive continues the claim's interrupted import, if it begins with
        the same bytes.
        """
        if len(wanted) > volume_transfers.MAX_GROUP:
            raise UserError(f"at most {volume_transfers.MAX_GROUP} claims can change together")
        shared: dict[str, Any] = {"id": secrets.token_hex(8), "group": tuple(wanted) if len(wanted) > 1 else ()}
        # A group must not begin if one of its claims is busy. A single claim is checked as its request is written.
        for name in shared["group"]:
            self._check_idle(await self.find(name))
        hints = Hints(shared["id"], size, archive.node if isinstance(archive, Undelete) else "", self._tidy_later)
        notes = {REQUEST_HINTS: record_json.encode(hints)} if hints != Hints(hints.id) else {}
        made: dict[str, Request] = {}

        async def submit() -> None:
            for name, fields in wanted.items():
                # The request is noted before it is written, so that it is withdrawn even if only the write's answer is
                # lost.
                made[name] = Request(claim_uid="", **{**shared, **fields})
                try:
                    await self._submit(name, made[name], (documents or {}).get(name), notes)
                except (UserError, StatusError) as error:
                    # A request that was refused leaves nothing to withdraw.
                    if isinstance(error, UserError) or error.code < 500:
                        del made[name]
                    raise

        watched = self._watched(*wanted)
        look = self._follower(made, watched, archive, progress)
        results = await self._requests.carry_out(submit(), look, lambda: self._withdraw(made), watched)
        with contextlib.suppress(StatusError):
            await self._discard(name for name in made if VOLUME_HOLD in self._answered[name].metadata.annotations)
        return results

    async def wait_until_idle(self, name: str, seconds: float) -> None:
        """Wait until a claim has no request. The request of a command that was killed goes on."""

        async def is_idle() -> bool:
            claim = await self.find(name)
            return claim is None or volume_transfers.request_of(claim.metadata.annotations) is None

        await until(is_idle, self._watched(name), timeout=seconds)

    async def settle(self, name: str, seconds: float) -> None:
        """Wait until a provisional claim, which another command has created, has its data or is deleted.

        That command may have died, so the claim is deleted here once it has no request.
        """

        async def provisional() -> StorageObject | None:
            claim = await self.find(name)
            return claim if claim is not None and PROVISIONAL in claim.metadata.annotations else None

        async def is_settled() -> bool:
            if await provisional() is None:
                return True
            with contextlib.suppress(StatusError):
                await self._discard([name])
            return False

        if await until(is_settled, self._watched(name), timeout=seconds):
            return
        if (claim := await provisional()) is not None:
            self._check_idle(claim)
            raise UserError(f"claim {name} still waits for its data", f"kybern why pvc/{name} -n {self.namespace}")

    def _watched(self, *names: str) -> Watched:
        return Watched(self.api, PERSISTENT_VOLUME_CLAIMS, self.namespace, names[0] if len(names) == 1 else "")

    def _check_idle(self, claim: StorageObject | None) -> None:
        """Raise UserError if a claim has a request already."""
        if claim is not None and (other := volume_transfers.request_of(claim.metadata.annotations)) is not None:
            hint = f"wait for it, or cancel it: kubectl annotate pvc {claim.name} -n {self.namespace} {REQUEST}-"
            raise UserError(f"the {other.action} of claim {claim.name} is still in progress", hint)

    async def _submit(self, name: str, request: Request, document: Document | None, notes: Mapping[str, str]) -> None:
        """Write a request on a claim. A claim that does not exist is created from `document`, if there is one."""

        async def write() -> None:
            claim = await self.find(name)
            if claim is None and document is not None:
                await self._create(document, request, notes)
                return
            claim = claim or await self.claim(name)
            # An earlier try may have arrived although its answer has not.
            if _is_pending(claim, request) or _result_for(claim, request) is not None:
                return
            self._check_idle(claim)
            own = msgspec.structs.replace(request, claim_uid=claim.uid)
            await self._annotate(claim, {REQUEST: record_json.encode(own), **notes})

        await _retry_on([Reason.CONFLICT, Reason.ALREADY_EXISTS], write)

    async def _create(self, document: Document, request: Request, notes: Mapping[str, str]) -> None:
        """Create a claim with its volume hold and its request in one write.

        The hold is there from the start, so no pod can mount the empty claim, even if this command dies.
        """
        meta = document["metadata"]
        hold = volume_transfers.hold_for(request.action)
        values = {REQUEST: record_json.encode(request), PROVISIONAL: "true", VOLUME_HOLD: hold, **notes}
        body = {**document, "metadata": {**meta, "annotations": {**meta.get("annotations", {}), **values}}}
        query = {"fieldManager": self._manager} if self._manager else {}
        await self.api.ask("POST", path(PERSISTENT_VOLUME_CLAIMS, self.namespace), query, msgspec.json.encode(body))
        self._tell(f"{meta['name']}: created the claim")

    async def _annotate(self, claim: StorageObject, values: Mapping[str, str | None]) -> None:
        """Patch a claim's annotations. The patch fails with a conflict if the claim has changed since it was read."""
        meta = {"uid": claim.uid, "resourceVersion": claim.metadata.resource_version, "annotations": dict(values)}
        await self.api.patch(PERSISTENT_VOLUME_CLAIMS, claim.name, {"metadata": meta}, self.namespace)

    async def _withdraw(self, made: Mapping[str, Request]) -> None:
        """Cancel requests, report whether each was cancelled or had succeeded, and delete unfilled new claims."""
        for name, request in made.items():
            while (claim := await self.find(name)) is not None and _is_pending(claim, request):
                try:
                    await self._annotate(claim, {REQUEST: None, REQUEST_HINTS: None})
                except StatusError as error:
                    if error.reason != Reason.CONFLICT:
                        raise
        deadline = asyncio.get_running_loop().time() + _CANCEL_TIMEOUT
        for name, request in made.items():
            result = await self._last_result(name, request, deadline - asyncio.get_running_loop().time())
            if result is not None and result.phase == "Succeeded":
                self._tell(f"{name}: too late to cancel: {result.message}")
            elif await self.find(name) is not None:
                self._tell(f"{name}: cancelled")
        await self._discard(made)

    async def _last_result(self, name: str, request: Request, seconds: float) -> Result | None:
        """Wait up to `seconds` until a cancelled request has stopped running, and return its latest result."""
        result: Result | None = None

        async def has_ended() -> bool:
            nonlocal result
            result = _result_for(await self.find(name), request)
            return result is None or result.phase != "Running"

        await until(has_ended, self._watched(name), timeout=seconds)
        return result

    async def _discard(self, made: Iterable[str]) -> None:
        """Delete the provisional claims whose request has ended without data. The masters do that too, but later.

        A claim that has a volume or existed before the request is never deleted. The preconditions of the deletion
        spare a claim that has changed since it was read.
        """
        for name in made:
            claim = await self.find(name)
            values = claim.metadata.annotations if claim is not None else {}
            if claim is None or VOLUME_HOLD not in values or REQUEST in values:
                continue
            if PROVISIONAL not in values or claim.spec.get("volumeName"):
                self._tell(
                    f"{name}: its pods wait until it has its data; see `kybern why pvc/{name} -n {self.namespace}`"
                )
                continue
            options = {"preconditions": {"uid": claim.uid, "resourceVersion": claim.metadata.resource_version}}
            where = path(PERSISTENT_VOLUME_CLAIMS, self.namespace, name)
            await self.api.ask("DELETE", where, {}, msgspec.json.encode(options))
            self._tell(f"{name}: removed the claim again")

    def _follower(
        self,
        made: Mapping[str, Request],
        watched: Watched,
        archive: Iterator[bytes] | Undelete | None,
        progress: Progress,
    ) -> Callable[[], Awaitable[dict[str, Result] | None]]:
        """Return a function that reads the claims once, and reports new progress and warnings.

        The function uploads `archive` when the node is ready for it. It returns the results once all requests have
        ended, and None before.
        """
        now = asyncio.get_running_loop().time
        began, told, warned, results = now(), dict[str, str](), set[tuple[str, str]](), dict[str, Result]()
        unsent = [] if archive is None else [archive]

        async def look() -> dict[str, Result] | None:
            for name, request in (each for each in made.items() if each[0] not in results):
                stored = await watched.find(name)
                claim = self._answered[name] = (
                    msgspec.convert(stored, StorageObject) if stored else await self.claim(name)
                )
                result = _result_for(claim, request)
                fresh = [text for text in (result.warnings if result else ()) if (name, text) not in warned]
                if result is not None and result.phase != "Running":
                    results[name] = msgspec.structs.replace(result, warnings=tuple(fresh))
                    continue
                if not _is_pending(claim, request):
                    results[name] = Result(request.id, "Failed", "it was cancelled")
                    continue
                for warning in fresh:
                    warned.add((name, warning))
                    self._tell(reporting.warning(warning, name))
                message = result.message if result else await self._why_queued(request, now() - began)
                if message != told.get(name, ""):
                    told[name] = message
                    self._tell(f"{name}: {message}")
                if unsent and message == volume_transfers.RECEIVING:
                    source = unsent.pop()
                    pieces = await self._undelete(name, request, source) if isinstance(source, Undelete) else source
                    if pieces:
                        await self._upload(name, request, pieces, progress)
            return {name: results[name] for name in made} if len(results) == len(made) else None

        return look

    async def _why_queued(self, request: Request, seconds: float) -> str:
        """Return a message about a request that is still queued after `seconds`, or "" if that is too early.

        Raises QueuedError if the request has waited for more than `max_wait` seconds, and an import is running.
        """
        if seconds > self._max_wait:
            for claim in await self.claims():
                other = volume_transfers.request_of(claim.metadata.annotations)
                # Only an import can block the queue indefinitely, because its sender sets the pace.
                if other is not None and other.action == "import" and other.id != request.id and running_in(claim):
                    raise QueuedError(f"it has waited {seconds:.0f} s for the import of claim {claim.name}")
        return "waiting for its turn in the namespace; see `kybern requests`" if seconds > _QUEUED_NOTICE else ""

    async def _undelete(self, name: str, request: Request, undelete: Undelete) -> Iterator[bytes] | None:
        """Have the node rename a trash entry back. Return None, or the archive to upload instead if it cannot."""
        query = {"namespace": self.namespace, "claim": name, "request": request.id, "entry": undelete.entry}
        send = functools.partial(self.api.ask, "PUT", volume_transfers.IMPORT_PATH, query, b"")
        try:
            await self._requests.with_retries(send)
        except StatusError as error:
            if _is_pending(await self.claim(name), request):
                self._tell(f"{name}: copying the files, because they cannot be renamed: {error.message}")
                return await undelete.copy()
        return None

    async def _upload(self, name: str, request: Request, archive: Iterator[bytes], progress: Progress) -> None:
        """Upload an archive, with several pieces in flight.

        An API error is dropped if the import has ended meanwhile, because the import's result gives the reason.
        """
        reuse_buffers()
        now = asyncio.get_running_loop().time
        # `window` is how many pieces may be in flight, and `head_start` the seconds between the starts of two pieces.
        offset, last, window, head_start = 0, False, 1, 0.0
        reading: asyncio.Future[bytes] | None = None
        flying: deque[_PieceInFlight] = deque()
        try:
            if isinstance(archive, Rereadable):
                offset = await self._skip_what_is_kept(name, request, archive, progress)
            reading = _next_piece(archive)
            while not last:
                data = b""
                if (await asyncio.wait([reading], timeout=_KEEPALIVE_INTERVAL))[0]:
                    data = reading.result()
                    last, reading = not data, _next_piece(archive) if data else reading
                if flying and data:
                    # Pieces are staggered. If they began together they would end together, and leave the link idle for
                    # a round trip.
                    await asyncio.wait([flying[-1].task], timeout=flying[-1].began + head_start - now())
                piece = {"offset": str(offset), "last": str(last).lower()}
                sending = self._send(name, request, piece, data, flying[-1].task if flying else None)
                offset += len(data)
                flying.append(_PieceInFlight(asyncio.create_task(sending), now(), offset))
                while flying and (not data or len(flying) >= window):
                    oldest = flying.popleft()
                    await oldest.task
                    # On a slow link, pieces are sent one at a time, because sharing it would make them all time out.
                    window = MAX_PIECES_IN_FLIGHT if now() - oldest.began < _QUICK_PIECE_SECONDS else 1
                    head_start = (now() - oldest.began) / (MAX_PIECES_IN_FLIGHT + 1)
                    progress(oldest.end)
        except StatusError:
            if reading is not None:
                reading.cancel()
            if _is_pending(await self.claim(name), request):
                raise
        finally:
            for each in flying:
                each.task.cancel()
            await asyncio.gather(*(each.task for each in flying), return_exceptions=True)

    async def _skip_what_is_kept(self, name: str, request: Request, archive: Rereadable, progress: Progress) -> int:
        """Skip the part of an archive that the node has kept from an interrupted import. Return the next offset.

        The part is skipped only if the node confirms its checksum. Otherwise the archive is rewound, and the offset is
        0.
        """

        async def ask(**piece: str) -> Receipt:
            return msgspec.json.decode(await self._send(name, request, piece, b"", None), type=Receipt)

        async def wait_for(work: asyncio.Future[T]) -> T:
            while not (await asyncio.wait([work], timeout=_KEEPALIVE_INTERVAL))[0]:
                await ask(offset="0", last="false")
                progress(checksum.size)
            return work.result()

        def compare() -> None:
            while checksum.size < receipt.kept and is_wanted and (piece := next(archive, b"")):
                checksum.add(piece)

        receipt, is_wanted = await ask(offset="0", last="false"), True
        if not receipt.kept or len(receipt.key) != KEY_BYTES:
            return 0
        checksum = Checksum(receipt.key)
        try:
            await wait_for(in_background(compare))
        finally:
            is_wanted = False
        if checksum.size == receipt.kept:
            # The node must answer with a clear yes or no. Otherwise it is unknown which bytes it keeps, and sending
            # from either offset could corrupt the files.
            continues = (await ask(offset=str(checksum.size), checksum=checksum.digest().hex())).continues
            if continues:
                self._tell(Notice(f"{name}: continuing the interrupted import after {format_size(checksum.size)}"))
                return checksum.size
            if continues is None:
                raise UserError(f"the node does not say whether the import of claim {name} continues", "try again")
        self._tell(Notice(f"{name}: beginning again, because the files are not those of the interrupted import"))
        await wait_for(in_background(archive.rewind))
        return 0

    async def _send(
        self, name: str, request: Request, piece: Mapping[str, str], data: bytes, previous: Awaitable[bytes] | None
    ) -> bytes:
        """Send a piece, while the `previous` piece may still be on its way. Returns the answer."""
        query = {"namespace": self.namespace, "claim": name, "request": request.id, **piece}
        put = functools.partial(self.api.ask, "PUT", volume_transfers.IMPORT_PATH)
        packs = _MIN_PACKED_BYTES <= len(data) <= PIECE_BYTES
        packed = await asyncio.to_thread(packing.pack, data) if packs else data

        async def send() -> bytes:
            if len(packed) < len(data):
                return await put({**query, packing.PARAMETER: "true"}, packed, "application/octet-stream")
            return await put(query, data, "application/octet-stream")

        if previous is not None:
            # A node refuses a piece that overtakes the previous one. The piece is then sent again after that has
            # arrived.
            with contextlib.suppress(StatusError):
                return await send()
            await previous
        return await self._requests.with_retries(send)


def in_background(work: Callable[[], T]) -> asyncio.Future[T]:
    """Run work that may block forever, such as reading a pipe, in a daemon thread, and return its future.

    `asyncio.to_thread` is not used, because the command would wait for its thread at exit, even after Ctrl-C.
    """
    result: Future[T] = Future()
    result.set_running_or_notify_cancel()

    def run() -> None:
        try:
            result.set_result(work())
        except Exception as error:
            result.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return asyncio.wrap_future(result)


def _next_piece(pieces: Iterator[bytes]) -> asyncio.Future[bytes]:
    """Read an archive's next piece in the background. The piece is empty at the end of the archive."""
    return in_background(lambda: next(pieces, b""))


async def _retry_on(reasons: Sequence[str], write: Callable[[], Awaitable[None]]) -> None:
    """Retry a write for as long as it fails for one of these reasons, as when it loses a race with other writers."""
    await retried(write, patience=math.inf, when=lambda error: error.reason in reasons)


def _is_pending(claim: StorageObject, request: Request) -> bool:
    """Return whether a claim still carries this request."""
    pending = volume_transfers.request_of(claim.metadata.annotations)
    return pending is not None and pending.id == request.id


def _result_for(claim: StorageObject | None, request: Request) -> Result | None:
    """Return a claim's result if it is for this request, or else None."""
    result = volume_transfers.result_of(claim.metadata.annotations) if claim is not None else None
    return result if result is not None and result.id == request.id else None


def running_in(claim: StorageObject) -> Result | None:
    """Return the progress of a claim's request, or None if there is no request or the masters have not begun it."""
    request = volume_transfers.request_of(claim.metadata.annotations)
    return _result_for(claim, request) if request is not None else None
