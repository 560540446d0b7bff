"""The manual's commands exist, and each one in a code block is run by a test."""

from __future__ import annotations

import ast
import re
from typing import Any

import pytest
import typer

from cli.main import application
from lab.main import app as lab
from tests.manual import PAGES, ROOT, mentioned, session, transcribed, typed

# These run tests themselves, or are the steps of vagrant/emulate.sh.
_RUNNERS = re.compile(r"make |sudo vagrant/emulate\.sh|sudo \.venv/bin/python -m tests\.")


def test_every_command_in_a_code_block_is_run_by_a_test() -> None:
    run = set(session("docs/vagrant.md", "Virtual machines with Vagrant"))
    sources = (path.read_text() for folder in ("tests/lab", "tests/vm") for path in (ROOT / folder).rglob("*.py"))
    for source in (source for source in sources if "from tests.manual import" in source):
        for call in ast.walk(ast.parse(source)):
            if isinstance(call, ast.Call) and (name := ast.unparse(call.func)) in ("typed", "session"):
                words = [ast.literal_eval(argument) for argument in call.args]
                commands = {typed(*words)} if name == "typed" else set(session(*words))
                assert commands, f"a test types nothing with {ast.unparse(call)}"
                run |= commands
    untested = [f"{page}: {c}" for page in PAGES for c in session(page) if c not in run and not _RUNNERS.match(c)]
    assert untested == []


@pytest.mark.parametrize("program", ["kybern", "kybern-lab"])
def test_every_command_and_option_that_is_mentioned_exists(program: str) -> None:
    root = typer.main.get_command(application() if program == "kybern" else lab)
    lines = {
        line.removeprefix("sudo ") for page in PAGES for line in (*session(page), *mentioned(page), *transcribed(page))
    }
    for line in (line for line in lines if line.startswith(f"{program} ")):
        command: Any = root
        words = iter(line.partition(" -- ")[0].split()[1:])
        for word in words:
            if word.startswith("-") and word not in ("-", "--help"):
                options = {name: each for each in command.params for name in (*each.opts, *each.secondary_opts)}
                assert word.partition("=")[0] in options, line
                if word in options and not options[word].is_flag:
                    next(words, "")
            elif hasattr(command, "commands") and word != "--help":
                assert word in command.commands, line
                command = command.commands[word]
            elif command.context_settings.get("allow_interspersed_args") is False:
                # The rest is the command of a container.
                break
