"""The rows of `kybern compose ps`, with the fields that Docker Compose gives to programs."""

from __future__ import annotations

import asyncio
import json
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from typing import Any

import msgspec

from cli.compose.cluster.objects import RESOURCES, WORKLOADS, ProjectClient
from cli.compose.cluster.status import (
    STATUS_KINDS,
    Publisher,
    ServiceStatus,
    awaited_services,
    publishers_of,
    status_of,
)
from cli.compose.ownership import Document
from cli.compose.verbs.containers import Container, containers_in
from kybern.api.errors import Reason, StatusError
from kybern.client.objects import path
from kybern.clock import rfc3339
from kybern.formatting import count

# The headings that `--format 'table …'` gives to the fields whose names are not their headings.
HEADINGS = {"ID": "CONTAINER ID", "RunningFor": "CREATED", "CreatedAt": "CREATED AT", "ExitCode": "EXIT CODE"}
_COMMAND_LENGTH = 20
_OWN_KEYS = ("kybern.io/", "compose.kybern.io/", "backup.kybern.io/", "kubectl.kubernetes.io/")
# For Docker's way of naming a duration: below how many hours a unit is used, and the hours that it has.
_LONG_UNITS = ((48, 1, "hour"), (14 * 24, 24, "day"), (60 * 24, 7 * 24, "week"), (730 * 24, 30 * 24, "month"))


@dataclass(frozen=True)
class Overview:
    """A project's containers, and the objects that they were found in."""

    containers: Sequence[Container]
    documents: Sequence[Document]
    # The status of each service by its name. This field and the next are read only for the table.
    statuses: Mapping[str, ServiceStatus]
    has_several_servers: bool = False


async def overview(client: ProjectClient, *, explained: bool) -> Overview:
    """Read the project's containers, and if they are to be `explained`, each service's status. Raises StatusError."""
    if not explained:
        documents = await client.labelled("Pod", *WORKLOADS, "Service")
        return Overview(_with_checks_of_images(documents), documents, {})
    documents, awaited, has_several = await asyncio.gather(
        client.labelled("Pod", *STATUS_KINDS), awaited_services(client), _has_several_nodes(client)
    )
    found = _with_checks_of_images(documents)
    statuses = await status_of(client, documents, (), awaited) if any(not c.one_off for c in found) else ()
    has_several = has_several or len({each.node for each in found if each.node}) > 1
    return Overview(found, documents, {each.service: each for each in statuses}, has_several)


async def _has_several_nodes(client: ProjectClient) -> bool:
    try:
        return len((await client.api.get(path(RESOURCES["Node"], ""), {"limit": "2"}))["items"]) > 1
    except StatusError as error:
        if error.reason != Reason.FORBIDDEN:
            raise
        return False


def _with_checks_of_images(documents: Sequence[Document]) -> list[Container]:
    """Return the containers, with a ready one shown as healthy if its image has a HEALTHCHECK.

    The pod does not show such a check; only an annotation of its workload does.
    """
    found, workloads = containers_in(documents), [each for each in documents if each["kind"] in WORKLOADS]
    records = (text for each in workloads for text in each["metadata"].get("annotations", {}).values())
    if not any("hasHealthCheck" in text for text in records):
        return found
    from cli.compose import inspected  # noqa: PLC0415 - slow, and few images have a check
    from kybern.api.records.compose import like_docker  # noqa: PLC0415

    images = inspected.recorded(workloads)

    def passes_check(container: Container) -> bool:
        if container.state != "running" or container.health or container.one_off or container.service not in images:
            return False
        request = like_docker.of_annotations(container.annotations).containers.get(container.service)
        return images[container.service].facts.has_health_check and not (request and request.health.disabled)

    return [replace(each, health="healthy") if passes_check(each) else each for each in found]


def status_text(container: Container, now: datetime | None = None) -> str:
    """Return the column STATUS in Docker's words, such as `Up 5 minutes`. Without `now`, omit the duration. Pure."""
    lasted = f" {_in_words(now - container.since)}" if now and container.since else ""
    if container.state == "running":
        health = "health: starting" if container.health == "starting" else container.health
        return f"Up{lasted}" + (f" ({health})" if health else "")
    if container.state in ("exited", "restarting"):
        return f"{container.state.capitalize()} ({container.exit_code})" + (lasted and f"{lasted} ago")
    return "Dead (its server does not answer)" if container.state == "dead" else container.state.capitalize()


def _in_words(duration: timedelta) -> str:
    seconds = int(duration.total_seconds())
    if seconds < 60:
        return count(seconds, "second") if seconds > 0 else "Less than a second"
    if seconds < 3600:
        return "About a minute" if seconds < 120 else count(seconds // 60, "minute")
    if (hours := round(seconds / 3600)) == 1:
        return "About an hour"
    length, unit = next((each[1:] for each in _LONG_UNITS if hours < each[0]), (365 * 24, "year"))
    return count(hours // length, unit)


def fields_of(
    container: Container, service: str, project: str, documents: Sequence[Document], *, is_whole: bool
) -> dict[str, Any]:
    """Return a container's row for `--format`. `service` is its name in the file.

    A long command is cut, unless the row `is_whole`.
    """
    now, spec = datetime.now(UTC), container.spec
    is_served = container.state not in ("exited", "removing") and not container.one_off
    publishers = _with_exposed(publishers_of(spec, documents), spec) if is_served else []
    command = shlex.join((*spec.get("command", ()), *spec.get("args", ()))).replace("$$", "$")
    command = command if is_whole or len(command) <= _COMMAND_LENGTH else f"{command[: _COMMAND_LENGTH - 1]}…"
    labels = {key: value for key, value in container.annotations.items() if not key.startswith(_OWN_KEYS)}
    labels |= {"com.docker.compose.project": project, "com.docker.compose.service": service}
    labels["com.docker.compose.oneoff"] = str(container.one_off)
    return {
        "Name": container.name,
        "Service": service,
        "Project": project,
        "Image": container.image,
        "State": container.state,
        "Health": container.health,
        # Docker forgets the code of the last run once the next one has started.
        "ExitCode": 0 if container.state in ("running", "dead") else container.exit_code,
        "Restarts": container.restarts,
        "CreatedAt": rfc3339(container.created_at) if container.created_at else "",
        "Node": container.node,
        "OneOff": container.one_off,
        # `ps -q` prints this field.
        "ID": container.name,
        "Names": container.name,
        "Command": json.dumps(command, ensure_ascii=False),
        "Status": status_text(container, now),
        "RunningFor": f"{_in_words(now - container.created_at)} ago" if container.created_at else "",
        "Publishers": msgspec.to_builtins(publishers),
        "Ports": ", ".join(map(_port_text, publishers)),
        "Labels": ",".join(f"{key}={value}" for key, value in labels.items()),
    }


def _with_exposed(published: Sequence[Publisher], spec: Document) -> list[Publisher]:
    known = {(each.target_port, each.protocol) for each in published}
    declared = {(port["containerPort"], port["protocol"].lower()) for port in spec.get("ports", ())}
    exposed = (Publisher("", number, 0, protocol) for number, protocol in declared - known)
    return sorted((*published, *exposed), key=lambda each: (each.target_port, each.published_port, each.protocol))


def _port_text(port: Publisher) -> str:
    outer = f"{port.url}:{port.published_port}->" if port.published_port else ""
    return f"{outer}{port.target_port}/{port.protocol}"
