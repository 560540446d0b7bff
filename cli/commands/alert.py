"""`kybern alert`: tests the receivers, lists the alerts, and silences them."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Coroutine
from datetime import timedelta
from pathlib import Path
from typing import Annotated, Any, TypeVar

import msgspec
import typer

from cli.cluster.host.paths import CONFIG_DIR
from cli.util.console import run_with_spinner
from cli.util.kubeconfig import ContextOption, KubeconfigOption, kind_and_name, load_access
from cli.util.options import ReadOnlyFolderOption
from cli.util.tables import OutputOption, render
from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.records.routes.alerts import ALERTS_PATH, ALERTS_TEST_PATH, AlertList, ListedAlert, Probe
from kybern.bootstrap import settings_editor
from kybern.client.kubeconfig import KubeconfigError
from kybern.client.rest import Api
from kybern.clock import rfc3339
from kybern.config import paths, settings
from kybern.config.models import AlertSilence
from kybern.config.rules.alerts import in_force, silence_problem
from kybern.document import Document
from kybern.duration import format_age, parse_duration
from kybern.errors import UserError
from kybern.explain.kind_names import find_kind
from kybern.formatting import printable
from kybern.pki import utc_now

T = TypeVar("T")

alert = typer.Typer(help="Test, list and silence the alerts that the cluster sends.", no_args_is_help=True)

_SILENCES = ("alerts", "silences")
_MAX_SILENCE = timedelta(days=365)
# Findings are also about these, which the API does not serve.
_OTHER_KINDS = ("cluster", "master", "store", "storemember")


@alert.command("test")
def send_test(
    output: OutputOption = "table",
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Have a master send a test message to every receiver, and a heartbeat. Exits with 1 if one does not arrive."""
    request = _api(kubeconfig, context, folder).ask("POST", ALERTS_TEST_PATH, {})
    probe = msgspec.json.decode(_call(request), type=Probe)
    if output == "json":
        typer.echo(msgspec.json.encode(probe).decode())
    else:
        for name, problem in probe.problems.items():
            typer.echo(printable(f"{name}: failed: {problem}" if problem else f"{name}: sent by {probe.master}"))
    if probe.warning:
        raise UserError(printable(probe.warning))
    if any(probe.problems.values()):
        raise typer.Exit(1)


@alert.command("list")
def show(
    output: OutputOption = "table",
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """List what has been sent, what has not been sent yet, and what has ended in the last half hour."""
    listed = msgspec.json.decode(_call(_api(kubeconfig, context, folder).ask("GET", ALERTS_PATH, {})), type=AlertList)
    if output == "json":
        typer.echo(msgspec.json.encode(listed).decode())
    elif listed.alerts:
        typer.echo(render([("STATE", "AGE", "NAMESPACE", "OBJECT", "REASON", "CAUSE"), *map(_row, listed.alerts)]))
    elif not listed.off:
        typer.echo(f"no alerts; receivers: {', '.join(listed.receivers)}")
    if listed.off:
        typer.echo(f"note: {listed.off}", err=True)


def _row(listed: ListedAlert) -> list[str]:
    finding, about = listed.finding, listed.finding.object
    state = f"{listed.state} (not delivered to {', '.join(listed.undelivered)})" if listed.undelivered else listed.state
    age = format_age((utc_now() - listed.since).total_seconds()) if listed.since else ""
    cells = (state, age, about.namespace if about else "", str(about or ""), finding.reason, finding.cause)
    return [printable(cell) for cell in cells]


@alert.command("silence")
def silence(
    about: Annotated[
        list[str] | None, typer.Argument(metavar="KIND/NAME", help="Only alerts about this object: deploy/web.")
    ] = None,
    namespace: Annotated[str, typer.Option("--namespace", "-n", help="Only alerts in this namespace.")] = "",
    reason: Annotated[str, typer.Option(help="Only alerts with this reason, such as NodeLost.")] = "",
    everything: Annotated[bool, typer.Option("--all", help="All alerts.")] = False,
    duration: Annotated[str, typer.Option("--for", metavar="TIME", help="How long: 30m, 12h, 7d or forever.")] = "2h",
    comment: Annotated[str, typer.Option(help="A note for others.")] = "",
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Send no new alerts and no reminders about something for a while. `kybern status` still shows it."""
    if everything == bool(about or namespace or reason):
        raise UserError("name an object, a --namespace or a --reason; or give --all alone")
    new = AlertSilence(reason, namespace, _object(about) if about else "", _until(duration), comment)
    if problem := silence_problem(new):
        raise UserError(problem)
    # A letter first, so that YAML cannot take it for a number.
    name = f"s{secrets.token_hex(3)}"
    fields = {field: value for field, value in msgspec.to_builtins(new).items() if value}

    def change(stored: Document) -> Document:
        for old_name, old in _silences(stored).items():
            if not in_force(old, utc_now()):
                stored = paths.without(stored, (*_SILENCES, old_name))
        return paths.with_value(stored, (*_SILENCES, name), fields)

    _update(_api(kubeconfig, context, folder), change)
    typer.echo(f"silence {name} lasts {f'until {new.until}' if new.until else 'until it is removed'}")


@alert.command("silences")
def show_silences(
    output: OutputOption = "table",
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """List the silences that are in force."""
    effective = _call(settings_editor.read(_api(kubeconfig, context, folder))).effective()
    silences = {name: one for name, one in _silences(effective).items() if in_force(one, utc_now())}
    if output == "json":
        typer.echo(msgspec.json.encode(silences).decode())
        return
    rows = [
        (name, one.namespace or "*", one.object or "*", one.reason or "*", one.until or "forever", one.comment)
        for name, one in silences.items()
    ]
    typer.echo(render([("ID", "NAMESPACE", "OBJECT", "REASON", "UNTIL", "COMMENT"), *rows]) if rows else "no silences")


@alert.command("unsilence")
def unsilence(
    name: Annotated[str, typer.Argument(metavar="ID", help="Name of the silence, from `kybern alert silences`.")],
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Remove a silence. What is still wrong is sent now."""

    def change(stored: Document) -> Document:
        if name not in _silences(stored):
            raise UserError(f"there is no stored silence {name}", "`kybern alert silences` lists them")
        return paths.without(stored, (*_SILENCES, name))

    _update(_api(kubeconfig, context, folder), change)
    typer.echo(f"ended the silence {name}")


def _silences(document: Document) -> dict[str, AlertSilence]:
    return msgspec.convert(
        (settings.known(document).get("alerts") or {}).get("silences") or {}, dict[str, AlertSilence]
    )


def _object(words: list[str]) -> str:
    kind, name = kind_and_name(words)
    if kind.lower() in _OTHER_KINDS:
        return f"{kind.lower()}/{name}"
    try:
        return f"{find_kind(kind, resources.built_in()).kind.lower()}/{name}"
    except StatusError as error:
        raise UserError(error.message, "silence a custom resource by its --namespace and --reason") from error


def _until(duration: str) -> str:
    if duration == "forever":
        return ""
    try:
        seconds = parse_duration(duration)
    except ValueError:
        raise UserError(f"--for {duration}: must be a time such as 30m, 12h or 7d, or `forever`") from None
    if not 1 <= seconds <= _MAX_SILENCE.total_seconds():
        raise UserError(f"--for {duration}: a silence lasts from a second to a year, or `forever`")
    return rfc3339(utc_now() + timedelta(seconds=seconds))


def _api(kubeconfig: Path | None, context: str, folder: Path) -> Api:
    try:
        return Api(load_access(kubeconfig, context, folder))
    except KubeconfigError as error:
        raise UserError(str(error)) from error


def _update(api: Api, change: Callable[[Document], Document]) -> None:
    _call(settings_editor.update(api, change))


def _call(request: Coroutine[Any, Any, T]) -> T:
    try:
        return run_with_spinner("asking a master", request)
    except StatusError as error:
        raise UserError(error.message.rpartition(f"data[{settings.KEY}]: ")[2]) from error
