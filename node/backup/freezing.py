"""Pauses containers for a backup, with the cgroup freezer.

A separate process thaws each container, even if the agent hangs or dies. In case that process dies too, a file on the
node's disk tells the next agent to thaw the container.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import secrets
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from weakref import WeakValueDictionary

from kybern import atomic_file
from kybern.backups.errors import BackupError
from kybern.pb.v1 import node_agent_pb2 as pb
from node.agent.prober.pauses import Pauses
from node.backup import processes
from node.backup.hooks import name_of, running_id
from node.runtime.interface import ContainerRuntimeError, Runtime
from node.volumes.interface import run_in_thread

log = logging.getLogger(__name__)

_FREEZE_INTERVAL = 0.02
# Seconds that a runtime may take to notice that a container has ended.
_EXIT_DELAY = 1.0
# A pause ends this share of its timeout early, but at most a second, which leaves the time to thaw.
_THAW_SHARE = 0.1
_MAX_THAW_TIME = 1.0
# This script freezes a cgroup, and thaws it when the script's input is closed or the timeout expires.
_FREEZE_SCRIPT = 'trap "" INT TERM HUP; echo "$2" >"$1" || exit; timeout "$4" cat; echo "$3" >"$1"'


class PauseError(BackupError):
    """A container cannot be frozen, or a pause has reached its timeout."""


@dataclass(slots=True)
class Pause:
    """The state of one pause: the ids of the containers that are frozen, and the longest time that any was."""

    frozen: set[str] = field(default_factory=set)
    seconds: float = 0.0


def strictest_of(hooks: Sequence[pb.BackupHook]) -> pb.BackupHook:
    """Return the hook whose timeout limits a pause."""
    return min(hooks, key=lambda hook: hook.timeout)


def too_long(hook: pb.BackupHook, how_long: str) -> PauseError:
    """Return the error for changes that cannot be read within a hook's timeout."""
    return PauseError(
        f"pod {hook.container.pod} may be paused for {hook.timeout:g} s, and reading its changes {how_long}; "
        "raise its annotation backup.kybern.io/timeout"
    )


class Freezing:
    """Freezes this node's containers during a backup, and ensures that they are thawed again."""

    def __init__(self, folder: Path, runtime: Runtime, pauses: Pauses) -> None:
        self._folder = folder
        self._runtime = runtime
        self._pauses = pauses
        self._turns: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def recover(self) -> None:
        """Thaw the containers that a previous run of the agent has left frozen."""
        for record in await run_in_thread(lambda: list(self._folder.glob("*.frozen"))):
            await _thaw(record)

    @contextlib.asynccontextmanager
    async def paused(self, hooks: Sequence[pb.BackupHook], pause: Pause) -> AsyncIterator[None]:
        """Keep the hooks' running containers frozen for the duration of the block, and keep `pause` up to date.

        A container may be thawed early, in order to be stopped.

        Raises:
            PauseError: when a container cannot be frozen, or the block outlasts a hook's timeout.
        """
        # A backup and an export may read at the same time, and the end of one's pause would end the other's unnoticed.
        turn = self._turns.setdefault(hooks[0].container.namespace, asyncio.Lock())
        async with turn, self._all_paused(hooks, pause):
            yield

    @contextlib.asynccontextmanager
    async def _all_paused(self, hooks: Sequence[pb.BackupHook], pause: Pause) -> AsyncIterator[None]:
        """As `paused`, once no other pause of the namespace is on."""
        strictest, now = strictest_of(hooks), asyncio.get_running_loop().time
        deadline = now() + strictest.timeout - min(strictest.timeout * _THAW_SHARE, _MAX_THAW_TIME)
        try:
            async with contextlib.AsyncExitStack() as stack, asyncio.timeout_at(deadline):
                for hook in hooks:
                    await stack.enter_async_context(self._paused(hook, pause, deadline))
                yield
                # An agent that was held up may get here before its timeout fires, but after the thaw.
                if now() < deadline:
                    return
        except TimeoutError:
            if now() < deadline:
                raise
        raise too_long(strictest, "took longer")

    @contextlib.asynccontextmanager
    async def _paused(self, hook: pb.BackupHook, pause: Pause, deadline: float) -> AsyncIterator[None]:
        """Keep one hook's container frozen during the block, unless the container is not running."""
        async with contextlib.AsyncExitStack() as stack:
            try:
                await self._freeze(hook, pause, deadline, stack)
            except (BackupError, ContainerRuntimeError, OSError) as error:
                name = name_of(hook.container.container, hook.container.pod)
                raise PauseError(f"{name} cannot be paused: {error}") from error
            yield

    async def _freeze(
        self, hook: pb.BackupHook, pause: Pause, deadline: float, stack: contextlib.AsyncExitStack
    ) -> None:
        """Freeze a hook's container if it is running, until `stack` is closed."""
        ref = hook.container
        if container_id := await running_id(self._runtime, ref.pod_uid, ref.container):
            try:
                await stack.enter_async_context(self._frozen(hook, container_id, pause, deadline))
            except BackupError:
                await asyncio.sleep(_EXIT_DELAY)
                # A container that has just exited cannot write either, so that is not an error.
                if await running_id(self._runtime, ref.pod_uid, ref.container) == container_id:
                    raise

    @contextlib.asynccontextmanager
    async def _frozen(
        self, hook: pb.BackupHook, container_id: str, pause: Pause, deadline: float
    ) -> AsyncIterator[None]:
        """Freeze a container through a separate process, wait until it is frozen, and thaw it after the block."""
        freezer = next(iter((await run_in_thread(lambda: processes.of_container(container_id))).values()), None)
        if freezer is None:
            raise BackupError("its cgroup was not found")
        record = self._folder / f"{secrets.token_hex(8)}.frozen"
        await run_in_thread(lambda: atomic_file.write(record, f"{freezer.thaw} {freezer.control}".encode()))
        frozen, now = pause.frozen, asyncio.get_running_loop().time
        began = now()
        # A timeout of 0 would mean none.
        arguments = (str(freezer.control), freezer.freeze, freezer.thaw, f"{max(deadline - began, 0.01):.3f}")
        keeper = await asyncio.create_subprocess_exec(
            "sh", "-c", _FREEZE_SCRIPT, "sh", *arguments, stdin=asyncio.subprocess.PIPE, start_new_session=True
        )

        def thaw() -> None:
            """Thaw the container by closing the input of the process that keeps it frozen."""
            if container_id in frozen:
                pause.seconds = max(pause.seconds, min(now(), deadline) - began)
            frozen.discard(container_id)
            if keeper.stdin is not None:
                keeper.stdin.close()

        with self._pauses.pausing(hook.container.pod_uid, thaw):
            try:
                frozen.add(container_id)
                while container_id in frozen and not _is_frozen(freezer):
                    if keeper.returncode is not None:
                        raise BackupError(f"{freezer.control} cannot be written")
                    await asyncio.sleep(_FREEZE_INTERVAL)
                yield
            finally:
                thaw()
                await keeper.wait()
                await _thaw(record)


def _is_frozen(freezer: processes.Freezer) -> bool:
    """Whether all processes of a cgroup have been frozen."""
    try:
        return freezer.frozen in freezer.state.read_text()
    except OSError as error:
        raise BackupError(f"{freezer.state}: {error.strerror}") from error


async def _thaw(record: Path) -> None:
    """Thaw the cgroup that a record file names, and delete the file. A failure is only logged."""

    def thaw() -> None:
        """Thaw the cgroup that the record names, and delete the record."""
        value, _, control = record.read_text().partition(" ")
        # The cgroup no longer exists if its container has been removed.
        with contextlib.suppress(FileNotFoundError), Path(control).open("r+") as file:
            file.write(value)
        record.unlink()

    try:
        await run_in_thread(thaw)
    except OSError as error:
        log.warning("cannot thaw the container in %s: %s", record, error)
