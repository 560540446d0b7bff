"""Types the same random verbs and edits on both sides, in two projects, and compares what a user sees.

After each command it compares whether it has failed, the output that programs read (outputs.py), and how many
containers each service of both projects has, with which edition, and which of them are new. Only the short-lived
services `job` and `checked` wait for anything, so most commands cost little more than the containers that they start.
"""

from __future__ import annotations

import random
import shlex
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

from kybern.document import Document
from lab.host.processes import wait_for
from tests.compare.compose.generator import Generated
from tests.compare.compose.known import explanation
from tests.compare.compose.outputs import essence
from tests.compare.compose.runtimes import Run
from tests.compare.compose.sides import Side
from tests.compare.compose.verdict import Verdict
from tests.compare.diff import differences

LENGTH = 10
_SERVICES = ("db", "web", "tool")
_IMAGE = "compare/plain:1"
_IDLE = ["sh", "-c", "trap exit TERM; sleep 3600 & wait"]
_POLL_INTERVAL = 0.25
# These pass the exit code of a container on. Of the others, only whether they fail is compared.
_WITH_CODE = ("run", "exec", "wait", "attach")
# The services that a step starts for its command, and removes afterwards.
_SHORT_LIVED = ("job", "checked")
# The seconds that `job` runs. The next command must have begun by then, also on a busy machine.
_JOB_SECONDS = 12
_FIRST_PORT = 20000
_ASKS = (
    "ps --format json",
    "ps --format '{{.Service}} {{.State}} {{.Health}} {{.ExitCode}}'",
    "ps --format '{{.Service}}:{{range .Publishers}} {{.TargetPort}}/{{.Protocol}}{{end}}' web",
    "ps --services",
    "ps -q web",
    "ps --services --filter status=exited",
    "ps -a --services --status running --status exited",
    "port db 80",
    "port --protocol udp db 80",
    "images --format json",
)
_FETCHED = "fetched"


@dataclass(frozen=True)
class File:
    """A project in which `web` needs `db`, and `tool` has a profile. Both projects may be on one network."""

    name: str
    network: str = ""
    db: int = 0
    web: int = 0
    replicas: int = 1
    # Where `db` is published.
    port: int = _FIRST_PORT
    # The exit code of `job`, and of the health check of `checked`.
    code: int = 0

    def generated(self) -> Generated:
        common: Document = {"image": _IMAGE, "entrypoint": ["env"], "command": _IDLE, "restart": "always"}
        data = {"volumes": ["data:/rows", "/own"]}
        web = {"depends_on": ["db"], "expose": [80], "deploy": {"replicas": self.replicas}}
        script = f"trap exit TERM; sleep {_JOB_SECONDS} & wait; echo done; exit {self.code}"
        check = {"test": f"exit {min(self.code, 1)}", "interval": "1s", "retries": 1}
        services = {
            "db": {**common, **data, "environment": {"EDITION": self.db}, "ports": [f"{self.port}:80"]},
            "web": {**common, **web, "environment": {"EDITION": self.web}},
            "tool": {**common, **data, "profiles": ["tools"], "environment": {"EDITION": 0}},
            "job": {"image": _IMAGE, "entrypoint": ["sh", "-c", script], "profiles": ["jobs"]},
            "checked": {**common, "profiles": ["jobs"], "healthcheck": check},
        }
        document: Document = {"name": self.name, "services": services, "volumes": {"data": {}}}
        if self.network:
            document["networks"] = {"default": {"name": self.network, "external": True}}
        return Generated(document, {"given": f"given to {self.name}\n"}, "", "")


@dataclass(frozen=True)
class Step:
    """A command line without the program's name, and the project's file at that time."""

    file: File
    line: str


def sequence(seed: int, length: int = LENGTH) -> Iterator[Step]:
    """The steps of a seed. Every second seed has two projects, and every fourth puts them on one network."""
    rng = random.Random(seed)
    network = f"v{seed}-shared" if seed % 4 == 3 else ""
    ports = enumerate("ab"[: 1 + seed % 2], _FIRST_PORT + seed % 4000 * 2)
    files = [File(f"v{seed}{letter}", network, port=port) for port, letter in ports]
    begun = set()
    # It is a known difference that anonymous volumes outlive `down`, so each one begins another file there.
    downs = 0
    for number in range(length):
        file = files[which := rng.randrange(len(files))]
        paths = f"/rows/f /own/{downs}"
        row = shlex.quote(f"echo {number}-$EDITION | tee -a {paths}; cat {paths}; exit {rng.choice((0, 0, 3))}")
        service, either = rng.choice(("db", "web")), rng.choice(("", "db", "web"))
        ups = [f"up -d {either}", "up -d", f"up -d --no-deps {service}", "--profile tools up -d", "up -d tool"]
        runs = [f"run --rm db sh -c {row}", f"run --rm tool sh -c {row}", "run --rm -e EDITION=x web printenv EDITION"]
        if which not in begun:
            begun.add(which)
            yield Step(file, rng.choice(["up -d", "up -d", *runs]))
            continue
        if rng.random() < 0.25:
            edits = replace(file, db=number), replace(file, web=number), replace(file, replicas=3 - file.replicas)
            files[which] = rng.choice(edits)
            yield Step(files[which], rng.choice([*ups, f"restart {service}"]))
            continue
        groups = (
            [*ups, f"up -d --force-recreate {service}", "up -d --no-recreate", "up -d -V db"],
            runs,
            [f"exec -T db sh -c {row}", "exec -T -u 7:8 -w /bin web sh -c 'id -u; id -g; pwd; echo $EDITION'"],
            [f"exec -T db sh -c {row}", "exec -T web sh -c 'sleep 3600 & echo started'"],
            [f"stop {either}"],
            [f"start {either}", f"restart {either}"],
            ["cp given db:/rows/f", f"cp db:/rows/f {_FETCHED}"],
            ["down", "down web", "--profile tools down -v"],
            [f"scale web={rng.randrange(4)}", "scale --no-deps web=2"],
            ["wait job", "attach --no-stdin job", "ps --format '{{.Health}}' checked"],
            *[_ASKS] * 4,
        )
        line, file = rng.choice(rng.choice(groups)), replace(file, code=rng.choice((0, 3)))
        downs += "down" in line.split()
        yield Step(file, line)


@dataclass
class Sequence:
    """One sequence on Kybern and on Compose. `patience` is the longest wait for a side's containers, in seconds."""

    sides: tuple[Side, Side]
    seed: int
    patience: float
    verdict: Verdict = field(default_factory=Verdict)
    # The command lines that were compared.
    steps: list[str] = field(default_factory=list)

    def play(self) -> None:
        """Type the commands until the sides differ, and remove the projects."""
        steps = list(sequence(self.seed))
        projects, network = sorted({step.file.name for step in steps}), steps[0].file.network
        if network:
            self.sides[1].engine.create_network(network)
        try:
            for step in steps:
                # Only Kybern could write to the volume then, and all later rows would differ.
                if step.line.startswith("cp given") and not _has_container(self.sides[1], step.file.name, "db"):
                    continue
                # Only Compose creates a service at `scale`, as the reference of the commands says.
                if step.line.startswith("scale") and not _has_container(self.sides[1], step.file.name, "web"):
                    continue
                with ThreadPoolExecutor() as pool:
                    ours, theirs = pool.map(partial(self._take, step, projects), self.sides)
                said = ours.pop("said"), theirs.pop("said")
                words = shlex.split(step.line.removeprefix("--profile tools "))
                self.steps.append(f"{step.file.name[-1]}: {step.line}")
                lines, project = list(differences(ours, theirs, words[0])), step.file.generated()
                # After a known failure of Compose the sides stay apart, so there is nothing more to compare.
                failure = f"{words[0]}.compose.error: {said[1]!r}"
                if lines and ours["command"]["code"] == 0 and explanation(failure, project):
                    self.verdict = self.verdict.after([failure], project)
                    return
                self.verdict = self.verdict.after(lines, project)
                if self.verdict.unexplained:
                    self.verdict.unexplained["said"] = f"Kybern said {said[0]!r}, and Compose {said[1]!r}"
                    return
                # Only Compose has replaced the dependency of a `run`, so the sides stay apart too.
                if words[0] == "run" and self.verdict.diverged:
                    return
        finally:
            for side in self.sides:
                for folder in (folder for name in projects if (folder := side.folder_of(name)).exists()):
                    side.verb(folder, "--profile", "*", "down", "--volumes")
            if network:
                self.sides[1].engine.remove_network(network)

    def _take(self, step: Step, projects: list[str], side: Side) -> Document:
        folder, words = side.folder_of(step.file.name), shlex.split(step.line)
        step.file.generated().write(folder)
        (fetched := folder / _FETCHED).unlink(missing_ok=True)
        began = {id(run) for name in projects for runs in _running(side, name).values() for run in runs}
        code, output, errors = self._type(side, folder, words)
        result = {"code": code if words[0] in _WITH_CODE else min(code, 1), "output": essence(words, output)}
        seen: Document = {
            "said": errors[-400:],
            "command": {**result, "file": fetched.exists() and fetched.read_text()},
        }
        for name in projects:
            is_quiet = wait_for(partial(_is_at_rest, side, name), self.patience, _POLL_INTERVAL)
            seen["command"][f"rest-{name[-1]}"] = bool(is_quiet)
            for service, runs in _running(side, name).items():
                editions = sorted(_edition(side, run) for run in runs)
                new = sum(id(run) not in began for run in runs)
                seen[service if name == step.file.name else f"other-{service}"] = {"editions": editions, "new": new}
        return seen

    def _type(self, side: Side, folder: Path, words: list[str]) -> tuple[int, str, str]:
        if (service := words[-1]) not in _SHORT_LIVED:
            return side.verb(folder, *words)
        side.verb(folder, "up", "-d", service)
        result = side.verb(folder, *words)

        def is_decided() -> bool:
            nonlocal result
            result = side.verb(folder, *words)
            return result[1].strip() not in ("", "starting")

        if service == "checked":
            wait_for(is_decided, self.patience, 1)
        side.verb(folder, "rm", "--stop", "--force", service)
        return result


def _running(side: Side, project: str) -> dict[str, list[Run]]:
    return {name: [run for run in side.runs[project, name] if run.ended is None] for name in _SERVICES}


def _has_container(compose: Side, project: str, service: str) -> bool:
    labels = [f"com.docker.compose.project={project}", f"com.docker.compose.service={service}"]
    return bool(compose.engine.containers(all=True, filters={"label": labels}))


def _is_at_rest(side: Side, project: str) -> bool:
    containers = {run.container for runs in _running(side, project).values() for run in runs}
    return side.is_at_rest(project, containers, set())


def _edition(side: Side, run: Run) -> str:
    variables = Path(f"/proc/{side.observer.pid(run)}/environ").read_text().split("\0")
    return next(each for each in variables if each.startswith("EDITION="))
