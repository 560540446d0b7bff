"""Tries this member's disk and reads its certificate, when somebody asks. An idle member would not notice a fault."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import math
import os
import tempfile
import threading
import time
from concurrent.futures import Future
from pathlib import Path

from kybern import pki, presence
from kybern.daemon import StartupError
from kybern.pb.etcd.maintenance_pb2 import HostState

# Seconds for which an answer waits for the disk, and after which the disk counts as hung.
_WAIT = 1.0
_HUNG_AFTER = 10.0
# Seconds between two trial writes to a disk that shows no sign of a fault.
_WRITE_INTERVAL = 30.0
_BLOCK = bytes(4096)


class HostCheck:
    """One thread at a time looks, since it may never return."""

    def __init__(self, data_dir: Path, certificate: Path) -> None:
        self._data_dir = data_dir
        self._certificate = certificate
        self._looking: Future[HostState] | None = None
        self._began = 0.0
        self._written_at = -math.inf
        self._had_files = False
        self._last = HostState(dataDir=str(data_dir))

    async def state(self) -> HostState:
        """The present state; the last known one while the disk is merely slow."""
        if self._looking is None or self._looking.done():
            self._looking, self._began = Future(), time.monotonic()
            # It cannot be cancelled then.
            self._looking.set_running_or_notify_cancel()
            threading.Thread(target=self._look, args=(self._looking,), name="host-check", daemon=True).start()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_WAIT):
                self._last = await asyncio.wrap_future(self._looking)
            return self._last
        if time.monotonic() - self._began > _HUNG_AFTER:
            self._last.diskErrno = errno.ETIMEDOUT
        return self._last

    def _look(self, result: Future[HostState]) -> None:
        state = HostState(dataDir=str(self._data_dir))
        # The member has said so in its log, and goes on with the certificate that it has.
        with contextlib.suppress(StartupError):
            certificate = pki.load_certificates(self._certificate)[0]
            state.certificateStart = certificate.not_valid_before_utc.timestamp()
            state.certificateEnd = certificate.not_valid_after_utc.timestamp()
        try:
            self._check_files()
            disk = os.statvfs(self._data_dir)
            state.diskBytes, state.diskFreeBytes = disk.f_blocks * disk.f_frsize, disk.f_bavail * disk.f_frsize
            suspect = not disk.f_bavail or disk.f_flag & os.ST_RDONLY
            if suspect or time.monotonic() - self._written_at > _WRITE_INTERVAL:
                self._write()
        except OSError as error:
            state.diskErrno = error.errno or errno.EIO
        result.set_result(state)

    def _check_files(self) -> None:
        """A member goes on writing to files that were deleted, or whose disk was detached, until it restarts."""
        has_files = presence.exists(self._data_dir / "identity.json")
        if self._had_files and not has_files:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT))
        self._had_files = has_files

    def _write(self) -> None:
        self._written_at = -math.inf
        with tempfile.TemporaryFile(dir=self._data_dir, buffering=0) as file:
            file.write(_BLOCK)
            os.fsync(file.fileno())
        self._written_at = time.monotonic()
