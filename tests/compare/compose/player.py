"""Takes a project through its steps on one side, and says what is to be seen after each."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import subprocess
import time
from collections.abc import Iterator

from docker.errors import APIError

from kybern.document import Document
from lab.host import network
from tests.compare.compose.generator import Generated
from tests.compare.compose.sides import Run, Side

STEPS = ("up", "crash", "edit", "again", "down", "return")
_POLL_INTERVAL = 0.25


class Player:
    """One project on one side. `output` is what its last command has printed."""

    def __init__(self, side: Side, project: Generated, edited: Generated) -> None:
        self.output = ""
        self.failed = False
        self._side = side
        self._project = project
        self._edited = edited
        self._folder = side.lab.folder / "projects" / side.host / project.name
        self._services = [*project.services, *(["setup"] if "include" in project.document else [])]
        self._step_began = 0.0
        project.write(self._folder)

    def act(self, step: str) -> None:
        """Carry out one of `STEPS`, or `remove`."""
        self._step_began = time.time()
        if step == "crash":
            for run in self._running(self._project.crashing)[:1]:
                # `docker kill` would count as a stop by the user, after which nothing is restarted.
                if pid := self._side.engine.inspect_container(run.container)["State"]["Pid"]:
                    os.kill(pid, signal.SIGUSR1)
            return
        if step == "edit":
            self._edited.write(self._folder)
        done = self._side.command(step if step in ("down", "remove") else "up", self._folder)
        self.failed, self.output = bool(done.returncode), done.stdout + done.stderr

    def settle(self, quiet: float, guide: Document | None = None) -> None:
        """Wait until no container has started or ended for `quiet` seconds, or until the runs equal `guide`."""
        last, since = self.runs(), time.monotonic()
        deadline = since + 5 * quiet
        while last != guide and time.monotonic() < min(since + quiet, deadline):
            time.sleep(_POLL_INTERVAL)
            if (runs := self.runs()) != last:
                last, since = runs, time.monotonic()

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

    def observe(self) -> Document:
        """The runs, with what each service's newest container sees and reaches."""
        services, engine = self.runs(), self._side.engine
        for name, definition in self._project.services.items():
            seen = services[name]
            # A container may end or be removed meanwhile. Its missing facts then show as a difference.
            with contextlib.suppress(APIError):
                if seen["starts"]:
                    seen |= dict(self._order(name))
                    seen["sees"] = _facts(engine.logs(self._runs(name)[-1].container))
                for run in self._running(name)[-1:]:
                    command = engine.exec_create(run.container, ["/probe", "reach", *self._peers(name)])
                    seen |= _facts(engine.exec_start(command))
            if "ports" in definition:
                port, lab, host = definition["environment"]["PUBLIC"], self._side.lab, self._side.host
                seen["published"] = self._answers("m1", f"{lab.subnet.host(host)}:{port}")
                seen["localhost"] = self._answers(host, f"127.0.0.1:{port}")
        return services

    def _runs(self, service: str) -> list[Run]:
        return self._side.runs[self._project.name, service]

    def _running(self, service: str) -> list[Run]:
        return [run for run in self._runs(service) if run.ended is None]

    def _order(self, service: str) -> Iterator[tuple[str, bool]]:
        """Whether the service's first run has waited for each dependency."""
        started = self._runs(service)[0].started
        for name, entry in self._project.services[service].get("depends_on", {}).items():
            for run in self._runs(name)[:1]:
                delay = 2 if entry["condition"] == "service_healthy" else 0
                met = run.ended if name == "setup" else run.started + delay
                yield f"waited.{entry['condition']}", met is not None and met <= started

    def _peers(self, client: str) -> Iterator[str]:
        """Every name that a service of the project may have, with its port."""
        for index, (name, definition) in enumerate(self._project.services.items()):
            names = [name, definition.get("container_name"), definition.get("hostname")]
            names += re.findall(r"\w+\.alias", str(definition))
            names += ["linked"] if not index and "links" in self._project.services[client] else []
            yield from (f"{each}:{definition['environment']['PORT']}" for each in names if each)

    def _answers(self, host: str, address: str) -> bool:
        ask = ("curl", "--silent", "--noproxy", "*", "--max-time", "3", f"http://{address}/")
        return not subprocess.run(
            network.enter(self._side.lab.names, host, *ask), capture_output=True, check=False
        ).returncode


def _facts(output: bytes) -> dict[str, str]:
    """Docker keeps the log over restarts, so a later line replaces an earlier one."""
    return dict(re.findall(r"^fact ([^=]+)=(.*?)\r?$", output.decode(), re.MULTILINE))
