"""A claim that was deleted is backed up, and reported, for as long as a pod uses it."""

import msgspec
import pytest

from kybern.api.helpers.volume_binding import StorageObject
from kybern.api.kinds.core.volumes import VOLUME_IDENTITY
from kybern.api.types import Pod
from kybern.backups import schedule
from kybern.backups.coverage import why_skipped
from tests.unit.kybern.backups.saved import DELETED, claim_and_volume, pod_with
from tests.unit.master.explain.clusters import THEN, Cluster


@pytest.mark.parametrize(("finalizers", "scheduled"), [(DELETED["finalizers"], True), (["example.org/other"], False)])
def test_the_schedule_covers_a_terminating_claim_that_a_pod_holds(finalizers, scheduled):
    claim, _ = claim_and_volume("data", meta=DELETED | {"finalizers": finalizers})
    due = schedule.next_backup(msgspec.convert(claim.document, StorageObject), "@daily", "/mnt/backup", THEN)
    assert (due is not None) == scheduled


def test_backup_run_takes_a_terminating_claim_in_use_and_names_any_other():
    saved = claim_and_volume("data", meta=DELETED)
    saved[1].annotations[VOLUME_IDENTITY] = "1"
    claim, volume = (msgspec.convert(one.document, StorageObject) for one in saved)
    user, *others = (
        msgspec.convert(pod.document, Pod)
        for pod in (pod_with("data"), pod_with("log"), pod_with("data", meta=DELETED))
    )
    assert why_skipped(claim, volume, [user]) is None
    assert why_skipped(claim, volume, others) == "it is being deleted"


@pytest.mark.parametrize(("pod_meta", "reason"), [({}, "ClaimDeletedInUse"), (DELETED, None)])
async def test_a_terminating_claim_is_a_finding_unless_its_pod_goes_too(pod_meta, reason):
    cluster = Cluster()
    for one in (*claim_and_volume("data", meta=DELETED), pod_with("data", meta=pod_meta)):
        cluster.add(one.document)
    finding = (await cluster.why("pvc", "data", "shop")).finding
    assert (finding and finding.reason) == reason


async def advice_for_deleted_claim(source):
    cluster = Cluster()
    for one in (*claim_and_volume("data", source, meta=DELETED), pod_with("data")):
        cluster.add(one.document)
    finding = (await cluster.why("pvc", "data", "shop")).finding
    assert finding is not None
    return finding.next


async def test_the_advice_for_a_terminating_claim_is_a_backup():
    assert (await advice_for_deleted_claim(None)).command == "kybern backup volume run data -n shop"


async def test_a_terminating_claim_that_kybern_cannot_back_up_is_advised_to_keep_its_volume():
    advice = await advice_for_deleted_claim({"nfs": {"server": "files", "path": "/data"}})
    assert advice.command == """kubectl patch pv pv-data -p '{"spec":{"persistentVolumeReclaimPolicy":"Retain"}}'"""
