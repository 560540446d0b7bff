"""`kybern examples`: writes the files that the manual uses, for people who have no checkout."""

from __future__ import annotations

import os
import shutil
from pathlib import Path
from typing import Annotated

import typer

from kybern.errors import UserError
from kybern.host import package_data


def examples(
    folder: Annotated[Path, typer.Argument(metavar="FOLDER", help="A folder that does not exist yet.")] = Path(
        "examples"
    ),
) -> None:
    """Write the tutorial's guest book and the other examples into a folder."""
    if os.path.lexists(folder):
        raise UserError(f"{folder} exists already", "name another folder, or use the examples that it has")
    try:
        shutil.copytree(package_data.example().parent, folder, copy_function=_copy)
    except OSError as error:
        raise UserError(f"{folder} cannot be written: {error.strerror or error}") from error
    typer.echo(f"Wrote the examples into {folder}.")


def _copy(source: str, target: str) -> None:
    """An installation does not always keep the modes of its files, and the guest book is a script."""
    content = Path(source).read_bytes()
    Path(target).write_bytes(content)
    Path(target).chmod(0o755 if content.startswith(b"#!") else 0o644)
