"""Lets `kybern status`, `logs` and `why` take a Compose project, or a service by its name in the file."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Annotated

import msgspec
import typer

from kybern.cli.util.quick_import import import_aiohttp
from kybern.cli.util.tables import Output, render
from kybern.client.kubeconfig import Access
from kybern.explain.model import State
from kybern.formatting import printable, several

# Legacy (0.3.0): its spellings of `kybern compose ps` and `kybern compose logs`.
ComposeOption = Annotated[list[Path] | None, typer.Option("--compose", hidden=True)]
ProjectOption = Annotated[str, typer.Option("--project-name", "-p", hidden=True)]


def is_service_name(words: Sequence[str]) -> bool:
    """Whether the arguments are a name without a kind."""
    return len(words) == 1 and "/" not in words[0]


def chosen_project(compose: Sequence[Path] | None, name: str) -> str:
    """The project that the two options select; empty without them. Raises UserError."""
    if not compose and not name:
        return ""
    import_aiohttp()
    from kybern.cli.util import compose_project  # noqa: PLC0415 - half a second, which other uses can do without

    return compose_project.project_name(compose, name)


def workloads_of(access: Access, project: str, namespace: str, services: Sequence[str]) -> dict[str, tuple[str, str]]:
    """By container, the kind and name of the workloads of these services, or of all. Raises UserError."""
    from kybern.admin.compose.cluster import objects, status  # noqa: PLC0415 - as above
    from kybern.cli.util import compose_project  # noqa: PLC0415

    find = partial(status.find_services, names=services)
    with compose_project.user_errors():
        workloads = compose_project.run_with_client(access, project, namespace, find)
    return {container: objects.name_of(workload) for container, workload in workloads.items()}


def print_status(access: Access, project: str, namespace: str, services: Sequence[str], output: Output) -> bool:
    """Print the state of a project's services. Returns whether all are healthy. Raises UserError."""
    from kybern.admin.compose.cluster.status import project_status  # noqa: PLC0415 - as above
    from kybern.cli.util import compose_project, findings  # noqa: PLC0415

    with compose_project.user_errors():
        states = compose_project.run_with_client(access, project, namespace, partial(project_status, names=services))
    if output == "json":
        typer.echo(msgspec.json.encode(states).decode())
    else:
        rows = [("SERVICE", "STATE", "WORKLOAD", "PORTS", "DATA", "DETAIL")]
        rows += [(s.service, s.state, s.workload, s.ways_in, several(s.data), s.detail) for s in states]
        typer.echo(render([[printable(cell) for cell in row] for row in rows]))
        for state in states:
            if state.finding is not None:
                typer.echo("\n".join(["", f"{state.service}:", *findings.finding_lines(state.finding, "Cause: ")]))
    return all(state.state is State.FINE for state in states)
