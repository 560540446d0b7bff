"""Takes a small team's project through releases on both sides, and compares which release runs and answers.

The project has a database, a migration, a web service and a worker, and by its seed replicas, health checks, a shared
volume and a mounted folder that git tracks. Compose has no rollback, so there the earlier file is applied to the
services that run, with their present numbers. That is what a rollback promises.
"""

from __future__ import annotations

import contextlib
import random
import shlex
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

from kybern.document import Document
from lab.host.processes import wait_for
from tests.compare.compose.generator import Generated
from tests.compare.compose.runtimes import Run
from tests.compare.compose.sides import KybernSide, Side
from tests.compare.compose.verdict import Verdict
from tests.compare.diff import differences

LENGTH = 6
_SERVERS, _TASKS = ("db", "web", "worker"), ("migrate", "smoke")
_IMAGE = "compare/plain:1"
_IDLE = "trap exit TERM; sleep 3600 & wait"
_SERVE = "trap exit TERM; echo $$RELEASE >/www/index.html; httpd -f -p 80 -h /www & wait"
# Compose waits only for a container that still runs, so `wait` must have begun by then, also on a busy machine.
_SMOKE_SECONDS = 12
_ROLLBACK = "up --rollback -d"
_POLL_INTERVAL = 1.0
# The pause before each look. A difference must last, because routes and names follow a container a moment later.
_LOOK_INTERVALS = (0, 2, 5, 15)
_PAGES = ("index.html", "dump.sql", "old/page.html")


@dataclass(frozen=True)
class File:
    """All services but the database have the release as a variable. The smoke test fails in each second one."""

    name: str
    release: int = 0
    web: int = 1
    worker: int = 1
    # The service with a health check, for which those that depend on it wait.
    checked: str = ""
    # Whether web and the worker mount one volume, at paths for which the image has different files.
    has_shared_volume: bool = False
    # The files that git tracks in a folder that web mounts and may write to, each with its content.
    pages: tuple[tuple[str, str], ...] = ()

    def generated(self) -> Generated:
        services = {
            "db": {**self._service(_IDLE), "environment": {}, "volumes": ["data:/rows"]},
            "migrate": {**self._service("true", "db"), "restart": "no"},
            "web": {**self._service(_SERVE, "migrate"), "expose": [80], "scale": self.web},
            "worker": {**self._service(_IDLE, "web"), "scale": self.worker},
            "smoke": self._service(f"trap exit TERM; sleep {_SMOKE_SECONDS} & wait; exit {self.release % 2 * 3}"),
        }
        services["web"]["volumes"] = ["shared:/seeded"] * self.has_shared_volume + ["./site:/site"] * bool(self.pages)
        services["worker"]["volumes"] = ["shared:/www:ro"] * self.has_shared_volume
        services["smoke"]["profiles"] = ["tests"]
        del services["smoke"]["restart"]
        if self.checked:
            services[self.checked]["healthcheck"] = {"test": ["CMD", "true"], "interval": "5s", "retries": 30}
        volumes: Document = {"data": {}, **({"shared": {}} if self.has_shared_volume else {})}
        files = {"site/.gitignore": "*.cache\n", **{f"site/{name}": text for name, text in self.pages}}
        return Generated({"name": self.name, "services": services, "volumes": volumes}, files, "", "")

    def _service(self, script: str, *after: str) -> Document:
        conditions = {self.checked: "service_healthy", "migrate": "service_completed_successfully"}
        return {
            "image": _IMAGE,
            "entrypoint": ["sh", "-c", script],
            "restart": "always",
            "environment": {"RELEASE": self.release},
            "depends_on": {name: {"condition": conditions.get(name, "service_started")} for name in after},
        }


@dataclass(frozen=True)
class Step:
    """Command lines that a script types one after the other, and the project's file at that time."""

    file: File
    lines: tuple[str, ...]
    # What Compose gets in their place, if it has no such command.
    for_compose: tuple[str, ...] = ()


def steps(seed: int, length: int = LENGTH) -> Iterator[Step]:
    """The first `up`, and so many further steps."""
    rng = random.Random(seed)
    file = File(f"r{seed}", 0, rng.choice((1, 1, 2)), rng.choice((1, 1, 2)), rng.choice(("", "db", "web")))
    pages = tuple((name, "first") for name in _PAGES) if rng.random() < 0.4 else ()
    file = replace(file, has_shared_volume=rng.random() < 0.4, pages=pages)
    yield Step(file, ("up -d",))
    # The release to which a rollback returns, while the last deploy that was no rollback has brought only a release.
    numbers, target = {"web": file.web, "worker": file.worker}, None
    for number in range(1, length + 1):
        service, before = rng.choice(("web", "worker")), file
        kinds = {"release": 4, "up": 1, "restart": 2, "scale": 2, "wait": 1, "stop": 1}
        kinds |= {"rollback": 5 * (target is not None), "files": 4 * bool(file.pages)}
        (kind,) = rng.choices(list(kinds), list(kinds.values()))
        if kind == "rollback":
            file = replace(file, release=target or 0)
            scales = " ".join(f"--scale {name}={count}" for name, count in numbers.items())
            yield Step(file, (_ROLLBACK,), (f"up -d --no-deps {scales} web worker",))
            continue
        if kind == "release":
            file, target = replace(file, release=number), file.release
        elif kind == "files":
            file = _edit_pages(file, rng, number)
        elif kind == "scale":
            numbers[service] = rng.choice([count for count in (1, 2, 3) if count != numbers[service]])
        lines = {
            "release": ("up -d", f"exec -T {service} sh -c 'echo $RELEASE'"),
            "up": ("up -d",),
            "files": (*["exec -T web touch /site/page.cache"] * rng.randrange(2), "up -d"),
            "restart": (f"restart {rng.choice((service, service, 'db'))}",),
            "scale": (f"scale --no-deps {service}={numbers[service]}",),
            "wait": ("up -d smoke", "wait smoke"),
            "stop": ("stop db", "start db"),
        }[kind]
        if "up -d" in lines:
            numbers = {"web": before.web, "worker": before.worker}
        if kind in ("up", "files", "wait"):
            target = None
        yield Step(file, lines)


def _edit_pages(file: File, rng: random.Random, number: int) -> File:
    """Delete a page, unless it is the last, or change it."""
    pages = dict(file.pages)
    del pages[name := rng.choice(sorted(pages))]
    if not pages or rng.random() < 0.4:
        pages[name] = f"edit {number}"
    return replace(file, pages=tuple(pages.items()))


@dataclass
class Releases:
    """One project on Kybern and on Compose. `patience` is the longest wait for a side's containers, in seconds."""

    sides: tuple[Side, Side]
    seed: int
    patience: float
    verdict: Verdict = field(default_factory=Verdict)
    # The command lines that were compared.
    steps: list[str] = field(default_factory=list)

    def play(self) -> None:
        """Take the steps until the sides differ, and remove the project."""
        every = list(steps(self.seed))
        try:
            for number, step in enumerate(every):
                self.steps.append(" && ".join(step.lines))
                self._compare([_Turn(side, step, f"note-{number}", self.patience) for side in self.sides], step)
                if self.verdict.unexplained:
                    return
        finally:
            for side in self.sides:
                side.verb(side.folder_of(every[0].file.name), "--profile", "*", "down", "--volumes")

    def _compare(self, turns: list[_Turn], step: Step) -> None:
        before = self.verdict
        with ThreadPoolExecutor() as pool:
            said = list(pool.map(_Turn.act, turns))
            for pause in _LOOK_INTERVALS:
                time.sleep(pause)
                ours, theirs = pool.map(_Turn.look, turns)
                lines = list(differences(ours, theirs, step.lines[-1].split()[0]))
                self.verdict = before.after(lines, step.file.generated())
                if not self.verdict.unexplained:
                    return
                if not ours["project"]["rests"]:
                    break
        self.verdict.unexplained["said"] = f"Kybern said {said[0]!r}, and Compose {said[1]!r}"


class _Turn:
    """One step on one side. Each container gets the file `note` first, which only a replaced one loses."""

    def __init__(self, side: Side, step: Step, note: str, patience: float) -> None:
        self._side, self._step, self._note, self._patience = side, step, note, patience
        self._name = step.file.name
        self._earlier = {service: len(self._runs(service)) for service in (*_SERVERS, *_TASKS)}
        self._answers: list[object] = []

    def act(self) -> str:
        """Type the step's commands, and return the end of their errors."""
        _check_out(self._step.file, folder := self._side.folder_of(self._name))
        # It is a known difference that only volumes survive `stop`.
        for service in () if self._step.lines[0].startswith("stop") else _SERVERS:
            for run in self._running(service):
                (self._root(run) / self._note).touch()
        said, own = "", () if isinstance(self._side, KybernSide) else self._step.for_compose
        for words in map(shlex.split, own or self._step.lines):
            code, output, errors = self._side.verb(folder, *words)
            said += output + errors
            # A rollback that is typed again changes nothing, and only that is compared of it.
            if not self._step.for_compose:
                self._answers += [code if words[0] == "wait" else min(code, 1), output if words[0] == "exec" else ""]
        return said[-600:]

    def look(self) -> Document:
        """What the commands have answered, and what runs once the side has come to rest."""
        rests = bool(wait_for(self._is_at_rest, self._patience, _POLL_INTERVAL))
        seen: Document = {"project": {"answers": self._answers, "rests": rests}}
        for service in _TASKS:
            seen[service] = {"exits": [run.exit_code for run in self._runs(service)[self._earlier[service] :]]}
        for service in _SERVERS:
            seen[service] = {"starts": len(self._runs(service)) - self._earlier[service]}
            # A container may end meanwhile. Its missing facts then show as a difference.
            with contextlib.suppress(OSError):
                seen[service]["containers"] = sorted(map(self._facts, self._running(service)), key=str)
        for run in self._running("db"):
            requests = "for each in 1 2 3 4; do timeout 3 wget -qO- http://web/; done"
            seen["web"]["answers"] = sorted(set(self._side.inside(run, "sh", "-c", requests).decode().split()))
        return seen

    def _facts(self, run: Run) -> Document:
        root = self._root(run)
        variables = (root.parent / "environ").read_text().split("\0")
        files = (path for folder in ("seeded", "www", "site") for path in (root / folder).rglob("*") if path.is_file())
        return {
            "release": [each for each in variables if each.startswith("RELEASE=")],
            "has_note": (root / self._note).exists(),
            "files": {str(path.relative_to(root)): path.read_text()[:20] for path in files},
        }

    def _root(self, run: Run) -> Path:
        return Path(f"/proc/{self._side.observer.pid(run)}/root")

    def _runs(self, service: str) -> list[Run]:
        return self._side.runs[self._name, service]

    def _running(self, service: str) -> list[Run]:
        return [run for run in self._runs(service) if run.ended is None]

    def _is_at_rest(self) -> bool:
        running = {run.container for service in _SERVERS for run in self._running(service)}
        return not any(map(self._running, _TASKS)) and self._side.is_at_rest(self._name, running, set())


def _check_out(file: File, folder: Path) -> None:
    """Write the project's files, and let git track exactly those."""
    generated, git = file.generated(), partial(subprocess.run, cwd=folder, check=True, capture_output=True)
    generated.write(folder)
    if file.pages:
        for name in (f"site/{name}" for name in _PAGES if name not in dict(file.pages)):
            (folder / name).unlink(missing_ok=True)
        git(["git", "init"])
        git(["git", "add", "--all"])
