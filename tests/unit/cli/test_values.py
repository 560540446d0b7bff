"""Every parameter gets the value that typer would give it, or typer's refusal."""

from __future__ import annotations

from pathlib import Path

import typer

from cli.help import rendering
from cli.main import application
from cli.values import PlainValues

# Parameters that differ only in these are converted alike.
NAMES = dict.fromkeys(("help", "metavar", "param_decls", "default"))
WORDS = ("", "a", "a b", "é", "\udcff", "0", "7", "007", "-1", "1.5", "1e3", "٣", "70000", "json", "true", "/")


def outcome(converter, value, parameter):
    try:
        result = converter.coerce(value, param=parameter, ctx=None)
    except (typer.BadParameter, ValueError) as error:
        return str(error)
    return type(result), repr(result)


def test_values_are_converted_as_typer_would():
    seen = set()
    for _, command in rendering.walk(typer.main.get_command(application())):
        for parameter in command.params:
            described = parameter.type_descriptor
            if (key := (described.annotation, repr(vars(described.parameter_info) | NAMES))) in seen:
                continue
            seen.add(key)
            ours, typers = PlainValues(parameter), parameter.get_runtime_param()
            words = [*WORDS, __file__]
            values = [*([word] for word in words), (), ("1", "a"), "a"] if described.is_variadic else words
            for value in (*values, parameter.default):
                assert outcome(ours, value, parameter) == outcome(typers, value, parameter), (parameter.name, value)
    assert {str, int, Path} < {annotation for annotation, _ in seen}
