"""Keeps a copy of a project off the ports and networks that its file names, which are the original's. Pure.

It does not ask what the original has at present, because an edit of the file usually reaches the copy first.
"""

from __future__ import annotations

from dataclasses import replace

from kybern.admin.compose import naming
from kybern.admin.compose.definitions import fields_of
from kybern.admin.compose.notes import Blocker, Notes
from kybern.admin.compose.project import Project
from kybern.admin.compose.service import networks


def kept_apart(project: Project, namespace: str, notes: Notes) -> Project:
    """The project without published ports, and with networks of its own."""
    services, own = dict(project.services), dict(project.networks)
    for name, definition in project.services.items():
        fields = fields_of(project, name)
        if "host" in (fields.text("network_mode"), fields.text("net")):
            text = "a copy would take the original's ports on the host's network; change that in an override file"
            notes.add(name, "network_mode", Blocker(text))
        if ports := [(port.whole("target"), port.text("protocol") or "tcp") for port in fields.sections("ports")]:
            exposed = [*fields.texts("expose"), *(f"{number}/{protocol}" for number, protocol in ports)]
            services[name] = {**definition, "ports": [], "expose": exposed}
            command = f"kubectl port-forward -n {namespace} service/{naming.label(name)} :{ports[0][0]}"
            notes.add(name, "ports", f"a copy publishes none; use --https, or `{command}`")
    for key in (key for key in project.networks if networks.shared_label(project, key)):
        own[key] = {field: value for field, value in own[key].items() if field not in ("name", "external")}
        notes.add("", f"networks.{key}", "a copy has its own, without the services of other projects")
    return replace(project, services=services, networks=own)
