"""`kybern cluster recover`, `restore` and `destroy`: what they refuse, and what they name before they delete it."""

import asyncio
import dataclasses
import subprocess
from unittest.mock import AsyncMock

import pytest

from cli.cluster.fleet import destroy_command, recover_command, restore_command, up
from cli.cluster.fleet.access import keys, kubeconfig, masters
from cli.cluster.fleet.connection.shell import HostError, Shell
from cli.cluster.fleet.connection.ssh import Connections, Login
from cli.cluster.fleet.planning import facts, inventory
from cli.cluster.fleet.planning.inventory import Host, Inventory
from cli.cluster.fleet.planning.plan import Action
from cli.cluster.fleet.planning.record import Record
from cli.shared.passwords import Passwords
from kybern.clock import SystemClock
from kybern.errors import UserError
from kybern.formats.trash import Removal
from node.volumes.trash import Trash
from tests.unit.cli.cluster.fleet.machines import bare, member, planned, refusals
from tests.unit.cli.cluster.fleet.volumes import claim, listed, volume


class Site:
    """Machines by name; None is one that does not answer."""

    def __init__(self, file):
        self.file = file
        self.machines, self.answers = {}, {}
        self.changes, self.warning = [], []

    def arguments(self, **machines):
        self.machines = machines
        wanted = Inventory(hosts={name: Host(name) for name in machines}, id="abc")
        shells = {name: Shell(name) for name, found in machines.items() if found}
        failures = {name: HostError(f"{name}: no answer") for name in machines.keys() - shells}
        return (
            up.Request(wanted, self.file, [self.file.with_name("config")], loaded=wanted),
            Connections(shells, failures),
            print,
        )


@pytest.fixture
def site(tmp_path, monkeypatch):
    site = Site(tmp_path / "cluster.yaml")

    async def ask(shell, script, *_):
        if "/var/lib/kybern/volumes" in script:
            script = script.replace("/var/lib/kybern/volumes", str(tmp_path / shell.name))
            return await asyncio.to_thread(subprocess.check_output, ["sh", "-ec", script], text=True)
        return site.answers.get(shell.name, "[]")

    async def change(shell, script, *_):
        site.changes.append(f"{shell.name}: {script}")

    monkeypatch.setattr(Shell, "ask", ask)
    monkeypatch.setattr(Shell, "change", change)
    monkeypatch.setattr(facts, "gather", AsyncMock(side_effect=lambda shell, *_: site.machines[shell.name]))
    for module, name in (
        (masters, "until_serving"),
        (up, "act"),
        (up, "update_kubeconfig"),
    ):
        monkeypatch.setattr(module, name, AsyncMock())
    monkeypatch.setattr(masters, "credentials", AsyncMock(return_value=(kubeconfig.Credentials("", "", ""), "")))
    return site


def ours(number, **changes):
    return dataclasses.replace(member(number, ca_id="abc", **changes), flags=frozenset({"store_data"}))


async def test_no_write_is_given_up_while_most_masters_are_only_stopped(site):
    with pytest.raises(UserError, match="nothing to recover"):
        await recover_command.recover(
            print, *site.arguments(m1=ours(1), m2=ours(2, stopped=("kybern-store",)), m3=None)
        )


async def test_of_two_survivors_the_higher_term_wins(site):
    five = {f"m{number}": f"10.0.0.{number}" for number in range(1, 6)}
    site.answers = {"m1": '{"term": 9, "index": 900}', "m2": '{"term": 10, "index": 800}'}
    await recover_command.recover(print, *site.arguments(m1=ours(1, masters=five), m2=ours(2, masters=five)))
    assert site.changes == ["m2: kybern master recover --yes", "m1: systemctl stop kybern-master kybern-store"]


def test_lost_masters_that_start_again_do_not_outvote_the_recovered_one():
    recovered = ours(3, masters={"m3": "10.0.0.3"}, record=Record("abc", 2))
    assert [host for host, _ in refusals(ours(1), ours(2), recovered, wanted=Inventory(id="abc"))] == [
        "root@h1",
        "root@h2",
    ]


async def test_an_ending_names_replicated_claims_too_and_spares_other_clusters(site):
    stored = [volume("db", "m1"), volume("twice", "m4", standing="Current")]
    site.answers["m1"] = listed(stored, [claim("db"), claim("twice")])
    arguments = site.arguments(m1=ours(1), m2=ours(2, restore_id="drill"), m4=ours(4), m5=None)
    with pytest.raises(UserError, match="were not reset: m5"):
        await destroy_command.destroy(destroy_command.Options(site.warning.extend), *arguments)
    assert [line.split()[0] for line in site.warning[-2:]] == ["default/db", "default/twice"]
    assert site.changes == [f"{name}: kybern reset --yes --no-drain" for name in ("m4", "m1")]
    assert list(inventory.parse(site.file.read_bytes()).hosts) == ["m5"]


async def test_an_ending_names_the_data_that_the_api_does_not_know(site, tmp_path):
    stored = [volume("pvc-known", "m1")]
    site.answers["m1"] = listed(stored, [])
    for name in ("known", "forgotten", "deleted", "aside"):
        (tmp_path / f"m1/pvc-{name}").mkdir(parents=True)
    for name, reason in (("deleted", Removal.DELETED), ("aside", Removal.UNKNOWN)):
        Trash(tmp_path, SystemClock()).discard(tmp_path / f"m1/pvc-{name}", reason)
    await destroy_command.destroy(destroy_command.Options(site.warning.extend), *site.arguments(m1=ours(1)))
    folders = [line.rpartition("/")[2] for line in site.warning if line.startswith("  m1: ")]
    assert folders == ["pvc-forgotten", "pvc-deleted"]


async def test_an_ending_first_saves_the_password_of_the_backups(site, monkeypatch):
    changes_before = []
    monkeypatch.setattr(keys, "save", AsyncMock(side_effect=lambda *_, **__: changes_before.append(len(site.changes))))
    await destroy_command.destroy(destroy_command.Options(site.warning.extend), *site.arguments(m1=ours(1)))
    assert (changes_before, len(site.changes)) == ([0], 1)


async def test_an_ending_goes_on_without_a_master_and_names_the_folders(site, tmp_path):
    (tmp_path / "m5/pvc-1_default_db").mkdir(parents=True)
    await destroy_command.destroy(destroy_command.Options(site.warning.extend), *site.arguments(m5=ours(5)))
    assert site.warning[-1].endswith("default_db")
    assert len(site.changes) == 1
    assert not site.file.exists()


@pytest.mark.parametrize(
    ("first", "problem"), [(ours(1), "is m1 of the cluster"), (bare(1), "file of another cluster")]
)
async def test_a_drill_takes_neither_a_machine_nor_the_file_of_the_original(site, first, problem):
    with pytest.raises(UserError, match=problem):
        await restore_command.restore(
            restore_command.Restore("/backup", Passwords(["secret"]), {}), Login(), *site.arguments(m1=first)
        )
    assert site.changes == []


@pytest.mark.parametrize("starts", [True, False])
def test_a_restore_says_why_its_master_does_not_start(tmp_path, monkeypatch, starts):
    cause = "kybern-master: scheduler: profile default-scheduler: plugin licences:Licences: No module named 'licences'"
    programs = f"""kybern() {{ :; }}
        systemctl() {{ [[ ! $* =~ start|--now ]] || {str(starts).lower()}; }}
        journalctl() {{ echo "{cause}"; echo 'kybern-master.service: Main process exited'; }}
        """
    monkeypatch.setattr(facts, "unless_changed", lambda _: "")
    init = next(step for step in planned(bare(1)).steps if step.action is Action.INIT)
    script = restore_command.script(restore_command.Restore("/backup", Passwords(["secret"]), {}), init, 1)
    done = subprocess.run(["bash", "-ec", programs + script], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout.splitlines()) == ((0, []) if starts else (1, [cause]))


async def restore_again(site, monkeypatch, revision, file_id, *, is_drill=False, takes_over=False):
    """Name a machine that has a restored cluster already; returns the output."""

    async def lines(*_):
        yield "The cluster is restored."

    monkeypatch.setattr(Shell, "lines", lines)
    monkeypatch.setattr(up, "up", AsyncMock())
    monkeypatch.setattr(masters, "settings", AsyncMock(return_value={"drill": True} if is_drill else {}))
    first = ours(1, restore_id="1", record=Record("abc-1", revision))
    request, reached, _ = site.arguments(m1=dataclasses.replace(first, files={"master.yaml": b"{}"}))
    request = dataclasses.replace(request, loaded=Inventory(id=file_id) if file_id else None)
    choice, output = restore_command.Restore("/backup", Passwords(["secret"]), {}, takes_over=takes_over), list[str]()
    site.file.touch()
    await restore_command.restore(choice, Login(), request, reached, output.append)
    return "\n".join(output)


@pytest.mark.parametrize(("file_id", "takes_over"), [("", False), ("", True), ("abc", True)])
async def test_an_earlier_restore_is_not_taken_for_an_interrupted_one(site, monkeypatch, file_id, takes_over):
    await restore_again(site, monkeypatch, 0, file_id, takes_over=takes_over)
    with pytest.raises(UserError, match="was restored earlier"):
        await restore_again(site, monkeypatch, 1, file_id, takes_over=takes_over)


@pytest.mark.parametrize("is_drill", [True, False])
async def test_only_a_drill_gets_the_advice_to_destroy_it(site, monkeypatch, is_drill):
    assert ("cluster destroy" in await restore_again(site, monkeypatch, 1, "abc-1", is_drill=is_drill)) == is_drill
