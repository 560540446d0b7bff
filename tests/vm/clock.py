"""One clock for several emulated machines, which runs slowly while any of them works.

While all machines are idle, it runs as the host's does. While some work, it advances by the least CPU time that
the host gives one of them, divided by SPEEDUP. So the machines seem at least that much faster than the emulation is,
however busy the host is, and they can keep users' time limits. QEMU reads the clock from a file, through clock.c.
"""

from __future__ import annotations

import contextlib
import mmap
import os
import struct
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

# The emulation runs Python about this many times slower than the host does.
SPEEDUP = 15
_TICK = 0.02
# After so many ticks, the machines' processes and threads are looked up again.
_TICKS_PER_LISTING = 50
# If this process stalls or ends, the clock stands after so many nanoseconds.
_MAX_STRETCH = 50_000_000
# A clock that stood still would give two events the same time.
_MIN_RATE = 0.001
# The layout of the file, as in clock.c. The stretches form a ring, so that none is rewritten while QEMU reads it.
_CURRENT, _STRETCH, _STRETCHES = struct.Struct("q"), struct.Struct("qqqd"), 64


class Clock:
    """It stands unless it is `running`, and a later process goes on from the same reading."""

    def __init__(self, folder: Path) -> None:
        self._file, self._library = folder / "clock", folder / "clock.so"
        if not self._file.exists():
            source = Path(__file__).with_suffix(".c")
            subprocess.run(["gcc", "-O2", "-shared", "-fPIC", "-o", self._library, source], check=True)
            first = _STRETCH.pack(0, 0, time.time_ns(), _MIN_RATE)
            self._file.write_bytes(_CURRENT.pack(0) + first * _STRETCHES)
        with self._file.open("r+b") as file:
            self._shared = mmap.mmap(file.fileno(), 0)

    def command(self) -> list[str]:
        """The beginning of a command line that runs QEMU on this clock."""
        return ["env", f"LD_PRELOAD={self._library}", f"MACHINE_CLOCK={self._file}"]

    def lend_to(self, library: Path) -> None:
        """Let the Python environment with this site-packages folder read this clock instead of the host's."""
        clock = f"runpy.run_path({__file__!r})['Clock'](pathlib.Path({str(self._file.parent)!r}))"
        (library / "clock.pth").write_text(f"import pathlib, runpy, time; time.time = time.monotonic = {clock}.now\n")

    def now(self) -> float:
        """The machines' time of day, in seconds since 1970. It falls behind the host's."""
        return self._reading() / 1e9

    def wait(self, seconds: float, until: Callable[[], object] = lambda: False) -> bool:
        """Wait for at most so many of the machines' seconds. Returns whether the condition holds."""
        deadline = self.now() + seconds
        while not (holds := until()) and self.now() < deadline:
            time.sleep(2 * _TICK)
        return bool(holds)

    @contextlib.contextmanager
    def running(self, machines: Callable[[], Sequence[Sequence[int]]]) -> Iterator[None]:
        """Let the clock run. `machines` returns the processes of each machine that is on."""
        done = threading.Event()
        thread = threading.Thread(target=self._follow, args=(machines, done))
        thread.start()
        try:
            yield
        finally:
            done.set()
            thread.join()

    def _follow(self, machines: Callable[[], Sequence[Sequence[int]]], done: threading.Event) -> None:
        while not done.is_set():
            with contextlib.ExitStack() as files:
                processors = [_Processor(processes, files) for processes in machines()]
                for _ in range(_TICKS_PER_LISTING):
                    before = time.monotonic_ns()
                    time.sleep(_TICK)
                    working = [processor for processor in processors if processor.works()]
                    step = min((processor.credit for processor in working), default=0.0)
                    for processor in working:
                        processor.credit -= step
                    self._set_rate(max(_MIN_RATE, step / (time.monotonic_ns() - before)) if working else 1.0)

    def _reading(self) -> int:
        current = self._shared[0]
        begin, end, reading, rate = _STRETCH.unpack_from(self._shared, _CURRENT.size + current * _STRETCH.size)
        host = time.monotonic_ns()
        # After a reboot of the host, its clock is before the stretch.
        return int(reading + int(((min(host, end) if host >= begin else end) - begin) * rate))

    def _set_rate(self, rate: float) -> None:
        now, following = time.monotonic_ns(), (self._shared[0] + 1) % _STRETCHES
        stretch = (now, now + _MAX_STRETCH, self._reading(), rate)
        _STRETCH.pack_into(self._shared, _CURRENT.size + following * _STRETCH.size, *stretch)
        self._shared[0] = following


class _Processor:
    """The threads of one machine. Their files stay open, because opening them at each tick costs a tenth of a core."""

    def __init__(self, processes: Sequence[int], files: contextlib.ExitStack) -> None:
        self._threads: list[tuple[int, int]] = []
        for folder in (folder for pid in processes for folder in Path(f"/proc/{pid}/task").glob("*")):
            with contextlib.suppress(OSError):
                state, times = (files.enter_context((folder / name).open("rb")) for name in ("stat", "schedstat"))
                self._threads.append((state.fileno(), times.fileno()))
        # The nanoseconds by which the clock may advance for the work that this machine has done.
        self.credit = 0.0
        self._used = 0
        self.works()

    def works(self) -> bool:
        """Whether a thread runs or waits for the host. This also updates the credit."""
        works, used = False, 0
        for state, times in self._threads:
            with contextlib.suppress(OSError):
                works = works or os.pread(state, 64, 0).rpartition(b") ")[2].startswith((b"R", b"D"))
                used += int(os.pread(times, 64, 0).split()[0])
        self.credit = self.credit + max(0, used - (self._used or used)) / SPEEDUP if works else 0.0
        self._used = used
        return works
