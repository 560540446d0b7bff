"""Which objects an export has, which claims go together, and the folder's format."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from kybern.admin.moving import folder, objects
from kybern.api import resources
from kybern.api.kinds.apps import STATEFUL_SETS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.resources import Resource
from kybern.backups.cluster_state import Stored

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
    folder.write_manifests(tmp_path, documents)
    assert [document for _, document in folder.read_manifests(tmp_path)] == documents


def test_the_first_format_is_read(tmp_path: Path) -> None:
    (tmp_path / folder.INDEX).write_text(FORMAT_1)
    index = folder.read_index(tmp_path)
    assert (index.complete, index.skipped, list(index.managers)) == (True, ["films"], ["Deployment.apps/web"])
    assert index.volumes == {"data": folder.Archive("volumes/data.tar", 1, "a")}
    assert index.images[0].archive == folder.Archive("images/0-a.tar", 2, "b")
