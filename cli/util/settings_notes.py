"""Prints which data new settings give up, and what is wrong with a new backup destination or alert receivers."""

from __future__ import annotations

from collections.abc import Collection

import typer

from cli.data import settings_trial
from cli.data.backups import retention_impact
from cli.util.console import run_with_spinner
from kybern.client.objects import ObjectsClient
from kybern.document import Document
from kybern.formatting import printable


def tell_losses(api: ObjectsClient, before: Document, after: Document, confirmed: Collection[str] = ()) -> None:
    """Print a warning for each claim whose data the new settings keep for a shorter time, and so give up."""
    looking = retention_impact.describe_losses(api, before, after, confirmed)
    for line in run_with_spinner("looking at the claims' data", looking):
        typer.echo(printable(f"warning: {line}"), err=True)


def try_settings(api: ObjectsClient, before: Document, after: Document) -> None:
    """Print a note for each failure. `kybern cluster up` passes such lines on from a machine."""
    for problem in run_with_spinner("trying the new settings", settings_trial.try_changes(api, before, after)):
        typer.echo(f"note: {problem}", err=True)
