"""`kybern backup run`: backs up every claim, and then the pushed images and the cluster's state."""

from __future__ import annotations

import typer

from cli.cluster.host.paths import CONFIG_DIR
from cli.data.backups.full_backup import back_up_everything
from cli.data.volumes.volume_requests import VolumeRequests
from cli.util.backup_password import save_or_remind
from cli.util.claims import TimeoutOption, run_requests, tell
from cli.util.kubeconfig import ContextOption, KubeconfigOption
from cli.util.options import ReadOnlyFolderOption
from kybern.errors import UserError
from kybern.formatting import printable


def run(
    timeout: TimeoutOption = 0,
    kubeconfig: KubeconfigOption = None,
    context: ContextOption = "",
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Back everything up now: the volumes, the pushed images and the cluster's state.

    The destination is a setting: kybern config set volume_backup.destination=/mnt/backup
    """

    async def back_up(requests: VolumeRequests) -> None:
        if failed := await back_up_everything(requests.api, lambda line: typer.echo(printable(line)), tell):
            raise UserError(f"not backed up: {', '.join(failed)}")
        await save_or_remind(requests.api, kubeconfig, folder)

    run_requests(back_up, "", kubeconfig, context, folder, timeout)
