"""Converts scheduled tasks to CronJobs. Pure.

A task is a command that runs in a separate pod with a service's image. It comes from `x-kybern.schedule`, or from the
labels of Ofelia.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any
from zoneinfo import ZoneInfo

from cli.compose import naming
from cli.compose.convert.service import one_off, variables
from cli.compose.convert.service.pod_builder import PodBuilder
from cli.compose.errors import ComposeError
from cli.compose.load import extension, schema
from cli.compose.load.interpolation import Gap
from cli.compose.load.project import Project
from kybern.api.syntax import formats
from kybern.document import Document

FIELD = f"{extension.KEY}.schedule"


@dataclass(frozen=True)
class Task:
    """One scheduled task of a service. Without a `command`, it runs the service's own command."""

    name: str
    at: str
    command: Sequence[str] = ()
    user: str = ""
    time_zone: str = ""
    environment: Mapping[str, str] = field(default_factory=dict)
    may_overlap: bool = False
    # Whether its command or its environment has got a variable's value.
    has_variables: bool = False
    # The unset variables that Ofelia's labels use for it.
    gaps: Sequence[Gap] = ()


def read(project: Project, service: str) -> Iterator[Task]:
    """Yield the tasks in a service's `x-kybern.schedule`.

    Raises:
        ComposeError: naming the key that is wrong.
    """
    for name, fields in extension.of_service(project, service).named("schedule").items():
        extension.require_known_keys(fields, schema.TASK)
        is_list = isinstance(fields.left().get("command"), list)
        words = fields.texts("command")
        command = words if is_list or not words else ["/bin/sh", "-c", *words]
        at, user, zone = (fields.text(key) or "" for key in ("at", "user", "time_zone"))
        task = Task(name, at, command, user, zone, has_variables=project.has_variables(extension.KEY, words))
        if problem := problem_of(task):
            raise ComposeError(f"{fields.path}: {problem}")
        yield task


def problem_of(task: Task) -> str:
    """Return why a task's schedule or time zone is not valid for a CronJob, or "" if both are."""
    from kybern.api.helpers import schedules  # noqa: PLC0415 - few projects need its library

    if wrong := schedules.check_standard(task.at):
        return f"{task.at!r} is no schedule such as '0 3 * * *', '@daily' or '@every 90m': {wrong}"
    if task.at.startswith("@every") and formats.duration(task.at.removeprefix("@every").strip()).total_seconds() < 60:
        return f"{task.at!r} is more often than once a minute; write a service that runs a loop"
    try:
        ZoneInfo(task.time_zone or "UTC")
    except (KeyError, ValueError, OSError):
        return f"{task.time_zone!r} is no time zone such as Europe/Berlin"
    return ""


def check(pod: PodBuilder, workload: Document, tasks: Sequence[Task]) -> None:
    """Raise ComposeError if a task would run a second instance of a server."""
    runs = workload["kind"] != "Job" and workload["spec"].get("replicas") != 0
    for task in tasks:
        if runs and not task.command:
            problem = f"the task {task.name} has no command, so it would start {pod.service} a second time"
            raise ComposeError(problem, "give it a `command`, or give the service `scale: 0`")
    if tasks and workload["kind"] == "DaemonSet":
        pod.note(FIELD, "a task runs on one node, not on every node")


def name_of(service: str, task: Task) -> str:
    """Return the name of a task's CronJob. `service` is a DNS label."""
    return naming.label(f"{service}-{task.name}")


def hidden_values(task: Task) -> dict[str, str]:
    """Return the words and values of a task that go into its service's Secret, by the name of their variable."""
    texts = (*task.command, *task.environment.values()) if task.has_variables else ()
    return {variables.hidden_name("task", naming.label(task.name), n): text for n, text in enumerate(texts) if text}


def cron_job(workload: Mapping[str, Any], task: Task) -> Document:
    """Return a task's CronJob. It is built from the workload as applied, so both have the same image and volumes."""
    metadata = workload["metadata"]
    template = one_off.template(workload, metadata["name"], task.user)
    own = template["spec"]["containers"][0]
    # Stored (0.6.0): a workload that it has made lacks these variables.
    known = {entry["name"] for entry in own.get("env", ())}
    hidden = {text: f"$({name})" for name, text in hidden_values(task).items() if name in known}

    def written(text: str) -> str:
        return hidden.get(text) or variables.escape_expansion(text)

    if task.command:
        # Replace the entrypoint, not only its arguments. Many entrypoints start the server whatever their arguments
        # are, and that second server would write to the same volumes.
        own["command"] = list(map(written, task.command))
        for key in ("args", "lifecycle"):
            own.pop(key, None)
    if task.environment:
        own["env"] = [entry for entry in own.get("env", ()) if entry["name"] not in task.environment]
        own["env"] += [{"name": k, "value": written(v)} for k, v in task.environment.items()]
    spec = {
        "schedule": task.at,
        **({"timeZone": task.time_zone} if task.time_zone else {}),
        "concurrencyPolicy": "Allow" if task.may_overlap else "Forbid",
        "suspend": False,
        "jobTemplate": {"spec": {"backoffLimit": 0, "template": template}},
    }
    labels = {naming.PROJECT: metadata["labels"][naming.PROJECT], naming.SERVICE: metadata["name"]}
    identity = {"name": name_of(metadata["name"], task), "namespace": metadata["namespace"], "labels": labels}
    return {"apiVersion": "batch/v1", "kind": "CronJob", "metadata": identity, "spec": spec}
