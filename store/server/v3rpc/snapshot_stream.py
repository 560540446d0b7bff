"""Snapshots streamed to clients, which may read slowly or stall.

An open snapshot keeps compacted records in memory, so it is aborted if it stalls or retains more than the state itself.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

from store.mvcc.dump import Dump
from store.mvcc.errors import StoreError
from store.mvcc.scans import StateReplacedError
from store.mvcc.state_machine import StoreMachine
from store.server.core import RequestError

# The stall timeout and the check interval, in seconds.
STALL_TIMEOUT = 30.0
_INTERVAL = 1.0
# Limit on retained compacted changes, or the number of keys if that is higher.
_MAX_RETAINED = 200_000

_NOT_READ = StoreError(
    "ABORTED", f"kybern-store: the snapshot was not read for {STALL_TIMEOUT:.0f} s and was aborted; request another one"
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
        self._timer = self._loop.call_later(_INTERVAL, self._check_progress)

    def __iter__(self) -> Iterator[bytes]:
        return self

    def __next__(self) -> bytes:
        """The next chunk.

        Raises:
            RequestError: when it was given up, or the state was replaced.
        """
        if self._error is not None:
            raise RequestError(self._error)
        self._taken = self._loop.time()
        try:
            return next(self._dump)
        except StateReplacedError:
            self._abort(_REPLACED)
            raise RequestError(_REPLACED) from None

    def close(self) -> None:
        """Release the dump."""
        self._timer.cancel()
        self._dump.close()

    def _check_progress(self) -> None:
        if self._loop.time() - self._taken >= STALL_TIMEOUT:
            self._abort(_NOT_READ)
        elif self._keys.unfreed > max(_MAX_RETAINED, len(self._keys.live)):
            self._abort(_TOO_SLOW)
        else:
            self._timer = self._loop.call_later(_INTERVAL, self._check_progress)

    def _abort(self, error: StoreError) -> None:
        self._error = error
        self.close()
