"""`kybern why` suggests the restore of a claim whose node is lost, and reports failed backups."""

import pytest

from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PROVISIONED_BY, VOLUME_HOLD
from kybern.api.records import record_json
from kybern.api.records.backups import backup_state, recovery, volume_backups, volume_transfers
from kybern.config.models import VolumeBackup
from kybern.explain.model import State
from master.explain.kinds import backups
from tests.unit.master.explain.clusters import THEN, Cluster
from tests.unit.master.explain.databases import database


@pytest.mark.parametrize(
    ("node", "pod_node", "fence"), [("lost", "n9", " --fence n9"), ("fenced", "", ""), (None, "", "")]
)
@pytest.mark.parametrize("subject", [("pod", "db-0"), ("pvc", "data")])
async def test_a_lost_node_gets_the_restore_command(node, pod_node, fence, subject):
    finding = (await database(node, pod_node=pod_node).why(*subject, "shop")).finding
    assert finding.next.command == f"kybern backup volume restore data{fence} -n shop"


async def test_a_failed_backup_is_the_claims_problem_and_not_its_pods():
    assert (await database("ready").why("pvc", "data", "shop")).finding is None
    cluster = database("ready", pod_node="", error="the pre-hook failed")
    assert "the pre-hook failed" in (await cluster.why("pvc", "data", "shop")).finding.cause
    assert (await cluster.why("pod", "db-0", "shop")).finding.reason != "BackupFailed"


async def test_the_advice_for_a_volume_that_kybern_cannot_back_up_ends_the_finding():
    cluster = database("ready", error="volume pv is not of the provisioner kybern.io/local")
    await cluster.patch(PERSISTENT_VOLUMES, "pv", {"metadata": {"annotations": {PROVISIONED_BY: "nfs"}}}, "")
    command = (await cluster.why("pvc", "data", "shop")).finding.next.command
    assert command == "kubectl -n shop annotate pvc data --overwrite backup.kybern.io/schedule=never"
    exempt = {"metadata": {"annotations": {volume_backups.SCHEDULE: "never"}}}
    await cluster.patch(PERSISTENT_VOLUME_CLAIMS, "data", exempt, "shop")
    assert (await cluster.why("pvc", "data", "shop")).finding is None


@pytest.mark.parametrize(
    ("repository", "found", "command"),
    [
        ("shop", {"damage": "the index is damaged"}, "kybern backup check --repair -n shop"),
        ("shop", {"broken": {"1": "data"}}, "kybern backup run"),
        ("shop", {"broken": {"1": "other"}}, None),
        ("blog", {"damage": "the index is damaged"}, None),
    ],
)
async def test_damage_is_the_problem_of_the_claims_that_it_concerns(repository, found, command):
    cluster, tended = database("ready"), backup_state.MaintenanceRecord("/b", THEN, checked=THEN, **found)
    metadata = {"name": backup_state.NAME, "namespace": "kube-system"}
    data = {backup_state.REPOSITORY + repository: record_json.encode(tended)}
    data[backup_state.STATUS] = record_json.encode(backup_state.Status("/b", "never", THEN))
    cluster.add({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data})
    finding = (await cluster.why("pvc", "data", "shop")).finding
    assert (finding and finding.next.command) == command


@pytest.mark.parametrize("pending", [True, False])
async def test_a_directory_that_a_restore_has_left_is_reported_only_until_it_is_removed(pending):
    cluster = Cluster()
    metadata = {"name": "pv", "uid": "pv", "annotations": {volume_transfers.TRANSFER: "{}"} if pending else {}}
    cluster.add({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "status": {"phase": "Bound"}})
    event = {"apiVersion": "v1", "kind": "Event", "metadata": {"name": "pv.1", "namespace": "default"}}
    event |= {"type": "Warning", "reason": volume_transfers.LEFTOVER_EVENT, "message": "/old is not removed yet"}
    cluster.add(event | {"involvedObject": {"kind": "PersistentVolume", "name": "pv", "uid": "pv"}})
    assert ("/old is not removed yet" in repr(await cluster.why("pv", "pv"))) == pending


async def test_a_tenants_claim_is_healthy_although_it_may_not_read_the_state_of_backups():
    cluster = database("ready")
    cluster.hidden = {"configmaps", "persistentvolumes", "nodes"}
    assert (await cluster.why("pvc", "data", "shop")).state is State.FINE


@pytest.mark.parametrize("subject", [("pod", "db-0"), ("pvc", "data")])
async def test_a_claim_of_a_restored_cluster_that_waits_for_its_turn_is_not_called_lost(subject):
    cluster = database(None, pod_node="")
    values = {VOLUME_HOLD: recovery.AWAITS_DATA, recovery.AWAITED: "{}"}
    await cluster.patch(PERSISTENT_VOLUME_CLAIMS, "data", {"metadata": {"annotations": values}}, "shop")
    explanation = await cluster.why(*subject, "shop")
    assert (explanation.state, explanation.finding) == (State.WAITING, None)
    failed = {volume_transfers.RESULT: record_json.encode(volume_transfers.Result("1", "Failed", "no room"))}
    await cluster.patch(PERSISTENT_VOLUME_CLAIMS, "data", {"metadata": {"annotations": failed}}, "shop")
    assert "no room" in (await cluster.why(*subject, "shop")).finding.cause


def test_the_status_that_a_drill_has_left_behind_is_no_finding():
    status = backup_state.Status("/b", "never", THEN, problem="Drill", message="this cluster is a drill")
    state = {backup_state.STATUS: record_json.encode(status)}
    assert backups.findings(state, [], [], VolumeBackup("/b", schedule="never"), THEN) == []
