"""Reads the labels of Ofelia, a scheduler that needs Docker's socket, as scheduled tasks.

Pods have no Docker socket, so the service that runs Ofelia is left out, and each of its jobs becomes a `Task`, of which
`tasks.py` makes a CronJob. A label has the form `ofelia.KIND.JOB.KEY`. The kind `job-exec` runs a command in a
service's container, and `job-run` starts a container.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Mapping
from dataclasses import dataclass, field

import msgspec

from cli.compose import naming
from cli.compose.convert.service import local_commands, tasks
from cli.compose.convert.service.pod_builder import ProjectBuilder
from cli.compose.convert.service.tasks import Task
from cli.compose.load.definitions import fields_of, labels_of, variables_of
from cli.compose.load.project import Project
from cli.compose.notes import Blocker, DataNote, Inherited, Remark

# This annotation marks the workloads whose Ofelia labels have been converted to CronJobs.
CONVERTED = "compose.kybern.io/ofelia"
_PREFIX = "ofelia."
_IMAGE = re.compile(r"(.*/)?ofelia(:v?(?P<version>\d+\.\d+)[^/@]*|[:@][^/]*)?(@.*)?")
_KEYS = ("schedule", "command", "container", "user", "environment", "no-overlap", "tty", "delete")
_INSTEAD = f"write it as `{tasks.FIELD}` of a service, and remove the labels"


class _UnconvertibleError(Exception):
    """Raised with the reason why a job of Ofelia cannot become a scheduled task."""


@dataclass
class Schedule:
    """The result of reading Ofelia's labels: the services that run Ofelia, those with labels, and the tasks."""

    schedulers: list[str] = field(default_factory=list)
    labelled: list[str] = field(default_factory=list)
    tasks: dict[str, list[Task]] = field(default_factory=dict)


def read(building: ProjectBuilder) -> Schedule:
    """Convert Ofelia's jobs to scheduled tasks. A job that cannot be converted gets a blocking note."""
    project, notes = building.project, building.notes
    images = {name: fields_of(project, name).text("image") or "" for name in project.services}
    schedulers = [name for name, image in images.items() if _IMAGE.fullmatch(image)]
    labelled = {name: labels for name in project.services if (labels := _labels(project, name))}
    if _was_ignored(building):
        for name in (*labelled, *schedulers):
            text = f"Ofelia's jobs do not run, as an older Kybern left them; write them as `{tasks.FIELD}`"
            notes.add(name, "labels", Inherited(text))
        return Schedule()
    result = Schedule(schedulers, list(labelled))
    for name in schedulers:
        notes.add(name, "image", Remark("left out: CronJobs take its place"))
        words = " ".join(fields_of(project, name).texts("command"))
        if "--config" in words or "--docker" not in words:
            text = f"its jobs are in a configuration file; write them as `{tasks.FIELD}`, and remove this service"
            notes.add(name, "command", Blocker(text))
    for name, labels in labelled.items():
        if labels.pop("enabled", "") != "true" and name not in schedulers:
            notes.add(name, "labels", Remark("Ofelia ignores a service without `ofelia.enabled=true`"))
            continue
        _read_jobs(building, name, labels, result)
    return result


def _read_jobs(building: ProjectBuilder, name: str, labels: Mapping[str, str], result: Schedule) -> None:
    project, notes = building.project, building.notes
    jobs: dict[tuple[str, str], dict[str, str]] = {}
    for key, value in labels.items():
        if len(parts := key.split(".", 2)) == 3:
            jobs.setdefault((parts[0], parts[1]), {})[parts[2].lower()] = value
        elif key != "service":
            notes.add(name, "labels", f"{_PREFIX}{key} has no effect; a task that fails sends Kybern's alert")
    for (kind, job), settings in jobs.items():
        try:
            service = _target(project, name, kind, settings, on_scheduler=name in result.schedulers)
            task = _task(project, result.schedulers, job, settings, is_exec=kind == "job-exec")
        except _UnconvertibleError as error:
            notes.add(name, f"{_PREFIX}{kind}.{job}", Blocker(str(error)))
            continue
        result.tasks.setdefault(service, []).append(task)
        if task.command:
            text = "its jobs run in a further container with its volumes, so they reach it by name and not at localhost"
            notes.add(service, "labels", text)
            if problem := _local_server_problem(building, service, task):
                notes.add(name, f"{_PREFIX}{kind}.{job}", problem)


def _local_server_problem(building: ProjectBuilder, service: str, task: Task) -> str:
    """Return a note if a job seems to connect to a server in its own container, or "" otherwise.

    Ofelia runs a job inside the service's container, but a CronJob runs it in a separate pod. There, `pg_dump | gzip
    >file` finds no server, overwrites the last dump with an empty one, and still succeeds.
    """
    fields, label = fields_of(building.project, service), naming.label(service)
    variables = {**variables_of(building.project, service), **task.environment}
    host_network = fields.text("network_mode") == "host"
    risk = local_commands.risk_of(task.command, fields.text("image") or "", variables, host_network=host_network)
    if risk is None:
        return ""
    text = (
        f"{risk.reason}, and the job runs in a further container, where it could replace a dump with an empty file. "
        f"Make it connect to the host {label}; if it needs no change, {_INSTEAD}"
    )
    # An uncertain risk does not block a service that has been deployed before.
    has_run = label in building.settings.mounted.record.last_images
    return DataNote(text) if has_run and not risk.is_certain else Blocker(text)


def _labels(project: Project, service: str) -> dict[str, str]:
    labels = labels_of(project, service)
    return {key.removeprefix(_PREFIX): value for key, value in labels.items() if key.startswith(_PREFIX)}


def _was_ignored(building: ProjectBuilder) -> bool:
    """Return whether the project was deployed without converting Ofelia's labels.

    Stored (0.3.0): it ignored them. Its users may have written CronJobs instead, and no job must run twice.
    """
    for document in building.settings.applied.values():
        template = document.get("spec", {}).get("template")
        if template is not None and CONVERTED not in document["metadata"].get("annotations", {}):
            is_scheduler = any(_IMAGE.fullmatch(each["image"]) for each in template["spec"]["containers"])
            if is_scheduler or any(key.startswith(_PREFIX) for key in template["metadata"].get("annotations", {})):
                return True
    return False


def _target(project: Project, service: str, kind: str, settings: Mapping[str, str], *, on_scheduler: bool) -> str:
    """Return the service in whose container a job runs. Raises _UnconvertibleError if there is none."""
    if unknown := sorted(settings.keys() - set(_KEYS)):
        raise _UnconvertibleError(f"a task has no `{unknown[0]}`; {_INSTEAD}")
    if kind == "job-exec" and not on_scheduler:
        return service
    if kind not in ("job-exec", "job-run") or "container" not in settings:
        raise _UnconvertibleError(f"it uses no container of a service; {_INSTEAD}")
    prefix = project.variables.get("COMPOSE_PROJECT_NAME", project.name)
    for name, definition in project.services.items():
        if settings["container"] in (definition.get("container_name"), f"{prefix}-{name}-1", f"{prefix}_{name}_1"):
            return name
    raise _UnconvertibleError(f"no service of this apply has the container {settings['container']}; {_INSTEAD}")


def _task(project: Project, schedulers: list[str], name: str, settings: Mapping[str, str], *, is_exec: bool) -> Task:
    words = settings.get("schedule", "").split()
    zone = next((variables_of(project, each).get("TZ", "") for each in schedulers), "")
    if words and words[0].startswith(("TZ=", "CRON_TZ=")):
        zone = words.pop(0).partition("=")[2]
    variables = settings.get("environment", "")
    try:
        # A `job-run` only starts an existing container, so Ofelia ignores its command, user and variables.
        command = shlex.split(settings.get("command", "")) if is_exec else []
        entries = msgspec.json.decode(variables, type=list[str]) if variables.startswith("[") else [variables]
    except ValueError as error:
        raise _UnconvertibleError(f"its command or environment cannot be read: {error}") from None
    if is_exec and not command:
        raise _UnconvertibleError("it has no command")
    texts = [(key, text) for key in ("labels", "deploy") for text in settings.values()]
    task = Task(
        name,
        _without_seconds(words, _counts_seconds(project, schedulers)),
        command,
        settings.get("user", "root") if is_exec else "",
        zone,
        dict(entry.partition("=")[::2] for entry in entries if entry and is_exec),
        may_overlap=is_exec and settings.get("no-overlap", "").lower() not in ("true", "t", "1"),
        has_variables=any(project.has_variables(*each) for each in texts),
        gaps=[gap for each in texts for gap in project.gaps.get(each, ())],
    )
    if problem := tasks.problem_of(task):
        raise _UnconvertibleError(problem)
    return task


def _counts_seconds(project: Project, schedulers: list[str]) -> bool | None:
    """Return whether a schedule of five fields begins with the second, as before Ofelia 0.4. None if unknown."""
    for name in schedulers:
        if (image := _IMAGE.fullmatch(str(project.services[name]["image"]))) and image["version"]:
            return tuple(map(int, image["version"].split("."))) < (0, 4)
    return None


def _without_seconds(words: list[str], counts_seconds: bool | None) -> str:
    written = " ".join(words)
    if len(words) == 5 and counts_seconds is None:
        raise _UnconvertibleError(
            f"{written!r} begins with the second before Ofelia 0.4, and with the minute since. "
            f"Write '0 {written}' for the minute, or '{written} *' for the second"
        )
    if len(words) != 6 and not (len(words) == 5 and counts_seconds):
        return written
    if not words[0].isdecimal() or int(words[0]) > 59:
        raise _UnconvertibleError(f"{written!r} must name one second, because a task runs at most once a minute")
    return " ".join([*words, "*"][1:6])
