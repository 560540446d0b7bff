"""Keeps a copy of a project (`--copy-from`) off the original's ports, networks and scheduled tasks. Pure.

It removes every port and shared network that the file names, whether or not the original has it yet, because an edit of
the file usually reaches the copy first.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from cli.compose import naming
from cli.compose.convert.service import networks, tasks
from cli.compose.convert.service.tasks import Task
from cli.compose.load.definitions import fields_of
from cli.compose.load.project import Project
from cli.compose.mounted import Parent
from cli.compose.notes import Blocker, DataNote, Notes


def isolate_copy(project: Project, namespace: str, notes: Notes) -> Project:
    """Return the project without published ports, and with private networks instead of shared ones."""
    services, own = dict(project.services), dict(project.networks)
    for name, definition in project.services.items():
        fields = fields_of(project, name)
        if "host" in (fields.text("network_mode"), fields.text("net")):
            text = "a copy would take the original's ports on the host's network; change that in an override file"
            notes.add(name, "network_mode", Blocker(text))
        if ports := [(port.whole("target"), port.text("protocol") or "tcp") for port in fields.sections("ports")]:
            exposed = [*fields.texts("expose"), *(f"{number}/{protocol}" for number, protocol in ports)]
            services[name] = {**definition, "ports": [], "expose": exposed}
            notes.add(name, "ports", f"a copy publishes none; --https {name}:{ports[0][0]}=HOST gives it a host name")
    for key in (key for key in project.networks if networks.shared_label(project, key)):
        own[key] = {field: value for field, value in own[key].items() if field not in ("name", "external")}
        notes.add("", f"networks.{key}", "a copy has its own, without the services of other projects")
    return replace(project, services=services, networks=own)


def without_tasks_of(original: Parent, service: str, scheduled: Sequence[Task], notes: Notes) -> list[Task]:
    """Return a service's tasks without those that the original runs, which would send invoices twice, for example."""
    left_out = [task for task in scheduled if tasks.name_of(naming.label(service), task) in original.tasks]
    for task in left_out:
        text = f"a copy does not run the task {task.name}; to have it run, give it another name in an override file"
        notes.add(service, tasks.FIELD, DataNote(text))
    own = [task for task in scheduled if task not in left_out]
    for task in own:
        notes.add(
            service, tasks.FIELD, DataNote(f"the task {task.name} runs in this copy, because the original lacks it")
        )
    return own
