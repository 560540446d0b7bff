"""Saves the backups' password beside the kubeconfig, for the commands that set up backups or make one."""

from __future__ import annotations

from pathlib import Path

import typer

from cli.shared import saved_keys
from cli.shared.reporting import warning
from kybern.api.errors import Reason, StatusError
from kybern.api.records.backups.volume_backups import KEEP_PASSWORD
from kybern.backups.errors import BackupError
from kybern.bootstrap.certificates import KUBECONFIG_FILE
from kybern.client.kubeconfig import default_files
from kybern.client.objects import ObjectsClient
from kybern.formatting import printable
from kybern.struct import replace


async def save_password(api: ObjectsClient, kubeconfig: Path | None, folder: Path, *, new: str = "") -> bool:
    """Save the cluster's password, or a `new` one, if the user may read it. A failure is a warning.

    Returns True if the user has to keep a copy herself: a master's own kubeconfig would be lost with the cluster.
    """
    files = [kubeconfig] if kubeconfig is not None else default_files(folder / KUBECONFIG_FILE)
    if files[0].name == KUBECONFIG_FILE and files[0].with_name("master.yaml").exists():
        return True
    try:
        keys = await saved_keys.of_cluster(api)
    except (StatusError, BackupError) as error:
        if not (isinstance(error, StatusError) and error.reason == Reason.FORBIDDEN):
            _tell(warning(f"the backups' password is not saved; `kybern backup password` tries again: {error}"))
        return False
    if password := new or keys.password:
        saved_keys.save(files, replace(keys, password=password), _tell)
    return False


async def save_or_remind(api: ObjectsClient, kubeconfig: Path | None, folder: Path) -> None:
    """Save the cluster's password, or on a master tell the user to."""
    if await save_password(api, kubeconfig, folder):
        typer.echo(KEEP_PASSWORD)


def _tell(line: str) -> None:
    typer.echo(printable(line), err=True)
