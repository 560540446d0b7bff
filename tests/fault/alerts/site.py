"""A lab with alerts on, a receiver on each master's loopback, and the means to break things."""

from __future__ import annotations

import contextlib
import ctypes
import json
import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

import yaml

from lab.cluster import daemons
from lab.cluster.state import Lab
from lab.environment import environment
from lab.host import network
from tests.lab.cluster.clusters import Cluster
from tests.receivers import Request, Webhook, serving

T = TypeVar("T")

_CLONE_NEWNET = 0x40000000
_STOP_TIMEOUT = 60.0


@dataclass(frozen=True)
class Received:
    """A message, with its arrival on the monotonic clock."""

    at: float
    title: str
    body: str

    @property
    def resolved(self) -> bool:
        return "] Resolved: " in self.title

    @property
    def subject(self) -> str:
        """The reason and the object."""
        return self.title.partition(": ")[2]

    @property
    def command(self) -> str:
        step = self.body.split("\n\n")[1:2]
        return step[0].partition(":\n")[2] if step else ""


def in_network_of(lab: Lab, host: str, bind: Callable[[], T]) -> T:
    """Make a server on a host."""
    return in_network(lab.names.namespace(host), bind)


def in_network(name: str, bind: Callable[[], T]) -> T:
    """Make a server in a network namespace. Only one thread moves there, and a socket stays where it was made."""

    def enter() -> T:
        with (network.NETNS / name).open() as namespace:
            assert ctypes.CDLL(None).setns(namespace.fileno(), _CLONE_NEWNET) == 0
        return bind()

    with ThreadPoolExecutor(1) as thread:
        return thread.submit(enter).result()


class Inbox(contextlib.ExitStack):
    """One receiver at the same port of every master's loopback, so that it also hears a master that is cut off."""

    def __init__(self, lab: Lab) -> None:
        super().__init__()
        self._lab, self._port = lab, 0
        self._requests: list[Request] = []
        for master in lab.file.masters:
            self.listen(master)
        self.url, self.heartbeat_url = f"json://127.0.0.1:{self._port}/", f"http://127.0.0.1:{self._port}/heartbeat"

    def listen(self, master: str) -> None:
        """Again after a reboot, which gives the host a new network."""
        server = in_network_of(self._lab, master, lambda: Webhook(self._port, self._requests))
        self._port = self.enter_context(serving(server)).server_port

    def messages(self, since: float = 0.0) -> list[Received]:
        requests = [request for request in self._requests if request.path == "/" and request.at >= since]
        return [Received(request.at, request.body["title"], request.body["message"]) for request in requests]

    def heartbeats(self) -> list[float]:
        return [request.at for request in self._requests if request.path == "/heartbeat"]


class Site:
    """`folder` is for files, and all hosts see it."""

    def __init__(self, cluster: Cluster, inbox: Inbox, folder: Path) -> None:
        self.cluster, self.lab, self.inbox, self.folder = cluster, cluster.lab, inbox, folder

    def attempt(self, script: str, host: str = "", **variables: str) -> subprocess.CompletedProcess[str]:
        """Run a shell script on a host or on the machine, with the lab's kubectl and `kybern`."""
        path = os.pathsep.join([str(self.cluster.program.parent), str(Path(sys.executable).parent), os.environ["PATH"]])
        command = ["bash", "-ec", script]
        return subprocess.run(
            network.enter(self.lab.names, host, *command) if host else command,
            env={**os.environ, **environment(self.lab), "PATH": path, **variables},
            stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False, timeout=300,
        )  # fmt: skip

    def sh(self, script: str, host: str = "", **variables: str) -> str:
        """The same; it must succeed."""
        done = self.attempt(script, host, **variables)
        assert done.returncode == 0, f"{script}: {done.stderr or done.stdout}"
        return done.stdout

    def apply(self, namespace: str, *objects: dict[str, Any]) -> None:
        items = [{"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}}, *objects]
        manifest = json.dumps({"apiVersion": "v1", "kind": "List", "items": items})
        self.cluster.after_failover("apply", "--validate=false", f"--namespace={namespace}", "-f-", stdin=manifest)

    def rolled_out(self, namespace: str, workload: str = "deployment/app") -> None:
        self.cluster.after_failover("rollout", "status", workload, f"--namespace={namespace}", "--timeout=170s")

    def stop(self, host: str, *names: str) -> None:
        for name in names:
            assert daemons.stop(self.lab, host, name, signal.SIGTERM, _STOP_TIMEOUT) is None, f"{name} does not stop"

    def start(self, host: str, *names: str, **variables: str) -> None:
        """Start those of the daemons that do not run, and wait until they serve."""
        for name in names:
            if not ((process := self.lab.process(host, name)) and process.state):
                self.sh(f"kybern-lab start --name {self.lab.names.lab} {host} {name}", **variables)

    def restart(self, host: str, name: str, **variables: str) -> None:
        self.stop(host, name)
        self.start(host, name, **variables)

    @contextlib.contextmanager
    def configured(self, host: str, daemon: str, **settings: object) -> Iterator[None]:
        """Run a daemon with other values in its file."""
        file = self.lab.etc(host) / f"{daemon}.yaml"
        before = file.read_text()
        file.write_text(yaml.safe_dump(yaml.safe_load(before) | settings))
        try:
            self.restart(host, daemon)
            yield
        finally:
            file.write_text(before)
            self.restart(host, daemon)

    @contextlib.contextmanager
    def own_disk(self, host: str, daemon: str, options: str) -> Iterator[Path]:
        """Run a daemon with its data on a tmpfs."""
        disk, copy = self.lab.data(host) / daemon, self.folder / f"{host}-{daemon}"
        self.stop(host, daemon)
        self.sh(f"cp -ax {disk} {copy}; mount -t tmpfs -o {options} tmpfs {disk}; cp -a {copy}/. {disk}", host)
        self.start(host, daemon)
        yield disk
        self.stop(host, daemon)
        self.sh(f"rm -r {copy}; cp -ax {disk} {copy}; umount -R -l {disk}; rm -r {disk}/*; mv {copy}/* {disk}", host)
        self.start(host, daemon)

    @contextlib.contextmanager
    def dropping(self, host: str, hook: str, *matches: str) -> Iterator[None]:
        """A rule in the host's own firewall."""
        lines = ["add table inet fault", f"add chain inet fault c {{ type filter hook {hook} priority -300; }}"]
        self.sh(f"nft {shlex.quote('; '.join([*lines, *(f'add rule inet fault c {m} drop' for m in matches)]))}", host)
        try:
            yield
        finally:
            self.sh("nft delete table inet fault", host)


def named_app(version: str, kind: str, **fields: Any) -> dict[str, Any]:
    return {"apiVersion": version, "kind": kind, "metadata": {"name": "app"}, **fields}


def service(selected: str = "app") -> dict[str, Any]:
    return named_app("v1", "Service", spec={"selector": {"app": selected}, "ports": [{"port": 8080}]})


def on(node: str) -> dict[str, Any]:
    """The fields of a pod that must run there."""
    return {"nodeSelector": {"kubernetes.io/hostname": node}}


def deployment(container: dict[str, Any] | None = None, replicas: int = 3, **pod: Any) -> dict[str, Any]:
    """The Deployment `app`. Unless `nodeSelector` says otherwise, it runs on n1, which the hosts' faults spare."""
    spec = {
        "terminationGracePeriodSeconds": 1,
        **on("n1"),
        "containers": [{"name": "c", "image": "kybern/hello:1", **(container or {})}],
        **pod,
    }
    template = {"metadata": {"labels": {"app": "app"}}, "spec": spec}
    selector = {"matchLabels": {"app": "app"}}
    return named_app("apps/v1", "Deployment", spec={"replicas": replicas, "selector": selector, "template": template})


def shell(script: str, **container: Any) -> dict[str, Any]:
    """A container that runs a script."""
    return {"image": "kybern/busybox:1", "command": ["sh", "-c", script], **container}
