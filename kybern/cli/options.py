"""Options that several commands share: the configuration and data folders."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

ETC = Path("/etc/kybern")
DATA = Path("/var/lib/kybern")

FolderOption = Annotated[Path, typer.Option("--dir", help="Configuration folder.")]
# Read-only commands also take the folder from a variable (set by `kybern-lab env`); the others need the option.
LookedAtOption = Annotated[Path, typer.Option("--dir", envvar="KYBERN_DIR", help="Configuration folder.")]
DataOption = Annotated[Path, typer.Option("--data-dir", help="Data folder of the daemons.")]
ForceOption = Annotated[bool, typer.Option("--force", help="Replace existing files.")]
