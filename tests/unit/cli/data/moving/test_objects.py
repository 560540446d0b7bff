"""Which objects an export has, which claims go together, and the folder's format."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from cli.data.moving import folder, objects
from kybern.api import resources
from kybern.api.kinds.apps import STATEFUL_SETS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.records.backups.volume_backups import SCHEDULE
from kybern.api.records.import_marks import IMPORTED_FROM
from kybern.api.resources import Resource
from kybern.backups.cluster_state import Stored
from kybern.errors import UserError

# What version 0.4.0 writes. Users keep such folders, so this must never change.
FORMAT_1 = """
{"format": 1, "id": "0123456789abcdef", "namespace": "shop", "origin": "backup 1", "time": "2026-12-31T19:00:00Z",
 "complete": true, "volumes": {"data": {"file": "volumes/data.tar", "size": 1, "sha256": "a"}}, "skipped": ["films"],
 "images": [{"image": {"name": "docker.io/library/shop:1", "variants": [{"platform": "linux/amd64", "manifest": "{}"}],
                       "pushed": "2026-12-31T18:00:00Z", "user": ""},
             "archive": {"file": "images/0-a.tar", "size": 2, "sha256": "b"}}],
 "managers": {"Deployment.apps/web": [{"manager": "helm"}]}, "notes": []}
"""


def stored(resource: Resource, name: str, owner: str = "", **spec: Any) -> Stored:
    owners = [{"kind": owner, "uid": owner, "controller": True}] if owner else []
    metadata = {"name": name, "namespace": "shop", "ownerReferences": owners}
    return objects.stored(resource, {"metadata": metadata, "spec": spec})


def mounting(*claims: str) -> dict[str, Any]:
    return {"spec": {"volumes": [{"persistentVolumeClaim": {"claimName": claim}} for claim in claims]}}


def test_the_claims_of_one_pod_go_together_and_those_of_replicas_do_not() -> None:
    templates = [{"metadata": {"name": name}} for name in ("data", "log")]
    workloads = [
        stored(STATEFUL_SETS, "db", volumeClaimTemplates=templates, template=mounting()),
        stored(resources.DEPLOYMENTS, "web", template=mounting("a", "b")),
        stored(resources.DEPLOYMENTS, "worker", template=mounting("b", "c", "without-data")),
    ]
    claims = ["a", "b", "c", "data-db-0", "data-db-1", "log-db-0", "log-db-1", "unused"]
    assert [group for group, _ in objects.groups(workloads, claims)] == [
        ["a", "b", "c"], ["data-db-0", "log-db-0"], ["data-db-1", "log-db-1"], ["unused"],
    ]  # fmt: skip


def test_what_an_operator_owns_is_left_out_and_reported_unless_it_has_data() -> None:
    own = [
        stored(Resource("example.org", "v1", "Database", "databases"), "db"),
        *(stored(kind, "db", "Database") for kind in (STATEFUL_SETS, PERSISTENT_VOLUME_CLAIMS, resources.SECRETS)),
    ]
    assert list(map(str, objects.chosen(own, "shop"))) == ["secret/db", "persistentvolumeclaim/db", "database/db"]
    assert list(objects.left_out(own, "shop")) == [
        "Left out, because their controllers make them again: statefulset/db"
    ]
    assert "Database.example.org" in "".join(objects.needs(own[:1]))


def test_no_name_of_an_object_leads_out_of_the_folder(tmp_path: Path) -> None:
    names = ("a:b", "A:b", "x" * 253, "..x\n")
    documents = [{"apiVersion": "v1", "kind": "Role", "metadata": {"name": name}} for name in names]
    folder.write_manifests(tmp_path, documents, len(documents))
    assert [document for _, document in folder.read_manifests(tmp_path)] == documents


def test_the_first_format_is_read(tmp_path: Path) -> None:
    (tmp_path / folder.INDEX).write_text(FORMAT_1)
    index = folder.read_index(tmp_path)
    assert index.complete
    assert index.skipped == ["films"]
    assert list(index.managers) == ["Deployment.apps/web"]
    assert index.volumes == {"data": folder.Archive("volumes/data.tar", 1, "a")}
    assert index.images[0].archive == folder.Archive("images/0-a.tar", 2, "b")


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ('"format": 1', '"format": 2', "has the format 2"),
        ('"shop"', '"../shop"', "no valid name"),
        ('"films"', '"../films"', "no valid name"),
        ("volumes/data.tar", "../data.tar", "cannot be read"),
        ('"volumes": {', '"volumes": {"lost": null, ', "lacks an archive"),
        ('"archive"', '"other"', "lacks an archive"),
    ],
)
def test_a_damaged_index_is_refused(tmp_path: Path, old: str, new: str, message: str) -> None:
    with pytest.raises(UserError, match="is not the export of a namespace"):
        folder.read_index(tmp_path)
    (tmp_path / folder.INDEX).write_text(FORMAT_1.replace(old, new))
    with pytest.raises(UserError, match=message):
        folder.read_index(tmp_path)


@pytest.mark.parametrize(
    ("file", "size", "message"), [("a", 4, "SHA-256"), ("a", 5, "has 4 bytes"), ("b", 4, "cannot be read")]
)
def test_a_damaged_archive_is_refused(tmp_path: Path, file: str, size: int, message: str) -> None:
    (tmp_path / "a").write_text("rows")
    with pytest.raises(UserError, match=message):
        folder.verify(tmp_path, folder.Archive(file, size, "0"), lambda _done, _total: None)


def test_a_manifest_has_nothing_that_ties_it_to_the_sources_volumes_or_addresses() -> None:
    ties = dict.fromkeys(("volumeName", "dataSource", "dataSourceRef", "selector"), "x")
    claim = stored(PERSISTENT_VOLUME_CLAIMS, "data", storageClassName="local", **ties)
    claim.metadata["annotations"] = {SCHEDULE: "never", IMPORTED_FROM: "x", "mine": "kept"}
    document = objects.portable(claim, "copy")
    assert document["metadata"] == {"name": "data", "namespace": "copy", "annotations": {"mine": "kept"}}
    assert document["spec"] == {"storageClassName": "local"}
    service = stored(resources.SERVICES, "db", clusterIP="10.0.0.1", ports=[{"nodePort": 30000}])
    assert objects.portable(service, "copy")["spec"] == {"ports": [{"nodePort": 30000}]}
    db = stored(STATEFUL_SETS, "db", volumeClaimTemplates=[{"status": {}}, {}])
    assert objects.portable(db, "copy")["spec"] == {"volumeClaimTemplates": [{}, {}]}


def test_the_default_account_is_exported_only_with_settings_and_no_pod_that_copies_files() -> None:
    account = stored(resources.SERVICE_ACCOUNTS, "default")
    pod, copier = (stored(resources.PODS, name) for name in ("debug", f"{objects.POD_PREFIX}1"))
    assert objects.chosen([account, pod, copier], "shop") == [pod]
    account.document["automountServiceAccountToken"] = False
    assert objects.chosen([account], "shop") == [account]
