"""A backup's keys become those of a new cluster."""

from datetime import UTC, datetime, timedelta
from ipaddress import IPv4Network

import pytest

from kybern.api import resources
from kybern.api.kinds.core.volumes import VOLUME_HOLD
from kybern.api.records import record_json
from kybern.api.records.backups import recovery, volume_backups
from kybern.api.records.backups.recovery import Awaited
from kybern.api.records.backups.volume_backups import UNFINISHED, Backup, LastBackup, Unfinished
from kybern.api.records.backups.volume_transfers import REQUEST_TENANT
from kybern.api.records.record_json import encode
from kybern.api.records.replication import RECORD, Policy, Replication
from kybern.backups.cluster_state import objects_in
from kybern.backups.restore import drill_settings
from kybern.backups.restore.new_cluster import NewCluster
from kybern.backups.restore.saved_claims import backup_for
from kybern.client.encrypted import Keyring
from kybern.config import settings
from kybern.config.encryption import Key as EncryptionKey
from kybern.config.encryption import Rule
from kybern.config.models import Cluster
from kybern.key import Key
from tests.unit.kybern.backups.saved import DELETED, claim_and_volume, keys_of, pod_with, stored

NOW = datetime(2026, 3, 1, tzinfo=UTC)
PLAIN = Keyring(())


def restored(cluster):
    """The objects as the new store has them."""
    return {str(one): one for one in objects_in(cluster.keys, cluster.keyring)}


def test_nothing_of_the_original_machines_is_restored():
    cron = stored("cronjobs/shop/mail", "CronJob")
    running, done = (
        {"spec": {"nodeName": "n1", "containers": []}, "status": {"phase": p}} for p in ("Running", "Succeeded")
    )
    kept = [
        cron,
        stored("jobs/shop/migrate", "Job"),
        stored("leases/shop/operator", "Lease"),
        stored("pods/shop/bare", "Pod", **running),
        stored("pods/shop/uncounted", "Pod", owner=cron, **done),
        stored("services/shop/web", "Service", status={"loadBalancer": {"ingress": [{"ip": "10.0.0.1"}]}}),
    ]
    gone = [
        stored("nodes/n1", "Node"),
        stored("leases/kube-node-lease/n1", "Lease"),
        stored("leases/kube-system/kybern-controllers", "Lease"),
        stored("endpoints/default/kubernetes", "Endpoints"),
        stored("secrets/kube-system/bootstrap-token-abcdef", "Secret"),
        stored("configmaps/kube-system/backup-state", "ConfigMap"),
        stored("configmaps/kube-system/kybern-master-nodes", "ConfigMap"),
        stored("jobs/shop/mail-1", "Job", owner=cron),
        stored("pods/shop/owned", "Pod", owner=cron, **running),
    ]
    claims = {b"/kybern/claims/podcidr/10.244.0.0/24": b"", b"/kybern/claims/nodeport/30080": b""}
    cluster = NewCluster(keys_of(*kept, *gone) | claims, PLAIN, NOW)
    cluster.leave_machines_behind()
    assert cluster.keys.keys() == {*keys_of(*kept), b"/kybern/claims/nodeport/30080"}
    objects = restored(cluster)
    assert objects["pod/bare"].spec == {"containers": []}
    assert objects["pod/bare"].document["status"]["phase"] == "Pending"
    assert objects["service/web"].document["status"] == {"loadBalancer": {}}


def test_a_backup_that_was_under_way_in_the_original_is_forgotten():
    claim, volume = claim_and_volume("saved")
    claim.metadata["annotations"] = {UNFINISHED: encode(Unfinished(NOW, 3)), REQUEST_TENANT: "ada"}
    cluster = NewCluster(keys_of(claim, volume), PLAIN, NOW)
    cluster.hold_claims({Key("shop", "saved"): Awaited("abc", "saved")})
    assert [one.annotations.get(UNFINISHED) for one in restored(cluster).values()] == [None, None]
    # The claim's restore is the administrator's, whoever had asked for that backup.
    assert not any(REQUEST_TENANT in one.annotations for one in restored(cluster).values())


def test_no_claim_that_had_data_starts_without_it():
    objects = [
        *claim_and_volume("saved"),
        *claim_and_volume("unsaved"),
        *claim_and_volume("disk", {"local": {"path": "/disk"}}),
        *claim_and_volume("share", {"nfs": {"server": "files"}}),
        *claim_and_volume("scratch", owner=stored("pods/shop/a", "Pod")),
        stored("persistentvolumeclaims/shop/unused", "PersistentVolumeClaim", spec={}),
    ]
    cluster = NewCluster(keys_of(*objects), PLAIN, NOW)
    cluster.hold_claims({Key("shop", "saved"): Awaited("abc", "saved")})
    claims = {one.name: one for one in restored(cluster).values() if one.namespace}
    assert {name: (c.annotations.get(VOLUME_HOLD), "volumeName" in c.spec) for name, c in claims.items()} == {
        "saved": (recovery.AWAITS_DATA, True),
        "unsaved": (recovery.NO_BACKUP, False),
        "disk": (recovery.ON_LOST_MACHINE, True),
        "share": (recovery.SHARED, True),
        "unused": (None, False),
    }
    assert recovery.awaited_of(claims["saved"].annotations) == Awaited("abc", "saved")
    policies = {v.name: v.spec["persistentVolumeReclaimPolicy"] for v in restored(cluster).values() if not v.namespace}
    assert policies == {"pv-saved": "Delete", "pv-disk": "Delete", "pv-share": "Retain"}


def test_a_terminating_claim_and_volume_come_back_if_a_pod_used_them():
    claim, volume = claim_and_volume("used", meta=DELETED)
    volume.metadata.update(DELETED)
    going = (*claim_and_volume("going", meta=DELETED), pod_with("going", meta=DELETED))
    cluster = NewCluster(keys_of(claim, volume, pod_with("used"), *going), PLAIN, NOW)
    assert [one.name for one in cluster.undelete_claims_in_use()] == ["used"]
    cluster.leave_machines_behind()
    cluster.hold_claims({Key("shop", "used"): Awaited("abc", "used")})
    deleting = {one.name: one.deleting for one in restored(cluster).values()}
    assert deleting == {"used": False, "pv-used": False, "going": True}


def test_a_drill_holds_a_share_without_a_claim_which_the_original_may_have_bound_since():
    _, volume = claim_and_volume("free", {"nfs": {"server": "files"}})
    cluster = NewCluster(keys_of(volume), PLAIN, NOW)
    cluster.hold_claims({})
    assert restored(cluster)[str(volume)].annotations[VOLUME_HOLD] == recovery.SHARED


def test_a_replicated_volume_is_made_anew_in_its_class_even_if_it_was_converted():
    claim, volume = claim_and_volume("saved")
    record = Replication("/volumes/pv_replicated", 1, "fast", Policy(), "n1", "n2")
    claim.spec["storageClassName"], volume.spec["hostPath"]["path"] = "local", f"{record.mount_point}/saved"
    volume.annotations[RECORD] = record_json.encode(record)
    cluster = NewCluster(keys_of(claim, volume), PLAIN, NOW)
    cluster.hold_claims({Key("shop", "saved"): Awaited("abc", "saved")})
    (left,) = restored(cluster).values()
    assert left.spec == {"storageClassName": "fast"}
    assert left.annotations[VOLUME_HOLD] == recovery.AWAITS_DATA


def test_a_changed_secret_stays_encrypted():
    key = EncryptionKey("secretbox", "one", bytes(32))
    keyring = Keyring([Rule(("secrets",), key, (key,))])
    plain = keys_of(stored("secrets/kube-system/login", "Secret", data={"user": "YQ=="}))
    cluster = NewCluster({where: keyring.seal(where, value) for where, value in plain.items()}, keyring, NOW)
    cluster.add_to_secret("login", {"key": b"b"})
    assert not list(objects_in(cluster.keys, PLAIN))
    assert restored(cluster)["secret/login"].document["data"] == {"user": "YQ==", "key": "Yg=="}
    assert cluster.system(resources.SECRETS, "login")["metadata"]["uid"] == "uid-Secret-login"


@pytest.mark.parametrize(("named", "older", "expected"), [("b", False, "d"), ("b", True, "b"), ("gone", True, "c")])
def test_a_claim_gets_its_newest_backup_or_the_one_that_went_with_the_state(named, older, expected):
    last = {volume_backups.LAST_BACKUP: record_json.encode(LastBackup(NOW, id=named))}
    claim, _ = claim_and_volume("data", meta={"annotations": last})
    backups = [
        Backup(name, "data", NOW + timedelta(hours=hour), claim_uid=claim.metadata["uid"])
        for name, hour in (("a", -3), ("b", -2), ("c", -1), ("d", 1))
    ]
    namesake = Backup("e", "data", NOW, claim_uid="another")
    chosen = backup_for(claim, [*backups, namesake], Backup("state", "cluster", NOW) if older else None)
    assert chosen is not None
    assert chosen.id == expected


@pytest.mark.parametrize(("network", "comes_back"), [("192.168.1.0/24", True), ("10.1.0.0/16", False)])
def test_a_drill_announces_no_address_of_the_original(network, comes_back):
    pool = {"load_balancer_addresses": ["192.168.1.240/28"]}
    base = Cluster(virtual_address="192.168.1.10")
    drill = drill_settings.for_drill(base, pool | {"event_ttl": 7200}, "/mnt/other", [IPv4Network(network)])
    now = settings.overlay(drill.base, drill.stored)
    assert now.drill is True
    assert now.virtual_address == ""
    assert now.load_balancer_addresses == ["nodes"]
    assert now.event_ttl == 7200
    assert now.volume_backup.destination == "/mnt/other"
    assert drill.withheld == (pool | {"virtual_address": "192.168.1.10"} if comes_back else {})
    assert len(drill.notes) == 2


@pytest.mark.parametrize(
    ("in_files", "stored", "expected"),
    [
        ("auto", {}, "auto"),
        ("auto", {"public_address_of": {"n2": "203.0.113.2"}}, "auto"),
        ("never", {"public_address_of": {"n2": "none"}}, "never"),
        # These entries have kept the ports closed at the addresses of a node's interfaces.
        ("auto", {"public_address_of": {"n2": "none"}}, "never"),
        ("never", {"public_addresses": "auto", "public_address_of": {"n2": "10.7.0.2"}}, "never"),
    ],
)
def test_a_restored_cluster_has_no_stated_address_and_opens_no_port_that_one_kept_closed(in_files, stored, expected):
    base = Cluster(public_addresses=in_files, public_address_of={"n1": "203.0.113.1"})
    drill = drill_settings.for_drill(base, stored, "/mnt/other", [])
    now = settings.overlay(drill.base, drill.stored)
    assert now.public_addresses == expected
    assert now.public_address_of == {}
    assert drill.withheld == {}
    assert "public_address_of is left out" in drill.notes[0]
    assert ("public_addresses=auto" in drill.notes[-1]) == (expected == "never")
