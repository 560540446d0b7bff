"""Starts and stops this host's daemons: through systemd if it runs, otherwise as background processes."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Protocol

from kybern.cli.cluster import Layout
from kybern.cli.errors import CliError
from kybern.cli.machine import RENEWAL, SYSTEMD
from kybern.cli.options import ETC

_PATIENCE = 60.0
# Seconds between SIGTERM and SIGKILL.
_STOPPING = 30.0


class Services(Protocol):
    """This host's daemons, by the names of their units: `kybern-store` and so on."""

    def start(self, names: Sequence[str]) -> None:
        """Enable and start the daemons; returns once each is serving or waiting for other hosts.

        Raises:
            CliError: when one does not start.
        """
        ...

    def stop(self, names: Sequence[str]) -> list[str]:
        """Stop and disable the daemons; returns those that were running."""
        ...


class Systemd:
    """The units installed by `kybern install`."""

    def start(self, names: Sequence[str]) -> None:
        """Enable and start the units, and the timer that renews certificates."""
        self._ask("enable", "--now", *names, f"{RENEWAL}.timer")

    def stop(self, names: Sequence[str]) -> list[str]:
        """Disable and stop the units and the timer."""
        ran = [name for name in names if self._active(name)]
        for name in (*names, f"{RENEWAL}.timer"):
            subprocess.run(["systemctl", "disable", "--now", name], capture_output=True, check=False)
            subprocess.run(["systemctl", "reset-failed", name], capture_output=True, check=False)
        return ran

    def _active(self, name: str) -> bool:
        command = ["systemctl", "is-active", "--quiet", name]
        return subprocess.run(command, check=False, capture_output=True).returncode == 0

    def _ask(self, *words: str) -> None:
        done = subprocess.run(["systemctl", *words], capture_output=True, text=True, check=False)
        if done.returncode != 0:
            said = " ".join(line for line in done.stderr.splitlines() if not line.startswith("Created symlink"))
            if "does not exist" in said or "not found" in said:
                raise CliError(f"the systemd units are not installed: {said}", "`kybern install` puts them there")
            failed = next((w for w in words if w.startswith("kybern-") and not self._active(w)), "kybern-master")
            raise CliError(f"systemctl {' '.join(words)}: {said}", f"`journalctl -u {failed}` says why")


class Processes:
    """Background processes that outlive this command. Only `kybern up` restarts them."""

    def __init__(self, layout: Layout) -> None:
        self._layout = layout

    def start(self, names: Sequence[str]) -> None:
        """Start the stopped daemons, one at a time."""
        for name in names:
            if self._pid(name) is None:
                self._begin(name)

    def stop(self, names: Sequence[str]) -> list[str]:
        """Send SIGTERM, and SIGKILL to those that take too long."""
        ran = []
        for name in names:
            pid = self._pid(name)
            if pid is None:
                continue
            ran.append(name)
            os.kill(pid, signal.SIGTERM)
            ended = partial(self._ended, name)
            if not _until(ended, _STOPPING):
                os.kill(pid, signal.SIGKILL)
                _until(ended, _STOPPING)
            self._file(name, "pid").unlink(missing_ok=True)
        return ran

    def log(self, name: str) -> Path:
        """Where a daemon's output is."""
        return self._file(name, "log")

    def _begin(self, name: str) -> None:
        ready = self._file(name, "ready")
        ready.parent.mkdir(parents=True, exist_ok=True)
        ready.unlink(missing_ok=True)
        with self.log(name).open("ab") as out:
            process = subprocess.Popen(
                self._command(name),
                stdin=subprocess.DEVNULL,
                stdout=out,
                stderr=out,
                start_new_session=True,
                env={**os.environ, "KYBERN_READY_FILE": str(ready), "GRPC_VERBOSITY": "ERROR"},
                cwd="/",
            )
        self._file(name, "pid").write_text(str(process.pid))
        _until(lambda: ready.exists() or process.poll() is not None, _PATIENCE)
        if process.poll() is not None:
            last = self.log(name).read_text(errors="replace").splitlines()[-1:]
            raise CliError(f"{name} does not start: {' '.join(last)}", f"see {self.log(name)}")

    def _command(self, name: str) -> list[str]:
        config = self._layout.folder / f"{name.removeprefix('kybern-')}.yaml"
        return [str(Path(sys.executable).parent / name), "--config", str(config)]

    def _pid(self, name: str) -> int | None:
        """The daemon's PID, unless it has exited or the PID has been reused."""
        try:
            pid = int(self._file(name, "pid").read_text())
            words = Path(f"/proc/{pid}/cmdline").read_text().split("\0")
            state = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
        except (OSError, ValueError):
            return None
        return pid if self._command(name)[-1] in words and state != "Z" else None

    def _ended(self, name: str) -> bool:
        return self._pid(name) is None

    def _file(self, name: str, ending: str) -> Path:
        return self._layout.data / "run" / f"{name}.{ending}"


def services_of(layout: Layout) -> Services:
    """The service manager for a layout. The systemd units work only with /etc/kybern."""
    return Systemd() if SYSTEMD.is_dir() and layout.folder == ETC else Processes(layout)


def _until(condition: Callable[[], bool], seconds: float) -> bool:
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.05)
    return True
