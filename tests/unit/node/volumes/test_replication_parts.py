"""Parts of replicated volumes: what is read from DRBD, the rules around its ports, parameters and advice."""

import errno
from ipaddress import IPv4Address
from unittest.mock import Mock

import pytest

from kybern import atomic_file, reasons
from kybern.api.field_errors import Causes
from kybern.api.records.replication import Policy, Replication, Standing
from kybern.api.validation import storage
from kybern.clock import SystemClock
from kybern.explain import model
from kybern.explain.model import Explanation, State
from kybern.explain.replication import findings
from kybern.findings import Finding, Next, Ref
from kybern.formats.trash import Removal
from master.explain.dispatch import with_reported
from node.backup import directories
from node.health import volumes
from node.volumes.replicated import drbd
from node.volumes.replicated.drbd import Device, Endpoints, Status
from node.volumes.replicated.files import CopyFiles, Memory
from node.volumes.replicated.host import ThisHost
from node.volumes.replicated.network import rules_for
from node.volumes.replicated.protocol import Copy, Disk, Link
from node.volumes.replicated.upkeep import Upkeep
from node.volumes.trash import Trash
from tests.unit.node.volumes.fake_drbd import FakeMachine

# As Linux 6.1 prints them. A device without a connection has no protocol.
PROC = """version: 8.4.11 (api:1/proto:86-101)
srcversion: 38031647EEF756E2E7AF5CF

 7: cs:Unconfigured

234: cs:StandAlone ro:Primary/Unknown ds:UpToDate/DUnknown   s-----
    ns:0 nr:2028 dw:4392 dr:4561 al:7 bm:0 lo:1 pe:0 ua:0 ap:1 ep:1 wo:d oos:1660

885: cs:WFBitMapT ro:Secondary/Primary ds:Outdated/UpToDate C r-----
    ns:0 nr:0 dw:0 dr:0 al:0 bm:0 lo:0 pe:0 ua:0 ap:0 ep:1 wo:f oos:0
"""


def test_the_devices_in_proc_drbd():
    assert drbd.parse_status(PROC) == {
        7: Status(),
        234: Status(Copy(primary=True, disk=Disk.UP_TO_DATE, frozen=True), "StandAlone", 1660 * 1024),
        885: Status(Copy(disk=Disk.OUTDATED, link=Link.CONNECTED, peer_disk=Disk.UP_TO_DATE), "WFBitMapT", 0, True),
    }


@pytest.mark.parametrize(("text", "says"), [(PROC, "another program uses DRBD"), ("version: 9.2.1 (api:2)", "not 8.4")])
async def test_a_drbd_that_is_not_ours_is_left_alone(text, says):
    class Foreign(FakeMachine):
        async def read(self, path):
            return text if path == "/proc/drbd" else "/sbin/drbdadm"

    machine = Foreign("n1", {})
    with pytest.raises(OSError, match=says):
        await drbd.load_module(machine)
    assert not machine.files


async def test_an_error_does_not_quote_the_secret():
    class Quoting(FakeMachine):
        async def run(self, *words, **_):
            return type(await super().run("true", ""))(1, "", f"invalid option {words[-1]}")

    machine = Quoting("n1", {})
    with pytest.raises(OSError, match=r"--shared-secret=\.\.\.$"):
        await Device(machine, "v", 1, CopyFiles(machine, "/v")).connect(Endpoints("a", "b", "sesame"), stale=False)


def test_only_the_peer_reaches_a_port_and_nobody_that_of_a_volume_without_one():
    chains = rules_for(IPv4Address("10.244.0.1"), [(22301, IPv4Address("10.244.1.1")), (22302, None)]).chains
    assert chains["input"][1:] == (
        "ip daddr 10.244.0.1 tcp dport 22301 ip saddr != 10.244.1.1 drop",
        "ip daddr 10.244.0.1 tcp dport 22302 drop",
    )
    assert chains["forward"][1:] == ("ip daddr 10.244.1.1 tcp dport 22301 drop",)


@pytest.mark.parametrize(
    ("name", "value", "says"),
    [
        ("rebuildRate", "100Mi", ""),
        ("replicas", "3", 'supported values: "failover"'),
        ("minCopies", "3", "must be 1 or 2"),
        ("failover", "yes", "must be true or false"),
        ("rebuildRate", "100", "between 1Mi and 4Gi"),
        ("rebuildAfter", "0", "at least 1s"),
        ("path", "volumes", "absolute path"),
    ],
)
def test_a_wrong_parameter_of_a_class_is_refused_with_its_rule(name, value, says):
    causes: Causes = []
    kind = {"provisioner": "kybern.io/replicated", "reclaimPolicy": "Delete", "volumeBindingMode": "Immediate"}
    storage.storage_class({**kind, "parameters": {name: value}}, causes)
    assert [says in cause.message for cause in causes] == [True] * bool(says)


def test_why_names_a_volume_without_a_usable_copy_before_the_lost_node_of_its_pod():
    pod, claim = Ref("Pod", "db-0", "shop"), Ref("PersistentVolumeClaim", "data", "shop")
    lost = Finding(reasons.NODE_LOST, "Its node does not answer.", Next("Fence it"), pod)
    own = Explanation(pod, State.BROKEN, "", lost, (model.Link(pod, State.BROKEN, "waits"),))
    record = Replication("/v", 1, "replicated", Policy(), "n1", "n2")
    first = with_reported(own, list(findings(record, claim, {"n2"}))).finding
    assert first is not None
    assert first.next.command == "kybern volume promote data --to n2 --accept-data-loss -n shop"


def test_what_a_resynchronization_has_yet_to_copy_is_no_difference():
    machine, record = FakeMachine("n1", {}), Replication("/v", 1, "", Policy(), "n1", "n2", standing=Standing.CURRENT)
    files = CopyFiles(machine, "/v")
    upkeep = Upkeep(Device(machine, "v", 1, files), files, SystemClock())
    assert upkeep.updated_record(record, "n1", Status(Copy(link=Link.CONNECTED), "SyncTarget", 4096)) is None


@pytest.fixture
def unmounted(tmp_path):
    (tmp_path / "pvc-1_replicated/mount").mkdir(parents=True)
    (tmp_path / "pvc-1_replicated/files").symlink_to("mount/files")
    return tmp_path / "pvc-1_replicated/files/pvc-1_shop_data"


def test_a_leftover_in_a_volume_that_is_not_mounted_does_not_count_as_removed(unmounted):
    with pytest.raises(OSError, match="not mounted"):
        directories.remove(Trash(unmounted, SystemClock()), unmounted, "identity", Removal.SURPLUS)


async def test_the_folder_of_a_volume_that_is_not_mounted_is_not_gone(unmounted, monkeypatch):
    async def probe(_, work):
        return work()

    monkeypatch.setattr(volumes, "claims_in_use", lambda _: {Ref("PersistentVolumeClaim", "data"): (unmounted, True)})
    agent = Mock()
    agent.context.volumes.probe = probe
    check = volumes.VolumeCheck(agent, set)
    assert not await check.look()
    unmounted.parent.resolve().mkdir()
    assert [finding.reason for finding in await check.look()] == ["VolumeFailing"]


async def test_a_copy_remembers_its_history_on_a_full_disk_unless_a_power_cut_could_tear_it(tmp_path, monkeypatch):
    files = CopyFiles(ThisHost(), str(tmp_path))
    await files.remember(Memory("one"))
    monkeypatch.setattr(atomic_file, "write", Mock(side_effect=OSError(errno.ENOSPC, "No space left on device")))
    await files.remember(later := Memory("one", term=12, primary="n2", alone=True))
    with pytest.raises(OSError, match="No space"):
        await files.remember(Memory("one", claims=("a" * 36,) * 16))
    assert await files.memory() == later
