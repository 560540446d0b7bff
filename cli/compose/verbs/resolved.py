"""Renders a loaded project as a single Compose file, for `kybern compose config`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from cli.compose.convert.conversion import convert
from cli.compose.load.definitions import variables_of
from cli.compose.load.project import Project
from cli.compose.load.short_syntax import PORT_CHOICE
from cli.compose.verbs.service_selection import with_dependencies
from kybern.document import Document


def document_of(project: Project, names: Sequence[str]) -> Document:
    """Return the file with these services and their dependencies, or with all. Loading it gives the same project.

    Raises:
        ComposeError: naming the field that breaks a rule.
    """
    convert(project)
    services = {}
    chosen = with_dependencies(project, names or project.services)
    for name in (name for name in project.services if name in chosen):
        service = services[name] = {key: value for key, value in project.services[name].items() if key != "env_file"}
        if variables := variables_of(project, name):
            service["environment"] = dict(variables)
        # The loader has turned these lists into mappings by target.
        service |= {key: list(service[key].values()) for key in ("volumes", "configs", "secrets") if service.get(key)}
        if ports := service.get("ports"):
            service["ports"] = [_port(port) for port in ports]
    parts = {part: value for part in ("networks", "volumes", "configs", "secrets") if (value := getattr(project, part))}
    # Docker's volumes are found by the name as Compose spells it, which may have underscores.
    written = project.variables.get("COMPOSE_PROJECT_NAME", project.name)
    document: Document = _escaped({"name": written, "services": services, **parts})
    return document


def profiles_of(project: Project) -> list[str]:
    """Return all profiles that the file names."""
    of_active = (service.get("profiles") or () for service in project.services.values())
    return sorted({str(profile) for profiles in (*of_active, *project.inactive.values()) for profile in profiles})


def _port(port: Document) -> Document:
    written = {key: value for key, value in port.items() if key != PORT_CHOICE}
    return {**written, "published": port[PORT_CHOICE]} if port.get(PORT_CHOICE) else written


def _escaped(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _escaped(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_escaped(item) for item in value]
    return value.replace("$", "$$") if isinstance(value, str) else value
