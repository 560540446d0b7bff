"""Every kind can be created, read, listed, watched, changed and deleted, alone and as a collection; its status too."""

from __future__ import annotations

import re
from typing import Any

import pytest

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.kind import Resource
from kybern.api.metadata import copy_json
from kybern.client.interface import PatchType
from master.interface import DeleteOptions, ListOptions, Target
from tests.integration.apiserver.api import ADMIN, Api
from tests.integration.apiserver.valid import NAMES, STORED, WEB, made

CONDITION = {
    "type": "Seen",
    "status": "True",
    "reason": "R",
    "message": "m",
    "lastTransitionTime": "2026-01-01T00:00:00Z",
}
# A status to write, for the kinds that a condition does not suit.
STATUSES: dict[str, dict[str, Any]] = {
    "ResourceQuota": {"used": {"pods": "3"}},
    "PersistentVolume": {"message": "seen"},
    "CronJob": {"lastScheduleTime": "2026-01-01T00:00:00Z"},
    "Ingress": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}},
    "VolumeAttachment": {"attached": True},
    "PodCertificateRequest": {"conditions": [{**CONDITION, "type": "Denied"}]},
    "ResourceClaim": {
        "allocation": {"devices": {"results": [{"request": "a", "driver": "gpu.example", "pool": "p", "device": "d"}]}}
    },
}
# The kinds whose labels kube-apiserver lets a write of the status change, and those whose annotations.
LABELED = frozenset({
    "Namespace", "Node", "Pod", "Service", "ResourceQuota", "PersistentVolumeClaim", "PersistentVolume",
    "ReplicationController", "DaemonSet", "ReplicaSet", "StatefulSet", "HorizontalPodAutoscaler", "CronJob", "Job",
    "Ingress", "PodDisruptionBudget", "CustomResourceDefinition",
})  # fmt: skip
ANNOTATED = LABELED | {"Deployment"}


@pytest.mark.parametrize("resource", STORED, ids=lambda r: r.kind)
async def test_lifecycle_of_each_kind(api: Api, resource: Resource) -> None:
    one, two = NAMES.get(resource.kind, ("one", "two"))
    async with api.watch(resource, labels="team") as watching:
        created = await api.create(resource, made(resource, one, team="red"))
        await api.create(resource, made(resource, two, kept="yes"))
        assert (await watching.next()) == ("ADDED", one)
        assert created["metadata"]["uid"]

        patched = await api.patch(resource, one, {"metadata": {"labels": {"team": "blue"}}})
        assert (await watching.next()) == ("MODIFIED", one)
        patched["metadata"]["annotations"] = {**(patched["metadata"].get("annotations") or {}), "note": "é <b>"}
        updated = await api.update(resource, patched)
        assert (await watching.next()) == ("MODIFIED", one)
        assert await api.get(resource, one) == updated
        assert updated["metadata"]["labels"]["team"] == "blue"
        assert await api.names(resource, labels="team=blue") == [one]
        if any(s.name == "status" for s in resource.subresources):
            await _status(api, resource, one)
            assert (await watching.next()) == ("MODIFIED", one)

        if "deletecollection" in resource.verbs:
            target = Target(resource, "default" if resource.namespaced else "")
            await api.handlers.delete_collection(ADMIN, target, ListOptions(labels="team=blue"), DeleteOptions())
        else:
            await api.delete(resource, one)
        event, name = await watching.next()
        assert name == one
        # Some wait for their finalizers; nobody takes these away here.
        assert event == "DELETED" or (await api.get(resource, one))["metadata"]["deletionTimestamp"]
    assert "deletionTimestamp" not in (await api.get(resource, two))["metadata"]


async def _status(api: Api, resource: Resource, name: str) -> None:
    """The status is written through its subresource, and only there."""
    before = await api.get(resource, name, sub="status")
    status = STATUSES.get(resource.kind, {"conditions": [CONDITION]})
    changed = {**copy_json(before), "status": {**(before.get("status") or {}), **status}}
    assert await api.update(resource, changed) == before
    changed["metadata"]["annotations"]["note"] = "seen"
    changed["metadata"]["labels"]["seen"] = "yes"
    after = await api.update(resource, changed, sub="status")
    assert {field: after["status"].get(field) for field in status} == status
    assert after.get("spec") == before.get("spec")
    assert ("seen" in after["metadata"]["labels"]) == (resource.kind in LABELED)
    assert (after["metadata"]["annotations"]["note"] == "seen") == (resource.kind in ANNOTATED)
    assert await api.get(resource, name) == after


@pytest.mark.parametrize("resource", STORED, ids=lambda r: r.kind)
async def test_each_kind_takes_each_type_of_patch(api: Api, resource: Resource) -> None:
    async def patch(document: dict[str, Any], kind: PatchType, part: str, fields: dict[str, Any]) -> Any:
        metadata = {key: document["metadata"][key] for key in ("name", "uid")}
        change: Any = {"apiVersion": resource.api_version, "kind": resource.kind, "metadata": metadata}
        change[part] = change.get(part, {}) | fields
        if kind is PatchType.JSON:
            change = [{"op": "add", "path": f"/{part}/{field}", "value": value} for field, value in fields.items()]
        options: dict[str, Any] = {"field_manager": "a", "field_validation": "Strict", "force": kind is PatchType.APPLY}
        sub = "status" if part == "status" else ""
        patched = await api.patch(resource, metadata["name"], change, sub=sub, kind=kind, **options)
        assert int(patched["metadata"]["resourceVersion"]) > int(document["metadata"]["resourceVersion"])
        return patched

    # A new object for each type, as some statuses are written only once.
    names = [re.sub(r"one|1$", rf"\g<0>{n}", NAMES.get(resource.kind, ("one",))[0]) for n in range(4)]
    for name, kind in zip(names, PatchType, strict=True):
        created = await api.create(resource, made(resource, name, team="red"), field_validation="Strict")
        patched = await patch(created, kind, "metadata", {"labels": {"team": "blue"}})
        if any(s.name == "status" for s in resource.subresources):
            status = STATUSES.get(resource.kind, {"conditions": [CONDITION]})
            written = (await patch(patched, kind, "status", status))["status"]
            assert all(written[key] == value or value[0] in written[key] for key, value in status.items())
    # In all namespaces.
    assert sorted(await api.names(resource, "", labels="team=blue")) == names


async def test_metadata_through_status_and_finalize_is_validated(api: Api) -> None:
    await api.create(resources.PODS, made(resources.PODS, "one"))
    with pytest.raises(StatusError, match=r"metadata\.labels: Invalid value"):
        await api.patch(resources.PODS, "one", {"metadata": {"labels": {"a b": "c"}}}, sub="status")
    metadata = {"finalizers": ["example.com/a"], "ownerReferences": [{**WEB, "uid": "u"}]}
    patched = await api.patch(resources.PODS, "one", {"metadata": metadata}, sub="status")
    assert patched["metadata"].keys() & metadata == {"finalizers"}
    namespace = await api.get(resources.NAMESPACES, "default")
    namespace["metadata"]["labels"]["a"] = "b"
    assert (await api.update(resources.NAMESPACES, namespace, sub="finalize"))["metadata"]["labels"]["a"] == "b"


async def test_resource_version_zero_is_no_precondition(api: Api) -> None:
    document: dict[str, Any] = {"metadata": {"name": "one", "resourceVersion": "0"}}
    await api.create(resources.CONFIG_MAPS, document)
    assert (await api.update(resources.CONFIG_MAPS, {**document, "data": {"a": "1"}}))["data"] == {"a": "1"}
    assert (await api.patch(resources.CONFIG_MAPS, "one", {**document, "data": {"a": "2"}}))["data"] == {"a": "2"}
    with pytest.raises(StatusError, match="has been modified"):
        await api.update(resources.CONFIG_MAPS, {"metadata": {"name": "one", "resourceVersion": "1"}})
