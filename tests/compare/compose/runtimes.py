"""Observes the containers of a host through its runtime, so that neither Compose nor Kybern reports on itself."""

from __future__ import annotations

import contextlib
import json
import re
import subprocess
import threading
from abc import ABC, abstractmethod
from collections import defaultdict
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Any

import grpc
from docker.errors import APIError

from kybern.pb.cri.runtime_pb2 import ContainerStatusRequest
from kybern.pb.cri.runtime_pb2_grpc import RuntimeServiceStub
from kybern.rpc.credentials import DIRECT_OPTIONS
from node.runtime.cri.config import CONTAINER, POD_NAMESPACE

_REQUEST_TIMEOUT = 60
_TASK_EVENT = re.compile(r"(\S+ \S+) (\S+) \S+ k8s\.io /tasks/(start|exit) (.*)")


@dataclass
class Run:
    """One run of a container. Times are in seconds."""

    container: str
    started: float
    ended: float | None = None
    exit_code: int | None = None
    # Its first process, once that is known.
    pid: int = 0
    # Its log at its exit. Kybern soon removes the pod of a server that stays down.
    last_log: bytes | None = None


class Observer(ABC):
    """Records every start and exit."""

    def __init__(self) -> None:
        # By project and service.
        self.runs: dict[tuple[str, ...], list[Run]] = defaultdict(list)
        self._running: dict[str, Run] = {}

    @abstractmethod
    def log(self, run: Run) -> bytes | None:
        """What a container has printed; None if it has been removed."""

    @abstractmethod
    def close(self) -> None:
        """Stop observing."""

    def pid(self, run: Run) -> int:
        """Zero if the container has ended before that was known."""
        return run.pid

    def _started(self, service: tuple[str, ...], run: Run) -> None:
        self._running[run.container] = run
        self.runs[service].append(run)

    def _exited(self, container: str, code: int, time: float) -> None:
        if run := self._running.pop(container, None):
            run.last_log = self.log(run)
            run.exit_code, run.ended = code, time


class DockerObserver(Observer):
    """`labels` are those that name a container's project and service."""

    def __init__(self, engine: Any, labels: tuple[str, str]) -> None:
        super().__init__()
        self._engine = engine
        self._labels = labels
        self._events = engine.events(decode=True, filters={"type": "container", "event": ["start", "die"]})
        threading.Thread(target=self._follow, daemon=True).start()

    def log(self, run: Run) -> bytes | None:
        with contextlib.suppress(APIError):
            return bytes(self._engine.logs(run.container))
        return None

    def pid(self, run: Run) -> int:
        with contextlib.suppress(APIError):
            run.pid = run.pid or self._engine.inspect_container(run.container)["State"]["Pid"]
        return run.pid

    def close(self) -> None:
        self._events.close()

    def _follow(self) -> None:
        for event in self._events:
            container, attributes, time = event["Actor"]["ID"], event["Actor"]["Attributes"], event["timeNano"] / 1e9
            if event["Action"] == "start":
                self._started(tuple(attributes.get(label, "") for label in self._labels), Run(container, time))
            else:
                self._exited(container, int(attributes["exitCode"]), time)


class ContainerdObserver(Observer):
    """For the containers of pods. `root` leads to the files as the host sees them."""

    def __init__(self, socket: Path, root: Path) -> None:
        super().__init__()
        self._root = root
        self._logs: dict[str, str] = {}
        self._channel = grpc.insecure_channel(f"unix:{socket}", DIRECT_OPTIONS)
        self._events = subprocess.Popen(["ctr", f"--address={socket}", "events"], stdout=subprocess.PIPE, text=True)
        threading.Thread(target=self._follow, daemon=True).start()

    def log(self, run: Run) -> bytes | None:
        with contextlib.suppress(FileNotFoundError):
            lines = (self._root / self._logs[run.container].lstrip("/")).read_bytes()
            return re.sub(rb"(?m)^\S+ std... [FP] ", b"", lines)
        return None

    def close(self) -> None:
        self._events.terminate()
        self._events.wait()
        self._channel.close()

    def _follow(self) -> None:
        runtime = RuntimeServiceStub(self._channel)
        for match in filter(None, map(_TASK_EVENT.match, self._events.stdout or ())):
            time, event = datetime.fromisoformat(match[1] + match[2]).timestamp(), json.loads(match[4])
            container = event["container_id"]
            if match[3] == "exit":
                self._exited(event["id"], event.get("exit_status", 0), time)
                continue
            # To the CRI, a sandbox is no container.
            with contextlib.suppress(grpc.RpcError):
                request = ContainerStatusRequest(container_id=container)
                status = runtime.ContainerStatus(request, timeout=_REQUEST_TIMEOUT).status
                self._logs[container] = status.log_path
                service = status.labels[POD_NAMESPACE], status.labels[CONTAINER]
                self._started(service, Run(container, time, pid=event["pid"]))
