"""Scripts on a machine, with stand-ins for ssh and sudo that run them here."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

import pytest

from cli.cluster.fleet import maintenance, up
from cli.cluster.fleet.access import kubeconfig, masters
from cli.cluster.fleet.connection import ssh
from cli.cluster.fleet.connection.shell import HostError, Shell
from cli.cluster.fleet.connection.ssh import Destination, Login
from cli.cluster.fleet.planning import facts
from cli.cluster.fleet.planning.inventory import Host, Inventory
from cli.commands.cluster_reboot import reboot
from cli.shared.reporting import Report
from kybern.errors import UserError
from tests.waiting import eventually_async

PROGRAMS = {
    "ssh": """echo "$@" >>"$(dirname "$0")/commands"
        [ "$1" != -G ] || exec echo hostname 127.0.0.1
        case "$*" in *unknown*) echo Host key verification failed. >&2; exit 255 ;; esac
        case "$*" in *dead*) echo ssh: connect to host dead: No route to host >&2; exit 255 ;; esac
        case "$*" in *behind*) echo KEY HAS CHANGED! Host key for gate has changed and >&2; exit 255 ;; esac
        case "$*" in *strict*) export REQUIRETTY=1 ;; esac
        printf 'Welcome! A line without an end'; echo noise >&2
        for last; do :; done; exec sh -c "$last" """,
    "id": "echo 1000",
    "sudo": """[ -z "$REQUIRETTY" ] || { echo sudo: sorry, you must have a tty to run sudo >&2; exit 1; }
        case $2 in -n) exit 1 ;; esac
        read -r typed; [ "$typed" = "it's secret" ] || { echo sudo: 1 incorrect password attempt >&2; exit 1; }
        shift 4; exec "$@" """,
}


@pytest.fixture
def commands(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The file with every command line of ssh."""
    for name, script in PROGRAMS.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    return tmp_path / "commands"


@pytest.mark.parametrize(
    ("text", "arguments"),
    [
        ("my-alias", "my-alias"),
        ("ssh://root@a.example.org:2222", "-l root -p 2222 a.example.org"),
        ("me@corp@2001:db8::1", "-l me@corp 2001:db8::1"),
        ("[2001:db8::1]:22", "-p 22 2001:db8::1"),
    ],
)
def test_destinations(text: str, arguments: str) -> None:
    assert Destination.parse(text).arguments() == arguments.split()


@pytest.mark.parametrize("text", ["", "-oX=y", "root@-x", "a b", "a;b", "$(a)@b", "a:0", "a:65536", "a\n", "root@"])
def test_what_ssh_could_misread_is_no_destination(text: str) -> None:
    with pytest.raises(UserError, match="is not a machine for ssh"):
        Destination.parse(text)


async def test_passwords_and_files_reach_no_command_line_and_noise_no_output(commands: Path) -> None:
    answers = ["wrong", "it's secret", ""]
    login = Login(ask_password=lambda question: answers.pop(0))
    async with ssh.connect({"a": Destination("a"), "b": Destination("b")}, login) as reached:
        folder, token = (await reached.shells["b"].ask("pwd; cat token", {"token": b"my token"})).splitlines()
        with pytest.raises(HostError, match=r"^a: failed:\n    no room$"):
            await reached.shells["a"].ask("echo no room >&2; false")
    assert token == "my token"
    assert answers == []
    assert not os.path.exists(folder)  # noqa: ASYNC240, PTH110
    assert not {"secret", "token"} & set(commands.read_text().split())  # noqa: ASYNC240


@pytest.mark.usefixtures("commands")
async def test_without_a_terminal_each_machine_says_what_it_would_have_asked() -> None:
    async with ssh.connect({"a": Destination("unknown"), "b": Destination("b")}, Login()) as reached:
        assert {name: str(error) for name, error in reached.failures.items()} == {
            "a": "a: its host key is not known",
            "b": "b: sudo refuses: it needs a password",
        }


@pytest.mark.usefixtures("commands")
async def test_a_machine_that_is_not_reached_gets_the_remedy_for_its_cause() -> None:
    destinations = {name: Destination(name) for name in ("unknown", "dead", "strict", "behind")}
    async with ssh.connect(destinations, Login(accept_host_keys=True)) as reached:
        with pytest.raises(UserError) as refused:
            up.require_all(reached)
    for words in (
        "key of its jump host",
        "kybern cluster remove dead --gone",
        "(requiretty)",
        "key of gate HAS CHANGED",
    ):
        assert str(refused.value).count(words) == 1


@pytest.mark.usefixtures("commands")
async def test_a_new_machine_that_is_not_reached_is_not_taken_for_a_lost_one() -> None:
    async with ssh.connect({"dead": Destination("dead")}, Login()) as reached:
        with pytest.raises(UserError) as refused:
            up.require_all(reached, new={"dead"})
    assert "--gone" not in str(refused.value)
    assert "restore" not in refused.value.hint


async def test_status_shows_the_other_machines_beside_one_that_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    async def look(shell: Shell) -> facts.Facts:
        if shell.name == "a":
            raise HostError("a: failed:\n    no room")
        return facts.Facts("b", ())

    monkeypatch.setattr(facts, "gather", look)
    wanted = Inventory(hosts={"a": Host("a"), "b": Host("b", "node")})
    rows, _ = await maintenance.status(wanted, ssh.Connections({name: Shell(name) for name in "ab"}, {}))
    assert [row.problem for row in rows] == ["failed: no room", "has not joined as a node: kybern cluster up"]


class Master(Shell):
    """One of a cluster with a DNS provider. Only m1 has the library."""

    async def ask(self, script: str, files: object = None) -> str:
        if "config get" in script:
            return '{"acme": {"dns": {"provider": "ddns"}}}'
        return "[]" if self.name == "m1" else '["dns-lexicon"]'

    async def change(self, script: str, report: Report, files: object = None, *, verbose: bool = False) -> None:
        report(f"{self.name} ran {script}")


async def test_the_masters_that_lack_the_library_for_dns_01_get_it() -> None:
    has, lacks, said = Master("m1"), Master("m2"), list[str]()
    assert not await masters.apply_settings(has, [has], Inventory(), said.append)
    assert await masters.apply_settings(has, [has, lacks], Inventory(), said.append)
    assert said == ["m2: installing dns-lexicon, for DNS-01", "m2 ran kybern install --dns-provider ddns"]


def test_reboots_do_not_go_to_another_cluster_than_the_file_s(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("KUBECONFIG", "config")
    Path("kybern-cluster.yaml").write_text("name: test")
    Path("config").write_text("current-context: shop")
    with pytest.raises(UserError, match="is for the cluster test, but your context is shop"):
        reboot()
    Path("kybern-cluster.yaml").write_text("hosts: {m1: {ssh: root@b}}")
    namesake = kubeconfig.merged(
        {}, "kybern", kubeconfig.Credentials("", "", ""), {"": "https://127.0.0.1:1"}, ["root@a"]
    )
    kubeconfig.write(Path("config"), {**namesake, "current-context": "kybern"})
    with pytest.raises(UserError, match=r"context kybern leads to root@a, which kybern-cluster\.yaml does not list"):
        reboot()


async def test_a_script_whose_archive_is_cut_short_does_not_run(tmp_path: Path) -> None:
    cutting = Shell("a", ("sh", "-c", 'head -c -9 | sh -c "$0"'))
    with pytest.raises(HostError, match="a: cannot run commands"):
        await cutting.ask(f"touch {tmp_path}/ran")
    assert not (tmp_path / "ran").exists()


async def test_ctrl_c_does_not_wait_for_a_script_that_goes_on(tmp_path: Path) -> None:
    # As with a shared connection, the output stays open when the ssh that asked for it is ended.
    shell, begun = Shell("a", ("sh", "-c", 'cat | sh -c "$0"')), asyncio.Event()
    script = f"echo begun; for i in $(seq 200); do [ -e {tmp_path}/go ] && break; sleep .1; done; touch {tmp_path}/done"

    async def follow() -> None:
        async for _ in shell.lines(script):
            begun.set()

    task = asyncio.create_task(follow())
    await begun.wait()
    task.cancel()
    await asyncio.wait([task])
    assert not (tmp_path / "done").exists()
    (tmp_path / "go").touch()
    await eventually_async((tmp_path / "done").exists)


def test_facts_leave_out_the_addresses_of_containers() -> None:
    lines = ["address 10.0.0.2 eth1", "address 172.17.0.1 docker0", "address 203.0.113.2 eth0", "port 22"]
    found = facts.parse([*lines, "default_address 203.0.113.2"])
    assert found.addresses == ("203.0.113.2", "10.0.0.2")
    assert found.membership is None
    assert found.listening == {22}
    assert facts.parse(["route 10.244.1.0/24 cni0", "route 10.244.2.0/24 kyb-wg"]).routes == {"10.244.1.0/24": "cni0"}
