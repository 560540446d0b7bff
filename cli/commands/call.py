"""`kybern call`: how `kybern cluster` asks a machine. It is for programs, so the help does not list it."""

from __future__ import annotations

import sys
from typing import Annotated

import msgspec
import typer

from cli.cluster import call_handler
from cli.cluster.host.paths import CONFIG_DIR
from cli.util.kubeconfig import call_api
from cli.util.options import FolderOption
from kybern.errors import UserError


def call(name: Annotated[str, typer.Argument(help="The call.")], folder: FolderOption = CONFIG_DIR) -> None:
    """Read a call's argument as JSON from standard input, and print its result as one line of JSON.

    Exits with 2 if this version does not have the call.
    """
    if name not in call_handler.CALLS:
        raise typer.BadParameter(f"there is no call {name}; there are {', '.join(sorted(call_handler.CALLS))}")
    try:
        result = call_api(call_handler.answer(folder.absolute(), name, sys.stdin.buffer.read()))
    except msgspec.DecodeError as error:
        raise UserError(f"the argument of {name} is not valid: {error}") from error
    typer.echo(msgspec.json.encode(result))
