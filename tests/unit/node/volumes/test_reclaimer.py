"""Directories of deleted local volumes."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest

from kybern.api import errors, resources
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUMES, VOLUME_IDENTITY
from kybern.clock import SystemClock
from kybern.formats.trash import Claim
from node.volumes import identity
from node.volumes.reclaimer import remove_directory
from node.volumes.trash import Trash
from tests.unit.node.agent.bench import Bench, scenario
from tests.unit.node.volumes.reclaimable import volume


@pytest.mark.parametrize(
    ("change", "object_stays", "data_stays"),
    [
        ({}, False, False),
        ({"policy": "Retain"}, False, True),
        ({"node": "other"}, True, True),
        # Somebody else's directory, written into a volume of ours.
        ({"hostPath": {"path": "DATA/elsewhere"}}, False, True),
    ],
)
def test_a_deleted_volume_takes_its_directory_along(
    tmp_path: Path, change: dict[str, Any], object_stays: bool, data_stays: bool
) -> None:
    data = tmp_path / "pv_default_data"
    data.mkdir()
    (data / "file").write_text("precious")

    async def steps(node: Bench) -> None:
        await node.client.create(PERSISTENT_VOLUMES, volume("pv", data, **change))
        node.start()
        await asyncio.sleep(30)
        assert data.exists()
        await node.client.delete(PERSISTENT_VOLUMES, "pv")
        await asyncio.sleep(30)
        assert (node.client.read(PERSISTENT_VOLUMES, "pv", "") is not None) == object_stays
        assert data.exists() == data_stays

    scenario(tmp_path / "node", steps)


def test_data_stays_while_a_pod_has_it_or_another_volume_names_it(tmp_path: Path) -> None:
    data = tmp_path / "pv_default_data"
    data.mkdir()

    async def steps(node: Bench) -> None:
        await node.client.create(PERSISTENT_VOLUMES, volume("pv", data))
        node.start()
        node.pod("user", volumes=[{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}])
        await node.client.delete(PERSISTENT_VOLUMES, "pv")
        await asyncio.sleep(30)
        assert node.client.read(PERSISTENT_VOLUMES, "pv", "") is not None
        await node.client.create(PERSISTENT_VOLUMES, volume("restored", data))
        await node.client.delete(resources.PODS, "user", "default", grace_seconds=0)
        await node.until(lambda: node.client.read(PERSISTENT_VOLUMES, "pv", "") is None)
        assert data.exists()

    scenario(tmp_path / "node", steps)


def test_a_removed_directory_is_not_reported_as_missing_when_its_finalizer_takes_two_attempts(
    tmp_path, caplog, monkeypatch
):
    data = tmp_path / "pv_default_data"
    identity.write(data, "one")
    document = volume("pv", data)
    document["metadata"]["annotations"][VOLUME_IDENTITY] = "one"

    async def steps(node: Bench) -> None:
        patch, conflicts = node.client.patch, [errors.modified("persistentvolumes", "", "pv")]

        async def conflicting(resource, *arguments, **options):
            if resource == PERSISTENT_VOLUMES and conflicts:
                raise conflicts.pop()
            return await patch(resource, *arguments, **options)

        monkeypatch.setattr(node.client, "patch", conflicting)
        await node.client.create(PERSISTENT_VOLUMES, document)
        node.start()
        await node.client.delete(PERSISTENT_VOLUMES, "pv")
        await node.until(lambda: node.client.read(PERSISTENT_VOLUMES, "pv", "") is None)

    scenario(tmp_path / "node", steps)
    assert not data.exists()
    assert "does not exist" not in caplog.text


def test_a_directory_in_the_trash_is_not_reported_as_missing_by_the_next_agent(tmp_path):
    data, trash = tmp_path / "pv_default_data", Trash(tmp_path, SystemClock())
    identity.write(data, "one")
    (data / "rows").touch()
    assert [remove_directory(trash, data, "one", "c", Claim("default/data")) for _ in range(2)] == ["", ""]
