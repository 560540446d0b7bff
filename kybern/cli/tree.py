"""Builds the tree of commands for typer."""

from __future__ import annotations

from functools import cache
from importlib import import_module
from typing import Any

import typer
from typer.core import TyperCommand, TyperGroup

from kybern.cli.arguments import HELP_OPTIONS
from kybern.cli.catalog import ALIASES, MODULES, SECTIONS, SUBCOMMANDS
from kybern.cli.help import rendering
from kybern.cli.util.options import global_options


class _PlainHelp:
    """Replaces typer's boxes, which leave a description 20 columns, with our own page."""

    def format_help(self, ctx: Any, formatter: Any) -> None:
        formatter.write(rendering.page(ctx.command_path, self))


class _Command(_PlainHelp, TyperCommand):
    pass


class _Group(_PlainHelp, TyperGroup):
    pass


def application(command: str = "") -> typer.Typer:
    """The application with only this command, or with all commands if the name is unknown.

    Importing all commands takes a second.
    """
    app = typer.Typer(
        help="Set up and maintain a Kybern cluster.",
        no_args_is_help=True,
        pretty_exceptions_enable=False,
        rich_markup_mode=None,
        context_settings={"help_option_names": list(HELP_OPTIONS)},
        callback=global_options,
    )
    names = [name for section in SECTIONS.values() for name in section]
    for name in [command] if command in names else names:
        _add(app, name, _assemble(name))
    _use_plain_help(app)
    return app


def _load(module: str, name: str) -> Any:
    return getattr(import_module(f"kybern.cli.commands.{module}"), name)


def _add(group: typer.Typer, name: str, implementation: Any) -> None:
    if isinstance(implementation, typer.Typer):
        group.add_typer(implementation, name=name or None)
    else:
        group.command(name)(implementation)


@cache
def _assemble(name: str) -> Any:
    """Import a top-level command, and give it its aliases and the subcommands from other modules, once."""
    command = _load(MODULES.get(name, name), name)
    for subcommand, (module, attribute) in SUBCOMMANDS.get(name, {}).items():
        _add(command, subcommand, _load(module, attribute))
    for alias, (module, function) in ALIASES.get(name, {}).items():
        command.command(alias, hidden=True)(_load(module, function))
    return command


def _use_plain_help(app: typer.Typer) -> None:
    app.info.cls = _Group
    for command in app.registered_commands:
        command.cls = _Command
    for group in app.registered_groups:
        if group.typer_instance is not None:
            _use_plain_help(group.typer_instance)
