"""Starts and stops this host's daemons: through systemd if it runs, otherwise as background processes.

`kybern up`, `init`, `join`, `reset` and other commands get the right implementation from `service_manager`. The daemons
are `kybern-store`, `kybern-master` and `kybern-node`. A `Layout` names their configuration and data folders.
"""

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

from cli.cluster.host.paths import CONFIG_DIR
from kybern.bootstrap.cluster_file import Layout
from kybern.command import CommandError, run
from kybern.errors import UserError
from kybern.host.installer import RENEWAL_UNIT, SYSTEMD_RUN_DIR

_START_TIMEOUT = 60.0
# Seconds between SIGTERM and SIGKILL.
_STOP_TIMEOUT = 30.0
# The exit codes of `systemctl is-active` for a unit that is stopped, and for one that does not exist.
_NOT_ACTIVE = (3, 4)


class ServiceManager(Protocol):
    """Starts and stops this host's daemons, which are named as their units are, such as `kybern-store`."""

    def start(self, names: Sequence[str]) -> None:
        """Enable and start the daemons; returns once each is serving or waiting for other hosts.

        Raises:
            UserError: when one does not start.
        """
        ...

    def stop(self, names: Sequence[str]) -> list[str]:
        """Stop and disable the daemons; returns those that were running.

        Raises:
            UserError: when one keeps running, or would start at the next boot.
        """
        ...


class Systemd:
    """Runs the daemons as the systemd units that `kybern install` has installed."""

    def start(self, names: Sequence[str]) -> None:
        """Enable and start the units, which also start the timer that renews certificates."""
        self._systemctl("enable", "--now", *names)

    def stop(self, names: Sequence[str]) -> list[str]:
        """Disable and stop the units and the certificate renewal. Return the names of the units that were running."""
        running = [name for name in names if self._is_active(name)]
        for name in (*names, f"{RENEWAL_UNIT}.timer", f"{RENEWAL_UNIT}.service"):
            result = run(["systemctl", "disable", "--now", name], timeout=None, check=False)
            # `systemctl disable` also fails for a unit that is not installed, which is harmless.
            if result.returncode != 0 and (self._is_active(name) or self._is_enabled(name)):
                reason = " ".join(result.stderr.split())
                raise UserError(f"cannot stop and disable {name}: {reason}", f"`systemctl status {name}` says more")
            run(["systemctl", "reset-failed", name], timeout=None, check=False)
        return running

    def restart(self, names: Sequence[str]) -> None:
        """Restart the units; returns once each is serving or waiting for other hosts."""
        self._systemctl("restart", *names)

    def _is_active(self, name: str) -> bool:
        command = ["systemctl", "is-active", "--quiet", name]
        try:
            return run(command, timeout=None, accept=_NOT_ACTIVE).returncode == 0
        except CommandError as error:
            raise UserError(f"systemd does not say whether {name} runs: {error}") from error

    def _is_enabled(self, name: str) -> bool:
        result = run(["systemctl", "is-enabled", name], timeout=None, check=False)
        return result.returncode == 0 and result.stdout.startswith("enabled")

    def _systemctl(self, *arguments: str) -> None:
        result = run(["systemctl", *arguments], timeout=None, check=False)
        if result.returncode != 0:
            stderr = " ".join(line for line in result.stderr.splitlines() if not line.startswith("Created symlink"))
            units = [word for word in arguments if word.startswith("kybern-")]
            states = run(["systemctl", "show", "--property=LoadState", "--value", *units], timeout=None, check=False)
            if "not-found" in states.stdout.split():
                raise UserError(f"the systemd units are not installed: {stderr}", "`kybern install` puts them there")
            failed = next((unit for unit in units if not self._is_active(unit)), "kybern-master")
            raise UserError(f"systemctl {' '.join(arguments)}: {stderr}", f"`journalctl -u {failed}` says why")


class Processes:
    """Runs the daemons as background processes that outlive this command. Only `kybern up` restarts them."""

    def __init__(self, layout: Layout) -> None:
        self._layout = layout

    def start(self, names: Sequence[str]) -> None:
        """Start the stopped daemons, one at a time."""
        for name in names:
            if self._pid(name) is None:
                self._spawn(name)

    def stop(self, names: Sequence[str]) -> list[str]:
        """Send SIGTERM to the daemons, and SIGKILL to those that take too long. Return those that were running."""
        running = []
        for name in names:
            pid = self._pid(name)
            if pid is None:
                continue
            running.append(name)
            os.kill(pid, signal.SIGTERM)
            ended = partial(self._has_exited, name)
            if not _wait_until(ended, _STOP_TIMEOUT):
                os.kill(pid, signal.SIGKILL)
                if not _wait_until(ended, _STOP_TIMEOUT):
                    raise UserError(f"{name} (process {pid}) does not end", "a disk or a network share may hang")
            self._file(name, "pid").unlink(missing_ok=True)
        return running

    def log(self, name: str) -> Path:
        """Return the path of a daemon's log file."""
        return self._file(name, "log")

    def _spawn(self, name: str) -> None:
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
        _wait_until(lambda: ready.exists() or process.poll() is not None, _START_TIMEOUT)
        if process.poll() is not None:
            last = self.log(name).read_text(errors="replace").splitlines()[-1:]
            raise UserError(f"{name} does not start: {' '.join(last)}", f"see {self.log(name)}")

    def _command(self, name: str) -> list[str]:
        config = self._layout.folder / f"{name.removeprefix('kybern-')}.yaml"
        return [str(Path(sys.executable).parent / name), "--config", str(config)]

    def _pid(self, name: str) -> int | None:
        """Return the daemon's PID, or None if it has exited or the PID has been reused."""
        try:
            pid = int(self._file(name, "pid").read_text())
            arguments = Path(f"/proc/{pid}/cmdline").read_text().split("\0")
            state = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
        except (OSError, ValueError):
            return None
        return pid if self._command(name)[-1] in arguments and state != "Z" else None

    def _has_exited(self, name: str) -> bool:
        return self._pid(name) is None

    def _file(self, name: str, ending: str) -> Path:
        return self._layout.data / "run" / f"{name}.{ending}"


def uses_units(layout: Layout) -> bool:
    """Return whether systemd runs a layout's daemons. The units work only with /etc/kybern."""
    return SYSTEMD_RUN_DIR.is_dir() and layout.folder == CONFIG_DIR


def service_manager(layout: Layout) -> ServiceManager:
    """Return the service manager that runs a layout's daemons: systemd, or else plain processes."""
    return Systemd() if uses_units(layout) else Processes(layout)


def start_command(names: Sequence[str]) -> str:
    """Return the command line with which a user does what `Systemd.start` does."""
    return f"systemctl enable --now {' '.join(names)}"


def _wait_until(condition: Callable[[], bool], seconds: float) -> bool:
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.05)
    return True
