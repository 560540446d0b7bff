"""`kybern config`: shows and changes the cluster-wide settings."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Coroutine, Sequence
from pathlib import Path
from typing import Annotated, Any, Literal, TypeVar

import msgspec
import typer

from cli.cluster.host.paths import CONFIG_DIR
from cli.util.backup_password import save_or_remind
from cli.util.console import run_with_spinner
from cli.util.editor import edit_text
from cli.util.kubeconfig import ContextOption, KubeconfigOption, load_access
from cli.util.options import ReadOnlyFolderOption
from cli.util.settings_notes import tell_losses, try_settings
from kybern.api.errors import StatusError
from kybern.bootstrap import settings_editor
from kybern.client.kubeconfig import KubeconfigError
from kybern.client.objects import ObjectsClient
from kybern.config import paths, retention, settings
from kybern.document import Document
from kybern.errors import UserError

T = TypeVar("T")

config = typer.Typer(help="Show and change the settings of the whole cluster.", no_args_is_help=True)

DryRunOption = Annotated[
    bool, typer.Option("--dry-run", help="Only check the change, and say which data of claims it would delete.")
]
_EMPTY = "# Settings for the whole cluster. `kybern config get` shows them all.\n"


@config.command("get")
def get(
    name: Annotated[str, typer.Argument(metavar="NAME", help="One setting, such as dns.hosts. Default: all.")] = "",
    output: Annotated[Literal["yaml", "json"], typer.Option("--output", "-o", help="The format.")] = "yaml",
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Show the cluster's settings: the stored ones, and for the rest those of the master's file."""
    path = _resolve(name) if name else ()
    value: Any = _call(settings_editor.read(_api(kubeconfig, context, folder))).effective()
    for key in path:
        if not isinstance(value, dict) or key not in value:
            raise UserError(f"{name} is not set")
        value = value[key]
    if output == "yaml" and isinstance(value, dict | list):
        typer.echo(settings_editor.dump(value), nl=False)
    else:
        typer.echo(value if output == "yaml" and isinstance(value, str) else msgspec.json.encode(value).decode())


@config.command("set")
def set_values(
    assignments: Annotated[
        list[str], typer.Argument(metavar="NAME=VALUE...", help="A list is written with commas, a mapping as YAML.")
    ],
    dry_run: DryRunOption = False,
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Change settings on every host: all that are given, or none."""
    if len(assignments) == 2 and "=" not in assignments[0]:
        assignments = ["=".join(assignments)]
    values = [_assignment(text) for text in assignments]

    def change(stored: Document) -> Document:
        for path, value in values:
            stored = paths.with_value(stored, path, value)
        return stored

    api = _api(kubeconfig, context, folder)
    changed = _update(api, change, dry_run=dry_run, named=[".".join(path) for path, _ in values])
    if "volume_backup" in changed and not dry_run:
        _call(save_or_remind(api, kubeconfig, folder))


@config.command("unset")
def unset(
    names: Annotated[list[str], typer.Argument(metavar="NAME...", help="Settings, or entries of one.")],
    dry_run: DryRunOption = False,
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Remove stored settings, so that the value in each host's file holds again."""
    removed = [_resolve(name) for name in names]

    def change(stored: Document) -> Document:
        for path in removed:
            stored = paths.without(stored, path)
        return stored

    _update(_api(kubeconfig, context, folder), change, dry_run=dry_run)


@config.command("edit")
def edit(
    kubeconfig: KubeconfigOption = None, context: ContextOption = "", folder: ReadOnlyFolderOption = CONFIG_DIR
) -> None:
    """Edit the stored settings as YAML, with $KUBE_EDITOR or $EDITOR."""
    api = _api(kubeconfig, context, folder)
    before = _call(settings_editor.read(api))
    with edit_text(before.text or _EMPTY, "kybern-settings-", ".yaml") as text:
        # As with `kubectl edit`, an empty file cancels.
        unchanged = text == (before.text or _EMPTY) or not text.strip()
        # The API says what is wrong with a text that is no YAML.
        with contextlib.suppress(ValueError):
            tell_losses(api, before.effective(), before.effective(before.text if unchanged else text))
        changed = [] if unchanged else _call(settings_editor.write(api, before, text))
        _report(changed, dry_run=False)
    if not unchanged:
        try_settings(api, before.effective(), before.effective(text))
    if "volume_backup" in changed:
        _call(save_or_remind(api, kubeconfig, folder))


def _update(
    api: ObjectsClient, change: Callable[[Document], Document], *, dry_run: bool, named: Sequence[str] = ()
) -> list[str]:
    """Store a change, and return the names of the settings that it has changed."""
    before = _call(settings_editor.read(api))
    after = settings.merge(before.file, change(settings.parse(before.text)))
    tell_losses(api, before.effective(), after, named)
    changed = _call(settings_editor.update(api, change, dry_run=dry_run, confirmed=named))
    _report(changed, dry_run=dry_run)
    if not changed and not dry_run and (confirmed := [name for name in named if name in retention.NAMES]):
        typer.echo(f"confirmed: {', '.join(confirmed)}", err=True)
    if changed and not dry_run:
        try_settings(api, before.effective(), after)
    return changed


def _api(kubeconfig: Path | None, context: str, folder: Path) -> ObjectsClient:
    try:
        return ObjectsClient(load_access(kubeconfig, context, folder))
    except KubeconfigError as error:
        raise UserError(str(error)) from error


def _call(request: Coroutine[Any, Any, T]) -> T:
    try:
        return run_with_spinner("asking a master", request)
    except StatusError as error:
        if error.code == 409:
            raise UserError("somebody else has changed the settings meanwhile; nothing was stored") from error
        problem = error.message.rpartition(f"data[{settings.KEY}]: ")[2]
        raise UserError(problem) from error


def _resolve(name: str) -> paths.KeyPath:
    try:
        return paths.resolve(name)[0]
    except ValueError as error:
        raise UserError(str(error)) from error


def _assignment(text: str) -> tuple[paths.KeyPath, object]:
    name, equals, value = text.partition("=")
    if not equals:
        raise UserError(f"{text!r} has no value", "write NAME=VALUE, such as event_ttl=7200")
    path = _resolve(name)
    try:
        return path, paths.parse_value(paths.resolve(name)[1], value)
    except ValueError as error:
        raise UserError(f"{name}: {error}") from error


def _report(changed: list[str], *, dry_run: bool) -> None:
    if not changed:
        typer.echo("no setting changed")
        return
    typer.echo(f"{'would change' if dry_run else 'changed'}: {', '.join(changed)}")
    if pending := [name for name in changed if name in settings.NODE_RESTART]:
        typer.echo(
            f"Nodes read {', '.join(pending)} when they start: run `systemctl restart kybern-node` on each, "
            "as with `kybern cluster exec --all -- systemctl restart kybern-node`. "
            "Pods keep running, and `kybern status` shows the nodes that are left."
        )
