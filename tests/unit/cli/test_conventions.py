"""Walks the tree of commands, and checks that all of them follow one design."""

from __future__ import annotations

import io
import os
import re
import shlex
import subprocess
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest
import typer

from cli import commands
from cli.arguments import normalize
from cli.help import rendering
from cli.help.examples import EXAMPLES
from cli.main import application, run
from cli.util.confirmation import confirm
from kybern.errors import UserError

TREE = dict(rendering.walk(typer.main.get_command(application())))
COMMANDS = {name: command for name, command in TREE.items() if not hasattr(command, "commands")}


def options(command):
    return {spelling: parameter for parameter in command.params for spelling in parameter.opts}


def test_help_fits_80_columns_and_shows_no_python_types():
    lines = [line for name, command in TREE.items() for line in rendering.page(name, command).splitlines()]
    assert [line for line in lines if len(line) > 80 or re.search(r"<(bool|str|int|path)>", line)] == []


def test_every_argument_and_option_is_described():
    assert [
        (name, p.name) for name, command in TREE.items() for p in command.params if not p.help and not p.hidden
    ] == []


def test_every_command_has_an_example_that_it_accepts():
    assert {f"kybern {name}" for name in EXAMPLES} == set(COMMANDS)
    for name, examples in EXAMPLES.items():
        for example in examples:
            COMMANDS[f"kybern {name}"].make_context(name, shlex.split(example))


@pytest.mark.parametrize("option", ["--yes", "--context"])
def test_a_shared_option_is_the_same_everywhere(option):
    declared = [options(command)[option] for command in COMMANDS.values() if option in options(command)]
    assert len({(tuple(parameter.opts), parameter.help) for parameter in declared}) == 1


@pytest.mark.parametrize(
    ("option", "companion"),
    [("--context", "--kubeconfig"), ("--namespace", "-n"), ("--output", "-o"), ("--yes", "-y")],
)
def test_options_that_belong_together(option, companion):
    assert [name for name, c in COMMANDS.items() if option in options(c) and companion not in options(c)] == []


def test_every_report_has_json():
    reports = ("list", "status", "check", "compare", "test", "get", "why", "timeline", "trash", "silences")
    assert [name for name, c in COMMANDS.items() if name.split()[-1] in reports and "-o" not in options(c)] == []


def test_only_a_group_imports_other_commands_and_only_its_own():
    for path in Path(commands.__file__).parent.glob("*.py"):
        imported = re.findall(r"from cli\.commands(?:\.| import )(\w+)", path.read_text())
        assert [name for name in imported if not name.startswith(f"{path.stem}_")] == [], path.name


def test_no_command_has_a_confirmation_of_its_own():
    modules = Path(commands.__file__).parent.rglob("*.py")
    assert [
        path.name for path in modules if re.search(r"not confirmed|typer\.confirm|\binput\(", path.read_text())
    ] == []


def test_help_and_the_version_import_no_command():
    program = """
import sys
from cli.main import run
assert [run(line.split()) for line in ("version", "--version", "help", "help backup run", "why -h")] == [0] * 5
assert not {"typer", "asyncio", "cli.commands"} & set(sys.modules)
"""
    output = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout
    assert "Usage: kybern backup run" in output


def test_help_after_arguments_is_the_same_page(capsys):
    assert run(["why", "--help"]) == 0
    stored = capsys.readouterr().out
    assert run(["-n", "shop", "why", "deploy/web", "-h"]) == 0
    assert capsys.readouterr().out == stored


@pytest.mark.parametrize(
    ("typed", "parsed"),
    [
        ("-n shop why deploy/web", "why deploy/web -n shop"),
        ("--context=a backup -n shop list --all", "backup list --context=a -n shop --all"),
        ("-n a why -n b", "why -n a -n b"),
        ("-n help why", "why -n help"),
        ("alert silence --comment -n x", "alert silence --comment -n x"),
        ("config set a=b -n", "config set a=b -n"),
    ],
)
def test_connection_options_may_come_before_the_command(typed, parsed):
    assert normalize(typed.split()) == parsed.split()


@pytest.mark.parametrize("typed", ["", "y\n", "m2\n"])
def test_only_the_name_confirms(monkeypatch, typed):
    monkeypatch.setattr(sys, "stdin", io.StringIO(typed))
    with pytest.raises(UserError, match="nothing was changed"):
        confirm("m1", yes=False)


def test_a_script_gets_no_new_question(capsys):
    confirm("m1", yes=False, only_on_terminal=True)
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize("typed_by_hand", [True, False])
def test_a_script_that_runs_on_a_terminal_gets_no_new_question_either(monkeypatch, typed_by_hand):
    terminal = Mock(readline=Mock(return_value="m1\n"))
    monkeypatch.setattr(sys, "stdin", terminal)
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    monkeypatch.setattr(os, "getpgrp", os.getpid if typed_by_hand else os.getppid)
    confirm("m1", yes=False, only_on_terminal=True)
    assert terminal.readline.called == typed_by_hand


def test_a_command_without_its_group_is_answered_with_the_whole_commands():
    done = subprocess.run(
        [Path(sys.executable).with_name("kybern"), "restore"], capture_output=True, text=True, check=False
    )
    assert done.returncode == 2
    assert "Did you mean 'cluster restore' or 'backup restore' or" in done.stderr
