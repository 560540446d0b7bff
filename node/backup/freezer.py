"""Pauses containers for a backup, with the cgroup freezer.

A backup first finds the containers with `ContainerFreezer.prepared`, and then reads the volumes' last changes within
`ContainerFreezer.paused`. The master describes each container to pause in a `BackupHook` message, called a hook here,
whose timeout limits the pause.

A separate process thaws each container, even if the agent hangs or dies. In case that process dies too, a file on the
node's disk tells the next agent to thaw the container.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import secrets
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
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
_RUNTIME_TIMEOUT = 30.0
# A pause ends early by this share of its timeout, but by at most a second, which leaves the time to thaw.
_THAW_SHARE = 0.1
_MAX_THAW_TIME = 1.0
# This script freezes a cgroup, and thaws it when the script's input is closed or the timeout expires.
_FREEZE_SCRIPT = 'trap "" INT TERM HUP; echo "$2" >"$1" || exit; timeout "$4" cat; echo "$3" >"$1"'


class PauseError(BackupError):
    """A container cannot be frozen, or a pause has reached its timeout."""


@dataclass(slots=True)
class Pause:
    """The state of one pause: the containers to freeze, those that are frozen, and how long they have been."""

    hooks: Sequence[pb.BackupHook]
    # The id and the freezer of each running container, by its pod's UID and its name.
    targets: dict[tuple[str, str], tuple[str, processes.Freezer]] = field(default_factory=dict)
    # The function that thaws each frozen container, by the container's id.
    frozen: dict[str, Callable[[], None]] = field(default_factory=dict)
    # The longest time that any container was frozen, and whether one was thawed early in order to be stopped.
    seconds: float = 0.0
    is_interrupted: bool = False

    @property
    def containers(self) -> list[str]:
        """The ids of the containers that are to be frozen."""
        return [container_id for container_id, _ in self.targets.values()]


def strictest_of(hooks: Sequence[pb.BackupHook]) -> pb.BackupHook:
    """Return the hook with the shortest timeout, which limits the whole pause."""
    return min(hooks, key=lambda hook: hook.timeout)


def too_long(hook: pb.BackupHook, how_long: str) -> PauseError:
    """Return the error for changes that cannot be read within a hook's timeout."""
    return PauseError(
        f"pod {hook.container.pod} may be paused for {hook.timeout:g} s, and reading its changes {how_long}; "
        "raise its annotation backup.kybern.io/timeout"
    )


class ContainerFreezer:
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
    async def prepared(self, hooks: Sequence[pb.BackupHook]) -> AsyncIterator[Pause]:
        """Find the hooks' running containers, and yield a `Pause` for which only the freezing itself is left to do.

        Finding a container takes a call to the runtime, a scan of all processes and a write to the disk. That is done
        beforehand, so that no other container stays frozen meanwhile.

        Raises:
            PauseError: when a container cannot be found.
        """
        pause = Pause(hooks)
        async with contextlib.AsyncExitStack() as stack:
            # Pauses of one pod take turns. A backup and an export may read at the same time, and the end of one's pause
            # would thaw the containers under the other.
            for pod_uid in sorted({hook.container.pod_uid for hook in hooks}):
                await stack.enter_async_context(self._turns.setdefault(pod_uid, asyncio.Lock()))
            for hook in hooks:
                with _as_pause_error(hook):
                    await self.find_container(hook, pause, stack)
            yield pause

    async def find_container(self, hook: pb.BackupHook, pause: Pause, stack: contextlib.AsyncExitStack) -> None:
        """Add a hook's container to a pause if it is running, and record it on disk until `stack` is closed."""
        ref = hook.container
        try:
            async with asyncio.timeout(_RUNTIME_TIMEOUT):
                container_id = await running_id(self._runtime, ref.pod_uid, ref.container)
        except TimeoutError:
            raise BackupError("the container runtime does not answer") from None
        if not container_id:
            return
        async with self._unless_exited(ref, container_id):
            freezer = next(iter((await run_in_thread(lambda: processes.of_container(container_id))).values()), None)
            if freezer is None:
                raise BackupError("its cgroup was not found")
            record = self._folder / f"{secrets.token_hex(8)}.frozen"
            await run_in_thread(lambda: atomic_file.write(record, f"{freezer.thaw} {freezer.control}".encode()))
            stack.push_async_callback(_thaw, record)
            pause.targets[ref.pod_uid, ref.container] = container_id, freezer

    @contextlib.asynccontextmanager
    async def paused(self, pause: Pause) -> AsyncIterator[None]:
        """Keep a prepared pause's containers frozen for the duration of the block, and keep `pause` up to date.

        Raises:
            PauseError: when a container cannot be frozen, or the block outlasts a hook's timeout.
        """
        strictest, now = strictest_of(pause.hooks), asyncio.get_running_loop().time
        deadline = now() + strictest.timeout - min(strictest.timeout * _THAW_SHARE, _MAX_THAW_TIME)
        try:
            async with contextlib.AsyncExitStack() as stack, asyncio.timeout_at(deadline):
                try:
                    for hook in pause.hooks:
                        with _as_pause_error(hook):
                            await self.freeze_container(hook, pause, deadline, stack)
                    yield
                finally:
                    # All containers are thawed at once here, because the exit stack would wait for one after the other.
                    for thaw in list(pause.frozen.values()):
                        thaw()
                # The deadline is checked, because an agent that was delayed may get here before its own timeout fires,
                # but after the separate process has thawed the containers.
                if now() < deadline:
                    return
        except TimeoutError:
            if now() < deadline:
                raise
        raise too_long(strictest, "took longer")

    async def freeze_container(
        self, hook: pb.BackupHook, pause: Pause, deadline: float, stack: contextlib.AsyncExitStack
    ) -> None:
        """Freeze a hook's container if it is running, until `stack` is closed."""
        ref = hook.container
        if target := pause.targets.get((ref.pod_uid, ref.container)):
            async with self._unless_exited(ref, target[0]):
                await stack.enter_async_context(self._frozen(hook, *target, pause, deadline))

    @contextlib.asynccontextmanager
    async def _unless_exited(self, ref: pb.ContainerRef, container_id: str) -> AsyncIterator[None]:
        """Ignore the block's failure if the container has just exited, because then it cannot write either."""
        try:
            yield
        except BackupError:
            await asyncio.sleep(_EXIT_DELAY)
            if await running_id(self._runtime, ref.pod_uid, ref.container) == container_id:
                raise

    @contextlib.asynccontextmanager
    async def _frozen(
        self, hook: pb.BackupHook, container_id: str, freezer: processes.Freezer, pause: Pause, deadline: float
    ) -> AsyncIterator[None]:
        """Freeze a container through a separate process, wait until it is frozen, and thaw it after the block."""
        frozen, now = pause.frozen, asyncio.get_running_loop().time
        began = now()
        # The timeout must be above 0, which timeout(1) would read as no limit.
        arguments = (str(freezer.control), freezer.freeze, freezer.thaw, f"{max(deadline - began, 0.01):.3f}")
        keeper = await asyncio.create_subprocess_exec(
            "sh", "-c", _FREEZE_SCRIPT, "sh", *arguments, stdin=asyncio.subprocess.PIPE, start_new_session=True
        )

        def thaw() -> None:
            """Thaw the container by closing the input of the process that keeps it frozen."""
            if container_id in frozen:
                pause.seconds = max(pause.seconds, min(now(), deadline) - began)
            frozen.pop(container_id, None)
            if keeper.stdin is not None:
                keeper.stdin.close()

        def interrupt() -> None:
            """Thaw the container early."""
            pause.is_interrupted |= container_id in frozen
            thaw()

        with self._pauses.pausing(hook.container.pod_uid, interrupt):
            try:
                frozen[container_id] = thaw
                while container_id in frozen and not _is_frozen(freezer):
                    if keeper.returncode is not None:
                        raise BackupError(f"{freezer.control} cannot be written")
                    await asyncio.sleep(_FREEZE_INTERVAL)
                yield
            finally:
                thaw()
                await keeper.wait()


@contextlib.contextmanager
def _as_pause_error(hook: pb.BackupHook) -> Iterator[None]:
    """Convert a failure of the block to a PauseError that names the hook's container."""
    try:
        yield
    except (BackupError, ContainerRuntimeError, OSError) as error:
        name = name_of(hook.container.container, hook.container.pod)
        raise PauseError(f"{name} cannot be paused: {error}") from error


def _is_frozen(freezer: processes.Freezer) -> bool:
    """Return whether all processes of a cgroup have been frozen."""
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
