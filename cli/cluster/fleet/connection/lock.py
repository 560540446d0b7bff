"""The lock that keeps two people from changing a cluster's machines at once.

A command locks a file on every master that it reaches, and its ssh connection holds that lock. So the lock works
without the API and through restarts of the daemons, and a command that is killed leaves no lock behind.

`session.connect` takes this lock for each `kybern cluster` command that changes machines, and holds it until the
command ends. The lock of a single machine in `shell.py` is another one, which lasts for one script.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import shlex
import socket
from collections.abc import AsyncIterator, Iterable
from datetime import UTC, datetime

from cli.cluster.fleet.connection.shell import BusyError, HostError, Shell, on_all, resource
from kybern.api.records.nodes.reboots import CLUSTER_LOCK_FILE

# Seconds to wait for the lock. A command that has just ended takes a moment to release its lock.
WAIT_TIMEOUT = 10


class Lock:
    """The file locks that one `kybern cluster` command holds on the masters. `holding` creates the instance."""

    def __init__(self, holder: str, interruption: asyncio.Timeout) -> None:
        self._holder = holder
        self._interruption = interruption
        self._tasks: list[asyncio.Task[None]] = []
        self._held = 0

    async def take(self, machines: Iterable[Shell]) -> None:
        """Acquire the lock on these machines, in addition to the locks that are already held.

        Raises:
            BusyError: when another command holds a machine's lock.
            HostError: when a machine does not answer.
        """
        ordered = sorted(machines, key=lambda shell: shell.name)
        # The first machine is locked alone. Otherwise two commands that start together could each get some of the
        # locks, and both fail.
        for group in (ordered[:1], ordered[1:]):
            await on_all(map(self._take_one, group))

    async def release(self) -> None:
        """Release the locks on all machines."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _take_one(self, shell: Shell) -> None:
        """Start the task that holds one machine's lock, and wait until it has the lock or has failed."""
        locked = asyncio.get_running_loop().create_future()
        self._tasks.append(task := asyncio.create_task(self._hold(shell, locked)))
        await asyncio.wait([task, locked], return_when=asyncio.FIRST_COMPLETED)
        if not locked.done():
            await task

    async def _hold(self, shell: Shell, locked: asyncio.Future[None]) -> None:
        """Acquire one machine's lock, resolve `locked`, and hold the lock until cancelled or disconnected."""
        script = f"LOCK={shlex.quote(CLUSTER_LOCK_FILE)} WAIT={WAIT_TIMEOUT}\n{resource('connection/lock.sh').decode()}"
        holder = ""
        try:
            async for line in shell.lines(script, {"holder": self._holder.encode()}):
                if line == "locked":
                    self._held += 1
                    locked.set_result(None)
                holder = line.removeprefix("taken ")
        except HostError:
            if not locked.done():
                raise
        if locked.done():
            # The connection that held this lock has ended. The work is cancelled only when the last lock is lost,
            # because another command would have to lock every master that answers.
            self._held -= 1
            if not self._held:
                self._interruption.reschedule(0)
        # If this command is the holder, the machine is only listed twice in the cluster file.
        elif holder != self._holder:
            raise BusyError(
                f"{shell.name}: the cluster is locked, so nothing was changed: {holder}",
                "run this again when that command has ended",
            )


@contextlib.asynccontextmanager
async def holding(action: str) -> AsyncIterator[Lock]:
    """Yield a `Lock` with which to lock masters, and release all of its locks after the block.

    A command that finds the cluster locked shows the `action`, such as "upgrading".

    Raises:
        HostError: when the connections to all locked machines break. The work is cancelled then.
    """
    user = f"{os.environ.get('USER') or f'user {os.getuid()}'} on {socket.gethostname()} (process {os.getpid()})"
    interruption = asyncio.timeout(None)
    lock = Lock(f"{user} has been {action} since {datetime.now(UTC):%Y-%m-%d %H:%M:%S} UTC", interruption)
    try:
        async with interruption:
            yield lock
    except TimeoutError:
        if not interruption.expired():
            raise
        raise HostError("the connections to the masters broke, and the cluster's lock was lost with them") from None
    finally:
        await lock.release()
