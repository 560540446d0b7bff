"""Prints what is wrong with a backup destination or with alert receivers that were just set."""

from __future__ import annotations

import typer

from kybern.admin import settings_trial
from kybern.cli.util.console import run_with_spinner
from kybern.client.objects import ObjectsClient
from kybern.document import Document


def try_settings(api: ObjectsClient, before: Document, after: Document) -> None:
    """Print a note for each failure. `kybern cluster up` passes such lines on from a machine."""
    for problem in run_with_spinner("trying the new settings", settings_trial.try_changes(api, before, after)):
        typer.echo(f"note: {problem}", err=True)
