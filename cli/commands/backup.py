"""`kybern backup`: the group of all commands about backups. `cli.catalog` lists their modules."""

import typer

backup = typer.Typer(help="Manage the backups of the cluster and its volumes.", no_args_is_help=True)
