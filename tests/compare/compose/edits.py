"""Edits a project that has data on both sides, and compares who runs and which rows each service finds.

A story is a random order of renames, `down --volumes` and changes of who shares the volume. After each edit, every
service adds a row. Where Kybern stops and asks, it gets the option that means what Compose does without asking.
"""

from __future__ import annotations

import random
import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from functools import partial

from kybern.document import Document
from lab.host.processes import wait_for
from tests.compare.compose.generator import Generated
from tests.compare.compose.runtimes import Run
from tests.compare.compose.sides import KybernSide, Side
from tests.compare.compose.verdict import Verdict
from tests.compare.diff import differences

EDITS = ("rename-service", "rename-key", "spell-name", "other-volume", "share", "unshare", "down", "reset")
_IMAGE = "compare/plain:1"
_POLL_INTERVAL = 0.5


@dataclass(frozen=True)
class File:
    """A project with one volume. `volume` is Docker's name for it, which the file spells out if the key differs."""

    name: str
    volume: str
    key: str = "data"
    services: tuple[str, ...] = ("db",)
    is_spelled: bool = False

    def generated(self) -> Generated:
        service = {"image": _IMAGE, "entrypoint": ["sleep", "3600"], "restart": "always", "stop_grace_period": "1s"}
        is_named = self.is_spelled or self.volume != f"{self.name}_{self.key}"
        document = {
            "name": self.name,
            "services": {name: {**service, "volumes": [f"{self.key}:/rows"]} for name in self.services},
            "volumes": {self.key: {"name": self.volume} if is_named else {}},
        }
        return Generated(document, {}, "", "")


@dataclass(frozen=True)
class Step:
    """An edit: the file after it, and the command before `up`. `stops` is whether Kybern must ask."""

    edit: str
    file: File
    command: str = ""
    stops: bool = False


def story(seed: int) -> Iterator[Step]:
    """Each edit once, in the seed's order. The first volume is in Docker beforehand, as for a project that moves in."""
    file = File(f"e{seed}", f"e{seed}_data")
    moved_in = file.volume
    yield Step("up", file)
    for number, edit in enumerate(random.Random(seed).sample(EDITS, len(EDITS))):
        first, *others = file.services
        file = {
            "rename-service": replace(file, services=(f"db{number}", *others)),
            "rename-key": replace(file, key=f"key{number}"),
            "spell-name": replace(file, is_spelled=not file.is_spelled),
            "other-volume": replace(file, key=f"new{number}", volume=f"{file.name}_new{number}"),
            "share": replace(file, services=(first, *others, f"web{number}")),
            "unshare": replace(file, services=(first,)),
        }.get(edit, file)
        stops = edit in ("rename-service", "other-volume") or (edit == "reset" and file.volume == moved_in)
        yield Step(edit, file, {"down": "down", "reset": "remove"}.get(edit, ""), stops)


@dataclass
class Story:
    """One story on Kybern and on Compose. `patience` is the longest wait for a side's containers, in seconds."""

    sides: tuple[Side, Side]
    seed: int
    patience: float
    verdict: Verdict = field(default_factory=Verdict)
    # By each edit that was compared, the rows that each service has found with Compose.
    steps: dict[str, Document] = field(default_factory=dict)

    def play(self) -> None:
        """Make the edits until the sides differ, and remove the project."""
        steps = list(story(self.seed))
        try:
            for side in self.sides:
                _move_in(side, steps[0].file)
            for step in steps:
                with ThreadPoolExecutor() as pool:
                    ours, theirs = pool.map(partial(self._take, step), self.sides)
                lines = list(differences(ours, theirs, step.edit))
                if step.stops != ours["project"].get("stops"):
                    lines = [f"{step.edit}.project.guard: {ours['project']} although it must stop: {step.stops}"]
                self.verdict = self.verdict.after(lines, step.file.generated())
                if self.verdict.unexplained:
                    return
                self.steps[step.edit] = theirs
        finally:
            for side in self.sides:
                side.command("remove", side.folder_of(steps[0].file.name))

    def _take(self, step: Step, side: Side) -> Document:
        file, folder = step.file, side.folder_of(step.file.name)
        file.generated().write(folder)
        if step.command and (result := side.command(step.command, folder))[0]:
            return {"project": {"error": result[1]}}
        # Compose would start a renamed service beside the old one too, unless it is told to remove that.
        is_asked = isinstance(side, KybernSide) and step.stops
        code, said = side.command("up", folder, *(() if is_asked else ("--remove-orphans",)))
        stops = bool(code) and is_asked
        answer = r"--rename \S+" if step.edit == "rename-service" else r"--leave-behind \S+|--no-data"
        if stops and (option := re.search(answer, said)):
            code, said = side.command("up", folder, *option[0].split())
        if code:
            return {"project": {"error": said}}
        wait_for(lambda: _is_up(side, file), self.patience, _POLL_INTERVAL)
        seen: Document = {"project": {"stops": stops}}
        for service, run in sorted(_running(side, file.name).items()):
            seen[service] = {"rows": _shell(side, run, f"cat /rows/f; echo {step.edit}-{service} >>/rows/f")}
        return seen


def _move_in(side: Side, file: File) -> None:
    labels = {"com.docker.compose.project": file.name, "com.docker.compose.volume": file.key}
    side.engine.create_volume(file.volume, labels=labels)
    config = side.engine.create_host_config(binds=[f"{file.volume}:/rows"], network_mode="none")
    container = side.engine.create_container(
        _IMAGE, ["echo moving-day >/rows/f"], entrypoint=["sh", "-c"], host_config=config
    )
    side.engine.start(container)
    side.engine.wait(container)
    side.engine.remove_container(container)


def _running(side: Side, project: str) -> dict[str, Run]:
    """The containers by service. Kybern's node also runs a sandbox for each pod."""
    runs = ((key[1], run) for key, runs in list(side.runs.items()) if key[0] == project for run in runs)
    return {service: run for service, run in runs if run.ended is None and re.match("db|web", service)}


def _is_up(side: Side, file: File) -> bool:
    running = _running(side, file.name)
    return running.keys() == set(file.services) and side.is_at_rest(
        file.name, {run.container for run in running.values()}, set()
    )


def _shell(side: Side, run: Run, script: str) -> str:
    return " ".join(side.inside(run, "sh", "-c", script).decode().split())
