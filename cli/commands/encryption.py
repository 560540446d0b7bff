"""`kybern encryption`: counts the stored objects by their key, and rewrites them with the current key."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import msgspec
import typer

from cli.cluster.host.paths import CONFIG_DIR
from cli.cluster.store.encryption import scan_store
from cli.util.console import run_with_spinner
from cli.util.options import ReadOnlyFolderOption
from cli.util.tables import Output, OutputOption
from kybern.bootstrap.bundles import load_config
from kybern.client.reencryption import RewriteSummary
from kybern.config.models import MasterConfig
from kybern.errors import UserError

encryption = typer.Typer(help="Show and renew the encryption of the data in the store.", no_args_is_help=True)


@encryption.command()
def status(output: OutputOption = "table", folder: ReadOnlyFolderOption = CONFIG_DIR) -> None:
    """Count the stored objects by the key that they are encrypted with."""
    _print_summary(run_with_spinner("reading", scan_store(_master_config(folder), rewrite=False)), output)


@encryption.command()
def rewrite(
    folder: ReadOnlyFolderOption = CONFIG_DIR,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only show what would be written.")] = False,
) -> None:
    """Rewrite what is stored in plain text, or with a key other than the first in the configuration.

    The masters then remove the old values from the store's history and files, and encrypt their own snapshots.
    """
    summary = run_with_spinner("writing", scan_store(_master_config(folder), rewrite=not dry_run))
    _print_summary(summary)
    typer.echo(f"{summary.rewritten} objects {'would be' if dry_run else 'were'} rewritten.")


def _print_summary(summary: RewriteSummary, output: Output = "table") -> None:
    if output == "json":
        typer.echo(msgspec.json.encode({"keys": dict(summary.keys), "problems": summary.problems}).decode())
    else:
        for name, count in sorted(summary.keys.items()):
            typer.echo(f"{name}: {count} objects")
    if summary.problems:
        raise UserError(f"{len(summary.problems)} objects cannot be read: {summary.problems[0]}")


def _master_config(folder: Path) -> MasterConfig:
    config = load_config(folder.absolute() / "master.yaml", MasterConfig)
    if config is None:
        raise UserError("this host is not a master", "run this on a master")
    return config
