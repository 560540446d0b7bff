"""Names the variables and published ports that a deploy changes in existing services. Pure.

A checkout without `.env` silently falls back to the file's defaults. These lines show that, and never show a value.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from cli.compose.cluster.objects import ObjectName, containers_of, name_of, selected_by
from cli.compose.cluster.state import State
from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.service.config_objects import content_of
from cli.compose.convert.service.variables import escape_expansion
from cli.compose.ownership import Document
from kybern.api.records.compose import hidden_commands
from kybern.api.records.compose.docker_network import LOCALHOST


def of_variables(workload: Document, converted: ConvertedProject, state: State) -> Iterator[str]:
    """Yield a line for each service of a workload's manifest that gets other variables than it has."""
    present = {each["name"]: each for stored in state.workloads for each in containers_of(stored)}
    wanted = {**state.owned, **{name_of(each): each for each in converted.shared}}
    for container in (each for each in containers_of(workload) if each["name"] in present):
        old, new = variables_of(present[container["name"]], state.owned), variables_of(container, wanted)
        changes = [f"{name} changes" for name in new if old.get(name, new[name]) != new[name]]
        changes += (f"{name} is added" for name in new if name not in old)
        changes += (f"{name} is removed" for name in old if name not in new)
        if changes:
            yield f"{container['name']}: variables: {', '.join(changes)}"


def of_ports(converted: ConvertedProject, state: State, outdated: Iterable[ObjectName]) -> Iterator[str]:
    """Yield a line for each port that a remaining service stops publishing. `openings.py` names the new ones."""
    before = [state.owned[name] for name in (*map(name_of, converted.shared), *outdated) if name in state.owned]
    for service, number, protocol in sorted(_published(before) - _published(converted.shared)):
        if service in converted.services:
            yield f"{service}: port {number}/{protocol.lower()} is no longer published"


def variables_of(container: Document, objects: Mapping[ObjectName, Document]) -> dict[str, str]:
    """Return a container's own variables, each in the form that a plain `value` would have."""
    values = {}
    for entry in container.get("env", ()):
        value = entry.get("value", "")
        if source := entry.get("valueFrom", {}).get("secretKeyRef"):
            content = content_of(objects.get(("Secret", source["name"]), {}), source["key"])
            value = escape_expansion((content or b"").decode(errors="replace"))
        if not entry["name"].startswith(hidden_commands.PREFIX):
            values[entry["name"]] = value
    return values


def _published(objects: Iterable[Document]) -> set[tuple[str, int, str]]:
    return {
        (service, port["port"], port["protocol"])
        for each in objects
        if (service := selected_by(each)) and LOCALHOST in each["metadata"].get("annotations", ())
        for port in each["spec"]["ports"]
    }
