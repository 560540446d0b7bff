"""A pod starts only on the directory that holds its data: a whole agent, on virtual time."""

from __future__ import annotations

import asyncio
import errno
import os
import shutil
import stat
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from kybern.api import errors, resources
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUMES, VOLUME_IDENTITY
from node.volumes import identity
from tests.unit.node.agent.bench import Bench, scenario
from tests.unit.node.volumes.local_volumes import (
    accept,
    make_local,
    provision,
    refusal,
    runs,
    start,
    use,
    volume_problem,
)


async def delete(node: Bench, name: str) -> None:
    await node.client.delete(resources.PODS, name, "default", grace_seconds=0)
    await asyncio.sleep(10)


def recorded(node: Bench, name: str = "pv-data") -> str:
    document = node.client.read(PERSISTENT_VOLUMES, name) or {}
    return str(document["metadata"]["annotations"].get(VOLUME_IDENTITY, ""))


async def used_volume(node: Bench, root: Path, name: str = "data") -> Path:
    path = provision(node, root, name)
    use(node, "first", name)
    await runs(node, "first")
    assert list(path.iterdir()) == []
    (path / "rows").write_text(name)
    await delete(node, "first")
    return path


def unmount(path: Path) -> Callable[[], object]:
    away = path.parent.rename(path.parent.with_name("unmounted"))
    path.parent.mkdir()
    return lambda: away.replace(path.parent)


def recreate(path: Path) -> Callable[[], object]:
    away = path.rename(path.with_name("away"))
    path.mkdir()
    return lambda: away.replace(path)


def swap(path: Path) -> Callable[[], object]:
    def exchange() -> None:
        other = path.with_name("pv-other_default_other")
        away = path.rename(path.with_name("away"))
        other.rename(path)
        away.rename(other)

    exchange()
    return exchange


@pytest.fixture(params=["attributes", "no attributes"])
def disk(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The directory for volumes, on a file system with and without extended attributes."""

    def unsupported(*_: object) -> None:
        raise OSError(errno.ENOTSUP, "not supported")

    if request.param == "no attributes":
        monkeypatch.setattr(os, "setxattr", unsupported)
    return tmp_path / "volumes"


@pytest.mark.parametrize("damage", [unmount, recreate, swap])
def test_a_pod_waits_until_its_data_is_back(disk: Path, damage: Callable[[Path], Callable[[], object]]) -> None:
    async def steps(node: Bench) -> None:
        await start(node)
        path = await used_volume(node, disk)
        await used_volume(node, disk, "other")
        repair = damage(path)
        use(node, "db")
        assert "its data is missing" in await refusal(node, "db")
        repair()
        await runs(node, "db")
        assert (path / "rows").read_text() == "data"

    scenario(disk.with_name("node"), steps)


def test_accepting_a_loss_holds_for_that_loss_only(disk: Path) -> None:
    async def steps(node: Bench) -> None:
        await start(node)
        path = await used_volume(node, disk)
        old = path.rename(disk.with_name("old"))
        use(node, "db")
        await accept(node, await refusal(node, "db"))
        await runs(node, "db")
        assert list(path.iterdir()) == []
        await delete(node, "db")
        # The old data is not what the volume holds since.
        old.replace(path)
        use(node, "again")
        await accept(node, await refusal(node, "again"))
        await runs(node, "again")
        assert (path / "rows").exists()

    scenario(disk.with_name("node"), steps)


@pytest.mark.parametrize("event", ["container restart", "reboot", "reinstall"])
def test_a_running_pod_does_not_restart_on_a_missing_disk(tmp_path: Path, event: str) -> None:
    async def steps(node: Bench) -> None:
        await start(node)
        path = provision(node, tmp_path / "volumes")
        use(node, "db")
        await runs(node, "db")
        repair = unmount(path)
        if event == "container restart":
            node.runtime.finish((await node.containers("db"))[0].id, 1)
        else:
            await node.stop()
            for sandbox in await node.runtime.sandboxes():
                node.runtime.kill_sandbox(sandbox.id)
            if event == "reinstall":
                shutil.rmtree(node.config.data_dir)
            node.start()
        assert "does not exist" in await refusal(node, "db")
        repair()
        await runs(node, "db")

    scenario(tmp_path / "node", steps)


def test_restored_backup_of_all_volumes_is_recognised_but_not_an_empty_one(tmp_path: Path) -> None:
    path, copy = tmp_path / "a/pv_x", tmp_path / "b/pv_x"
    identity.write(path, "one")
    copy.mkdir(parents=True)
    shutil.copyfile(identity.marker_of(path), identity.marker_of(copy))
    assert identity.read(copy).identity == ""
    (copy / "rows").touch()
    assert identity.read(copy).identity == "one"


def test_the_use_is_recorded_before_the_first_container_starts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def steps(node: Bench) -> None:
        await start(node)
        with monkeypatch.context() as patched:
            refuse_records(node, patched, "denied by a policy")
            provision(node, tmp_path / "volumes")
            use(node, "db")
            assert "denied by a policy" in await refusal(node, "db")
        await runs(node, "db")
        assert recorded(node)

    scenario(tmp_path / "node", steps)


def refuse_records(node: Bench, monkeypatch: pytest.MonkeyPatch, message: str) -> None:
    patch = node.client.patch

    async def refusing(resource: resources.Resource, name: str, *args: Any, **kwargs: Any) -> bytes:
        if resource == PERSISTENT_VOLUMES:
            raise errors.forbidden(resource.plural, "", name, message)
        return await patch(resource, name, *args, **kwargs)

    monkeypatch.setattr(node.client, "patch", refusing)


def test_volumes_of_an_earlier_version_are_adopted_or_reported_missing(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        root = tmp_path / "volumes"
        use(node, "waiting", "new")
        idle, lost, _ = (provision(node, root, name) for name in ("data", "lost", "new"))
        provision(node, root, "immediate", annotations={})
        (tmp_path / "mount point").mkdir()
        provision(node, tmp_path / "mount point/volumes", "unmounted", annotations={})
        idle.mkdir(parents=True)
        await asyncio.sleep(60)
        await start(node)
        assert recorded(node)
        for name in ("lost", "immediate", "unmounted"):
            use(node, name, name)
        await runs(node, "waiting")
        await runs(node, "immediate")
        assert "does not exist" in await refusal(node, "unmounted")
        message = await refusal(node, "lost")
        assert not lost.exists()
        await accept(node, message)
        await runs(node, "lost")

    scenario(tmp_path / "node", steps)


def test_a_pod_that_names_its_node_is_checked_for_node_affinity_and_single_use(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        await start(node)
        elsewhere = provision(node, tmp_path / "volumes", "far", node="other")
        provision(node, tmp_path / "volumes", mode="ReadWriteOncePod")
        use(node, "stray", "far")
        use(node, "first")
        await runs(node, "first")
        use(node, "second")
        finding = volume_problem(node, await refusal(node, "stray"))
        assert "not on node" in finding.cause
        assert not elsewhere.exists()
        assert "already in use by another pod" in await refusal(node, "second")
        await delete(node, "first")
        await runs(node, "second")

    scenario(tmp_path / "node", steps)


def test_a_read_only_claim_is_not_written_and_fs_group_is_applied_once(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        await start(node)
        path = provision(node, tmp_path)
        make_local(node, path)
        group: dict[str, Any] = {"securityContext": {"fsGroup": os.getegid()}}
        use(node, "reader", read_only=True, **group)
        assert "is not a directory" in await refusal(node, "reader")
        path.mkdir()
        (path / "key").touch(0o600)
        use(node, "part", read_only=True, sub_path="new")
        await runs(node, "reader")
        assert "the volume is read-only" in node.entry("part")["state"]["waiting"]["message"]
        assert [(p.name, stat.S_IMODE(p.stat().st_mode)) for p in path.iterdir()] == [("key", 0o600)]
        use(node, "writer", **group)
        await runs(node, "writer")
        assert stat.S_IMODE((path / "key").stat().st_mode) == 0o660
        (path / "key").chmod(0o600)
        await asyncio.sleep(5)
        await node.stop()
        await start(node)
        assert stat.S_IMODE((path / "key").stat().st_mode) == 0o600

    scenario(tmp_path / "node", steps)


def test_an_empty_directory_does_not_stand_in_for_a_static_local_volume(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        await start(node)
        path = provision(node, tmp_path)
        make_local(node, path)
        path.mkdir()
        use(node, "db")
        await runs(node, "db")
        recreate(path)
        node.runtime.finish((await node.containers("db"))[0].id, 1)
        await accept(node, await refusal(node, "db"))
        await runs(node, "db")

    scenario(tmp_path / "node", steps)


async def release(node: Bench) -> None:
    await node.client.patch(PERSISTENT_VOLUMES, "pv-data", {"status": {"phase": "Released"}}, subresource="status")
    await node.client.delete(PERSISTENT_VOLUMES, "pv-data")
    await asyncio.sleep(30)


@pytest.mark.parametrize("what", ["its own", "swapped", "replaced", "link"])
def test_reclaiming_removes_only_the_volumes_own_directory(disk: Path, what: str) -> None:
    async def steps(node: Bench) -> None:
        await start(node)
        path = await used_volume(node, disk)
        if what == "swapped":
            await used_volume(node, disk, "other")
            swap(path)
        elif what == "replaced":
            recreate(path)
            (path / "rows").touch()
        elif what == "link":
            path.symlink_to(path.rename(disk.with_name("moved")))
        await release(node)
        assert node.client.read(PERSISTENT_VOLUMES, "pv-data") is None
        assert list(path.parent.iterdir()) == [] if what == "its own" else (path / "rows").exists()

    scenario(disk.with_name("node"), steps)


@pytest.mark.parametrize("through", ["a local volume", "a hostPath"])
def test_reclaiming_waits_for_a_pod_that_reaches_the_directory_another_way(tmp_path: Path, through: str) -> None:
    async def steps(node: Bench) -> None:
        await start(node)
        path = await used_volume(node, tmp_path / "volumes")
        if through == "a hostPath":
            node.pod("guest", volumes=[{"name": "v", "hostPath": {"path": str(path)}}])
        else:
            provision(node, tmp_path, "static")
            make_local(node, path, "static")
            use(node, "guest", "static")
        await runs(node, "guest")
        await release(node)
        assert (path / "rows").exists()
        await delete(node, "guest")
        await node.until(lambda: not path.exists())

    scenario(tmp_path / "node", steps)


def test_a_conflict_while_recording_the_identity_is_retried_at_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def steps(node: Bench) -> None:
        await start(node)
        patch, conflicts = node.client.patch, [errors.StatusError(409, errors.Reason.CONFLICT, "changed")] * 2

        async def conflicting(resource: resources.Resource, name: str, *args: Any, **kwargs: Any) -> bytes:
            if resource == PERSISTENT_VOLUMES and conflicts:
                raise conflicts.pop()
            return await patch(resource, name, *args, **kwargs)

        monkeypatch.setattr(node.client, "patch", conflicting)
        path = provision(node, tmp_path / "volumes")
        use(node, "db")
        await runs(node, "db")
        assert not conflicts
        assert "FailedMount" not in node.reasons("db")
        assert recorded(node) == identity.read(path).identity != ""

    scenario(tmp_path / "node", steps)
