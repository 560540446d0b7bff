"""Takes a project through its steps on one side, and says what is to be seen after each."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import subprocess
import time
from collections.abc import Iterator, Set
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from kybern.document import Document
from lab.host import network
from lab.host.processes import wait_for
from tests.compare.compose.generator import Generated
from tests.compare.compose.runtimes import Run
from tests.compare.compose.sides import Side

STEPS = ("up", "crash", "edit", "again", "down", "return")
_POLL_INTERVAL = 0.25
_CRASH_TIMEOUT = 120
# The state of a listening socket in /proc/net/tcp.
_LISTEN = "0A"


class Player:
    """One project on one side. `output` is what its last command has printed."""

    def __init__(self, side: Side, project: Generated, edited: Generated) -> None:
        self.output = ""
        self.failed = False
        self._side = side
        self._project = project
        self._edited = edited
        self._folder = side.folder_of(project.name)
        self._services = [*project.services, *(["setup"] if "include" in project.document else [])]
        self._step_began = 0.0
        project.write(self._folder)

    def act(self, step: str) -> None:
        """Carry out one of `STEPS`, or `remove`."""
        self._step_began = time.time()
        if step == "crash":
            for run in self._running(self._project.crashing)[:1]:
                self._crash(run)
            return
        if step == "edit":
            self._edited.write(self._folder)
        code, self.output = self._side.command(step if step in ("down", "remove") else "up", self._folder)
        self.failed = bool(code)

    def is_at_rest(self, ignored: Set[str] = frozenset()) -> bool:
        """Whether every container serves or has ended for good, apart from those of the `ignored` services."""
        running = [(name, run) for name in self._services if name not in ignored for run in self._running(name)]
        if not all(self._listens(name, run) for name, run in running):
            return False
        return self._side.is_at_rest(self._project.name, {run.container for _, run in running}, ignored)

    def serving(self) -> set[str]:
        """The services that listen on their port."""
        return {name for name in self._services if any(self._listens(name, run) for run in self._running(name))}

    def runs(self) -> Document:
        """How often each service has started in this step, how its runs have ended, and how many go on."""
        return {
            name: {
                "starts": sum(run.started > self._step_began for run in self._runs(name)),
                "exits": sorted(run.exit_code or 0 for run in self._runs(name) if (run.ended or 0) > self._step_began),
                "running": len(self._running(name)),
            }
            for name in self._services
        }

    def observe(self, peers: Set[str]) -> Document:
        """The runs, with what each service's newest container sees, and which of the `peers` it reaches."""
        services = self.runs()
        # A blocked connection takes its whole timeout.
        with ThreadPoolExecutor() as pool:
            looks = {name: pool.submit(self._look, name, peers) for name in self._project.services}
        return services | {name: services[name] | look.result() for name, look in looks.items()}

    def _look(self, name: str, peers: Set[str]) -> Document:
        seen: Document = {}
        for run in (run for run in self._runs(name)[-1:] if run.started > self._step_began):
            seen |= dict(self._order(name))
            if (log := self._side.observer.log(run) or run.last_log) is not None:
                seen["sees"] = _facts(log)
        for run in self._running(name)[-1:]:
            seen |= _facts(self._side.inside(run, "/probe", "reach", *self._addresses(name, peers), NAME=name))
        if "ports" in (definition := self._project.services[name]):
            port, lab, host = definition["environment"]["PUBLIC"], self._side.lab, self._side.host
            with self._unhealthy(name):
                seen["published"] = self._answers("m1", f"{lab.subnet.host(host)}:{port}")
                seen["localhost"] = self._answers(host, f"127.0.0.1:{port}")
        return seen

    def _crash(self, run: Run) -> None:
        """`docker kill` would count as a stop by the user, after which nothing is restarted."""
        if pid := self._side.observer.pid(run):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGUSR1)
            wait_for(lambda: run.ended is not None, _CRASH_TIMEOUT, _POLL_INTERVAL)

    @contextlib.contextmanager
    def _unhealthy(self, service: str) -> Iterator[None]:
        """Within the block, the health check of a service with SICKLY fails. Other services stay as they are."""
        runs = self._running(service) if "SICKLY" in self._project.services[service]["environment"] else []
        for run in runs:
            self._side.inside(run, "/probe", "sicken")
        yield
        for run in runs:
            self._side.inside(run, "/probe", "recover")

    def _listens(self, service: str, run: Run) -> bool:
        """The probe listens after it has printed its facts."""
        if service not in self._project.services:
            return False
        port = int(self._project.services[service]["environment"]["PORT"])
        for table in ("tcp6", "tcp"):
            with contextlib.suppress(OSError):
                sockets = Path(f"/proc/{self._side.observer.pid(run)}/net/{table}").read_text()
                if re.search(f":{port:04X} 0+:0000 {_LISTEN} ", sockets):
                    return True
        return False

    def _runs(self, service: str) -> list[Run]:
        return self._side.runs[self._project.name, service]

    def _running(self, service: str) -> list[Run]:
        return [run for run in self._runs(service) if run.ended is None]

    def _order(self, service: str) -> Iterator[tuple[str, bool]]:
        """Whether the service's first run has waited for each dependency."""
        started = self._runs(service)[0].started
        for name, entry in self._project.services[service].get("depends_on", {}).items():
            for run in self._runs(name)[:1]:
                is_checked = entry["condition"] == "service_healthy"
                delay = int(self._project.services[name]["environment"]["DELAY"]) if is_checked else 0
                met = run.ended if name == "setup" else run.started + delay
                yield f"waited.{entry['condition']}", met is not None and met <= started

    def _addresses(self, client: str, peers: Set[str]) -> Iterator[str]:
        """Every name that one of the peers may have, with its port."""
        for index, (name, definition) in enumerate(self._project.services.items()):
            names = [name, definition.get("container_name"), definition.get("hostname")]
            names += re.findall(r"\w+\.alias", str(definition))
            names += ["linked"] if not index and "links" in self._project.services[client] else []
            yield from (f"{each}:{definition['environment']['PORT']}" for each in names if each and name in peers)

    def _answers(self, host: str, address: str) -> bool:
        ask = ("curl", "--silent", "--noproxy", "*", "--max-time", "3", f"http://{address}/")
        return not subprocess.run(
            network.enter(self._side.lab.names, host, *ask), capture_output=True, check=False
        ).returncode


def _facts(output: bytes) -> dict[str, str]:
    """Docker keeps the log over restarts, so a later line replaces an earlier one."""
    return dict(re.findall(r"^fact ([^=]+)=(.*?)\r?$", output.decode(), re.MULTILINE))
