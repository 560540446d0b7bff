"""Two people with copies of one cluster file: neither undoes what the other has done."""

import contextlib
import shutil
from unittest.mock import AsyncMock

import msgspec
import pytest

from cli.cluster.fleet import maintenance, up
from cli.cluster.fleet.access import kubeconfig, masters
from cli.cluster.fleet.connection import calling, lock, ssh
from cli.cluster.fleet.connection.shell import HostError, Shell
from cli.cluster.fleet.planning import facts, inventory, network
from cli.cluster.fleet.planning.inventory import Host, Inventory
from cli.cluster.fleet.planning.record import Record
from cli.cluster.fleet.upkeep import config_files
from cli.cluster.host.status_report import ClusterStatus, DaemonRow
from cli.commands import cluster
from kybern.api.records.nodes.descriptions import Description, Fields
from kybern.bootstrap.cluster_file import parse_settings
from kybern.config.loading import to_builtins
from kybern.errors import UserError
from kybern.struct import replace
from tests.unit.cli.cluster.fleet.machines import MASTERS, VERSION, bare, member


class Team:
    """A cluster in memory, whose machine mN is at root@hN, and the files of Ada and Bob."""

    def __init__(self, folder):
        self.ada, self.bob = folder / "ada.yaml", folder / "bob.yaml"
        self.members = {1, 2, 3, 4}
        self.settings = parse_settings(["event_ttl=7200"])
        self.record = Record("abc")
        self.joined = []
        self.failures = {}
        self.nodes, self.abilities = Description(), ["describe-nodes"]
        self.endpoint = "https://10.0.0.1:6443"
        hosts = {f"m{n}": Host(f"root@h{n}", "master" if n <= 3 else "node") for n in self.members}
        # As earlier versions wrote it, without an id.
        inventory.save(self.ada, Inventory(hosts=hosts, settings={"event_ttl": "7200"}))
        shutil.copy(self.ada, self.bob)

    @contextlib.asynccontextmanager
    async def connect(self, destinations, _login):
        failures = {name: error for name, error in self.failures.items() if name in destinations}
        shells = {name: Shell(name, hostname=at.host) for name, at in destinations.items() if name not in failures}
        yield ssh.Connections(shells, failures)

    async def look(self, shell, _report=None):
        if (number := int(shell.hostname[1])) not in self.members:
            return bare(number)
        known = {name: address for name, address in MASTERS.items() if int(name[1]) in self.members}
        return member(
            number,
            masters=known,
            endpoint=self.endpoint,
            ca_id="abc",
            record=self.record if number <= 3 else Record("abc"),
        )

    async def write_record(self, _shells, record):
        self.record = msgspec.json.decode(msgspec.json.encode(record), type=Record)

    async def apply_settings(self, _master, _masters, wanted, _report):
        self.config_set(*wanted.assignments())
        return False

    async def act(self, steps, *_):
        self.joined += sorted({step.machine.name for step in steps})
        self.members |= {int(step.machine.name[1]) for step in steps}

    async def call(self, _shell, call, _kind, argument=None):
        if call == "describe-nodes" and not argument.dry_run:
            self.nodes = msgspec.json.decode(msgspec.json.encode(argument.description), type=Description)
        answers = {"described-nodes": self.nodes, "describe-nodes": [], "abilities": self.abilities}
        if call not in answers:
            raise HostError(f"there is no call {call}")
        return answers[call]

    def edit(self, file, host="", **fields):
        """Replace the file's fields about all nodes, or about one, and run `kybern cluster up`."""
        before = inventory.parse(file.read_bytes())
        hosts = before.hosts | {host: inventory.with_fields(before.hosts[host], Fields(**fields))} if host else {}
        inventory.save(file, replace(before, hosts=hosts) if host else inventory.with_fields(before, Fields(**fields)))
        cluster.up(file=file)

    async def status(self, *_):
        return ClusterStatus("kybern", [DaemonRow("node", f"m{n}", "", "Serving") for n in self.members])

    def config_set(self, *assignments):
        self.settings = parse_settings(assignments, self.settings)

    def remove(self, name):
        cluster.remove(name, gone=True, yes=True, file=self.ada)
        self.members.remove(int(name[1]))


@pytest.fixture(params=["without an id", "with an id"])
def team(tmp_path, monkeypatch, request):
    team = Team(tmp_path)
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "config"))
    for target, name, value in (
        (ssh, "connect", team.connect),
        (facts, "gather", team.look),
        (calling, "ask", team.call),
        (lock.Lock, "take", AsyncMock()),
        (network, "try_out", AsyncMock(side_effect=lambda survey, _: dict.fromkeys(survey.dials, ""))),
        (masters, "write_record", team.write_record),
        (masters, "apply_settings", team.apply_settings),
        (masters, "settings", AsyncMock(side_effect=lambda *_: to_builtins(team.settings))),
        (masters, "status", team.status),
        (masters, "until_serving", team.status),
        (Shell, "ask", AsyncMock(return_value="")),
        (Shell, "change", AsyncMock()),
        (up, "act", team.act),
        (up, "version", lambda: VERSION),
        (up, "update_kubeconfig", AsyncMock()),
        (maintenance, "revoke_machine", AsyncMock()),
        (masters, "credentials", AsyncMock(return_value=(kubeconfig.Credentials("", "", ""), ""))),
        (kubeconfig, "first_that_answers", AsyncMock(return_value="")),
    ):
        monkeypatch.setattr(target, name, value)
    if request.param == "with an id":
        cluster.up(file=team.ada)
        shutil.copy(team.ada, team.bob)
    return team


@pytest.mark.parametrize("name", ["m1", "m3", "m4"])
def test_a_stale_file_does_not_bring_a_removed_machine_back(team, name, capsys):
    team.remove(name)
    assert ("kubectl fails" in capsys.readouterr().out) == (name != "m4")
    cluster.up(file=team.bob)
    assert f"{name} has left the cluster" in capsys.readouterr().err
    assert team.joined == []
    assert f"{name}:" not in team.bob.read_text()


def test_a_mistyped_name_is_not_removed_while_a_machine_is_down(team, monkeypatch):
    down = DaemonRow("node", "m4", "", "Down")
    monkeypatch.setattr(masters, "status", AsyncMock(return_value=ClusterStatus("kybern", [down])))
    with pytest.raises(UserError, match="nor the cluster has a machine n4"):
        team.remove("n4")


def test_no_daemon_is_restarted_for_its_configuration_during_reboots(team, monkeypatch):
    monkeypatch.setattr(masters, "status", AsyncMock(return_value=ClusterStatus("kybern", [], rebooting=True)))
    cluster.up(file=team.ada)
    monkeypatch.setattr(
        config_files, "change_for", lambda *_: config_files.Change({"master.yaml": b""}, (), ("master",))
    )
    with pytest.raises(UserError, match="being rebooted"):
        cluster.up(file=team.ada)


def test_a_removed_machine_comes_back_when_it_is_named(team):
    team.remove("m4")
    cluster.add(["root@h4"], file=team.bob)
    cluster.up(file=team.ada)
    assert team.joined == ["m4"]
    assert "root@h4" in team.ada.read_text()


def test_a_removed_machine_is_found_again_under_another_name(team):
    team.remove("m3")
    cluster.add(["root@h5"], masters=2, file=team.ada)
    team.bob.write_text(team.bob.read_text().replace("h3", "h5"))
    cluster.up(file=team.bob)
    assert list(inventory.parse(team.bob.read_bytes()).hosts) == ["m1", "m2", "m4", "m5"]


def test_one_master_is_enough_to_get_the_file(team):
    cluster.add(["root@h5"], file=team.ada)
    team.bob.unlink()
    cluster.up(["root@h2"], file=team.bob)
    assert inventory.parse(team.bob.read_bytes()).hosts == inventory.parse(team.ada.read_bytes()).hosts


def test_a_machine_of_the_record_that_ssh_does_not_reach_is_named_with_the_reason(team, capsys):
    cluster.add(["root@h5"], file=team.ada)
    team.failures["m5"] = HostError("m5: its host key is unknown")
    cluster.up(file=team.bob)
    assert "m5: its host key is unknown" in capsys.readouterr().err


def test_a_machine_of_the_record_that_is_no_member_is_left_alone(team):
    cluster.add(["root@h5"], file=team.ada)
    team.members.remove(5)
    cluster.up(file=team.bob)
    assert team.joined == ["m5"]


def test_a_stale_file_does_not_undo_a_setting_but_an_edit_does(team):
    cluster.up(set_=["event_ttl=100"], file=team.ada)
    cluster.up(file=team.bob)
    assert team.settings.event_ttl == 100
    team.bob.write_text(team.bob.read_text().replace("100.0", "7200"))
    cluster.up(file=team.bob)
    cluster.up(file=team.ada)
    assert team.settings.event_ttl == 7200


def test_a_file_with_a_revision_does_not_undo_kybern_config_set(team):
    cluster.up(file=team.bob)
    cluster.up(set_=["acme={email: a@shop.example}"], file=team.ada)
    team.config_set("event_ttl=100", "acme.email=")
    for file in (team.ada, team.ada, team.bob):
        cluster.up(file=file)
    assert team.settings.event_ttl == 100
    assert team.settings.acme.email == ""
    assert inventory.parse(team.ada.read_bytes()).settings == {"event_ttl": 100}
    team.config_set("event_ttl=200")
    cluster.up(set_=["event_ttl=100"], file=team.ada)
    assert team.settings.event_ttl == 100


def test_anybody_s_run_finishes_an_interrupted_change_of_the_endpoint(team, monkeypatch):
    monkeypatch.setattr(config_files, "configure", configure := AsyncMock(return_value=True))
    team.endpoint = "https://api.example.org:6443"
    cluster.up(file=team.bob)
    assert configure.call_args.args[1].endpoint == team.endpoint


def test_a_run_that_changes_nothing_keeps_the_revision(team):
    cluster.up(file=team.ada)
    before = team.record
    team.bob.write_text(team.bob.read_text().replace("root@", "bob@"))
    cluster.up(file=team.bob)
    assert team.record == before


def test_a_script_that_writes_the_file_anew_can_change_a_setting_back(team):
    hosts = inventory.parse(team.ada.read_bytes()).hosts
    for seconds in (7200, 100, 7200):
        team.ada.unlink()
        inventory.save(team.ada, Inventory(hosts=hosts, settings={"event_ttl": seconds}))
        cluster.up(file=team.ada)
        assert team.settings.event_ttl == seconds


def test_a_file_without_a_revision_wins_over_kybern_config_set(team, capsys):
    generated = Inventory(hosts=inventory.parse(team.ada.read_bytes()).hosts, settings={"event_ttl": 7200})
    cluster.up(file=team.ada)
    for colleague_runs_first in (False, True):
        team.config_set("event_ttl=60")
        if colleague_runs_first:
            cluster.up(file=team.ada)
            said = capsys.readouterr().out.rpartition("Checking")[2]
            assert "not applied: event_ttl" in said
            assert "nothing was changed" not in said
        inventory.save(team.bob, generated)
        cluster.up(file=team.bob)
        assert team.settings.event_ttl == 7200


def test_a_stale_value_is_reported_as_not_applied(team, capsys):
    cluster.up(set_=["event_ttl=100"], file=team.ada)
    assert "not applied" not in capsys.readouterr().out
    cluster.up(file=team.bob)
    assert "not applied: event_ttl" in capsys.readouterr().out
    cluster.up(file=team.bob)
    assert "nothing was changed" in capsys.readouterr().out


ROLE, TAINT = {"node-role.kubernetes.io/db": ""}, ["dedicated=db:NoSchedule"]


def test_a_stale_file_neither_removes_nor_brings_back_labels_and_taints_but_its_edits_count(team, capsys):
    cluster.up(file=team.ada)
    team.edit(team.ada, "m4", labels={"disk": "ssd", "old": "1"})
    shutil.copy(team.ada, team.bob)
    team.edit(team.ada, "m4", labels={"disk": "nvme", **ROLE}, taints=TAINT, max_pods=30)
    team.edit(team.bob, "m4", labels={"disk": "ssd", "old": "1", "rack": "7"})
    assert "hosts.m4.taints has changed since" in capsys.readouterr().err
    expected = Description(hosts={"m4": Fields({"disk": "nvme", "rack": "7", **ROLE}, TAINT, 30)})
    assert team.nodes == inventory.description_of(inventory.parse(team.bob.read_bytes())) == expected
    team.edit(team.bob, "m4")
    cluster.up(file=team.ada)
    assert team.nodes == Description()


def test_a_stale_file_that_removes_a_machine_does_not_lose_the_taints_of_others(team):
    cluster.up(file=team.ada)
    shutil.copy(team.ada, team.bob)
    team.edit(team.bob, taints=TAINT)
    team.remove("m4")
    cluster.up(file=team.ada)
    assert team.nodes == Description(Fields(taints=TAINT))


@pytest.mark.parametrize("is_restored", [False, True])
def test_a_lost_file_comes_back_with_the_labels_and_taints(team, is_restored):
    team.edit(team.ada, labels=ROLE)
    team.edit(team.ada, "m2", taints=TAINT)
    before = team.nodes
    if is_restored:
        team.record = Record("abc")
    team.bob.unlink()
    cluster.up(["root@h1", "root@h2", "root@h3"], file=team.bob)
    assert team.nodes == inventory.description_of(inventory.parse(team.bob.read_bytes())) == before


def test_a_node_keeps_its_taints_while_the_file_omits_it_but_not_after_its_removal(team):
    team.edit(team.ada, "m4", taints=TAINT)
    file = inventory.parse(team.ada.read_bytes())
    inventory.save(team.ada, replace(file, hosts={name: file.hosts[name] for name in MASTERS}))
    cluster.up(file=team.ada)
    cluster.add(["root@h4"], file=team.ada)
    assert team.nodes.of("m4").taints == inventory.parse(team.ada.read_bytes()).hosts["m4"].taints == TAINT
    team.remove("m4")
    cluster.add(["root@h4"], file=team.ada)
    assert team.nodes == Description()


def test_released_clients_can_read_a_record_with_labels(team):
    team.edit(team.ada, "m4", labels=ROLE, max_pods=30)
    assert {field for host in msgspec.to_builtins(team.record)["hosts"].values() for field in host} == {"ssh", "role"}


def test_masters_that_would_ignore_the_taints_are_refused_before_any_change(team, monkeypatch):
    monkeypatch.setattr(up, "version", lambda: "0.7.0+gdef")
    team.abilities = []
    cluster.up(file=team.ada)
    with pytest.raises(UserError, match=r"(?s)nothing was changed.*too old for the fields labels.*cluster upgrade"):
        team.edit(team.ada, taints=TAINT)
    assert team.nodes == Description()


def test_after_a_downgrade_a_file_without_the_fields_is_applied(team, monkeypatch):
    team.edit(team.ada, taints=TAINT)
    monkeypatch.setattr(up, "version", lambda: "0.7.0+gdef")
    team.abilities = []
    team.edit(team.ada)
    assert team.record.nodes == Description() != team.nodes
