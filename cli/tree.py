"""Builds the tree of commands for typer."""

from __future__ import annotations

import copy
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import cache, partial
from importlib import import_module
from typing import Any

import typer
from typer.core import TyperCommand, TyperGroup
from typing_extensions import override

from cli.arguments import HELP_OPTIONS
from cli.catalog import HIDDEN, SECTIONS, SUBCOMMANDS
from cli.help import rendering
from cli.refusals import REFUSED
from cli.util.options import global_options
from cli.values import PlainValues
from kybern.errors import UserError

# The functions whose last arguments are a container's command, with options of its own.
_WITH_A_COMMAND = ("exec_in_service", "run_service")


class _Plain:
    """Replaces typer's boxes, which leave a description 20 columns, with our own page, and converts plain values."""

    def get_params(self, ctx: Any) -> Any:
        parameters = super().get_params(ctx)  # type: ignore[misc]
        for parameter in parameters:
            parameter.get_runtime_param = partial(PlainValues, parameter)
        return parameters

    def format_help(self, ctx: Any, formatter: Any) -> None:
        formatter.write(rendering.page(ctx.command_path, self))


class _Command(_Plain, TyperCommand):
    @override
    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        with _refusing_options(ctx):
            is_dockers = ctx.command_path.split()[1:2] == ["compose"]
            return super().parse_args(ctx, _without_flag_values(self, args) if is_dockers else args)


class _Group(_Plain, TyperGroup):
    @override
    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        with _refusing_options(ctx):
            return super().parse_args(ctx, args)

    @override
    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        _refuse(ctx, args[0])
        if args[0] not in self.commands and not ctx.resilient_parsing and (found := _below(ctx, args[0])):
            ctx.fail(f"No such command {args[0]!r}. Did you mean {' or '.join(found)}?")
        return super().resolve_command(ctx, args)


def _below(ctx: Any, word: str) -> list[str]:
    """The commands of that name in the groups of this one, for somebody who has left the group out."""
    tree = rendering.walk(ctx.command)
    paths = (path.split()[1:] for path, _ in tree)
    return [repr(" ".join(path)) for path in paths if path[-1:] == [word]]


def _without_flag_values(command: Any, args: list[str]) -> list[str]:
    """Docker's flags can be given a value, as in `--interactive=false`."""
    options = {spelling: parameter for parameter in command.params for spelling in parameter.opts}
    words: list[str] = []
    rest = list(args)
    while rest and rest[0].startswith("-") and rest[0] != "--":
        spelling, has_value, value = (word := rest.pop(0)).partition("=")
        option = options.get(spelling)
        if option is not None and option.is_flag and value in ("true", "false"):
            off = ["--no-tty"] if "--tty" in option.opts else option.secondary_opts
            words += [spelling] if value == "true" else off
        else:
            takes_next = option is not None and not option.is_flag and not has_value and rest
            words += [word, rest.pop(0)] if takes_next else [word]
    return [*words, *rest]


@contextmanager
def _refusing_options(ctx: Any) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        # The error for an unknown option has moved between typer's versions, and has kept this attribute.
        _refuse(ctx, getattr(error, "option_name", ""))
        raise


def _refuse(ctx: Any, word: str) -> None:
    command = " ".join(["kybern", *ctx.command_path.split()[1:]])
    if reason := REFUSED.get(command, {}).get(word):
        raise UserError(f"`{command} {word}` cannot work: {reason}")


def application(command: str = "", *rest: str) -> typer.Typer:
    """The application with only this command, or with all commands if the name is unknown.

    Importing all commands takes a second. The `rest` of the command line may narrow a group down too.
    """
    app = typer.Typer(
        help="Set up and maintain a Kybern cluster.",
        no_args_is_help=True,
        pretty_exceptions_enable=False,
        rich_markup_mode=None,
        context_settings={"help_option_names": list(HELP_OPTIONS)},
        callback=global_options,
    )
    names = [name for section in SECTIONS.values() for name in section] + list(HIDDEN)
    for name in [command] if command in names else names:
        _add(app, name, _narrowed(_assemble(name), rest if name == command else ()), hidden=name in HIDDEN)
    _use_plain_help(app)
    return app


def _narrowed(group: Any, words: Sequence[str]) -> Any:
    """A group with only the command that these words run, if that is plain. Typer examines every command's options."""
    if not isinstance(group, typer.Typer):
        return group
    commands, may_be_value = {each.name: each for each in group.registered_commands}, False
    for word in words:
        if word in commands and not may_be_value:
            group = copy.copy(group)
            group.registered_commands = [commands[word]]
        if word in commands or word in HELP_OPTIONS or not (may_be_value or word.startswith("-")):
            break
        may_be_value = word.startswith("-") and "=" not in word
    return group


def _load(module: str, name: str) -> Any:
    return getattr(import_module(f"cli.commands.{module}"), name)


def _add(group: typer.Typer, name: str, implementation: Any, *, hidden: bool = False) -> None:
    if isinstance(implementation, typer.Typer):
        group.add_typer(implementation, name=name or None)
    else:
        settings = {"allow_interspersed_args": False} if implementation.__name__ in _WITH_A_COMMAND else None
        group.command(name, hidden=hidden, context_settings=settings)(implementation)


@cache
def _assemble(name: str) -> Any:
    """Import a top-level command, and give it the subcommands from other modules, once."""
    command = _load(name, name)
    for subcommand, (module, attribute) in SUBCOMMANDS.get(name, {}).items():
        _add(command, subcommand, _load(module, attribute))
    return command


def _use_plain_help(app: typer.Typer) -> None:
    app.info.cls = _Group
    for command in app.registered_commands:
        command.cls = _Command
    for group in app.registered_groups:
        if group.typer_instance is not None:
            _use_plain_help(group.typer_instance)
