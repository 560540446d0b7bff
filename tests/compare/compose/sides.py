"""A lab in which n1 is Kybern's only node, and n2 a plain Docker host for Compose. Neither has a route out.

n1 has a Docker engine even if its pods run on containerd. It stands for the one on the user's computer.
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
import ssl
import subprocess
import sys
from abc import ABC, abstractmethod
from collections.abc import Iterator, Set
from multiprocessing.pool import Pool
from pathlib import Path
from typing import Any

import docker
import msgspec
import urllib3

from cli.compose.cluster.objects import RESOURCES, WORKLOADS
from cli.compose.cluster.rollout import has_failed, pending
from kybern.api.types import Pod
from kybern.client.objects import path
from kybern.document import Document
from kybern.host import example_images
from lab.cluster import daemons, lifecycle
from lab.cluster.state import DOCKER, Lab
from lab.environment import environment
from lab.host import names, network, processes
from lab.host.commands import run
from lab.kubectl import ensure_kubectl
from lab.progress import Progress
from node.runtime.docker.config import CONTAINER, POD_NAMESPACE
from tests.compare.compose import forked
from tests.compare.compose.runtimes import ContainerdObserver, DockerObserver, Observer, Run
from tests.lab.labs import PATIENT

_KYBERN_HOST = "n1"
_COMPOSE_HOST = "n2"
_COMMAND_TIMEOUT = 600
_IMAGES = {target: f"compare/{target}:1" for target in ("plain", "declaring")}
_COMMANDS = {
    # Kybern builds each time.
    "up": ("up", "--detach", "--build"),
    "down": ("down",),
    "remove": ("down", "--volumes", "--timeout", "0"),
}


class Side(ABC):
    """One of the two. `labels` are those that name a container's project and service."""

    def __init__(self, lab: Lab, host: str, labels: tuple[str, str], runtime: str = DOCKER) -> None:
        self.lab = lab
        self.host = host
        self._labels = labels
        endpoint = f"unix://{daemons.socket_path(lab, host, DOCKER)}"
        self._variables = {
            **os.environ,
            **environment(lab),
            "DOCKER_HOST": endpoint,
            "DOCKER_BUILDKIT": "0",
            "WORD": "word",
        }
        for target, image in _IMAGES.items():
            build = ["docker", "build", "--network=none", f"--target={target}", f"--tag={image}", "."]
            subprocess.run(build, cwd=Path(__file__).parent, env=self._variables, check=True, capture_output=True)
        self.engine: Any = docker.APIClient(endpoint, version="auto", timeout=_COMMAND_TIMEOUT)
        # Otherwise each request searches the environment for a proxy.
        self.engine.trust_env = False
        self.observer: Observer
        if runtime == DOCKER:
            self.observer = DockerObserver(self.engine, labels)
        else:
            socket, process = daemons.socket_path(lab, host, runtime), lab.process(host, runtime)
            assert process is not None
            for image in _IMAGES.values():
                load = ["ctr", f"--address={socket}", "--namespace=k8s.io", "images", "import", "-"]
                subprocess.run(load, input=b"".join(self.engine.get_image(image)), check=True, capture_output=True)
            self.observer = ContainerdObserver(socket, Path(f"/proc/{process.pid}/root"))
        self.runs = self.observer.runs

    def inside(self, run: Run, *command: str, **variables: str) -> bytes:
        """What a command prints in a container. An exec would cost several times as much."""
        if not (pid := self.observer.pid(run)):
            return b""
        enter = ["nsenter", f"--target={pid}", "--mount", "--net", "--pid", "--uts", *command]
        return subprocess.run(enter, env={"PATH": os.defpath, **variables}, capture_output=True, check=False).stdout

    @abstractmethod
    def verb(self, folder: Path, *words: str) -> tuple[int, str, str]:
        """Run `compose` with these words in a project's folder. Returns the exit code, the output and the errors."""

    def command(self, name: str, folder: Path, *options: str) -> tuple[int, str]:
        """Run `up`, `down` or `remove` in a project's folder. Returns the exit code, and all that it has printed."""
        code, output, errors = self.verb(folder, *_COMMANDS[name], *options)
        return code, output + errors

    @abstractmethod
    def is_at_rest(self, project: str, running: Set[str], ignored: Set[str]) -> bool:
        """Whether the side knows that these containers run, and will start and stop none but of `ignored` services."""

    def folder_of(self, project: str) -> Path:
        """Where this side has a project's files."""
        return self.lab.folder / "projects" / self.host / project

    def close(self) -> None:
        self.observer.close()
        self.engine.close()


class ComposeSide(Side):
    """Docker Compose, which is the reference."""

    def __init__(self, lab: Lab, program: Path) -> None:
        super().__init__(lab, _COMPOSE_HOST, ("com.docker.compose.project", "com.docker.compose.service"))
        self._program = program

    def verb(self, folder: Path, *words: str) -> tuple[int, str, str]:
        done = subprocess.run(
            [self._program, *words],
            cwd=folder,
            env=self._variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=_COMMAND_TIMEOUT,
            check=False,
        )
        return done.returncode, done.stdout, done.stderr

    def is_at_rest(self, project: str, running: Set[str], ignored: Set[str]) -> bool:
        # The list includes the containers that wait for their restart.
        listed = self.engine.containers(filters={"label": f"{self._labels[0]}={project}"})
        return running == {each["Id"] for each in listed if each["Labels"][self._labels[1]] not in ignored}


class KybernSide(Side):
    """Kybern. Its commands return before the containers have followed, so its API says when a step is over."""

    def __init__(self, lab: Lab, commands: Pool) -> None:
        super().__init__(lab, _KYBERN_HOST, (POD_NAMESPACE, CONTAINER), lab.file.runtime)
        self._commands = commands
        # msgspec examines a type at its first use, and can crash if a second thread uses the type meanwhile.
        msgspec.json.Decoder(Pod)
        files = lab.admin_files()
        context = ssl.create_default_context(cafile=files["ca"])
        context.load_cert_chain(files["cert"], files["key"])
        self._api = urllib3.HTTPSConnectionPool(
            str(lab.subnet.host("m1")), 6443, ssl_context=context, timeout=_COMMAND_TIMEOUT, maxsize=4, block=True
        )

    def verb(self, folder: Path, *words: str) -> tuple[int, str, str]:
        arguments = (("compose", *words), folder, self._variables)
        return self._commands.apply_async(forked.kybern, arguments).get(_COMMAND_TIMEOUT)

    def is_at_rest(self, project: str, running: Set[str], ignored: Set[str]) -> bool:
        pods = (msgspec.convert(document, Pod) for document in self._list("Pod", project))
        live = [pod for pod in pods if not pod.finished and pod.spec.containers[0].name not in ignored]
        reported = {status.container_id.rpartition("/")[2] for pod in live for status in pod.status.container_statuses}
        if reported != running or any(pod.metadata.deletion_timestamp or not pod.ready for pod in live):
            return False
        workloads = (workload for kind in WORKLOADS for workload in self._list(kind, project))
        return all(each["metadata"]["name"] in ignored or has_failed(each) or not pending(each) for each in workloads)

    def close(self) -> None:
        self._api.close()
        super().close()

    def _list(self, kind: str, project: str) -> list[Document]:
        answer = self._api.request("GET", path(RESOURCES[kind], project))
        return [{**item, "kind": kind} for item in json.loads(answer.data)["items"]]


@contextlib.contextmanager
def two_sides(compose: Path, width: int, runtime: str) -> Iterator[tuple[Side, Side]]:
    """Kybern and Compose, for `width` projects at once. The lab is taken down afterwards."""
    lab_names, progress = names.check(f"cmp{os.getpid()}"), Progress()
    with contextlib.ExitStack() as stack:
        stack.callback(lifecycle.down, lab_names, progress)
        settings = [word.removeprefix("--set=") for word in PATIENT if word != "--set"]
        lab = lifecycle.up(lab_names, 1, 2, progress, runtime=runtime, settings=settings)
        for host in lab.file.nodes if runtime != DOCKER else ():
            daemons.start(lab, host, DOCKER)
            daemons.wait_ready(lab, host, DOCKER)
            example_images.load_into(daemons.socket_path(lab, host, DOCKER))
        _make_docker_host(lab, _COMPOSE_HOST)
        first = KybernSide(lab, stack.enter_context(forked.pool(width)))
        stack.callback(first.close)
        second = ComposeSide(lab, compose)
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
