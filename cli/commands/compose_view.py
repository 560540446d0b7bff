"""`kybern compose ps`, `logs`, `history` and `config`: the verbs that change nothing."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal

import msgspec
import typer

from cli.util.compose_selection import IndexOption, ServicesArgument, selection_of
from cli.util.tables import render
from kybern.errors import UserError
from kybern.formatting import printable, sentence, several

if TYPE_CHECKING:
    from cli.compose.verbs.containers import Container
    from cli.compose.verbs.ps_command import Overview


def ps(
    ctx: typer.Context,
    services: ServicesArgument = None,
    every: Annotated[bool, typer.Option("--all", "-a", help="Also show what has exited, and one-off runs.")] = False,
    quiet: Annotated[bool, typer.Option("--quiet", "-q", help="Print only the names of the containers.")] = False,
    only_services: Annotated[bool, typer.Option("--services", help="Print only the names of the services.")] = False,
    status: Annotated[
        list[str] | None,
        typer.Option(metavar="STATE", help="Only created, running, restarting, removing, exited or dead containers."),
    ] = None,
    condition: Annotated[str, typer.Option("--filter", metavar="status=STATE", help="The same as --status.")] = "",
    form: Annotated[
        str,
        typer.Option(
            "--format",
            metavar="FORMAT",
            help="table; json, which prints one object on each line; or a template such as '{{.Service}} {{.Health}}', "
            "which may follow the word table.",
        ),
    ] = "table",
    no_trunc: Annotated[
        bool, typer.Option("--no-trunc", help="Show whole commands, and the digests of images.")
    ] = False,
    orphans: Annotated[bool, typer.Option("--orphans/--no-orphans", hidden=True)] = True,
) -> None:
    """List the project's containers, and say why a service does not work."""
    selection = selection_of(ctx)
    name, scope = selection.scope(services)
    from cli.compose import naming  # noqa: PLC0415 - slow
    from cli.compose.verbs import containers, ps_command  # noqa: PLC0415

    if "=" in condition and not condition.startswith("status="):
        raise UserError(f"--filter takes status=STATE, not {condition!r}")
    states = [*(status or ()), *([condition.removeprefix("status=")] if condition else [])]
    if unknown := [state for state in states if state not in containers.STATES]:
        raise UserError(f"the status must be one of {', '.join(containers.STATES)}, not {unknown[0]!r}")
    print_rows = None if form in ("table", "pretty") else _printer_for(form)
    is_table = print_rows is None and not quiet and not only_services
    seen = selection.act(name, lambda client, _: ps_command.overview(client, explained=is_table))
    written = {naming.label(each): each for each in (scope.project.services if scope.project else scope.names)}
    wanted = {naming.label(each) for each in services or ()} or (set() if orphans else set(written))
    shown = [
        (written.get(each.service, each.service), each)
        for each in seen.containers
        if (not wanted or each.service in wanted)
        and (each.state in states if states else every or each.state != "exited")
        and (every or not each.one_off)
    ]
    if quiet or only_services:
        for word in dict.fromkeys(service if only_services else each.name for service, each in shown):
            typer.echo(word)
    elif print_rows is not None:
        rows = [ps_command.fields_of(each, service, name, seen.documents, is_whole=no_trunc) for service, each in shown]
        print_rows(rows)
    else:
        _print_table(shown, seen, no_trunc=no_trunc)
        troubled = [each for each in seen.statuses.values() if each.finding or not each.workload]
        if troubled := [each for each in troubled if not wanted or each.service in wanted]:
            from cli.util.compose_advice import format_causes  # noqa: PLC0415 - slow, and most projects work

            typer.echo(
                format_causes(troubled, written, None if selection.verbose else selection.with_options), err=True
            )


def _printer_for(form: str) -> Callable[[Sequence[Mapping[str, Any]]], None]:
    """Return what prints rows in the format of `ps`, if that is json or a template. Raises UserError."""
    if form == "json":
        return lambda rows: typer.echo(msgspec.json.Encoder().encode_lines(rows).decode(), nl=False)
    if "{{" not in form:
        raise UserError(f"--format must be table, json, or a template such as '{{{{.Name}}}}', not {form!r}")
    from cli.compose.verbs.ps_command import HEADINGS  # noqa: PLC0415 - slow
    from kybern.formats.go_templates import Template  # noqa: PLC0415

    is_table = form.startswith("table")
    template = Template(form.removeprefix("table").lstrip(" ") if is_table else form)

    def print_rows(rows: Sequence[Mapping[str, Any]]) -> None:
        # As in Docker, a template gets the image as the file names it.
        lines = [template.render({**row, "Image": row["Image"].partition("@")[0]}) for row in rows]
        if is_table:
            cells = [line.split("\t") for line in (template.heading(HEADINGS), *lines)]
            width = max(map(len, cells))
            lines = [render([[*map(printable, row), *[""] * (width - len(row))] for row in cells])]
        typer.echo("".join(f"{line}\n" for line in lines), nl=False)

    return print_rows


def _print_table(shown: Sequence[tuple[str, Container]], seen: Overview, *, no_trunc: bool) -> None:
    from cli.compose.verbs.ps_command import status_text  # noqa: PLC0415 - slow

    rows = [["NAME", "IMAGE", "SERVICE", "STATUS", "PORTS", "DATA", "SERVER"]]
    for service, each in shown:
        about = seen.statuses.get(each.service)
        ports, data = about.ways_in if about and not each.one_off else "", several(about.data) if about else ""
        image = each.image if no_trunc else each.image.partition("@")[0]
        rows.append([each.name, image, service, status_text(each), ports, data, each.node])
    typer.echo(render([list(map(printable, row if seen.has_several_servers else row[:-1])) for row in rows]))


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
    from cli.compose.cluster.objects import WORKLOADS  # noqa: PLC0415
    from cli.util import compose_logs  # noqa: PLC0415 - slow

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
        from cli.compose.load.schema import SCHEMA  # noqa: PLC0415

        _write(json.dumps(SCHEMA, indent=2) + "\n", output, quiet=quiet)
        return
    project = selection_of(ctx).project(services or ())
    from cli.compose.load.interpolation import describe_incomplete, incomplete_entries  # noqa: PLC0415 - slow
    from cli.compose.verbs import resolved  # noqa: PLC0415
    from cli.util.compose_project import user_errors  # noqa: PLC0415
    from kybern.formats import manifest_yaml  # noqa: PLC0415

    for variable in project.missing:
        typer.echo(printable(f"warning: the variable {variable} is not set, so it is empty"), err=True)
    for text in map(describe_incomplete, incomplete_entries(project.gaps)):
        typer.echo(printable(f"warning: {text}"), err=True)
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
    from cli.compose.cluster.lock import read_journal  # noqa: PLC0415 - slow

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
