"""`kybern backup run`: backs up every claim, and then the pushed images and the cluster's state."""

from __future__ import annotations

import asyncio

import typer

from kybern.admin.backups.full_backup import (
    back_up_everything,
)
from kybern.admin.host.paths import CONFIG_DIR
from kybern.api.errors import StatusError
from kybern.api.helpers.backups import volume_backups
from kybern.cli.util.kubeconfig import ContextOption, KubeconfigOption, load_access
from kybern.cli.util.options import ReadOnlyFolderOption
from kybern.client.kubeconfig import KubeconfigError
from kybern.client.objects import ObjectsClient
from kybern.errors import UserError
from kybern.formatting import printable


def run(
    kubeconfig: KubeconfigOption = None, context: ContextOption = "", folder: ReadOnlyFolderOption = CONFIG_DIR
) -> None:
    """Back everything up now: the volumes, the pushed images and the cluster's state.

    The destination is a setting: kybern config set volume_backup.destination=/mnt/backup
    """
    try:
        failed = asyncio.run(back_up_everything(ObjectsClient(load_access(kubeconfig, context, folder)), _tell, _warn))
    except KubeconfigError as error:
        raise UserError(str(error)) from error
    except StatusError as error:
        raise UserError(printable(error.message or f"the API answers with {error.code}")) from error
    if failed:
        raise UserError(f"not backed up: {', '.join(failed)}")
    typer.echo(volume_backups.KEEP_PASSWORD)


def _warn(line: str) -> None:
    typer.echo(printable(line), err=True)


def _tell(line: str) -> None:
    typer.echo(printable(line))
