"""Renders a command's help page as plain text for 80 columns. Pure.

Commands and parameters have the type `Any`, because typer has moved their classes between its versions.
"""

from __future__ import annotations

import inspect
import textwrap
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Literal, get_args, get_origin

from cli.arguments import CONNECTION_OPTIONS
from cli.catalog import SECTIONS
from cli.help.examples import EXAMPLES
from cli.help.option_groups import GROUPS

WIDTH = 80
# The description of a longer term begins on the next line.
_MAX_TERM_WIDTH = 22


def walk(command: Any, name: str = "kybern") -> Iterator[tuple[str, Any]]:
    """A command and all visible commands below it, each with its full name."""
    yield name, command
    for child_name, child in _children(command).items():
        yield from walk(child, f"{name} {child_name}")


def page(name: str, command: Any) -> str:
    """The help of a command or of a group of commands."""
    parameters = [parameter for parameter in command.params if not parameter.hidden]
    arguments = [parameter for parameter in parameters if parameter.param_type_name == "argument"]
    connection = [parameter for parameter in parameters if parameter.opts[0] in CONNECTION_OPTIONS]
    options = [parameter for parameter in parameters if parameter not in (*arguments, *connection)]
    children = _children(command)
    words = [usage(argument) if argument.required else f"[{usage(argument)}]" for argument in arguments]
    words += ["COMMAND"] if children else ["[OPTIONS]"]
    examples = EXAMPLES.get(name.removeprefix("kybern "), ())
    blocks = [
        _fill(" ".join(["Usage:", name, *words])),
        *map(_fill, inspect.cleandoc(command.help or "").split("\n\n")),
        _section("Examples", (f"  {name} {example}".rstrip() for example in examples)),
        *_command_sections(name, children),
        _parameter_section("Arguments", arguments),
        *_option_sections(GROUPS.get(name.removeprefix("kybern "), {}), options),
        _parameter_section("Cluster and namespace", connection),
        f"`{name} COMMAND --help` describes a command." if children else "",
    ]
    return "\n\n".join(filter(None, blocks)) + "\n"


def usage(parameter: Any) -> str:
    """How an argument or an option is typed, such as `CLAIM...` or `--output, -o table|json`."""
    name = parameter.opts[0].strip("-_").upper().replace("-", "_")
    placeholder: str = "|".join(map(str, _choices(parameter))) or parameter.metavar or name
    if parameter.param_type_name == "argument":
        return placeholder + "..." if parameter.nargs == -1 and not parameter.metavar else placeholder
    spellings = ", ".join([*parameter.opts, *parameter.secondary_opts])
    return spellings if parameter.is_flag else f"{spellings} {placeholder}"


def description(parameter: Any) -> str:
    """What an argument or an option does, without its default."""
    sentences = [parameter.help or ""]
    if parameter.multiple and "repeat" not in sentences[0].lower():
        sentences.append("Repeatable.")
    if parameter.envvar:
        sentences.append(f"Also read from `{parameter.envvar}`.")
    return " ".join(sentences).strip()


def _choices(parameter: Any) -> Iterable[object]:
    annotation = parameter.type_descriptor.annotation
    return get_args(annotation) if get_origin(annotation) is Literal else ()


def _default(parameter: Any) -> str:
    if parameter.required:
        return "Required." if parameter.param_type_name == "option" else ""
    if not parameter.default or callable(parameter.default) or "Default" in (parameter.help or ""):
        return ""
    if isinstance(parameter.default, float):
        return f"Default: {parameter.default:g}."
    return f"Default: {parameter.opts[0] if parameter.default is True else parameter.default}."


def _children(command: Any) -> dict[str, Any]:
    return {name: child for name, child in getattr(command, "commands", {}).items() if not child.hidden}


def _command_sections(name: str, children: Mapping[str, Any]) -> Iterator[str]:
    sections: Mapping[str, Iterable[str]] = SECTIONS if name == "kybern" else {"Commands": children}
    width = max(map(len, children), default=0)
    for title, names in sections.items():
        yield _section(title, (_entry(child, _first_sentence(children[child].help), width) for child in names))


def _first_sentence(text: str) -> str:
    return " ".join(text.split()).partition(". ")[0].removesuffix(".") + "."


def _option_sections(groups: Mapping[str, str], options: list[Any]) -> list[str]:
    rest = {option.opts[0]: option for option in options}
    sections = [_parameter_section(title, [*map(rest.pop, names.split())]) for title, names in groups.items()]
    return [_parameter_section("Options", list(rest.values())), *sections]


def _parameter_section(title: str, parameters: list[Any]) -> str:
    entries = {usage(parameter): f"{description(parameter)} {_default(parameter)}" for parameter in parameters}
    width = min(max(map(len, entries), default=0), _MAX_TERM_WIDTH)
    return _section(title, (_entry(term, text, width) for term, text in entries.items()))


def _section(title: str, lines: Iterable[str]) -> str:
    body = "\n".join(lines)
    return f"{title}:\n{body}" if body else ""


def _entry(term: str, text: str, width: int) -> str:
    label = f"  {term}"
    indented = _fill(text, " " * (width + 4))
    return f"{label}\n{indented}" if len(term) > width else label + indented[len(label) :]


def _fill(text: str, indent: str = "") -> str:
    # An option or a path that is broken over two lines can be neither copied nor searched for.
    wrapper = textwrap.TextWrapper(WIDTH, indent, indent, break_long_words=False, break_on_hyphens=False)
    return wrapper.fill(" ".join(text.split()))
