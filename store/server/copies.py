"""Snapshots streamed to clients, which may read slowly or stall.

An open snapshot keeps compacted records in memory, so it is aborted if it stalls or retains more than the state itself.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

from store.mvcc.dump import Dump
from store.mvcc.errors import StoreError
from store.mvcc.machine import StoreMachine
from store.mvcc.walks import StateReplaced
from store.server.core import Refused

# The stall timeout and the check interval, in seconds.
PATIENCE = 30.0
_INTERVAL = 1.0
# Limit on retained compacted changes, or the number of keys if that is higher.
_MOST_HELD = 200_000

_NOT_READ = StoreError(
    "ABORTED", f"kybern-store: the snapshot was not read for {PATIENCE:.0f} s and was aborted; request another one"
)
_TOO_SLOW = StoreError("ABORTED", "kybern-store: the snapshot is read too slowly for the write rate and was aborted")
_REPLACED = StoreError(
    "UNAVAILABLE", "kybern-store: this member took over the leader's state meanwhile; ask for another snapshot"
)


class ClientDump:
    """A dump that is monitored for stalls. Create it on the loop and `close` it afterwards."""

    def __init__(self, machine: StoreMachine) -> None:
        self._keys = machine.keys
        self._dump = Dump(machine)
        self._loop = asyncio.get_running_loop()
        self._taken = self._loop.time()
        self._error: StoreError | None = None
        self._timer = self._loop.call_later(_INTERVAL, self._look)

    def __iter__(self) -> Iterator[bytes]:
        return self

    def __next__(self) -> bytes:
        """The next chunk.

        Raises:
            Refused: when it was given up, or the state was replaced.
        """
        if self._error is not None:
            raise Refused(self._error)
        self._taken = self._loop.time()
        try:
            return next(self._dump)
        except StateReplaced:
            self._give_up(_REPLACED)
            raise Refused(_REPLACED) from None

    def close(self) -> None:
        """Release the dump."""
        self._timer.cancel()
        self._dump.close()

    def _look(self) -> None:
        if self._loop.time() - self._taken >= PATIENCE:
            self._give_up(_NOT_READ)
        elif self._keys.superfluous > max(_MOST_HELD, len(self._keys.live)):
            self._give_up(_TOO_SLOW)
        else:
            self._timer = self._loop.call_later(_INTERVAL, self._look)

    def _give_up(self, error: StoreError) -> None:
        self._error = error
        self.close()
