"""How this computer asks a machine and runs the user's commands there, with stand-ins for the machine's `kybern`."""

from __future__ import annotations

import ast
import asyncio
import os
import re
import subprocess
from collections.abc import AsyncGenerator
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509

from cli.cluster.fleet import exec_command
from cli.cluster.fleet.connection import calling
from cli.cluster.fleet.connection.shell import Files, HostError, Shell
from cli.cluster.fleet.connection.ssh import Connections
from kybern import pki
from kybern.errors import UserError
from tests.manual import ROOT


class Machine(Shell):
    """Runs scripts in a folder of its own, where `kybern` is the given script."""

    def __init__(self, folder: Path, kybern: str = "", name: str = "m1") -> None:
        super().__init__(name)
        self.folder = folder / name
        (self.folder / "home").mkdir(parents=True)
        (self.folder / "kybern").write_text(f"#!/bin/sh\n{kybern}\n")
        (self.folder / "kybern").chmod(0o755)

    def join_new_cluster(self) -> str:
        """Write the files of a node, and return its cluster's id."""
        etc, ca = self.folder / "etc", pki.new_ca("kybern", pki.utc_now())
        (etc / "pki").mkdir(parents=True)
        ca.write(etc / "pki/ca.crt", etc / "pki/ca.key")
        (etc / "cluster.yaml").write_text("{members: {m0: 192.0.2.1}, endpoint: 'https://192.0.2.1:6443'}")
        (etc / "node.yaml").write_text(f"{{name: {self.name}, address: 192.0.2.2}}")
        return pki.cluster_id(x509.load_pem_x509_certificate((etc / "pki/ca.crt").read_bytes()))

    async def lines(self, script: str, files: Files | None = None, **_: Any) -> AsyncGenerator[str, None]:
        for name, content in (files or {}).items():
            (self.folder / name).write_bytes(content)
        environment = {"PATH": f"{self.folder}:{os.defpath}", "HOME": str(self.folder / "home")}
        script = script.replace("/etc/kybern", f"{self.folder}/etc")
        done = await asyncio.to_thread(
            subprocess.run, ["bash", "-ec", script], cwd=self.folder, env=environment, capture_output=True, text=True
        )
        for line in filter(None, done.stdout.splitlines()):
            yield line
        self._check(done.returncode, (done.stdout + done.stderr).splitlines())


async def test_a_machine_that_has_the_call_is_asked_nothing_else(tmp_path):
    machine = Machine(tmp_path, """[ "$*" = "call abilities" ] && cat""")
    assert await calling.has_keys(machine)


@pytest.mark.parametrize("kybern", ['[ "$1" != call ]', '[ "$1" != call ] || exit 2; exit 1'])
async def test_a_failure_is_not_taken_for_an_older_version(tmp_path, kybern):
    with pytest.raises(HostError, match="m1: failed"):
        await calling.has_keys(Machine(tmp_path, kybern))


async def test_an_error_does_not_quote_the_result(tmp_path):
    with pytest.raises(HostError, match="broken") as raised:
        await calling.ask(Machine(tmp_path, """echo '{"token": "secret"}'; echo broken >&2; exit 1"""), "invite", dict)
    assert "secret" not in str(raised.value)


async def test_a_command_gets_its_words_as_they_are_and_starts_in_the_home_folder(tmp_path):
    said, reached = list[str](), Connections({"m1": Machine(tmp_path)}, {"m2": HostError("m2: no route")})
    command = ["sh", "-c", 'echo "$1" >&2; touch kept; exit 75', "-", "$(id); 'a b'"]
    assert await exec_command.execute("m1", command, reached, said.append, print) == 75
    assert said == ["$(id); 'a b'"]
    assert (tmp_path / "m1/home/kept").exists()
    with pytest.raises(UserError, match="m2: no route; nothing was run"):
        await exec_command.execute(None, ["true"], reached, print, print)


async def test_a_command_for_all_machines_stops_at_the_first_failure(tmp_path):
    scripts, said = {"m1": "echo fine", "m2": "exit 3", "m3": "echo fine"}, list[str]()
    reached = Connections({name: Machine(tmp_path, script, name) for name, script in scripts.items()}, {})
    assert await exec_command.execute(None, ["kybern"], reached, said.append, said.append) == 3
    assert said == ["m1: fine", "The command has failed on m2, and was not run on m3."]


async def test_each_machines_command_gets_the_whole_input(tmp_path):
    reached, data = Connections({name: Machine(tmp_path, name=name) for name in ("m1", "m2")}, {}), bytes(range(256))
    assert await exec_command.execute(None, ["sh", "-c", "cat >copy"], reached, print, print, stdin=data) == 0
    assert [(tmp_path / name / "home/copy").read_bytes() for name in ("m1", "m2")] == [data, data]


async def test_no_command_runs_if_a_machine_is_in_another_cluster(tmp_path):
    ours, foreign = Machine(tmp_path), Machine(tmp_path, name="m2")
    cluster_id, reached = ours.join_new_cluster(), Connections({"m1": ours, "m2": foreign}, {})
    foreign.join_new_cluster()
    with pytest.raises(UserError, match="m2 is in another cluster; nothing was run"):
        await exec_command.execute(None, ["touch", "ran"], reached, print, print, cluster_id=cluster_id)
    assert not list(tmp_path.glob("*/home/ran"))
    assert await exec_command.execute("m1", ["true"], reached, print, print, cluster_id=cluster_id) == 0


@pytest.mark.parametrize("damage", ["rm -r etc", ": >etc/pki/ca.crt", ": >etc/cluster.yaml", "echo { >etc/node.yaml"])
async def test_a_command_runs_on_a_machine_whose_files_name_no_cluster(tmp_path, damage):
    machine = Machine(tmp_path)
    machine.join_new_cluster()
    await machine.ask(damage)
    assert (
        await exec_command.execute("m1", ["true"], Connections({"m1": machine}, {}), print, print, cluster_id="a") == 0
    )


async def test_a_command_that_breaks_the_connection_is_not_to_be_repeated_blindly(tmp_path):
    reached = Connections({"m1": Machine(tmp_path, "kill -9 $PPID"), "m2": Machine(tmp_path, name="m2")}, {})
    with pytest.raises(UserError) as raised:
        await exec_command.execute(None, ["kybern"], reached, print, print)
    assert "may have run on m1, and was not run on m2" in raised.value.hint


async def test_an_interrupt_says_that_the_command_goes_on(tmp_path):
    def interrupt(_line: str) -> None:
        raise asyncio.CancelledError

    said = list[str]()
    with pytest.raises(asyncio.CancelledError):
        await exec_command.execute(
            "m1", ["echo", "a"], Connections({"m1": Machine(tmp_path)}, {}), interrupt, said.append
        )
    assert said == ["Interrupted. The command may still be running on m1."]


def sources() -> dict[str, ast.Module]:
    """The modules that run scripts on machines."""
    files = (ROOT / "cli").rglob("*.py")
    texts = {path.name: text for path in files if "fleet.connection.shell import" in (text := path.read_text())}
    return {name: ast.parse(text) for name, text in texts.items()}


def test_no_python_is_sent_and_no_help_is_read():
    forbidden = re.compile(r"python|\.py\b|--help|__file__", re.IGNORECASE)
    # These tell whether a machine's Python has changed, and run no code there.
    harmless = re.compile(
        r'/lib/python|/python" --version|(?i:python_changed)|has_changed_python|its Python has changed'
    )
    scripts = (ROOT / "cli/cluster/fleet").rglob("*.sh")
    found = {path.name for path in scripts if "python" in harmless.sub("", path.read_text())}
    for name, module in sources().items():
        docstrings = {node.value for node in ast.walk(module) if isinstance(node, ast.Expr)}
        for node in (node for node in ast.walk(module) if node not in docstrings):
            if isinstance(node, ast.Constant | ast.Name | ast.Attribute):
                found |= {name} if forbidden.search(harmless.sub("", ast.unparse(node))) else set()
    # An upgrade runs the installer of the wheel that it installs, and a lock-out must work without Kybern.
    assert found == {"rolling_upgrade.py", "ssh_keys.py"}


def test_nothing_is_picked_out_of_what_a_command_prints_for_people():
    picking = re.compile(r"\bre\.\w+\(|\.(split|r?partition|index|find|startswith|endswith)\(")
    found = {
        f"{name} {function.name}"
        for name, module in sources().items()
        for function in ast.walk(module)
        if isinstance(function, ast.AsyncFunctionDef)
        and re.search(r"(?<!calling)(?<!remote)\.(ask|lines)\(", text := ast.unparse(function))
        and picking.search(text)
    }
    # These read the output of scripts that this computer has sent.
    of_own_scripts = {
        "destroy_command.py _volume_warnings",
        "facts.py gather",
        "network.py try_out",
        "network.py dial",
        "exec_command.py _run",
        "upgrade_notes.py _inspect",
    }
    # These take the id from a token, and leave lines out of an error and of the progress that they pass on.
    assert found - of_own_scripts == {"masters.py invitation", "calling.py ask", "rolling_upgrade.py upgrade"}


async def test_scripts_still_run_after_a_downgrade_has_replaced_this_installation(monkeypatch, tmp_path) -> None:
    assert await Shell("m1").ask("echo before") == "before"
    monkeypatch.setattr("cli.cluster.fleet.connection.shell.__file__", str(tmp_path / "gone" / "shell.py"))
    assert await Shell("m2").ask("echo after") == "after"
