"""`kybern backup`: the group of all commands about backups."""

import typer

from kybern.cli.commands.backup_restore import restore
from kybern.cli.commands.backup_run import run
from kybern.cli.commands.backup_tending import tending
from kybern.cli.commands.backup_volume import volume

backup = typer.Typer(help="Look after the backups of the cluster and its volumes.", no_args_is_help=True)
backup.command("run")(run)
backup.command("restore")(restore)
backup.add_typer(tending)
backup.add_typer(volume, name="volume")
