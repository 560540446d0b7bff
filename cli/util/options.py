"""Options that several commands share: the configuration and data folders."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from kybern.version import version

FolderOption = Annotated[Path, typer.Option("--dir", help="Configuration folder.")]
# Read-only commands also take the folder from a variable (set by `kybern-lab env`); the others need the option.
ReadOnlyFolderOption = Annotated[Path, typer.Option("--dir", envvar="KYBERN_DIR", help="Configuration folder.")]
DataOption = Annotated[Path, typer.Option("--data-dir", help="Data folder of the daemons.")]
ForceOption = Annotated[bool, typer.Option("--force", help="Replace existing files.")]


def _print_version(context: typer.Context, requested: bool) -> None:
    if requested:
        typer.echo(f"{context.info_name} {version()}")
        raise typer.Exit


def global_options(
    _: Annotated[
        bool, typer.Option("--version", help="Print the version.", callback=_print_version, is_eager=True)
    ] = False,
) -> None:
    """The options that come before a command's name."""


ApiAddressOption = Annotated[
    str,
    typer.Option(
        "--api-address",
        metavar="ADDRESS",
        help="A second address of this machine at which it serves the Kubernetes API.",
    ),
]
NodeOption = Annotated[bool, typer.Option("--node", help="Make this machine a node too, so that it runs pods.")]


def was_given(context: typer.Context, parameter: str) -> bool:
    """Whether an option is on the command line. A default must not replace what a host's files say."""
    source = context.get_parameter_source(parameter)
    return source is not None and source.name == "COMMANDLINE"
