"""Runs the `kybern` command in forks of a process that has imported it. The imports cost more than an apply."""

from __future__ import annotations

import multiprocessing
import os
import sys
import tempfile
from collections.abc import Mapping, Sequence
from multiprocessing.pool import Pool
from pathlib import Path

from cli.main import main

_PRELOADED = (
    __name__,
    "cli.compose.verbs.up",
    "cli.compose.verbs.export",
    "cli.compose.verbs.cp_command",
    "kybern.api.defaults",
    "kybern.api.validation",
    "cli.commands.compose",
    "cli.commands.compose_run",
    "cli.commands.compose_scripts",
    "cli.commands.compose_up",
    "cli.commands.compose_view",
    "cli.tree",
    "cli.util.compose_logs",
    "cli.util.compose_project",
    "cli.util.exit_codes",
    "multiprocessing.pool",
    "pydantic.fields",
    "pydantic.plugin._loader",
    "pydantic.type_adapter",
)


def pool(width: int) -> Pool:
    """Processes for `kybern`. Each runs one command, so that no command sees the state of another."""
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(list(_PRELOADED))
    return context.Pool(width, maxtasksperchild=1)


def kybern(arguments: Sequence[str], folder: Path, variables: Mapping[str, str]) -> tuple[int, str, str]:
    """Turn this process into the command. Returns the exit code, the output and the errors."""
    # Linux shares the processors between sessions. On a busy machine, all commands in one session would get so little
    # time that their TLS handshakes time out.
    os.setsid()
    os.chdir(folder)
    os.environ.update(variables)
    sys.argv = ["kybern", *arguments]
    with tempfile.TemporaryFile("w+") as output, tempfile.TemporaryFile("w+") as errors:
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
        os.dup2(output.fileno(), sys.stdout.fileno())
        os.dup2(errors.fileno(), sys.stderr.fileno())
        code = main()
        sys.stdout.flush()
        output.seek(0)
        errors.seek(0)
        return code, output.read(), errors.read()
