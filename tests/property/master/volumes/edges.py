"""Stand-ins for processes, threads, mount namespaces, restic, tar and the system's randomness."""

import asyncio
import contextlib
import contextvars
import os
import random
from pathlib import Path
from types import SimpleNamespace

import pytest

from kybern.backups.errors import NoRepositoryError
from kybern.backups.restic import Saved, Snapshot
from kybern.pb.v1 import node_agent_pb2 as pb

# The seconds that restic and tar take.
_COPY_TIME = 1.0
# Nodes look at DRBD less often than real nodes do, because those looks would take most of a run's time.
_DRBD_POLL_INTERVAL = 2.0

_PROCESS = contextvars.ContextVar["Process"]("process")


class Process:
    """The tasks of a daemon. Once it is killed, its `finally` blocks reach neither the disk nor the API."""

    def __init__(self, on_call):
        self.alive = True
        self.on_call = on_call
        self._tasks = []

    def start(self, work):
        context = contextvars.copy_context()
        context.run(_PROCESS.set, self)
        self._tasks.append(asyncio.create_task(work, context=context))
        return self._tasks[-1]

    async def kill(self):
        """Raises the error of a task that has crashed."""
        self.alive = False
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for task in self._tasks:
            if not task.cancelled():
                task.result()


async def system_call():
    """The moment before a daemon uses its disk or the API. A fault can strike at each of these."""
    process = _PROCESS.get(None)
    if process is not None and process.on_call():
        # The scenario needs a few turns of the loop to act.
        await asyncio.sleep(0.001)
    if process is not None and not process.alive:
        raise asyncio.CancelledError


async def blocking(work):
    await system_call()
    return work()


class FakeRestic:
    """Copies a directory of empty files to a `FakeRepository` and back."""

    def __init__(self, rig, request):
        self._clock = rig.clock
        self._repository = rig.repositories.get((request.repository.location, ""))
        if self._repository is None:
            raise NoRepositoryError("there is no repository")
        self._repository._open(request)

    async def backup(self, volume, host, tags, *, read_all=False):
        files = {name: (volume.path / name).stat() for name in (*names_in(volume.path), ".")}
        await asyncio.sleep(_COPY_TIME)
        backup = pb.VolumeBackup(id=self._repository._id(), claim=host, tags=tags, path=str(volume.path))
        backup.time.FromDatetime(self._clock.now())
        self._repository.snapshots.append((backup, files))
        return Saved(backup.id, "", len(files) - 1)

    async def snapshots(self, name):
        backups = (backup for backup, _ in self._repository.snapshots if backup.id == name)
        return [Snapshot(name, self._clock.now(), (backup.path,)) for backup in backups]

    async def restore(self, name, target):
        backup, files = next(entry for entry in self._repository.snapshots if entry[0].id == name)
        restored = target.path / backup.path.lstrip("/")
        restored.mkdir(parents=True)
        await asyncio.sleep(_COPY_TIME)
        for file, status in files.items():
            path = restored / file
            path.touch()
            path.chmod(status.st_mode)
            os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))


class FakeTar:
    async def unpack(self, _identity, target):
        await asyncio.sleep(_COPY_TIME)
        (target.path / "imported").touch()


def names_in(directory):
    """What a directory has; nothing if it is missing."""
    try:
        return sorted(os.listdir(directory))  # noqa: PTH208
    except (FileNotFoundError, NotADirectoryError):
        return []


@contextlib.asynccontextmanager
async def _unconfined(path: Path, *, writable=False):
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield SimpleNamespace(path=path, directory=descriptor)
    finally:
        os.close(descriptor)


@contextlib.contextmanager
def replaced(seed):
    """Put the stand-ins in place that cannot be passed in."""
    rng = random.Random(seed)
    stand_ins = {
        "secrets.token_hex": lambda size: rng.randbytes(size).hex(),
        "kybern.backoff.random": rng,
        # With one password for all runs, its keys are derived only once.
        "kybern.backups.keys.generate": lambda: "password",
        "kybern.backups.repository._TURNS": {},
        "os.fsync": lambda _: None,
        "node.volumes.interface._POOL": SimpleNamespace(run=blocking),
        "node.backup.steps.confined": _unconfined,
        "node.backup.steps.command": SimpleNamespace(run_async=lambda *_, **__: system_call()),
        "node.backup.steps._device": str,
        "node.backup.processes.mapped_files": lambda _: {},
        "node.backup.reading.mount_points": list,
        "node.volumes.replicated.replica.POLL_INTERVAL": _DRBD_POLL_INTERVAL,
        "node.volumes.replicated.replicator.POLL_INTERVAL": _DRBD_POLL_INTERVAL,
        "node.volumes.replicated.replicator._MOUNT_INTERVAL": _DRBD_POLL_INTERVAL,
        # A finding only counts the rest of a long list, and the check needs to know which those are.
        "node.health.copies.several": ", ".join,
        "node.health.directories.several": ", ".join,
    }
    with pytest.MonkeyPatch.context() as patch:
        for name, stand_in in stand_ins.items():
            patch.setattr(name, stand_in)
        yield
