"""A lab with the application on it, and the commands that reach it."""

from __future__ import annotations

import contextlib
import io
import json
import os
import signal
import subprocess
import threading
from collections.abc import Iterator, Sequence
from pathlib import Path

from rich.console import Console

from lab.cluster import daemons, lifecycle
from lab.cluster.state import Lab
from lab.host import network
from lab.host.names import Names
from lab.kubectl import ensure_kubectl
from lab.progress import Progress
from tests.fault.outcomes.prober import CommandError, Prober
from tests.fault.outcomes.verdict import Finding

# Labs share the machine's cores, and a daemon that waits for one must not pass for lost.
_SETTINGS = ("node_grace_period=20", "leader_lease=15")


class StoppedError(Exception):
    """The run was told to end."""


class World:
    def __init__(self, lab: Lab, stop: threading.Event) -> None:
        self.lab, self._stop = lab, stop
        self._kubectl = str(ensure_kubectl())

    def pause(self, seconds: float) -> None:
        if self._stop.wait(seconds):
            raise StoppedError

    def run(self, *command: str, stdin: str = "", timeout: float = 60, codes: Sequence[int] = (0,)) -> str:
        """The output of a command, which has the lab's kubeconfig and nothing else of it, as on a laptop."""
        self.pause(0)
        environment = {k: v for k, v in os.environ.items() if k != "KYBERN_DIR" and not k.lower().endswith("_proxy")}
        folders = [str(Path(program).parent) for program in (daemons.program("kybern"), self._kubectl)]
        environment["PATH"] = os.pathsep.join([*folders, os.environ["PATH"], "/usr/sbin"])
        environment |= {"KUBECONFIG": str(self.lab.kubeconfig), "KUBECACHEDIR": str(self.lab.folder / "kubectl-cache")}
        try:
            done = subprocess.run(
                command, input=stdin, env=environment, capture_output=True, text=True, check=False, timeout=timeout
            )
        except subprocess.TimeoutExpired as error:
            raise CommandError(f"{Path(command[0]).name} has not ended in {timeout:.0f} s") from error
        # Ctrl-C ends the command too, which is no outage.
        self.pause(0)
        if done.returncode not in codes:
            raise CommandError(" ".join(done.stderr.split())[-300:])
        return done.stdout

    def on(self, host: str, *command: str) -> str:
        return self.run(*network.enter(self.lab.names, host, *command))

    def kubectl(self, *words: str, stdin: str = "") -> str:
        return self.run(self._kubectl, *words, stdin=stdin, timeout=10)

    def findings(self) -> list[Finding]:
        """What `kybern status` says. If it says nothing that can be read, it names nothing."""
        try:
            report = json.loads(self.run("kybern", "status", "--output=json", codes=(0, 1)))
        except (CommandError, json.JSONDecodeError) as error:
            return [Finding(f"kybern status fails: {error}", ())]
        return [Finding.parse(finding) for finding in report["findings"]]

    def prober(self, host: str = "") -> Prober:
        return Prober(self.kubectl, {node: self.lab.address(node) for node in self.lab.file.nodes}, host)

    def restart(self, host: str) -> None:
        """Restart the host's agent or its store and master, and start whatever else has ended."""
        for daemon in ("node", "master", "store"):
            daemons.stop(self.lab, host, daemon, signal.SIGKILL, 10)
        lifecycle.start_host(self.lab, host)


@contextlib.contextmanager
def new_world(name: str, runtime: str, stop: threading.Event) -> Iterator[World]:
    """One master and two nodes, on which the application has been applied."""
    progress = Progress(Console(file=io.StringIO()))
    try:
        world = World(lifecycle.up(Names(name), 1, 2, progress, runtime=runtime, settings=_SETTINGS), stop)
        lifecycle.remove_balancer(world.lab)
        world.run("kubectl", "wait", "nodes", "--all", "--for=condition=Ready")
        world.run("kubectl", "apply", "--validate=false", f"--filename={Path(__file__).with_name('application.yaml')}")
        yield world
    finally:
        lifecycle.down(Names(name), progress)
