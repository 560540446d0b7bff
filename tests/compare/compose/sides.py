"""A lab in which n1 is Kybern's only node, and n2 a plain Docker host for Compose. Neither has a route out.

Both run their containers on Docker, so both are observed in the same way: through the engine.
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
import sys
import threading
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import docker

from lab.cluster import daemons, lifecycle
from lab.cluster.state import DOCKER, Lab
from lab.environment import environment
from lab.host import names, network, processes
from lab.host.commands import run
from lab.kubectl import ensure_kubectl
from lab.progress import Progress
from node.runtime.docker.config import CONTAINER, POD_NAMESPACE
from tests.lab.labs import PATIENT

_KYBERN_HOST = "n1"
_COMPOSE_HOST = "n2"
_COMMAND_TIMEOUT = 600


@dataclass
class Run:
    """One run of a container. Times are in seconds."""

    container: str
    started: float
    ended: float | None = None
    exit_code: int | None = None


class Side:
    """One of the two. `labels` are those that name a container's project and service."""

    def __init__(self, lab: Lab, host: str, commands: Mapping[str, Sequence[str]], labels: tuple[str, str]) -> None:
        self.lab = lab
        self.host = host
        self._commands = commands
        self._labels = labels
        endpoint = f"unix://{daemons.socket_path(lab, host, DOCKER)}"
        self._variables = {
            **os.environ,
            **environment(lab),
            "DOCKER_HOST": endpoint,
            "DOCKER_BUILDKIT": "0",
            "WORD": "word",
        }
        for target in ("plain", "declaring"):
            build = ["docker", "build", "--network=none", f"--target={target}", f"--tag=compare/{target}:1", "."]
            subprocess.run(build, cwd=Path(__file__).parent, env=self._variables, check=True, capture_output=True)
        self.engine: Any = docker.APIClient(endpoint, version="auto", timeout=_COMMAND_TIMEOUT)
        # By project and service.
        self.runs: dict[tuple[str, ...], list[Run]] = defaultdict(list)
        self._events = self.engine.events(decode=True, filters={"type": "container", "event": ["start", "die"]})
        threading.Thread(target=self._follow, daemon=True).start()

    def command(self, name: str, folder: Path) -> subprocess.CompletedProcess[str]:
        """Run `up`, `down` or `remove` in a project's folder."""
        return subprocess.run(
            self._commands[name],
            cwd=folder,
            env=self._variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=_COMMAND_TIMEOUT,
            check=False,
        )

    def close(self) -> None:
        self._events.close()
        self.engine.close()

    def _follow(self) -> None:
        for event in self._events:
            container, attributes = event["Actor"]["ID"], event["Actor"]["Attributes"]
            runs, now = self.runs[tuple(attributes.get(label, "") for label in self._labels)], event["timeNano"] / 1e9
            if event["Action"] == "start":
                runs.append(Run(container, now))
                continue
            for each in runs:
                if each.container == container and each.ended is None:
                    each.exit_code, each.ended = int(attributes["exitCode"]), now


@contextlib.contextmanager
def two_sides(compose: Path) -> Iterator[tuple[Side, Side]]:
    """Kybern and Compose. The lab is taken down afterwards."""
    lab_names, progress = names.check(f"cmp{os.getpid()}"), Progress()
    kybern = str(Path(sys.executable).with_name("kybern"))
    ours = {
        "up": [kybern, "apply", "--compose", ".", "--timeout", "120"],
        "down": [kybern, "delete", "--compose", "."],
        "remove": [kybern, "delete", "--compose", ".", "--volumes"],
    }
    theirs = {
        "up": [str(compose), "up", "--detach"],
        "down": [str(compose), "down"],
        "remove": [str(compose), "down", "--volumes", "--timeout", "0"],
    }
    with contextlib.ExitStack() as stack:
        stack.callback(lifecycle.down, lab_names, progress)
        settings = [word.removeprefix("--set=") for word in PATIENT if word != "--set"]
        lab = lifecycle.up(lab_names, 1, 2, progress, runtime=DOCKER, settings=settings)
        _make_docker_host(lab, _COMPOSE_HOST)
        first = Side(lab, _KYBERN_HOST, ours, (POD_NAMESPACE, CONTAINER))
        stack.callback(first.close)
        second = Side(lab, _COMPOSE_HOST, theirs, ("com.docker.compose.project", "com.docker.compose.service"))
        stack.callback(second.close)
        yield first, second


def _make_docker_host(lab: Lab, host: str) -> None:
    """Take a node out of the cluster, and let its engine manage the packet filter."""
    for daemon in ("node", DOCKER):
        daemons.stop(lab, host, daemon, signal.SIGTERM, 60)
    run(
        str(ensure_kubectl()),
        f"--kubeconfig={lab.kubeconfig}",
        f"--cache-dir={lab.folder}/cache",
        "delete",
        "node",
        host,
    )
    run(*network.enter(lab.names, host, sys.executable, "-m", "node.netstack_cleanup"))
    config = lab.run_folder / host / "dockerd.json"
    own = {
        "iptables": True,
        "ip-forward": True,
        "ip-masq": True,
        "default-address-pools": [{"base": "172.20.0.0/14", "size": 24}],
    }
    config.write_text(json.dumps(json.loads(config.read_text()) | own))
    command = ["dockerd", "--config-file", str(config)]
    lab.remember(host, DOCKER, processes.start(lab.names, command, lab.log(host, DOCKER), host=host))
    daemons.wait_ready(lab, host, DOCKER)
