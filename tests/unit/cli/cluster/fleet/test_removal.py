"""What `kybern cluster remove` does with a machine's volumes."""

import json
from unittest.mock import AsyncMock

import pytest

from cli.cluster.fleet import maintenance, up
from cli.cluster.fleet.access import kubeconfig, masters
from cli.cluster.fleet.connection.shell import HostError, Shell
from cli.cluster.fleet.connection.ssh import Connections
from cli.cluster.fleet.planning import facts
from cli.cluster.fleet.planning.inventory import Host, Inventory
from cli.cluster.host.status_report import ClusterStatus, DaemonRow
from kybern.api.records.backups.volume_transfers import TRANSFER, Directory, Transfer
from kybern.api.records.record_json import encode
from kybern.api.records.replication import FEATURE
from kybern.errors import UserError
from tests.unit.cli.cluster.fleet.machines import member
from tests.unit.cli.cluster.fleet.volumes import claim, listed, node, volume
from tests.virtual_time import virtual

RESET = "kybern reset --yes --no-drain --keep-volumes"


def pod(*claims):
    mounts = [{"name": name, "persistentVolumeClaim": {"claimName": name}} for name in claims]
    return {"metadata": {"name": "-".join(claims), "namespace": "default"}, "spec": {"volumes": mounts}}


class Site:
    """The master m1, and the node m4 that leaves. It answers the scripts of both."""

    def __init__(self, file):
        self.file = file
        self.volumes = {"db": volume("db", "m4")}
        self.after_drain = {}
        self.pods = []
        self.with_drbd = {"m1", "m4"}
        # What the volumes become after the reset, one step for each look.
        self.later = []
        self.destination = "/backup"
        self.api_answers = True
        # Pairs of a claim and a node that refuses it.
        self.refused = set()
        self.changes, self.asked, self.said = [], [], []

    async def ask(self, script, files=None):
        if not self.api_answers:
            raise HostError("m1: the API does not answer")
        if "config get" in script:
            return json.dumps({"volume_backup": {"destination": self.destination}})
        tainted = node("a2", taints=[{"key": "gpu", "effect": "NoSchedule"}])
        nodes = [node("a1", unschedulable=True), node("m1"), node("m2"), node("m4"), *([tainted] if self.pods else [])]
        for each in nodes:
            each["status"]["declaredFeatures"] = [FEATURE] * (each["metadata"]["name"] in self.with_drbd)
        if self.later and RESET in self.changes:
            self.volumes |= self.later.pop(0)
        return listed(self.volumes.values(), map(claim, self.volumes), nodes, self.pods)

    async def change(self, script, *_, **__):
        if "volume move" in script:
            target, *names = script.partition("--to=")[2].split()
            if (names[0], target) in self.refused:
                raise HostError("m1: failed")
            self.volumes |= {name: volume(name, target) for name in names}
            script = f"move {' '.join(names)} to {target}"
        self.volumes |= self.after_drain
        self.changes.append(script)

    async def remove(self, *, drain=True, gone=False):
        wanted = Inventory(hosts={"m1": Host(ssh="m1", role="master"), "m4": Host(ssh="m4", role="node")})
        reached = Connections({name: Shell(name) for name in (["m1"] if gone else wanted.hosts)}, {})
        removal = maintenance.Removal("m4", self.asked.extend, drain)
        await maintenance.remove(removal, up.Request(wanted, self.file, []), reached, self.said.append)


@pytest.fixture
def site(tmp_path, monkeypatch):
    site = Site(tmp_path / "cluster.yaml")
    monkeypatch.setattr(Shell, "ask", site.ask)
    monkeypatch.setattr(Shell, "change", site.change)
    monkeypatch.setattr(facts, "gather", AsyncMock(side_effect=lambda shell, _: member(int(shell.name[1]))))
    monkeypatch.setattr(masters, "status", AsyncMock(return_value=ClusterStatus("kybern", [])))
    monkeypatch.setattr(masters, "write_record", AsyncMock())
    monkeypatch.setattr(maintenance, "revoke_machine", AsyncMock())
    monkeypatch.setattr(masters, "credentials", AsyncMock(return_value=(kubeconfig.Credentials("", "", ""), "")))
    monkeypatch.setattr(kubeconfig, "first_that_answers", AsyncMock(return_value=""))
    return site


async def test_claims_are_named_and_those_of_one_pod_move_together(site):
    site.volumes |= {name: volume(name, "m4") for name in ("log", "wal", "web")}
    site.volumes |= {"far": volume("far", "m1"), "twice": volume("twice", "m4", standing="Current")}
    site.pods = [pod("db", "wal"), pod("log", "wal"), pod("web")]
    await site.remove()
    assert site.asked[2:6] == [f"  default/{name} (1Gi, last backup 30d ago)" for name in ("db", "log", "wal", "web")]
    assert site.changes == ["kybern reset --drain-only", "move db log wal to m2", "move web to m1", RESET]


async def test_a_claim_that_cannot_move_stays_on_the_disk_and_stops_no_other(site):
    site.volumes["web"] = volume("web", "m4")
    site.refused = {("db", "m1"), ("db", "m2"), ("web", "m2")}
    await site.remove()
    assert site.changes[1:] == ["move web to m1", RESET]
    assert [line for line in site.said if "/v/" in line] == ["  default/db (1Gi, last backup 30d ago) in /v/files/db"]


@pytest.mark.parametrize(("destination", "drain"), [("", True), ("/backup", False)])
async def test_the_question_says_that_volumes_will_not_move(site, destination, drain):
    site.destination = destination
    await site.remove(drain=drain)
    assert "will stay on its disk" in site.asked[1]
    assert site.changes == ["kybern reset --drain-only"] * drain + [RESET]


async def test_the_last_copy_is_looked_for_again_after_the_drain(site):
    site.volumes = {"db": volume("db", "m4", standing="Current")}
    site.after_drain = {"db": volume("db", "m4", standing="Stale")}
    with pytest.raises(UserError, match="only current copy of default/db"):
        await site.remove()
    assert site.changes == ["kybern reset --drain-only"]


@virtual
async def test_the_removal_ends_only_when_a_replicated_volume_has_its_new_copy(site):
    site.volumes, site.with_drbd = {"db": volume("db", "m4", standing="Current")}, {"m1", "m2", "m4"}
    catching_up = {"db": volume("db", "m1", standing="Syncing", peer="m2", catchingUp="m2")}
    site.later = [{}, *[catching_up] * 200, {"db": volume("db", "m1", standing="Current", peer="m2")}]
    await site.remove()
    assert site.asked[1:] == ["These replicated volumes will get a new copy on another node:", "  default/db"]
    assert not site.later
    assert [line.split()[0] for line in site.said[-2:]] == ["Waiting", "Removed"]


@virtual
async def test_a_new_copy_that_does_not_begin_is_named(site):
    site.volumes, site.with_drbd = {"db": volume("db", "m4", standing="Current")}, {"m1", "m2", "m4"}
    site.later = [{"db": volume("db", "m1", standing="Stale", peer="m2")}]
    await site.remove()
    assert site.said[-2].startswith("No second copy of default/db is being made. Keep the disk of m4")


async def test_the_question_says_that_a_replicated_volume_will_have_one_copy(site):
    site.volumes = {"db": volume("db", "m4", standing="Current")}
    await site.remove()
    assert "will have only one copy" in site.asked[1]
    assert not any("Waiting" in line for line in site.said)


async def test_a_machine_stays_while_a_volume_is_on_its_way_to_it(site):
    site.volumes = {"db": volume("db", "m1")}
    site.volumes["db"]["metadata"]["annotations"][TRANSFER] = encode(Transfer("1", Directory("m4", "/v/new")))
    with pytest.raises(UserError, match="is being moved or restored"):
        await site.remove()


async def test_without_the_api_only_a_machine_that_is_gone_is_removed(site):
    await site.remove(gone=True)
    assert "default/db" in site.asked[-1]
    site.api_answers = False
    with pytest.raises(UserError, match="does not answer"):
        await site.remove()
    await site.remove(gone=True)
    assert site.changes == []


@pytest.mark.parametrize(("restore_id", "changes"), [("", []), ("earlier", []), ("abc", [RESET])])
async def test_a_restored_cluster_resets_no_machine_of_its_original(site, monkeypatch, restore_id, changes):
    machines = {"m1": member(1, restore_id="abc"), "m4": member(4, restore_id=restore_id)}
    monkeypatch.setattr(facts, "gather", AsyncMock(side_effect=lambda shell, _: machines[shell.name]))
    await site.remove(drain=False)
    assert site.changes == changes


async def test_the_majority_is_checked_again_after_the_volumes_have_moved(site, monkeypatch):
    def status(_):
        states = {"m1": "Serving", "m2": "Down" if site.changes else "Serving", "m4": "Serving"}
        rows = [DaemonRow("store", name, "", state) for name, state in states.items()]
        return ClusterStatus("kybern", rows)

    monkeypatch.setattr(masters, "status", AsyncMock(side_effect=status))
    with pytest.raises(UserError, match="no majority without m4; m4 stays in the cluster"):
        await site.remove()
    assert site.changes == ["kybern reset --drain-only", "move db to m1"]
