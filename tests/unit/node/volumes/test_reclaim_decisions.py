"""The decisions on which a volume's directory is used or removed."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgspec
import pytest

from kybern.api.kinds.core.volumes import LOCAL_FINALIZER, PERSISTENT_VOLUMES
from kybern.api.types import Pod
from node.volumes import identity
from node.volumes.fs import tree
from node.volumes.identity import UNKNOWN, DataLoss, DirectoryState, decide
from node.volumes.reclaimer import directory_of, is_reclaimable
from tests.unit.node.agent.bench import Bench, scenario
from tests.unit.node.volumes.deletable import volume
from tests.unit.node.volumes.reclaimable import volume as released_volume

ABSENT, BLANK, OURS = DirectoryState(False), DirectoryState(True), DirectoryState(True, "a")
MISSING, REPLACED = "does not exist", "is not the directory that held its data"


@pytest.mark.parametrize(
    ("disk", "recorded", "used", "expected"),
    [
        (ABSENT, "", False, "new"),
        (BLANK, "", True, "new"),
        (BLANK, UNKNOWN, True, "new"),
        (OURS, "a", True, "a"),
        (OURS, "", False, "a"),
        (OURS, UNKNOWN, True, "a"),
        (OURS, "b", True, DataLoss("b", REPLACED)),
        (BLANK, "a", False, DataLoss("a", REPLACED)),
        (DirectoryState(True, marked="a"), "", False, DataLoss("a", REPLACED)),
        (ABSENT, "a", False, DataLoss("a", MISSING)),
        (ABSENT, UNKNOWN, False, DataLoss(UNKNOWN, MISSING)),
        (ABSENT, "", True, DataLoss(UNKNOWN, MISSING)),
        (DirectoryState(False, marked="a"), "", False, DataLoss("a", MISSING)),
        (DirectoryState(True, other="pv"), "", False, DataLoss(UNKNOWN, "is the directory of another volume, pv")),
    ],
)
def test_identity_of_a_directory(disk: DirectoryState, recorded: str, used: bool, expected: str | DataLoss) -> None:
    for accepted in ("", "an-earlier-loss"):
        assert decide(disk, recorded=recorded, accepted=accepted, used=used, fresh="new") == expected
    if isinstance(expected, DataLoss):
        new = decide(disk, recorded=recorded, accepted=expected.identity, used=used, fresh="new")
        assert isinstance(new, str)
        assert new not in ("", expected.identity)


def test_accepting_a_loss_twice_gives_one_identity() -> None:
    assert len({decide(ABSENT, recorded="a", accepted="a", used=True, fresh=fresh) for fresh in "xy"}) == 1


@pytest.mark.parametrize(
    "spec",
    [
        *({"hostPath": {"path": path}} for path in ("", "/", "v/pv_a", "/v/../pv_a", "/v/pv2_a", "/v/pv_a/db")),
        {"local": {"path": "/v/pv2_a"}},
        {"hostPath": {"path": "/v/pv_a"}, "persistentVolumeReclaimPolicy": "Retain"},
        {"hostPath": {"path": "/v/pv_a"}, "persistentVolumeReclaimPolicy": None},
    ],
)
def test_reclaim_spares_a_directory_that_is_retained_or_not_the_provisioners(spec: dict[str, Any]) -> None:
    assert directory_of(volume("pv", **{"persistentVolumeReclaimPolicy": "Delete", **spec}), []) is None


@pytest.mark.parametrize(
    ("namespace", "claim", "phase", "reclaimable"),
    [
        ("shop", "data", "Running", False),
        ("shop", "data", "Pending", False),
        ("shop", "data", "Succeeded", True),
        ("shop", "other", "Running", True),
        ("blog", "data", "Running", True),
    ],
)
def test_reclaim_waits_for_the_pods_of_the_claim(namespace: str, claim: str, phase: str, reclaimable: bool) -> None:
    deleted = {"deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": [LOCAL_FINALIZER]}
    released = volume("pv", {"phase": "Released"}, deleted, claimRef={"namespace": "shop", "name": "p-data"})
    sources: list[dict[str, Any]] = [{"persistentVolumeClaim": {"claimName": f"p-{claim}"}}, {"ephemeral": {}}]
    for source in sources:
        metadata, spec = {"name": "p", "namespace": namespace}, {"volumes": [{"name": claim, **source}]}
        pod = msgspec.convert({"metadata": metadata, "spec": spec, "status": {"phase": phase}}, Pod)
        assert is_reclaimable(released, [pod]) is reclaimable


def test_reclaim_keeps_a_replaced_directory_although_the_volume_has_no_identity(tmp_path: Path) -> None:
    data = tmp_path / "pv_default_data"
    identity.write(data, "a")
    data.rename(tmp_path / "moved")
    data.mkdir()

    async def steps(node: Bench) -> None:
        await node.client.create(PERSISTENT_VOLUMES, released_volume("pv", data))
        await node.client.delete(PERSISTENT_VOLUMES, "pv")
        node.start()
        await node.until(lambda: not node.client.all(PERSISTENT_VOLUMES))

    scenario(tmp_path / "node", steps)
    assert data.exists()


def test_a_mount_point_is_told_from_a_directory(tmp_path: Path) -> None:
    assert tree.is_mount_point(Path("/proc"))
    assert not tree.is_mount_point(tmp_path)
