"""The places where a project runs: a Docker host with Compose, and a new cluster. Each is a lab, with no route out."""

from __future__ import annotations

import contextlib
import json
import os
import shlex
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import TextIO
from unittest import mock

from kybern.host.restic import ensure_restic
from lab.cluster import daemons, docker, faults, lifecycle
from lab.cluster.state import DOCKER, Lab, LabFile
from lab.environment import environment
from lab.host import names
from lab.kubectl import ensure_kubectl
from lab.progress import Progress
from tests.applications.images import Image

_HOST = "n1"
_COMMAND_TIMEOUT = 400
# A lab's engines leave the network to Kybern.
_OWN_NETWORK = json.dumps({"iptables": True, "ip-forward": True, "ip-masq": True, "live-restore": False})


class CommandError(Exception):
    """A command has failed, or has not ended."""


@dataclass(frozen=True)
class Terminal:
    """The user's shell in the project's folder. All commands and their output go to `transcript`."""

    folder: Path
    variables: dict[str, str]
    transcript: TextIO

    def __call__(self, *words: str | Path, stdin: bytes = b"", check: bool = True, with_errors: bool = False) -> str:
        """A command's output. Raises CommandError if it fails and `check` is on."""
        line = shlex.join([Path(words[0]).name, *map(str, words[1:])])
        print(f"{time.strftime('%X')} $ {line}", file=self.transcript, flush=True)
        limited = ["timeout", "--foreground", "--verbose", "--kill-after=10", str(_COMMAND_TIMEOUT), *words]
        variables = os.environ | self.variables
        done = subprocess.run(limited, cwd=self.folder, env=variables, input=stdin, capture_output=True, check=False)
        output, errors = done.stdout.decode(errors="replace"), done.stderr.decode(errors="replace")
        print(output + errors, file=self.transcript, flush=True)
        if done.returncode and check:
            raise CommandError(f"`{line}` exited with {done.returncode}: {(errors or output).strip()[-1500:]}")
        return output + errors if with_errors else output


@dataclass(frozen=True)
class Site(ABC):
    """A place where the project can run. `program` is its Compose command."""

    lab: Lab
    terminal: Terminal
    program: tuple[str | Path, ...]

    @property
    def address(self) -> str:
        """Where its published ports answer."""
        return self.lab.address(_HOST)

    def compose(self, *words: str, check: bool = True) -> str:
        return self.terminal(*self.program, *words, check=check)

    def preview(self) -> str:
        """What a dry run of `up` prints."""
        return self.terminal(*self.program, "up", "--detach", "--dry-run", check=False, with_errors=True)

    def describe(self) -> None:
        """Write the project's state and logs into the transcript."""
        self.compose("ps", "--all", check=False)
        self.compose("logs", "--tail=60", check=False)

    @abstractmethod
    def load(self, image: Image, tag: str) -> None:
        """Make an image available."""

    @abstractmethod
    def back_up(self) -> str:
        """Back up all data of the running project. Returns what was printed."""

    @abstractmethod
    def restore(self) -> None:
        """Run the project on the data of the last backup."""

    @abstractmethod
    def reboot(self) -> None:
        """Kill every process of every host, and start the hosts again."""

    @abstractmethod
    def move_out(self, home: DockerHost) -> str:
        """Stop the project, and leave its data where `up` finds it at home. Returns what was printed."""


class DockerHost(Site):
    """Docker Compose. It has no backups, so these are copies of the paused project's writable folders."""

    def load(self, image: Image, tag: str) -> None:
        self.terminal("docker", "load", stdin=image.archive(tag))

    def back_up(self) -> str:
        folders = self._data_folders()
        self.compose("pause")
        self.terminal("tar", "--create", "--absolute-names", "--numeric-owner", "--file=../backup.tar", *folders)
        return self.compose("unpause")

    def restore(self) -> None:
        self.compose("stop")
        self.terminal("find", *self._data_folders(), "-mindepth", "1", "-delete")
        self.terminal("tar", "--extract", "--absolute-names", "--file=../backup.tar")
        self.compose("start")

    def move_out(self, home: DockerHost) -> str:
        return self.compose("stop")

    def reboot(self) -> None:
        faults.power_off(self.lab, _HOST)
        faults.heal(self.lab, _HOST)
        _start_docker(self.lab)

    def _data_folders(self) -> list[Path]:
        template = "--format={{range .Mounts}}{{if .RW}}{{println .Source}}{{end}}{{end}}"
        sources = self.terminal("docker", "inspect", template, *self.compose("ps", "--all", "--quiet").split())
        paths = {Path(source) for source in sources.splitlines()}
        # A restore empties them, so none may lie outside of the lab.
        return sorted(path for path in paths if path.is_relative_to(self.lab.folder) and path.is_dir())


class Cluster(Site):
    """Kybern, with the commands of its manual."""

    def kybern(self, *words: str, stdin: bytes = b"", check: bool = True) -> str:
        return self.terminal(self.program[0], *words, stdin=stdin, check=check)

    def kubectl(self, *words: str, check: bool = True) -> str:
        cache = f"--cache-dir={self.lab.folder}/cache"
        return self.terminal(ensure_kubectl(), *words, self._namespace, cache, check=check)

    def load(self, image: Image, tag: str) -> None:
        self.kybern("image", "push", "--archive=-", stdin=image.archive(tag))

    def back_up(self) -> str:
        words = ("backup", "volume", "run", self._namespace, *self._claims())
        return self.terminal(self.program[0], *words, with_errors=True)

    def restore(self) -> None:
        self.kybern("backup", "volume", "restore", "--overwrite", self._namespace, *self._claims())

    def move_out(self, home: DockerHost) -> str:
        # The containers from before the move would keep their old anonymous volumes.
        home.compose("down")
        return self.terminal(*self.program, "move-out", "--set-aside", with_errors=True)

    def reboot(self) -> None:
        for host in self.lab.hosts:
            faults.power_off(self.lab, host)
        for host in self.lab.hosts:
            faults.power_on(self.lab, host)
        for master in self.lab.file.masters:
            daemons.wait_ready(self.lab, master, "master")

    def describe(self) -> None:
        super().describe()
        self.kybern("status", check=False)
        self.kubectl("get", "pods,services,events", "--output=wide", check=False)

    @property
    def _namespace(self) -> str:
        return f"--namespace={self.terminal.folder.name}"

    def _claims(self) -> list[str]:
        return self.kubectl("get", "pvc", "--output=jsonpath={.items[*].metadata.name}").split()


def _start_docker(lab: Lab) -> None:
    with mock.patch.dict(os.environ, {docker.SETTINGS_VARIABLE: _OWN_NETWORK}):
        lifecycle.start_runtime(lab, _HOST)


@contextlib.contextmanager
def docker_host(project: str, compose: Path, transcript: TextIO) -> Iterator[DockerHost]:
    """A Docker host, with an empty folder for the project."""
    lab_names = names.check(f"apd{os.getpid()}")
    try:
        lab = lifecycle.create_hosts(lab_names, LabFile(lab_names.lab, "", [], [_HOST], runtime=DOCKER))
        lab.save()
        _start_docker(lab)
        (folder := lab.folder / project).mkdir()
        variables = {"DOCKER_HOST": f"unix://{daemons.socket_path(lab, _HOST, DOCKER)}"}
        yield DockerHost(lab, Terminal(folder, variables, transcript), (compose,))
    finally:
        lifecycle.down(lab_names, Progress())


@contextlib.contextmanager
def cluster(home: DockerHost, runtime: str, nodes: int = 1) -> Iterator[Cluster]:
    """One master and its nodes, for the user of `home`. The only setting is a destination for backups."""
    ensure_restic()
    lab_names = names.check(f"apk{os.getpid()}")
    (backups := home.lab.folder / "backups").mkdir()
    try:
        settings = [f"volume_backup.destination={backups}"]
        lab = lifecycle.up(lab_names, 1, nodes, Progress(), runtime=runtime, settings=settings)
        terminal = Terminal(home.terminal.folder, home.terminal.variables | environment(lab), home.terminal.transcript)
        yield Cluster(lab, terminal, (daemons.program("kybern"), "compose"))
    finally:
        lifecycle.down(lab_names, Progress())
