"""`kybern compose ps`, `logs`, `history` and `config`: the verbs that change nothing."""

from __future__ import annotations

import json
import sys
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated, Literal

import msgspec
import typer

from kybern.cli.util.compose_selection import IndexOption, ServicesArgument, selection_of
from kybern.cli.util.tables import render
from kybern.errors import UserError
from kybern.formatting import printable, sentence, several


def ps(
    ctx: typer.Context,
    services: ServicesArgument = None,
    every: Annotated[bool, typer.Option("--all", "-a", help="Also show what has exited, and one-off runs.")] = False,
    quiet: Annotated[bool, typer.Option("--quiet", "-q", help="Print only the names of the pods.")] = False,
    only_services: Annotated[bool, typer.Option("--services", help="Print only the names of the services.")] = False,
    status: Annotated[
        list[str] | None,
        typer.Option(metavar="STATE", help="Only created, running, restarting, removing or exited containers."),
    ] = None,
    condition: Annotated[str, typer.Option("--filter", metavar="status=STATE", help="The same as --status.")] = "",
    form: Annotated[
        Literal["table", "json"], typer.Option("--format", help="json prints one object on each line.")
    ] = "table",
    no_trunc: Annotated[bool, typer.Option("--no-trunc", help="Show the digests of images.")] = False,
    _orphans: Annotated[bool, typer.Option("--orphans", hidden=True)] = False,
) -> None:
    """List the project's containers, and say why a service does not work."""
    selection = selection_of(ctx)
    name, scope = selection.scope(services)
    from kybern.admin.compose import naming  # noqa: PLC0415 - slow
    from kybern.admin.compose.verbs import containers  # noqa: PLC0415
    from kybern.cli.util.findings import finding_lines  # noqa: PLC0415

    states = [*(status or ()), *([condition.removeprefix("status=")] if condition else [])]
    if unknown := [state for state in states if state not in (*containers.STATES, "paused", "dead")]:
        raise UserError(f"the status must be one of {', '.join(containers.STATES)}, not {unknown[0]!r}")
    is_table = form == "table" and not quiet and not only_services
    found, statuses = selection.act(name, lambda client, _: containers.overview(client, explained=is_table))
    written = {naming.label(each): each for each in (scope.project.services if scope.project else scope.names)}
    shown = [
        msgspec.structs.replace(each, service=written.get(each.service, each.service))
        for each in found
        if (not services or each.service in map(naming.label, services))
        and (each.state in states if states else every or each.state != "exited")
        and (every or not each.one_off)
    ]
    if quiet or only_services:
        for word in dict.fromkeys(each.service if only_services else each.name for each in shown):
            typer.echo(word)
    elif form == "json":
        typer.echo(msgspec.json.Encoder().encode_lines(shown).decode(), nl=False)
    else:
        rows = [("NAME", "IMAGE", "SERVICE", "STATUS", "PORTS", "DATA")]
        for each in shown:
            about = statuses.get(naming.label(each.service))
            ports = about.ways_in if about and not each.one_off else ""
            image = each.image if no_trunc else each.image.partition("@")[0]
            rows.append((each.name, image, each.service, each.status, ports, several(about.data) if about else ""))
        typer.echo(render([[printable(cell) for cell in row] for row in rows]))
        for label, about in statuses.items():
            if (not services or label in map(naming.label, services)) and (about.finding or not about.workload):
                cause = finding_lines(about.finding, "Cause: ") if about.finding else [about.detail]
                typer.echo("\n".join(["", f"{label}:", *cause]), err=True)


def logs(
    ctx: typer.Context,
    services: ServicesArgument = None,
    follow: Annotated[bool, typer.Option("--follow", "-f", help="Wait for new lines and containers.")] = False,
    tail: Annotated[
        str, typer.Option("--tail", "-n", metavar="LINES", help="Begin with this many lines of each container.")
    ] = "all",
    since: Annotated[
        str,
        typer.Option(metavar="TIME", help="Lines since 42m or 2026-01-02T13:23:37Z, also those of replaced pods."),
    ] = "",
    until: Annotated[str, typer.Option(metavar="TIME", help="Lines before this time.")] = "",
    timestamps: Annotated[bool, typer.Option("--timestamps", "-t", help="Show when each line was written.")] = False,
    index: IndexOption = 0,
    no_log_prefix: Annotated[bool, typer.Option("--no-log-prefix", help="Do not name the pod in each line.")] = False,
    no_color: Annotated[bool, typer.Option("--no-color", help="Use no colours.")] = False,
) -> None:
    """Show what the services have written.

    It exits with 1 if lines are missing, and names the node that has them.
    """
    selection = selection_of(ctx)
    name, scope = selection.scope(services)
    from kybern.admin.compose.cluster.objects import WORKLOADS  # noqa: PLC0415
    from kybern.cli.util import compose_logs  # noqa: PLC0415 - slow

    if index and len(services or ()) != 1:
        raise UserError("--index needs exactly one service")
    if until and follow:
        raise UserError("--until shows the past and --follow waits for more, so give only one of them")
    query = compose_logs.query_of(follow=follow, tail=tail, since=since)
    printer = compose_logs.ServicePrinter(
        timestamps=timestamps,
        coloured=sys.stdout.isatty() and not no_color,
        prefix=not no_log_prefix,
        until=compose_logs.moment("--until", until) if until else None,
    )
    selection.act(
        name,
        lambda client, _: compose_logs.show_services(client, scope, query, printer, index),
        connections=scope.size - len(WORKLOADS),
    )
    if printer.incomplete:
        raise typer.Exit(1)


def config(
    ctx: typer.Context,
    services: ServicesArgument = None,
    form: Annotated[Literal["yaml", "json"], typer.Option("--format", help="Output format.")] = "yaml",
    quiet: Annotated[bool, typer.Option("--quiet", "-q", help="Only check the file.")] = False,
    list_services: Annotated[bool, typer.Option("--services", help="Print the names of the services.")] = False,
    volumes: Annotated[bool, typer.Option("--volumes", help="Print the names of the volumes.")] = False,
    networks: Annotated[bool, typer.Option("--networks", help="Print the names of the networks.")] = False,
    profiles: Annotated[bool, typer.Option("--profiles", help="Print the names of the profiles.")] = False,
    images: Annotated[bool, typer.Option("--images", help="Print the names of the images.")] = False,
    environment: Annotated[bool, typer.Option("--environment", help="Print the variables for `${NAME}`.")] = False,
    output: Annotated[Path | None, typer.Option("--output", "-o", metavar="FILE", help="Write to this file.")] = None,
    schema: Annotated[bool, typer.Option("--schema", help="Print the JSON schema of `x-kybern`, for editors.")] = False,
) -> None:
    """Print the project as one file, with its variables filled in.

    It needs no cluster. `kybern compose up -o yaml` prints the Kubernetes manifests.
    """
    if schema:
        from kybern.admin.compose.load.schema import SCHEMA  # noqa: PLC0415

        _write(json.dumps(SCHEMA, indent=2) + "\n", output, quiet=quiet)
        return
    project = selection_of(ctx).project(services or ())
    from kybern.admin.compose.verbs import resolved  # noqa: PLC0415 - slow
    from kybern.cli.util.compose_project import user_errors  # noqa: PLC0415
    from kybern.formats import manifest_yaml  # noqa: PLC0415

    for variable in project.missing:
        typer.echo(printable(f"warning: the variable {variable} is not set, so it is empty"), err=True)
    with user_errors():
        document = resolved.document_of(project, services or ())
    lists = (
        (list_services, list(document["services"])),
        (volumes, list(document.get("volumes", ()))),
        (networks, list(document.get("networks", ()))),
        (profiles, resolved.profiles_of(project)),
        (images, [each.get("image") or f"{project.name}-{name}" for name, each in document["services"].items()]),
        (environment, [f"{name}={value}" for name, value in sorted(project.variables.items())]),
    )
    if (lines := next((lines for is_asked, lines in lists if is_asked), None)) is not None:
        text = "".join(f"{line}\n" for line in lines)
    else:
        text = json.dumps(document, indent=2) + "\n" if form == "json" else manifest_yaml.dump([document])
    _write(text, output, quiet=quiet)


def _write(text: str, output: Path | None, *, quiet: bool) -> None:
    if output is not None:
        output.write_text(text, encoding="utf-8")
    elif not quiet:
        typer.echo(text, nl=False)


def history(
    ctx: typer.Context,
    number: Annotated[int | None, typer.Argument(help="Show all changes of this deploy.")] = None,
    form: Annotated[
        Literal["table", "json"], typer.Option("--format", help="json prints one object on each line.")
    ] = "table",
) -> None:
    """List the last deploys: when, who, which commit, what changed, and the result.

    `up --rollback --to NUMBER` returns to one of them.
    """
    selection = selection_of(ctx)
    name, _ = selection.scope(())
    from kybern.admin.compose.cluster.lock import read_journal  # noqa: PLC0415 - slow

    journal, _ = selection.act(name, lambda client, _: read_journal(client))
    deploys = [each for each in journal.at(datetime.now(UTC)).deploys if number in (None, each.number)]
    if number is not None and not deploys:
        raise UserError(f"the history of {name} has no deploy {number}")
    if form == "json":
        typer.echo(msgspec.json.Encoder().encode_lines(deploys).decode(), nl=False)
        return
    rows = [["NUMBER", "WHEN", "WHO", "COMMIT", "COMMAND", "RESULT", "CHANGES"]]
    for each in deploys:
        when = f"{each.started:%Y-%m-%d %H:%M %Z}"
        command, changes = sentence(str(each.command), 40), several(each.changes, 2)
        rows.append([str(each.number), when, each.user, each.commit, command, each.result, changes])
    typer.echo(render([list(map(printable, row)) for row in rows]) if deploys else f"No deploy of {name} is recorded.")
    if number is not None:
        typer.echo("\n".join(["", *map(printable, deploys[0].changes)]))
