"""What a service's definition tells a reverse proxy: labels, variables and ports. Reads the files that it names."""

from __future__ import annotations

from pathlib import Path

from kybern.admin.compose.fields import Fields
from kybern.admin.compose.loader.interpolation import env_file
from kybern.admin.compose.project import Project
from kybern.api.types.ingresses import DEFAULT_PORTS
from kybern.document import Document


def fields_of(project: Project, service: str) -> Fields:
    """A copy of the service's fields to take values from."""
    return Fields(project.services[service], f"services.{service}")


def labels_of(project: Project, service: str) -> dict[str, str]:
    """The labels of the service's containers, and those that it would have in Swarm."""
    fields = fields_of(project, service)
    files = [env_file(Path(path), {}) for path in fields.texts("label_file")]
    parts = (*files, fields.pairs("labels"), fields.section("deploy").pairs("labels"))
    return {name: value or "" for part in parts for name, value in part.items()}


def variables_of(project: Project, service: str) -> dict[str, str]:
    """The service's environment."""
    fields = fields_of(project, service)
    own = fields.pairs("environment")
    values: dict[str, str | None] = {}
    for entry in fields.sections("env_file"):
        if (path := Path(entry.text("path") or "")).is_file():
            known = {k: v for part in (values, own, project.variables) for k, v in part.items() if v is not None}
            values |= env_file(path, known, raw=entry.text("format") == "raw")
    return {name: project.variables.get(name, "") if text is None else text for name, text in (values | own).items()}


def network_owner(project: Project, service: str) -> str:
    """The service whose network this one has. That is the service itself unless `network_mode` names another."""
    modes = {f"service:{name}": name for name in project.services}
    modes |= {f"container:{each.get('container_name', '')}": name for name, each in project.services.items()}
    for _ in project.services:
        service = modes.get(str(project.services[service].get("network_mode")), service)
    return service


def listed_ports(project: Project, service: str) -> set[int]:
    """The container's TCP ports in `ports:` and `expose:`."""
    fields = fields_of(project, service)
    exposed = (text.removesuffix("/tcp") for text in fields.texts("expose"))
    targets = (port.whole("target") for port in fields.sections("ports") if port.text("protocol") in (None, "tcp"))
    return {*filter(None, targets), *(int(text) for text in exposed if text.isdecimal())}


def web_ports(project: Project, service: str) -> list[Document]:
    """The entries of `ports:` that publish port 80 or 443 on all addresses."""
    ports = zip(
        fields_of(project, service).sections("ports"), project.services[service].get("ports") or (), strict=True
    )
    return [
        entry
        for port, entry in ports
        if port.whole("published") in DEFAULT_PORTS.values()
        and (port.text("protocol") or "tcp").lower() == "tcp"
        and port.text("host_ip") in (None, "", "0.0.0.0", "::")
    ]
