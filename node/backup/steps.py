"""The steps of backups, restores, moves, imports and exports that masters ask of this node.

A step is one operation of the call `NodeAgent.Volume`, and lasts as long as that call. `VolumeSteps.run` dispatches it,
and passes the steps that involve only a restic repository on to `RepositorySteps`.

A request names a volume's directory by its path and its identity: a random id that tells it from any other directory at
that path. restic and tar work in a confinement, a mount namespace in which a pod's symbolic links cannot lead to the
host's files. A restore or import fills a staging directory, and renames it into place once it is complete. An undelete
is an import that takes an entry of the node's trash instead of an archive.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import logging
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import TypeVar
from weakref import WeakValueDictionary

from kybern import command
from kybern.api import errors
from kybern.api.records.replication import is_replicated
from kybern.backups.errors import BackupError, to_status
from kybern.backups.restic import Restic
from kybern.backups.snapshots import message_of
from kybern.backups.steps import RepositorySteps
from kybern.clock import SystemClock
from kybern.config.rules.volume_backup import is_directory
from kybern.formats.trash import Claim, Entry, Removal
from kybern.pb.v1 import node_agent_pb2 as pb
from kybern.rpc.volume_steps import Send
from kybern.tasks import spawn
from node.agent.prober.pauses import Pauses
from node.backup import STATE, cache, contents, directories, fingerprints, single_files
from node.backup.archives.copies import copy_files
from node.backup.archives.imports import Imports
from node.backup.archives.kept_imports import KeptImports, Owner
from node.backup.archives.packer import Packer
from node.backup.room import Room
from node.backup.scratch import NoCopyError
from node.backup.trash_steps import TrashSteps
from node.backup.volume_reader import ROOM, SIZE, Reader, Volume
from node.disk.policy import Hold
from node.runtime.interface import ContainerRuntimeError, Runtime
from node.volumes.fs.confinement import Confinement, confined
from node.volumes.fs.prober import PROBE_TIMEOUT, PathProber
from node.volumes.identity import confirm, confirmation_of
from node.volumes.interface import VolumeError, run_in_thread
from node.volumes.placement import read_uses
from node.volumes.trash import Trash, is_copy
from node.volumes.trash_keeper import TrashKeeper

log = logging.getLogger(__name__)

T = TypeVar("T")

_COPY = ("cp", "--archive", "--one-file-system", "--no-target-directory")
# The timeout for copying a directory to the trash. The master waits twice as long for the whole removal.
_COPY_TIMEOUT = 300.0
# The folder in the staging directory into which an archive is unpacked.
_IMPORTED = "imported"


class VolumeSteps:
    """Serves the masters' requests on this node's volumes, such as backing up, restoring and removing a directory.

    The master ensures that only one step at a time writes to a repository.
    """

    def __init__(
        self, data_dir: Path, runtime: Runtime, pauses: Pauses | None = None, keeper: TrashKeeper | None = None
    ) -> None:
        self._keeper = keeper
        self._data_dir = data_dir
        self.reader = Reader(data_dir / STATE, runtime, pauses or Pauses(), keeper.disk if keeper else None)
        self._kept_imports = KeptImports(self.reader.scratch)
        self._imports = Imports(keeper.disk.make_room if keeper else None, self._kept_imports)
        # For each running import, by the identity of its directory: a function that cancels it and waits for its end.
        self._import_ends: dict[str, Callable[[], Awaitable[None]]] = {}
        self._room = Room(keeper) if keeper else None
        # For each running import, by the identity of its directory: a future that receives a trash entry to take
        # instead of an archive.
        self._undeletes: dict[str, asyncio.Future[Entry]] = {}
        self._turns: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._trash = Trash(data_dir, SystemClock())
        self._prober = PathProber(run_in_thread)
        self._cache = data_dir / cache.FOLDER
        self._repository_steps = RepositorySteps(self._cache)
        step = pb.VolumeRequest
        self._steps: dict[int, Callable[[pb.VolumeRequest], Awaitable[pb.VolumeResponse | None]]] = {
            step.INSPECT: self._inspect, step.BACK_UP: self._back_up, step.RESTORE: self._restore,
            step.REMOVE: self._remove, step.DIGEST: self._digest, step.IMPORT: self._import,
            step.RECEIVE: self._receive, step.SET_ASIDE: self._remove,
            step.LIST_FILES: self._list_files, step.WRITE_FILE: self._write_file, step.FINGERPRINT: self._fingerprint,
            step.MEET: self._meet, step.COPY: self._copy,
        }  # fmt: skip
        self._trash_steps = trash = TrashSteps(keeper) if keeper else None
        if trash is not None:
            self._steps |= {
                step.LIST_TRASH: trash.list, step.MEASURE_TRASH: trash.measure,
                step.READ_TRASH: trash.read, step.PURGE_TRASH: trash.purge, step.COMPARE: trash.compare,
                step.UNDELETE: self._undelete, step.FORECAST: self._forecast,
            }  # fmt: skip

    async def close(self) -> None:
        """Stop the background work that steps have started: hooks, interrupted imports, and exports from the trash."""
        await self._kept_imports.close()
        await self.reader.close()
        if self._trash_steps is not None:
            await self._trash_steps.close()

    async def run(self, request: pb.VolumeRequest, send: Send | None = None) -> pb.VolumeResponse:
        """Run the step that the request names, and return its response. An export gives its archive to `send`.

        Raises:
            StatusError: 404 when there is no repository; otherwise with the reason in words for the user.
        """
        exports = {
            pb.VolumeRequest.EXPORT: self._export,
            pb.VolumeRequest.EXPORT_BACKUP: self._export_backup,
            pb.VolumeRequest.EXPORT_PART: self._export_backup,
        }
        try:
            if send is not None and request.step in exports:
                return await exports[request.step](request, Packer(send, request.held))
            return await self._steps.get(request.step, self._repository_steps.run)(request) or pb.VolumeResponse()
        except (BackupError, VolumeError, ContainerRuntimeError, OSError) as error:
            raise to_status(error) from error

    def _restic(self, request: pb.VolumeRequest) -> Restic:
        """Return a runner of restic for the request's repository."""
        return Restic(request.repository, self._cache)

    async def _inspect(self, request: pb.VolumeRequest) -> pb.VolumeResponse:
        """Report a directory's state: whether it is present, has files, is confirmed and is in use.

        If the request says so, first record that the directory is in effect as its volume's data.
        """
        path = _path(request)

        def inspect() -> pb.VolumeResponse:
            """Report whether the volume's directory is present and has files. This blocks."""
            missing = directories.missing(path, request.directory.identity)
            if request.confirm and not missing:
                confirm(path)
            return pb.VolumeResponse(
                has_files=directories.has_files(path),
                missing=missing,
                confirmed=confirmation_of(path),
                unmounted=directories.is_unmounted(path),
                in_use=self._in_use(path),
                # Legacy (0.6.0): its masters move no volume without this.
                has_digests=True,
            )

        return await self._prober.run(path, inspect)

    def _in_use(self, path: Path) -> bool:
        """Return whether a pod on this node has mounted the directory, or something in it."""
        return any(use.path and Path(use.path).is_relative_to(path) for use in read_uses(self._data_dir / "pods"))

    async def _check_present(self, request: pb.VolumeRequest) -> None:
        """Raise BackupError unless the requested directory exists with the expected identity."""
        if reason := (await self._inspect(request)).missing:
            raise BackupError(f"the volume's data is missing: {request.directory.path} {reason}")

    async def _back_up(self, request: pb.VolumeRequest) -> pb.VolumeResponse:
        """Take restic snapshots of volumes.

        A snapshot becomes a backup only when the master commits it with a mark, so a failure needs no clean-up.
        """
        restic, volumes = self._restic(request), []
        parts = [(part, pb.VolumeResponse()) for part in (request, *request.others)]
        async with contextlib.AsyncExitStack() as stack:
            for part, response in parts:
                with _noting_failure(response, is_fatal=part is request):
                    await self._check_present(part)
                    volumes.append(Volume(part, await stack.enter_async_context(_confined(_path(part))), response))
            await self.reader.read(restic, volumes)
        for part, response in parts:
            with _noting_failure(response, is_fatal=part is request):
                # The directory is checked again, because its disk may have been unmounted meanwhile, and restic would
                # then have read nothing.
                await self._check_present(part)
                response.same_disk = await self._is_on_same_disk(request.repository.location, _path(part))
        first, *others = (response for _, response in parts)
        first.others.extend(others)
        return first

    async def _meet(self, request: pb.VolumeRequest) -> pb.VolumeResponse:
        """Keep a running backup in step with those of other claims that are read at the same moment."""
        return await self.reader.seats.answer(request)

    async def _export(self, request: pb.VolumeRequest, packer: Packer) -> pb.VolumeResponse:
        """Send the files of a volume that pods may be writing to."""
        await self._check_present(request)
        async with _confined(_path(request)) as files:
            await self.reader.read(packer, [volume := Volume(request, files)])
        # The directory is checked again, because tar does not notice files that a removal has deleted before tar
        # reached their directory.
        await self._check_present(request)
        return volume.response

    async def _export_backup(self, request: pb.VolumeRequest, packer: Packer) -> pb.VolumeResponse:
        """Send the files of a backup. They are restored first, because `restic dump` loses holes and hard links."""
        restic = self._restic(request)
        snapshot = await snapshot_to_restore(restic, request)
        size = _number(snapshot.tags, SIZE)
        room = _number(snapshot.tags, ROOM) or size
        if only := request.part and f"{snapshot.path}/{request.part}":
            if (needed := await restic.room_for(snapshot.id, only)) is None:
                raise BackupError(f"the backup has no {request.part!r}; give the path from the root of the volume")
            # The check that the restore has files is switched off, because a part may be an empty folder. It may also
            # be a file with holes, which takes less space than its size.
            size, room = 0, min(needed, room)
        beside = _path(request) if request.directory.path else self._data_dir / STATE
        try:
            async with self.reader.scratch.copy_of(beside, contents.Contents(0, room=room)) as copy, copy.in_use():
                await run_in_thread(copy.path.mkdir)
                async with _confined(copy.path, writable=True) as target:
                    await restic.restore(snapshot.id, target, only=only)
                    restored = await run_in_thread(lambda: directories.restored_in(target.path, snapshot.path, size))
                    await packer.pack(target, restored, room)
        except NoCopyError as error:
            raise BackupError(f"the backup has to be restored before it is sent, and {error}") from error
        return pb.VolumeResponse()

    async def _is_on_same_disk(self, location: str, path: Path) -> bool:
        """Return whether a repository is in a directory on the file system of a path."""
        if not is_directory(location):
            return False
        return await self._prober.run(Path(location), lambda: device_of(Path(location)) == device_of(path))

    async def _digest(self, request: pb.VolumeRequest) -> pb.VolumeResponse:
        """Hash a volume's contents and metadata, and list what a backup would not preserve."""
        await self._check_present(request)
        async with _confined(_path(request)) as volume:
            found = await contents.run_watched(lambda tick: contents.measure(volume.directory, tick, audit=True))
            digest = await contents.run_watched(lambda tick: contents.digest(volume.directory, tick))
        return pb.VolumeResponse(digest=digest, warnings=found.losses)

    async def _restore(self, request: pb.VolumeRequest) -> None:
        """Create a new volume directory from a restic snapshot."""
        restic = self._restic(request)
        snapshot = await snapshot_to_restore(restic, request)
        # Without the tag `ROOM`, the space needed is unknown, because the size may consist of holes.
        size, room = (_number(snapshot.tags, prefix) for prefix in (SIZE, ROOM))
        # No pod can reach the staging directory, but restic is confined because the snapshot has a pod's links and
        # device nodes.
        async with (
            self._creating(request, snapshot, size, room) as staging,
            _confined(staging, writable=True) as target,
        ):
            await restic.restore(snapshot.id, target)

    async def _copy(self, request: pb.VolumeRequest) -> None:
        """Create a new volume directory from another one on this node."""
        original = pb.VolumeRequest(directory=request.source)
        await self._check_present(original)
        async with _confined(_path(original)) as source:
            room = (await contents.run_watched(lambda tick: contents.measure(source.directory, tick))).room
            async with self._creating(request, None, room=room) as staging:
                if self._keeper is not None:
                    await self._keeper.disk.make_room(staging, room)
                await self._prober.run(staging, lambda: directories.make_open(staging / _IMPORTED))
                async with _confined(staging / _IMPORTED, writable=True) as target:
                    await copy_files(source, target)

    async def _forecast(self, request: pb.VolumeRequest) -> pb.VolumeResponse:
        """Say which trash entries a restore or import would purge, or fail if it would be refused."""
        size = request.size if request.HasField("size") else _number(request.snapshot.tags, ROOM) or None
        if self._room is None:
            return pb.VolumeResponse()
        return await self._room.forecast(_path(request), request.snapshot, size, request.directory.namespace_uids)

    async def _import(self, request: pb.VolumeRequest) -> None:
        """Create a new volume directory from the tar archive that is uploaded meanwhile, or from a trash entry."""
        identity = request.directory.identity
        wanted = self._undeletes[identity] = asyncio.get_running_loop().create_future()
        unpacking = spawn(self._unpack(request), name="import", expected=(Exception,))
        # The task is cancelled only once. A second cancellation would interrupt it while it keeps the files that have
        # arrived.
        cancel_once = functools.cache(unpacking.cancel)

        async def end() -> None:
            cancel_once()
            await asyncio.wait([unpacking])

        self._import_ends[identity] = end
        try:
            await asyncio.wait([unpacking, wanted], return_when=asyncio.FIRST_COMPLETED)
        finally:
            self._undeletes.pop(identity, None)
            unpacking.add_done_callback(lambda _: self._import_ends.pop(identity, None))
            await end()
        if wanted.done() and self._keeper is not None:
            await self._keeper.undelete(wanted.result(), _path(request), identity)
        elif unpacking.cancelled():
            raise BackupError("the import was called off")
        else:
            unpacking.result()

    async def _unpack(self, request: pb.VolumeRequest) -> None:
        """Create a new volume directory from the pieces of a tar archive."""
        path, uids = _path(request), tuple(request.directory.namespace_uids)
        # An interrupted import into a replicated volume is not kept, because its waiting tar would keep that volume
        # from being unmounted.
        owner = Owner(uids, request.claim, path.parent) if uids and request.claim and not is_replicated(path) else None
        async with self._creating(request, None, room=request.size) as staging:
            await self._prober.run(staging, lambda: directories.make_open(staging / _IMPORTED))
            async with _confined(staging / _IMPORTED, writable=True) as target:
                await self._imports.unpack(request.directory.identity, target, owner)

    async def _undelete(self, request: pb.VolumeRequest) -> None:
        """Have the running import take an entry of the trash by renaming it, or fail if that cannot be done."""
        if self._trash_steps is None:
            raise BackupError("this node has no trash")
        path, entry = _path(request), await self._trash_steps.take(request.entry)
        if is_copy(entry) or not await self._prober.run(path, lambda: directories.can_rename(entry.folder, path)):
            raise BackupError(f"entry {request.entry} is not a directory on the file system of {path.parent}")
        if (wanted := self._undeletes.pop(request.directory.identity, None)) is None:
            raise errors.unavailable("it does not wait for this entry")
        wanted.set_result(entry)

    async def _receive(self, request: pb.VolumeRequest) -> pb.VolumeResponse:
        """Pass one piece of an uploaded archive to the running import."""
        return await self._imports.receive(request.directory.identity, request.piece)

    async def _list_files(self, request: pb.VolumeRequest) -> pb.VolumeResponse:
        """Return the path and the digest of each file in a small volume."""
        return pb.VolumeResponse(files=await self._within(request, single_files.digests, writable=False))

    async def _fingerprint(self, request: pb.VolumeRequest) -> pb.VolumeResponse:
        """Return a text that changes whenever a volume's files do."""
        return pb.VolumeResponse(fingerprint=await self._within(request, fingerprints.fingerprint, writable=False))

    async def _write_file(self, request: pb.VolumeRequest) -> None:
        """Write one piece of an uploaded file into a volume."""
        await self._within(request, lambda root: single_files.write(root, request.file, request.piece), writable=True)

    async def _within(self, request: pb.VolumeRequest, work: Callable[[int], T], *, writable: bool) -> T:
        """Call a blocking function with the descriptor of a confined volume.

        Users can trigger these calls, so only one call at a time runs for each volume.
        """
        async with self._turns.setdefault(request.directory.path, asyncio.Lock()):
            await self._check_present(request)
            async with _confined(_path(request), writable=writable) as volume:
                # The thread gets its own descriptor, because it outlives a cancelled call, whose descriptor may be
                # reused.
                root = os.dup(volume.directory)

                def run() -> T:
                    try:
                        return work(root)
                    finally:
                        os.close(root)

                return await run_in_thread(run)

    @contextlib.asynccontextmanager
    async def _creating(
        self, request: pb.VolumeRequest, snapshot: pb.VolumeBackup | None, size: int = 0, room: int = 0
    ) -> AsyncIterator[Path]:
        """Yield a staging directory, and then move the snapshot's or else the imported files to the requested path.

        If the block fails, everything that it has written is removed.
        """
        path, identity = _path(request), request.directory.identity
        inner, source = (snapshot.path, snapshot) if snapshot is not None else (_IMPORTED, pb.VolumeBackup())
        # An undelete sends the size 0, because a rename takes no space.
        takes_room = not request.HasField("size") or request.size > 0
        uids = request.directory.namespace_uids
        receiving = self._room.receiving(path, source, room, uids, releases=takes_room) if self._room else None
        async with receiving or contextlib.nullcontext():
            staging = await self._prober.run(path, lambda: directories.begin_restore(path))
            try:
                yield staging
                if self._room is not None:
                    await self._room.check(path, source, uids)
                await run_in_thread(lambda: directories.finish_restore(self._trash, path, inner, identity, size))
                # The files are synced here, because the old directory may be removed next, and neither restic nor tar
                # syncs.
                await command.run_async(["sync", "--file-system", path], timeout=None)
            except BaseException:
                # The master also requests the directory's removal, so there is no need to wait for a disk that hangs.
                with contextlib.suppress(OSError, VolumeError):
                    remove = partial(directories.remove, self._trash, path, identity, Removal.UNUSED)
                    await self._prober.run(staging, remove)
                raise

    async def _remove(self, request: pb.VolumeRequest) -> None:
        """Delete a directory that no pod uses, or move it to the trash if it is set aside or was overwritten."""
        # A running import is ended first. Otherwise it could keep, for a later import, files of which this removal has
        # deleted some.
        if (end_import := self._import_ends.get(request.directory.identity)) is not None:
            await end_import()
        if (state := await self._inspect(request)).in_use:
            raise BackupError(f"a pod still uses {request.directory.path}")
        path, reason, claim = _path(request), Removal.UNVERIFIED, None
        if request.step == pb.VolumeRequest.REMOVE:
            claim = self._claim_to_keep(path, request.overwritten) if state.has_files else None
            reason = Removal.SURPLUS if claim is None else Removal.DELETED
        if claim is not None and self._keeper is not None and is_replicated(path) and not state.missing:
            reason = await self._copy_to_trash(self._keeper, path, claim)
        identity, hold = request.directory.identity, Hold.NONE
        if self._keeper is not None and reason is Removal.DELETED:
            hold = await self._keeper.hold_after_transfer(path)
        await run_in_thread(lambda: directories.remove(self._trash, path, identity, reason, claim, hold))

    async def _copy_to_trash(self, keeper: TrashKeeper, path: Path, claim: Claim) -> Removal:
        """Copy a directory of a replicated volume to its disk's trash, and return the `Removal` for the original.

        In a trash inside the volume, the files would take the claim's own space, and would never be purged.
        """
        copy = path.parents[1].with_name(path.name)
        staging = directories.staging_of(copy)
        try:
            await run_in_thread(lambda: self._trash.discard(staging, Removal.UNUSED))
            async with keeper.disk.scratch(copy.parent, (await keeper.measure(path)).size) as granted:
                if not granted:
                    raise BackupError("its disk is low on space")  # noqa: TRY301
                await run_in_thread(lambda: directories.begin_restore(copy))
                await command.run_async([*_COPY, path, staging], timeout=_COPY_TIMEOUT)
                await command.run_async(["sync", "--file-system", staging], timeout=None)
                hold = await keeper.hold_after_transfer(copy)
                await run_in_thread(lambda: directories.discard_staged(self._trash, copy, claim, hold))
        except (OSError, BackupError, VolumeError) as error:
            log.warning("%s cannot be copied to the trash: %s", path, error)
            await run_in_thread(lambda: self._trash.discard(staging, Removal.UNUSED))
            return Removal.UNVERIFIED
        return Removal.SURPLUS

    def _claim_to_keep(self, path: Path, entry: pb.TrashEntry) -> Claim | None:
        """Return the claim to record in the trash for overwritten files, or None if the files are erased at once."""
        if not entry.claim or self._keeper is None or not self._keeper.retention:
            return None
        return Claim(
            entry.claim, entry.storage, entry.storage_class, tuple(entry.access_modes), path.name,
            replaced=True, namespace_uid=entry.namespace_uid,
        )  # fmt: skip


async def snapshot_to_restore(restic: Restic, request: pb.VolumeRequest) -> pb.VolumeBackup:
    """Return the id, path and tags of the snapshot that a RESTORE request names.

    The master has checked that this node sees a repository in a directory. A server is always asked, because a listing
    has a timeout, whereas a restore would retry an unreachable server for minutes.

    Raises:
        BackupError: when the repository does not answer, or has no such snapshot.
    """
    if request.snapshot.path and is_directory(request.repository.location):
        return request.snapshot
    snapshots = await restic.snapshots(request.backup)
    if len(snapshots) != 1 or len(snapshots[0].paths) != 1:
        raise BackupError(f"the repository has no backup {request.backup[:8]} of a volume")
    return message_of(snapshots[0])


@contextlib.asynccontextmanager
async def _confined(path: Path, *, writable: bool = False) -> AsyncIterator[Confinement]:
    """Yield a mount namespace in which links cannot lead out of a directory. Fail if its file system hangs."""
    async with contextlib.AsyncExitStack() as stack:
        try:
            async with asyncio.timeout(PROBE_TIMEOUT):
                confinement = await stack.enter_async_context(confined(path, writable=writable))
        except TimeoutError:
            raise BackupError(f"the file system of {path} has not answered for {PROBE_TIMEOUT:g} s") from None
        yield confinement


@contextlib.contextmanager
def _noting_failure(response: pb.VolumeResponse, *, is_fatal: bool) -> Iterator[None]:
    """Record a failure of the block in a volume's response, as the reason why it is missing.

    If `is_fatal`, raise it.
    """
    try:
        yield
    except (BackupError, VolumeError, OSError) as error:
        if is_fatal:
            raise
        response.missing = response.missing or str(error)


def _number(tags: Sequence[str], prefix: str) -> int:
    """Return the number in the first tag with this prefix, or 0 if there is none."""
    texts = (tag.removeprefix(prefix) for tag in tags if tag.startswith(prefix))
    return next((int(text) for text in texts if text.isdecimal()), 0)


def _path(request: pb.VolumeRequest) -> Path:
    """Return the path of the request's directory. Raise BackupError unless it is absolute and free of `..`."""
    path = Path(request.directory.path)
    if not path.is_absolute() or ".." in path.parts or not path.name:
        raise BackupError(f"{request.directory.path!r} is not the path of a volume")
    return path


def device_of(path: Path) -> int:
    """Return the device number of the file system that holds a path."""
    return path.stat().st_dev
