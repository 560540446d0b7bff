"""Stand-ins for restic, tar and the cgroup freezer. An archive is JSON, with the size of each file by its name."""

import asyncio
import math
import os
from contextvars import ContextVar
from pathlib import Path

import msgspec

from kybern.api import errors
from kybern.backups.errors import BackupError, NoRepositoryError
from kybern.backups.restic import Saved, Snapshot
from kybern.pb.v1 import node_agent_pb2 as pb
from tests.property.master.volumes.disks import SizedDisk, Transfer
from tests.property.master.volumes.edges import names_in, system_call
from tests.property.master.volumes.ledger import HEAD, number_of, rows_of

# The seconds that restic and tar take, unless the destination is slow.
COPY_TIME = 1.0
_IDLE_TIMEOUT = 45.0


# The disk and the transfer of the step that the current task runs.
FILLING = ContextVar[tuple[SizedDisk, Transfer]]("filling")


def transfer_into(directory, names=None):
    """A transfer that begins now. A directory's name has its volume, its namespace and its claim."""
    claim = "/".join(directory.name.split("_")[1:3])
    newest = math.inf if names is None else max(map(number_of, rows_of(names)), default=0)
    return Transfer(claim, directory, asyncio.get_running_loop().time(), newest)


class FakeRestic:
    """Copies a directory to a `FakeRepository` and back."""

    def __init__(self, rig, disk, request):
        self._rig = rig
        self._disk = disk
        self._transfer = disk.transfers.get(request.directory.identity)
        self._repository = rig.repositories.get((request.repository.location, ""))
        if self._repository is None:
            raise NoRepositoryError("there is no repository")
        self._repository._open(request)

    async def backup(self, volume, host, tags, *, read_all=False, parent=""):
        """The rows are read first and the head last, so a commit in between tears the snapshot."""

        def read(*, head):
            names = (name for name in names_in(volume.directory) if name.startswith(HEAD) == head)
            return {name: os.stat(name, dir_fd=volume.directory) for name in names}

        files = read(head=False)
        await asyncio.sleep(self._rig.traits.upload_time)
        files |= read(head=True)
        backup = pb.VolumeBackup(id=self._repository._id(), claim=host, tags=tags, path=str(volume.path))
        backup.time.FromDatetime(self._rig.clock.now())
        self._repository.snapshots.append((backup, files | {".": os.fstat(volume.directory)}))
        return Saved(backup.id, "", len(files), sum(status.st_size for status in files.values()))

    async def snapshots(self, name):
        backups = (backup for backup, _ in self._repository.snapshots if backup.id == name)
        return [Snapshot(name, self._rig.clock.now(), (backup.path,)) for backup in backups]

    async def restore(self, name, target):
        if not (found := [entry for entry in self._repository.snapshots if entry[0].id == name]):
            raise BackupError("restic: no matching ID found")
        backup, files = found[0]
        restored = target.path / backup.path.lstrip("/")
        restored.mkdir(parents=True)
        await asyncio.sleep(COPY_TIME)
        await system_call()
        for file, status in files.items():
            if file != ".":
                self._disk.allocate(restored / file, status.st_size, self._transfer)
            (restored / file).chmod(status.st_mode)
            os.utime(restored / file, ns=(status.st_atime_ns, status.st_mtime_ns))


def archive_of(directory):
    return msgspec.json.encode({name: (directory / name).stat().st_size for name in names_in(directory)})


def files_in(archive):
    return msgspec.json.decode(archive.rstrip(b"\0"))


class FakeTar:
    def __init__(self, rig, disk):
        self._rig = rig
        self._disk = disk
        # By the identity of an import's directory, the pieces of its archive.
        self._pieces = {}

    async def receive(self, identity, piece):
        if identity not in self._pieces:
            raise errors.unavailable("it does not wait for this archive")
        self._pieces[identity].put_nowait(piece)

    async def unpack(self, identity, target, _owner):
        pieces, archive = self._pieces.setdefault(identity, asyncio.Queue()), b""
        if not self._rig.traits.has_commands:
            # Requests that no command has made get their archive at once, however often they start over.
            pieces.put_nowait(pb.ArchivePiece(data=msgspec.json.encode({self._rig.ledger.new_row(): 0}), last=True))
        try:
            async with asyncio.timeout(_IDLE_TIMEOUT):
                while not (piece := await pieces.get()).last:
                    archive = archive[: piece.offset] + piece.data
        except TimeoutError:
            raise BackupError("nothing of the archive has arrived") from None
        finally:
            del self._pieces[identity]
        await asyncio.sleep(COPY_TIME)
        await system_call()
        for name, size in files_in(archive + piece.data).items():
            self._disk.allocate(target.path / name, size, self._disk.transfers[identity])


async def copy_files(source, target):
    """Replaces the two tars of a copy on one node."""
    disk, transfer = FILLING.get()
    await asyncio.sleep(COPY_TIME)
    await system_call()
    for name in (*names_in(source.path), "."):
        status = (source.path / name).stat()
        if name != ".":
            disk.allocate(target.path / name, status.st_size, transfer)
        (target.path / name).chmod(status.st_mode)
        os.utime(target.path / name, ns=(status.st_atime_ns, status.st_mtime_ns))


async def pack(command, take, _stderr):
    """Replaces the run of tar that reads an entry of the trash."""
    (folder,) = (word.removeprefix("--chdir=") for word in command if word.startswith("--chdir="))
    await take(archive_of(Path(folder)))
    return 0


async def freeze(freezing, hook, pause, _deadline, stack):
    """Replaces the freezer. The runtime is a machine. A process of its own thaws the container if the agent dies."""
    await system_call()
    if container := freezing._runtime.containers.get(hook.container.pod_uid):
        container.is_paused = True
        stack.callback(setattr, container, "is_paused", False)
