"""The `kybern` command.

Only the module of the command that is typed is imported: all of them together take a second.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from typing import Any

import typer

from kybern.cli.errors import invoke

_HELP = "Set up and maintain a Kybern cluster."
# The module in kybern.cli for each command and command group, in the order of
# `kybern --help`.
_COMMANDS = {
    "install": "installing", "up": "up", "upgrade": "upgrading", "reset": "reset", "why": "why", "apply": "compose",
    "delete": "compose", "dashboard": "dashboard", "simulate": "simulate", "timeline": "timeline", "init": "founding",
    "status": "status",
}  # fmt: skip
_GROUPS = {
    "join": "joins", "certs": "certs", "master": "masters", "store": "store", "backup": "backup", "token": "tokens",
    "encryption": "encryption",
}  # fmt: skip


def application(command: str = "") -> typer.Typer:
    """The application with only this command, or with all commands if the name is unknown."""
    made = typer.Typer(
        help=_HELP,
        no_args_is_help=True,
        pretty_exceptions_enable=False,
        # Other modes keep the line breaks in a docstring's second paragraph.
        rich_markup_mode="markdown",
        context_settings={"help_option_names": ["-h", "--help"]},
        # Without it the only command would be the program itself.
        callback=lambda: None,
    )
    known = command in _COMMANDS or command in _GROUPS
    for name, module in _COMMANDS.items():
        if not known or name == command:
            made.command()(_found(module, name))
    for name, module in _GROUPS.items():
        if not known or name == command:
            made.add_typer(_found(module, name), name=name)
    return made


def _found(module: str, name: str) -> Any:
    return getattr(import_module(f"kybern.cli.{module}"), name)


def run(arguments: Sequence[str]) -> int:
    """Run a command line in this process; returns its exit code. The lab makes its hosts this way."""
    return invoke(application(arguments[0] if arguments else ""), "kybern", arguments)


def main() -> int:
    """The command."""
    return run(sys.argv[1:])


def __getattr__(name: str) -> Any:
    """`app`: the whole program."""
    if name == "app":
        return application()
    raise AttributeError(name)
