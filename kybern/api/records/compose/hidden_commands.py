"""The form of a health check or a hook whose real command is in a variable of the container, and so in a Secret. Pure.

Kubernetes expands no variable from a Secret in such commands, so a shell does. A node that finds no shell in the image
reads the Secret itself.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

SHELL: Final = "/bin/sh"
# The prefix of the variables that hold a command, or a word of one.
PREFIX: Final = "KYBERN_HIDDEN_"


def running(variable: str) -> list[str]:
    """Return the command that runs the words in a variable, which are quoted as for a shell."""
    return [SHELL, "-c", f'eval "exec ${variable}"']


def variable_of(command: Sequence[str]) -> str:
    """Return the variable whose words a command of `running` runs, or "" for any other command."""
    variable = command[-1].removesuffix('"').rpartition("$")[2] if command else ""
    return variable if variable.startswith(PREFIX) and list(command) == running(variable) else ""
