"""Rewrites the spellings that kubectl's users know into the form that the parser takes. Pure."""

from __future__ import annotations

from collections.abc import Sequence

HELP_OPTIONS = ("-h", "--help")
# These options choose the cluster and the namespace. Each takes a value.
CONNECTION_OPTIONS = ("--kubeconfig", "--context", "--namespace", "-n")
# The options before a verb of `kybern compose` that take no value.
_COMPOSE_FLAGS = ("--dry-run", "--no-ansi", "--verbose", "--compatibility")


def normalize(arguments: Sequence[str]) -> list[str]:
    """Turn `help` and `version` into options, and move connection options behind the command's name."""
    words: list[str] = []
    connection: list[str] = []
    rest = list(arguments)
    while rest and words != ["compose"]:
        option, has_value, _ = rest[0].partition("=")
        if not option.startswith("-"):
            words.append(rest.pop(0))
        elif option in CONNECTION_OPTIONS:
            length = 1 if has_value else 2
            connection += rest[:length]
            del rest[:length]
        else:
            break
    match words:
        case ["help", *command]:
            return [*command, "--help"]
        case ["version"]:
            return ["--version", *rest]
        case ["compose"]:
            return [*words, *connection, *_connection_first(rest)]
    return [*words, *connection, *rest]


def _verb_of(arguments: Sequence[str]) -> str:
    words = iter(arguments)
    for word in words:
        if not word.startswith("-"):
            return word
        has_value = "=" in word or (len(word) > 2 and not word.startswith("--"))
        if not has_value and word not in _COMPOSE_FLAGS:
            next(words, "")
    return ""


def _connection_first(arguments: Sequence[str]) -> list[str]:
    """Move connection options in front of a verb of `kybern compose`, except where they can mean something else."""
    if (verb := _verb_of(arguments)) in ("exec", "run"):
        return list(arguments)
    connection: list[str] = []
    others: list[str] = []
    rest = list(arguments)
    while rest:
        option, has_value, _ = rest[0].partition("=")
        is_connection = option in CONNECTION_OPTIONS and not (option == "-n" and verb == "logs" and verb in others)
        length = 2 if is_connection and not has_value else 1
        (connection if is_connection else others).extend(rest[:length])
        del rest[:length]
    return [*connection, *others]
