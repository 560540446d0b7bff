"""Interprets commands for the fake runtime: a few shell commands are understood, and anything else runs forever.

`echo TEXT`, `sleep SECONDS`, `exit CODE`, `true`, `false` and `cat` work as usual; `trap` ignores the stop signal. A
script of only these exits; any other command is treated as a server.
"""

from __future__ import annotations

import math
import re
from collections.abc import Sequence
from dataclasses import dataclass

_SHELLS = frozenset({"sh", "/bin/sh", "bash", "/bin/bash", "ash", "/bin/ash", "-c", "-ec"})
_SEPARATORS = re.compile(r";|&&|\n")


@dataclass(frozen=True, slots=True)
class Program:
    """How a process goes. `seconds` is how long it runs (infinite for a server)."""

    seconds: float
    exit_code: int = 0
    output: tuple[str, ...] = ()
    # Echoes its input until EOF.
    echoes: bool = False
    # Only SIGKILL ends it.
    ignores_sigterm: bool = False


def program(command: Sequence[str]) -> Program:
    """The meaning of a command and its arguments; no command at all is a server."""
    words = [word for word in command if word not in _SHELLS]
    if not words:
        return Program(math.inf)
    shell = len(words) < len(command)
    statements = [part.split() for part in _SEPARATORS.split(" ".join(words))] if shell else [list(words)]
    return _run([statement for statement in statements if statement])


def _run(statements: list[list[str]]) -> Program:
    seconds, output, ignores_sigterm = 0.0, [], False
    for verb, *rest in statements:
        argument = rest[0] if rest else ""
        if verb == "echo":
            output.append(" ".join(rest))
        elif verb == "sleep":
            seconds += _number(argument)
        elif verb == "trap":
            ignores_sigterm = True
        elif verb == "exit":
            return Program(
                seconds, int(_number(argument)) if argument else 0, tuple(output), ignores_sigterm=ignores_sigterm
            )
        elif verb == "false":
            return Program(seconds, 1, tuple(output), ignores_sigterm=ignores_sigterm)
        elif verb == "cat":
            return Program(seconds, 0, tuple(output), echoes=True, ignores_sigterm=ignores_sigterm)
        elif verb != "true":
            return Program(math.inf, 0, tuple(output), ignores_sigterm=ignores_sigterm)
    return Program(seconds, 0, tuple(output), ignores_sigterm=ignores_sigterm)


def _number(text: str) -> float:
    try:
        return float(text)
    except ValueError:
        return math.inf
