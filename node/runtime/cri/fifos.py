"""Reads and writes the FIFOs through which containerd's shim passes on a process's streams."""

from __future__ import annotations

import asyncio
import errno
import os
from collections.abc import AsyncIterator
from pathlib import Path

from node.runtime.interface import Output

_CHUNK_SIZE = 64 * 1024


class InputFifo:
    """A writing end of a process's standard input. The input ends when all such ends are closed."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor: int | None = descriptor
        self._has_room = asyncio.Event()

    @classmethod
    def open(cls, path: Path) -> InputFifo | None:
        """None if there is no such FIFO, or the shim does not read it. Raises OSError."""
        if not path.is_fifo():
            return None
        try:
            return cls(os.open(path, os.O_WRONLY | os.O_NONBLOCK | os.O_CLOEXEC))
        except OSError as error:
            if error.errno == errno.ENXIO:
                return None
            raise

    async def write(self, data: bytes) -> None:
        """Wait until the FIFO has taken all. Input is dropped once the process has closed its end, or has exited."""
        rest = memoryview(data)
        while rest and self._descriptor is not None:
            try:
                rest = rest[os.write(self._descriptor, rest) :]
            except BlockingIOError:
                await self._wait_for_room(self._descriptor)
            except BrokenPipeError:
                self.close()

    async def _wait_for_room(self, descriptor: int) -> None:
        loop = asyncio.get_running_loop()
        self._has_room.clear()
        loop.add_writer(descriptor, self._has_room.set)
        try:
            await self._has_room.wait()
        finally:
            # After `close`, the number may belong to another file.
            if self._descriptor is not None:
                loop.remove_writer(descriptor)

    def close(self) -> None:
        """The shim still passes on what the FIFO holds."""
        if self._descriptor is not None:
            asyncio.get_running_loop().remove_writer(self._descriptor)
            os.close(self._descriptor)
            self._descriptor = None
            self._has_room.set()


class OutputFifos:
    """The reading ends of a process's standard output and standard error."""

    def __init__(self) -> None:
        # By descriptor, whether it is standard error.
        self._fifos: dict[int, bool] = {}
        self._has_data = asyncio.Event()
        self._is_waiting = False

    def open(self, stdout: Path, stderr: Path) -> None:
        """Raises OSError."""
        for path, is_stderr in ((stdout, False), (stderr, True)):
            self._fifos[os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)] = is_stderr

    def is_behind(self) -> bool:
        """Whether output may be waiting for the reader."""
        return bool(self._fifos) and not self._is_waiting

    async def read(self) -> AsyncIterator[Output]:
        """The output, until the shim has closed both FIFOs. It must have opened them by now."""
        while self._fifos:
            is_empty = True
            for descriptor, is_stderr in list(self._fifos.items()):
                if descriptor in self._fifos and (data := self._take(descriptor)):
                    is_empty = False
                    yield Output(data, is_stderr)
            # A command that writes without a pause must not keep the event loop to itself.
            await (self._wait_for_data() if is_empty else asyncio.sleep(0))

    def _take(self, descriptor: int) -> bytes:
        try:
            data = os.read(descriptor, _CHUNK_SIZE)
        except BlockingIOError:
            return b""
        if not data:
            self._close(descriptor)
        return data

    async def _wait_for_data(self) -> None:
        if not self._fifos:
            return
        loop = asyncio.get_running_loop()
        self._has_data.clear()
        for descriptor in self._fifos:
            loop.add_reader(descriptor, self._has_data.set)
        self._is_waiting = True
        try:
            await self._has_data.wait()
        finally:
            self._is_waiting = False
            for descriptor in self._fifos:
                loop.remove_reader(descriptor)

    def close(self) -> None:
        """Let go of the FIFOs. That ends `read`."""
        for descriptor in list(self._fifos):
            self._close(descriptor)
        self._has_data.set()

    def _close(self, descriptor: int) -> None:
        del self._fifos[descriptor]
        asyncio.get_running_loop().remove_reader(descriptor)
        os.close(descriptor)
