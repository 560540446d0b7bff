"""Where a claim's newest data is, who uses it, and what actions would do to it."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any

import msgspec
import pytest

from kybern.api.helpers.backups.volume_backups import Backup
from kybern.api.helpers.backups.volume_trash import Item
from kybern.api.helpers.volume_binding import StorageObject
from kybern.claims import stakes
from kybern.claims.whereabouts import Copy, Facts, Place, locate
from kybern.document import Document

NOW = datetime(2030, 1, 10, tzinfo=UTC)


def claim(name: str, mode: str = "ReadWriteOnce") -> StorageObject:
    spec = {"volumeName": f"pv-{name}", "accessModes": [mode], "resources": {"requests": {"storage": "1Gi"}}}
    return msgspec.convert({"metadata": {"name": name, "namespace": "shop", "uid": "new"}, "spec": spec}, StorageObject)


def volume(name: str, policy: str, uid: str = "old", days: int = 1) -> StorageObject:
    spec = {"persistentVolumeReclaimPolicy": policy, "claimRef": {"namespace": "shop", "name": "db", "uid": uid}}
    status = {"phase": "Released", "lastPhaseTransitionTime": (NOW - timedelta(days)).isoformat()}
    return msgspec.convert({"metadata": {"name": name}, "spec": spec, "status": status}, StorageObject)


def entry(name: str, days: int, key: str = "shop/db", **more: Any) -> Item:
    return Item(name, "n1", more.pop("path", f"/t/{name}"), time=NOW - timedelta(days), claim=key, **more)


def backup(name: str, days: int) -> Backup:
    return Backup(name, "db", NOW - timedelta(days), claim_uid="old", own=True)


def workload(kind: str, name: str, claim_name: str = "", *, read_only: bool = False, **spec: Any) -> Document:
    mount = {"name": "data", "mountPath": "/d", "readOnly": read_only}
    volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": claim_name}}] if claim_name else []
    pod = {"containers": [{"name": "main", "volumeMounts": [mount]}], "volumes": volumes}
    return {
        "kind": kind,
        "metadata": {"name": name},
        "spec": pod if kind == "Pod" else {"template": {"spec": pod}, **spec},
    }


def database(**policy: str) -> Facts:
    templates = [{"metadata": {"name": "data"}}]
    own = workload(
        "StatefulSet", "db", replicas=3, volumeClaimTemplates=templates, persistentVolumeClaimRetentionPolicy=policy
    )
    return Facts("shop", [claim(f"data-db-{ordinal}") for ordinal in range(4)], workloads=[own])


def test_the_newest_data_comes_first() -> None:
    facts = Facts(
        "shop",
        volumes=[volume("retained", "Retain", days=3), volume("going", "Delete"), volume("pv-db", "Retain", uid="")],
        trash=[
            entry("first", 5),
            entry("copy", 0, path="/b/last", secondary=True),
            entry("last", 2),
            entry("x", 0, "blog/db"),
        ],
        backups=[backup("old", 6), backup("recent", 4)],
        sources={"db": "./data"},
    )
    order = ["going", "last", "retained", "recent", "first", "old", "./data"]
    assert [copy.name for copy in locate(facts, "db").copies] == order
    assert [copy.name for copy in locate(replace(facts, claims=[claim("db")]), "db").copies] == ["pv-db", *order]
    assert locate(facts, "other").newest is None


def test_a_pod_counts_as_its_workload_and_only_what_may_run_writes() -> None:
    def pod(name: str, owner: str) -> Document:
        references = [{"kind": "ReplicaSet", "name": f"{owner}-abc", "controller": True}]
        metadata = {"name": name, "labels": {"pod-template-hash": "abc"}, "ownerReferences": references}
        return {**workload("Pod", name, "db"), "metadata": metadata}

    workloads = [
        workload("Deployment", "web", "db"),
        workload("Deployment", "reader", "db", read_only=True),
        workload("Deployment", "stopped", "db", replicas=0),
        workload("Deployment", "stopping", "db", replicas=0),
        {**workload("Job", "done", "db"), "status": {"conditions": [{"type": "Complete", "status": "True"}]}},
        {"kind": "CronJob", "metadata": {"name": "dump"}, "spec": {"jobTemplate": workload("Job", "", "db")}},
        *(pod(f"{owner}-1", owner) for owner in ("web", "stopping", "deleted")),
    ]
    writers = {str(user): user.leaving for user in locate(Facts("shop", workloads=workloads), "db").writers}
    assert writers == {
        "deployment/web": False,
        "deployment/stopping": False,
        "cronjob/dump": False,
        "pod/deleted-1": True,
    }


def test_a_restore_or_import_names_newer_data_and_what_it_replaces() -> None:
    def said(facts: Facts, incoming: Copy | None, *, overwrite: bool = False) -> str:
        return "".join(stakes.of_filling(facts, "db", incoming, NOW, overwrite=overwrite))

    facts = Facts("shop", trash=[entry("e", 1)], backups=[backup("b", 2)], workloads=[workload("Pod", "p", "db")])
    in_trash, in_backup = locate(facts, "db").copies
    for incoming in (in_backup, None):
        assert "kybern volume import db --from-trash e -n shop --overwrite" in said(facts, incoming)
    assert not said(facts, in_trash) + said(facts, Copy(Place.BACKUP, "other", "c", NOW))
    live = replace(facts, claims=[claim("db")])
    assert said(live, in_trash, overwrite=True).endswith("(1Gi, no backup since its creation). It is used by pod/p")
    assert "warning" not in said(live, Copy(Place.TRASH, "db", "older", NOW - timedelta(3)), overwrite=True)
    assert said(live, in_backup, overwrite=True).endswith("kybern volume import db --from-trash e -n shop --overwrite")


def test_the_restore_of_a_namespace_does_not_take_earlier_files_for_the_newest() -> None:
    facts = Facts("shop", trash=[entry("e", 1)])
    (gone,) = stakes.of_namespace_restore(facts, NOW - timedelta(2), "shop", ())
    (live,) = stakes.of_namespace_restore(replace(facts, claims=[claim("db")]), NOW - timedelta(2), "shop", ())
    assert gone.startswith("warning: claim shop/db has newer data than the backup in the trash")
    assert live.startswith("note: claim shop/db exists, and may have newer data than its earlier files in the trash")


@pytest.mark.parametrize(
    ("policy", "replicas", "deleted"), [("Delete", 1, [1, 2]), ("Delete", 5, []), ("Retain", 0, [])]
)
def test_scaling_down_names_the_claims_that_go(policy: str, replicas: int, deleted: list[int]) -> None:
    found = stakes.of_scaling(database(whenScaled=policy), "StatefulSet", "db", replicas, NOW)
    assert [stake.claim for stake in found] == [f"data-db-{ordinal}" for ordinal in deleted]


@pytest.mark.parametrize(
    ("name", "replicas", "mode", "expected"),
    [
        ("db", 2, "ReadWriteOnce", "2 pods would write"),
        ("old", 1, "ReadWriteOnce", "beside deployment/db"),
        ("db", 2, "ReadWriteMany", ""),
        ("db", 0, "ReadWriteOnce", ""),
        ("reader", 2, "ReadWriteOnce", ""),
    ],
)
def test_scaling_up_names_a_second_writer(name: str, replicas: int, mode: str, expected: str) -> None:
    workloads = [
        workload("Deployment", "db", "db"),
        workload("Deployment", "old", "db", replicas=0),
        workload("Deployment", "reader", "db", read_only=True),
    ]
    facts = Facts("shop", [claim("db", mode)], workloads=workloads)
    text = "".join(stake.text for stake in stakes.of_scaling(facts, "Deployment", name, replicas, NOW))
    assert expected in text if expected else not text


def test_a_rollback_to_another_claim_names_both() -> None:
    facts = Facts("shop", [claim("a"), claim("b")], workloads=[workload("Deployment", name, name) for name in "ab"])
    assert [stake.claim for stake in stakes.of_new_template(facts, "Deployment", "a", ["b"])] == ["a", "b"]
    assert not list(stakes.of_new_template(facts, "Deployment", "a", ["a"]))
    assert not list(stakes.of_new_template(database(), "StatefulSet", "db", []))


@pytest.mark.parametrize(
    ("policy", "kind", "name", "claims"),
    [
        ("Delete", "StatefulSet", "db", 4),
        ("Retain", "StatefulSet", "db", 0),
        ("Retain", "Namespace", "shop", 4),
        ("Retain", "PersistentVolumeClaim", "data-db-1", 1),
        ("Retain", "PersistentVolume", "pv-data-db-1", 1),
        ("Delete", "Service", "db", 0),
    ],
)
def test_a_deletion_names_the_claims_that_go(policy: str, kind: str, name: str, claims: int) -> None:
    found = list(stakes.of_deletion(database(whenDeleted=policy), kind, name, NOW))
    assert len(found) == claims
    assert all("used by statefulset/db" in stake.text for stake in found if claims == 1)


def test_shorter_settings_name_what_they_give_up() -> None:
    facts = Facts(
        "shop", trash=[entry("e", 2), entry("f", 0, "shop/logs")], backups=[backup(f"b{n}", n) for n in (3, 4, 5)]
    )
    db, logs = (stake.text for stake in stakes.of_shorter_trash(facts, 3600, NOW))
    assert ("at once" in db, "what is left is in backup b3" in db) == (True, True)
    assert ("in 60 min" in logs, "No other copy" in logs) == (True, True)
    (stake,) = stakes.of_shorter_retention(facts, {"last": 2}, {"last": 1})
    assert stake.text == "claim shop/db loses 1 backup, the oldest from 2030-01-06 00:00 UTC, and keeps 1 backup"
    assert not list(stakes.of_shorter_retention(facts, {"last": 5}, {"last": 3}))
