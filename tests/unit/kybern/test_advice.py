"""Findings are read on laptops and phones, so each next step is one for a laptop, or says where it is typed."""

from __future__ import annotations

import ast
import functools
import re
import shlex
from typing import Any

import msgspec
import pytest
import typer

from cli.main import application
from kybern import reasons
from kybern.api.records.nodes import node_findings
from kybern.explain import control_plane
from kybern.explain.control_plane import ControlPlane, MasterReport
from kybern.explain.laptop import for_laptop
from kybern.findings import Finding, Next
from kybern.pki import utc_now
from tests.manual import ROOT

REASONS = [value for name, value in vars(reasons).items() if name.isupper() and isinstance(value, str)]
_PLACE = re.compile(r"\b[Oo]n\b|\bthere\b|\bof (x|the master)|\bevery master\b")
_ON_LAPTOP = re.compile(r"(kubectl|helm|docker (build|push)|kybern (?!certs|install|store|upgrade|encryption|reset))\b")
# What a daemon reports about itself gets its machine from the master that passes it on. These speak of other machines.
_ABOUT_OTHERS = ("kybern/explain/", "master/explain/", "cli/compose/", "cli/cluster/", "cli/data/", "cli/shared/")
_NEED_A_LOGIN = ("sudoedit ", "sudo systemctl edit ", "sudo kybern store member remove ", "sudo kybern volume import ")


def literal(node: ast.expr) -> str:
    """The text of a string in the source, with `x` for whatever is computed; empty if it is no string."""
    if isinstance(node, ast.JoinedStr):
        return "".join(literal(part) or "x" for part in node.values)
    return node.value if isinstance(node, ast.Constant) and isinstance(node.value, str) else ""


@functools.cache
def steps() -> list[Next]:
    """Every step whose command is spelled out in the source, as a master has it."""
    found = []
    for path in (path for package in ("kybern", "master", "node", "cli") for path in (ROOT / package).rglob("*.py")):
        source = path.read_text()
        for call in ast.walk(ast.parse(source)) if "Next(" in source or "on_node(" in source else ():
            if not isinstance(call, ast.Call) or (name := getattr(call.func, "id", "")) not in ("Next", "on_node"):
                continue
            if len(call.args) > 1 and (command := literal(call.args[1])) and not command.startswith("x"):
                step = Next(f"{'On the node, ' * (name == 'on_node')}{literal(call.args[0])}", command)
                is_placed = len(call.args) > 2 or not str(path.relative_to(ROOT)).startswith(_ABOUT_OTHERS)
                found.append(step.on("n1") if is_placed else step)
    return found


def shown(step: Next, reason: Any = reasons.NOT_CHECKED, machines: tuple[str, ...] = ("m1", "n1")) -> Next:
    return for_laptop(Finding(reason, "Why.", step), machines).next


def test_a_step_with_sudo_says_where_it_is_typed():
    texts = [step.text for step in steps() if "sudo " in step.command and step.text]
    assert texts
    assert [text for text in texts if not _PLACE.search(text)] == []


def test_every_step_is_for_the_laptop_or_says_that_it_needs_a_login():
    of_servers = {step for step in steps() if not _ON_LAPTOP.match(step.command)}
    assert len(of_servers) > 50
    assert len(REASONS) > 100
    for step in of_servers:
        for result in {shown(step, reason) for reason in REASONS}:
            if step.command.startswith(_NEED_A_LOGIN):
                assert (result.command, result.text.endswith("This needs a login")) == (step.command, True)
            elif step.command != "sudo kybern token create":
                assert result.command.startswith("kybern cluster "), step
            assert shown(result) == result


def test_every_command_that_is_built_from_words_is_for_the_laptop_or_reaches_its_machine():
    files = (path for package in ("kybern/explain", "master", "node") for path in (ROOT / package).rglob("*.py"))
    starts = {words for path in files for words in re.findall(r'command_line\(((?:\s*"[^"]+",)+)', path.read_text())}
    commands = {shown(Next("Do", " ".join(ast.literal_eval(f"({words})")), "n1")).command for words in starts}
    assert "kybern cluster exec n1 -- docker pull" in commands
    # `echo` and `sed` feed kubectl through a pipe.
    on_laptop = ("kybern", "kubectl", "helm", "docker", "echo", "sed")
    assert [command for command in commands if command.split()[0] not in on_laptop] == []


def test_a_node_publishes_a_command_whole_or_not_at_all():
    for command in (f"sudo rm -rf {'/folder' * 100}", "sudo rm -rf '/caf\udce9'"):
        published = node_findings.encode([Finding(reasons.NOT_CHECKED, "Why.", Next("Do", command))]) or ""
        (finding,) = node_findings.findings_of("n1", {node_findings.ANNOTATION: published})
        assert finding.next == Next("Do")


def test_every_command_of_a_step_exists():
    root: Any = typer.main.get_command(application())
    lines = {each.command.removeprefix("sudo ") for step in steps() for each in (step, shown(step))}
    for line in (line for line in lines if line.startswith("kybern ")):
        command, words = root, shlex.split(line)[1:]
        while hasattr(command, "commands") and words[0] != "--help":
            assert words[0] in command.commands, line
            command = command.commands[words.pop(0)]
        if line.startswith("kybern cluster "):
            command.make_context(line, words)


def test_a_cluster_that_was_made_by_hand_keeps_the_commands_for_its_servers():
    assert [step for step in steps() if shown(step, machines=()) != step] == []


@pytest.mark.parametrize(
    ("command", "machine", "expected"),
    [
        ("sudo journalctl -u kybern-node -n 100", "n1", "kybern cluster logs n1 --of node"),
        ("sudo journalctl -u 'kybern-*' -n 200", "m1", "kybern cluster logs m1 --tail 200"),
        ("sudo df -h '/a b;c'", "n1", "kybern cluster exec n1 -- df -h '/a b;c'"),
        ("sudo dmesg | grep drbd", "n1", "kybern cluster exec n1 -- sh -c 'dmesg | grep drbd'"),
        ("sudo ls $(id) >x", "n1", "kybern cluster exec n1 -- sh -c 'ls $(id) >x'"),
        ("sudo ufw allow 80 && sudo ufw reload", "n1", "kybern cluster exec n1 -- sh -c 'ufw allow 80 && ufw reload'"),
        # This machine has joined by hand.
        ("sudo journalctl -u kybern-node", "n2", "sudo journalctl -u kybern-node"),
        # A second machine with a node's name is not that node.
        ("sudo systemctl stop kybern-node", "192.0.2.9", "sudo systemctl stop kybern-node"),
        ("sudo systemctl stop kybern-node", "", "sudo systemctl stop kybern-node"),
    ],
)
def test_a_command_reaches_its_own_machine_and_nothing_of_it_runs_on_the_laptop(command, machine, expected):
    assert shown(Next("Do", command, machine)).command == expected


@pytest.mark.parametrize(
    ("reason", "command", "expected"),
    [
        (reasons.NO_NODES, "kybern token create", "kybern cluster add USER@HOST"),
        (reasons.NO_SPARE_MASTER, "kybern token create --master", "kybern cluster add USER@HOST --masters 3"),
        (reasons.CERTIFICATE_UNUSABLE, "sudo kybern token create", "kybern cluster up"),
    ],
)
def test_a_join_is_done_from_the_laptop(reason, command, expected):
    assert shown(Next("Do", command), reason).command == expected


def test_a_daemon_s_own_step_is_for_its_machine():
    own = Finding(reasons.NOT_CHECKED, "Why.", Next("Do", "sudo df"))
    naming_another = Finding(reasons.NOT_CHECKED, "Why.", Next("Do", "sudo df", "m1"))
    published = {node_findings.ANNOTATION: msgspec.json.encode([own, naming_another]).decode()}
    assert [finding.next.machine for finding in node_findings.findings_of("n1", published)] == ["n1", "n1"]
    (reported,) = control_plane.findings(ControlPlane({"m2": MasterReport("m2", True, findings=(own,))}, {}), utc_now())
    assert reported.next.machine == "m2"


def test_the_advice_for_lost_masters_needs_no_login():
    names = ("m1", "m2", "m3")
    plane = ControlPlane(dict.fromkeys(names), dict.fromkeys(names))
    found = [*control_plane.findings(plane, utc_now()), *control_plane.version_skew(["1", "2"])]
    assert {for_laptop(finding, names).next.command for finding in found} == {
        "kybern cluster recover",
        "kybern cluster upgrade",
    }
