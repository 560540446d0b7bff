"""The steps (operations) of `NodeAgent.Volume` that involve only a repository. They run on a master or on a node."""

from __future__ import annotations

import asyncio
import contextlib
import re
from collections.abc import Awaitable, Callable, Mapping
from datetime import UTC
from pathlib import Path

import msgspec

from kybern import command
from kybern.backups import damage, snapshots
from kybern.backups.errors import BackupError, NoRepositoryError
from kybern.backups.restic import OPEN_TIMEOUT, Restic
from kybern.config.rules.volume_backup import is_directory
from kybern.pb.v1 import node_agent_pb2 as pb

Step = pb.VolumeRequest
# A function that runs a step, on this machine or on a node, and raises BackupError on failure.
Steps = Callable[[pb.VolumeRequest], Awaitable[pb.VolumeResponse]]

# The repository that records which cluster owns the destination. No namespace can have such a name.
OWNER = "_owner"
# The errors of `find` that are harmless: the destination does not exist yet, or has folders of other programs, such as
# lost+found.
_NOT_OURS = ("No such file or directory", "Not a directory", "Permission denied")
_DIRECTORY_TIMEOUT = 30.0
_ID = re.compile(r"\b[0-9a-f]{64}\b")


class _Key(msgspec.Struct):
    """An entry of `restic key list`."""

    id: str
    current: bool = False


class RepositorySteps:
    """Runs repository operations, such as init, prune and check, with restic on this machine.

    The caller ensures that only one operation at a time writes to a repository.
    """

    def __init__(self, cache: Path) -> None:
        self._cache = cache
        self._steps: Mapping[int, Callable[[pb.VolumeRequest], Awaitable[pb.VolumeResponse | None]]] = {
            Step.INIT: self._init, Step.FIND: _find, Step.REPOSITORIES: _repositories, Step.PRUNE: self._prune,
            Step.CHECK: lambda request: damage.check(self._restic(request), request.share),
            Step.REPAIR: lambda request: damage.repair(self._restic(request), request.repository.location, cache),
            Step.SNAPSHOTS: lambda request: snapshots.read(self._restic(request)), Step.MARK: self._mark,
            Step.FIND_KEY: self._find_key, Step.ADD_KEY: self._add_key, Step.REMOVE_KEY: self._remove_key,
            Step.LOCKS: self._locks, Step.UNLOCK: self._unlock,
        }  # fmt: skip

    async def run(self, request: pb.VolumeRequest) -> pb.VolumeResponse:
        """Run the repository operation that the request names, and return its response.

        Raises:
            BackupError: with the reason in words for the user.
        """
        if request.step not in self._steps:
            raise BackupError(f"this node does not know the step {request.step}")
        return await self._steps[request.step](request) or pb.VolumeResponse()

    def _restic(self, request: pb.VolumeRequest) -> Restic:
        """Return a runner of restic for the request's repository."""
        return Restic(request.repository, self._cache)

    async def _init(self, request: pb.VolumeRequest) -> None:
        """Create a restic repository, and its reserve file."""
        await self._restic(request).run("init", timeout=OPEN_TIMEOUT)
        # The reserve is created now, because the repository's first backup may fill the disk.
        await snapshots.keep_reserve(await _reserve(request))

    async def _mark(self, request: pb.VolumeRequest) -> pb.VolumeResponse:
        """Write a mark, which is a snapshot with only tags, and return its id."""
        mark = await snapshots.write_mark(self._restic(request), request.tags, request.time.ToDatetime(tzinfo=UTC))
        await snapshots.keep_reserve(await _reserve(request))
        return pb.VolumeResponse(ids=[mark])

    async def _prune(self, request: pb.VolumeRequest) -> None:
        """Remove the requested snapshots, and the data that no snapshot refers to."""
        await snapshots.remove(self._restic(request), request.ids, await _reserve(request))

    async def _find_key(self, request: pb.VolumeRequest) -> pb.VolumeResponse:
        """Return the ids of the repository's keys, starting with the key that the request's password opens."""
        output = await self._restic(request).run("key", "list", "--json", lock=False, timeout=OPEN_TIMEOUT)
        try:
            keys = msgspec.json.decode(output, type=list[_Key])
        except msgspec.DecodeError as error:
            raise BackupError(f"restic's list of keys cannot be read: {error}") from error
        return pb.VolumeResponse(ids=[key.id for key in sorted(keys, key=lambda key: not key.current)])

    async def _add_key(self, request: pb.VolumeRequest) -> pb.VolumeResponse:
        """Add a key for the request's new password to the repository, and return the key's id."""
        arguments = ("key", "add", "--user=kybern", "--new-password-file=/dev/stdin")
        output = await self._restic(request).run(*arguments, stdin=request.new_password.encode(), timeout=OPEN_TIMEOUT)
        return pb.VolumeResponse(ids=_ID.findall(output))

    async def _remove_key(self, request: pb.VolumeRequest) -> None:
        """Remove the requested key from the restic repository."""
        await self._restic(request).run("key", "remove", "--", *request.ids, timeout=OPEN_TIMEOUT)

    async def _locks(self, request: pb.VolumeRequest) -> pb.VolumeResponse:
        """Return the ids of the repository's locks."""
        output = await self._restic(request).run("list", "locks", lock=False, timeout=OPEN_TIMEOUT)
        return pb.VolumeResponse(ids=_ID.findall(output))

    async def _unlock(self, request: pb.VolumeRequest) -> None:
        """Remove all locks of the repository, even those that look alive."""
        await self._restic(request).run("unlock", "--remove-all", timeout=OPEN_TIMEOUT)


async def _reserve(request: pb.VolumeRequest) -> Path | None:
    """Return the path of a repository's reserve file, or None unless the repository is in a directory.

    Repositories share the destination's reserve file, unless they are on another file system.
    """

    def folder(own: Path) -> Path:
        """Return the folder for the reserve file: the shared one, unless it is on another file system."""
        shared = own.with_name(OWNER)
        with contextlib.suppress(OSError):
            if own.stat().st_dev != shared.stat().st_dev:
                return own
        return shared

    location = request.repository.location
    return await asyncio.to_thread(folder, Path(location)) / "reserve" if is_directory(location) else None


async def run_on_directory(*arguments: str | Path) -> command.CommandResult:
    """Run a command such as `test` or `find` on a directory destination, with a timeout.

    Unlike a thread, a process can be killed when a network share hangs.

    Raises:
        BackupError: when the command cannot be started or times out.
    """
    try:
        return await command.run_async(arguments, timeout=_DIRECTORY_TIMEOUT, check=False)
    except OSError as error:
        raise BackupError(f"the destination does not answer: {error}") from error


async def _find(request: pb.VolumeRequest) -> None:
    """Raise NoRepositoryError unless the repository, or the requested snapshot, exists in the directory."""
    root = Path(request.repository.location)
    file = root / "snapshots" / request.backup if request.backup else root / "config"
    if (await run_on_directory("test", "-f", file)).returncode != 0:
        raise NoRepositoryError(f"{file} does not exist")


async def _repositories(request: pb.VolumeRequest) -> pb.VolumeResponse:
    """Return the names of the restic repositories in a directory."""
    depth = ("-mindepth", "2", "-maxdepth", "2")
    root = Path("/", request.repository.location)
    result = await run_on_directory("env", "LC_ALL=C", "find", "-H", root, *depth, "-name", "config", "-print0")
    if result.returncode != 0 and not all(line.endswith(_NOT_OURS) for line in result.stderr.splitlines() or [""]):
        raise BackupError(f"the destination cannot be listed: {' '.join(result.stderr.split())[:300]}")
    return pb.VolumeResponse(ids=sorted(Path(file).parent.name for file in result.stdout.split("\0") if file))
