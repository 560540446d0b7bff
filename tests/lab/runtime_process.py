"""Starts, signals and removes a container runtime that a test has to itself."""

from __future__ import annotations

import abc
import contextlib
import os
import shutil
import signal
import subprocess
from pathlib import Path

from tests.lab.network.hosts import retry

CGROUPS = Path("/sys/fs/cgroup")
# A loaded machine takes its time; the figure bounds a failure, it is no expectation.
TIMEOUT = 60.0
# Docker's own choice on such a machine, and what Kubernetes asks of containerd there.
SYSTEMD_DRIVER = Path("/run/systemd/system").is_dir() and (CGROUPS / "cgroup.controllers").exists()


def cgroup_parent(name: str) -> str:
    """The parent of a test runtime's control groups, in the form that this machine's driver takes."""
    return f"{name}.slice" if SYSTEMD_DRIVER else f"/{name}"


class RuntimeProcess(abc.ABC):
    """A container runtime in a folder, optionally in a network namespace (a path such as /run/netns/n1)."""

    def __init__(self, folder: Path, cgroup: str, socket: str, namespace: str) -> None:
        self.folder = folder
        self.cgroup_parent = cgroup_parent(cgroup)
        self.socket = folder / socket
        self.endpoint = f"unix://{self.socket}"
        self._namespace = namespace
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Start it (again), and wait until it answers."""
        # nsenter replaces itself, so the process is the runtime in both cases.
        enter = ["nsenter", f"--net={self._namespace}"] if self._namespace else []
        command = [*enter, *self._configure()]
        with (self.folder / "log").open("ab") as log:
            self._process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        retry(self._is_up, TIMEOUT)

    def signal(self, number: signal.Signals) -> None:
        """Send it a signal; its children and the containers get none."""
        assert self._process is not None, "the runtime is not running"
        os.kill(self._process.pid, number)

    def kill(self) -> None:
        """End it without a warning. Containers go on."""
        self.signal(signal.SIGKILL)
        self._wait()

    def close(self) -> None:
        """Remove all that it made. Containers first: their shims outlive it."""
        if self._process is None:
            with contextlib.suppress(AssertionError, OSError, RuntimeError):
                self.start()
        with contextlib.suppress(OSError, AssertionError, subprocess.TimeoutExpired):
            self.signal(signal.SIGCONT)
            self._remove_containers()
        if self._process is not None and self._process.poll() is None:
            self.signal(signal.SIGTERM)
            self._wait()
        remove_mounts(self.folder)
        shutil.rmtree(self.folder, ignore_errors=True)
        # The kernel takes a moment to see that a group's last process has ended.
        retry(lambda: remove_cgroups(self.cgroup_parent), TIMEOUT)

    @abc.abstractmethod
    def _configure(self) -> list[str]:
        """Write its configuration, and return the command that starts it."""

    @abc.abstractmethod
    def _answers(self) -> bool:
        """Whether it serves. An OSError means that it does not yet."""

    @abc.abstractmethod
    def _remove_containers(self) -> None: ...

    def _is_up(self) -> bool:
        assert self._process is not None
        if self._process.poll() is not None:
            self._process = None
            raise RuntimeError((self.folder / "log").read_text()[-2000:])
        return self._answers()

    def _wait(self) -> None:
        assert self._process is not None
        try:
            self._process.wait(TIMEOUT)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        self._process = None


def remove_mounts(folder: Path) -> None:
    """Unmount all below a folder."""
    for line in reversed(Path("/proc/mounts").read_text().splitlines()):
        mounted = line.split()[1]
        if mounted.startswith(f"{folder}/"):
            subprocess.run(["umount", "-l", mounted], check=False)


def remove_cgroups(parent: str) -> None:
    """Remove a control group of every hierarchy, with those below it."""
    if SYSTEMD_DRIVER:
        subprocess.run(["systemctl", "stop", parent], check=True)
        return
    for group in [*CGROUPS.glob(f"*{parent}"), CGROUPS / parent.lstrip("/")]:
        for folder in sorted(group.rglob("*"), key=lambda path: len(path.parts), reverse=True):
            if folder.is_dir():
                folder.rmdir()
        if group.is_dir():
            group.rmdir()
