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
from pathlib import Path

from kybern import atomic_file
from kybern.backups.errors import BackupError
from kybern.pb.v1 import node_agent_pb2 as pb
from node.agent.prober.pauses import Pauses
from node.backup import processes
from node.backup.hooks import name_of, running_id
from node.runtime.interface import Runtime
from node.volumes.interface import run_in_thread

log = logging.getLogger(__name__)

_FREEZE_INTERVAL = 0.02
# Seconds that a runtime may take to notice that a container has ended.
_EXIT_DELAY = 1.0
# This script freezes a cgroup, and thaws it when the script's input is closed or the timeout expires.
_FREEZE_SCRIPT = 'trap "" INT TERM HUP; echo "$2" >"$1" || exit; timeout "$4" cat; echo "$3" >"$1"'


class Freezing:
    """Freezes this node's containers during a backup, and ensures that they are thawed again."""

    def __init__(self, folder: Path, runtime: Runtime, pauses: Pauses) -> None:
        self._folder = folder
        self._runtime = runtime
        self._pauses = pauses

    async def recover(self) -> None:
        """Thaw the containers that a previous run of the agent has left frozen."""
        for record in await run_in_thread(lambda: list(self._folder.glob("*.frozen"))):
            await _thaw(record)

    @contextlib.asynccontextmanager
    async def paused(self, hooks: Sequence[pb.BackupHook]) -> AsyncIterator[set[str]]:
        """Keep the hooks' running containers frozen for the duration of the block, and yield the set of their ids.

        A container that is thawed early, in order to be stopped, is removed from the set.

        Raises:
            BackupError: when a container cannot be frozen, or the block outlasts a hook's timeout.
        """
        frozen: set[str] = set()
        strictest = min(hooks, key=lambda hook: hook.timeout, default=None)
        try:
            async with asyncio.timeout(strictest and strictest.timeout) as limit, contextlib.AsyncExitStack() as stack:
                for hook in hooks:
                    await stack.enter_async_context(self._paused(hook, frozen))
                yield frozen
        except TimeoutError:
            if strictest is None or not limit.expired():
                raise
            raise BackupError(
                f"pod {strictest.container.pod} may be paused for {strictest.timeout:g} s, and reading its changes "
                "took longer; raise its annotation backup.kybern.io/timeout"
            ) from None

    @contextlib.asynccontextmanager
    async def _paused(self, hook: pb.BackupHook, frozen: set[str]) -> AsyncIterator[None]:
        """Keep one hook's container frozen during the block, unless the container is not running."""
        ref = hook.container
        async with contextlib.AsyncExitStack() as stack:
            if container_id := await running_id(self._runtime, ref.pod_uid, ref.container):
                try:
                    await stack.enter_async_context(self._frozen(hook, container_id, frozen))
                except BackupError as error:
                    await asyncio.sleep(_EXIT_DELAY)
                    # A container that has just exited cannot write either, so that is not an error.
                    if await running_id(self._runtime, ref.pod_uid, ref.container) == container_id:
                        raise BackupError(f"{name_of(ref.container, ref.pod)} cannot be paused: {error}") from error
            yield

    @contextlib.asynccontextmanager
    async def _frozen(self, hook: pb.BackupHook, container_id: str, frozen: set[str]) -> AsyncIterator[None]:
        """Freeze a container through a separate process, wait until it is frozen, and thaw it after the block."""
        freezer = next(iter((await run_in_thread(lambda: processes.of_container(container_id))).values()), None)
        if freezer is None:
            raise BackupError("its cgroup was not found")
        record = self._folder / f"{secrets.token_hex(8)}.frozen"
        await run_in_thread(lambda: atomic_file.write(record, f"{freezer.thaw} {freezer.control}".encode()))
        arguments = (str(freezer.control), freezer.freeze, freezer.thaw, f"{hook.timeout:g}")
        keeper = await asyncio.create_subprocess_exec(
            "sh", "-c", _FREEZE_SCRIPT, "sh", *arguments, stdin=asyncio.subprocess.PIPE, start_new_session=True
        )

        def thaw() -> None:
            """Thaw the container by closing the input of the process that keeps it frozen."""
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
