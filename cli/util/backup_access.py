"""How the commands that restore get a destination's password and credentials."""

from __future__ import annotations

import getpass
import os
import sys
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Annotated

import typer

from cli.data.backups.restoring.source import Source
from cli.shared import saved_keys
from cli.shared.passwords import Passwords
from cli.util.confirmation import interruptibly
from kybern.backups import keys
from kybern.config.models import Cluster, VolumeBackup
from kybern.config.rules import volume_backup
from kybern.errors import UserError
from kybern.formats import utf8
from kybern.host.restic import provide_restic

PasswordFileOption = Annotated[
    Path | None, typer.Option(help="File with the password. Default: a saved one, or ask for it.")
]
CredentialsOption = Annotated[
    Path | None,
    typer.Option(
        metavar="FOLDER",
        help="A file for each key of the Secret volume-backup-credentials. For a bucket, variables do too.",
    ),
]
_VARIABLES = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_DEFAULT_REGION")


def check_destination(location: str) -> None:
    """Raise UserError unless this is a valid destination."""
    try:
        volume_backup.check_volume_backup(Cluster(volume_backup=VolumeBackup(location)), lambda _: "DESTINATION")
    except ValueError as error:
        raise UserError(str(error)) from error


def read_credentials(location: str, folder: Path | None, known: dict[str, bytes] | None = None) -> dict[str, bytes]:
    """The files of the folder, or else the `known` credentials. For a bucket, variables fill the gaps."""
    if folder is not None:
        known = {file.name: file.read_bytes() for file in folder.iterdir() if file.is_file()}
    names = _VARIABLES if volume_backup.is_bucket(location) else ()
    return {name: os.environ[name].encode() for name in names if os.environ.get(name)} | (known or {})


def passwords_for(location: str, file: Path | None, kubeconfig: Path | None = None, cluster_id: str = "") -> Passwords:
    """The password in the file, or else those that are saved on this computer, or else the one that the user types.

    Raises:
        UserError: when there is none.
    """
    if file is not None:
        text = keys.decode_password_file(file.read_bytes(), f"--password-file {file}")
        return Passwords([_checked(text, f"{file} is empty")])
    places = saved_keys.places(*filter(None, [kubeconfig]))
    where = " or ".join(map(str, places))
    if saved := saved_keys.passwords(
        places, location, cluster_id.partition("-")[0], report=partial(typer.echo, err=True)
    ):
        return Passwords(saved, partial(_ask, f"no password that is saved in {where} opens {location}"))
    return Passwords([_ask(f"no password for {location} is saved in {where}")])


def _ask(cause: str) -> str:
    if not sys.stdin.isatty():
        try:
            # Depending on the locale, invalid bytes fail either when they are read or when they are encoded again.
            return _checked(sys.stdin.readline().encode().decode(), cause)
        except UnicodeError:
            raise utf8.refusal("the standard input") from None
    typer.echo(f"note: {cause}", err=True)
    return _checked(interruptibly(partial(getpass.getpass, "Password of the backups: ")), cause)


def _checked(text: str, cause: str) -> str:
    if not text.strip() or "\0" in text:
        raise UserError(
            f"the password is missing: {cause}",
            f"name a file that has it with --password-file, or copy the folder {saved_keys.FOLDER} of another computer",
        )
    return text.strip()


async def open_source(location: str, passwords: Passwords, credentials: Mapping[str, bytes], cache: Path) -> Source:
    """The destination, to be read from this machine with the password that opens it."""
    provide_restic(lambda line: typer.echo(line, err=True))
    password = await passwords.choose(lambda text: Source(location, text, credentials, cache).states())
    return Source(location, password, credentials, cache)
