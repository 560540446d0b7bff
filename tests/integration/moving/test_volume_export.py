"""Exports of volumes, from a node's directory through a real API server to a folder or a tar file."""

# ruff: noqa: ASYNC240

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import os
import tarfile
from pathlib import Path
from typing import Any

import pytest

from cli.data.volumes import exports, targets
from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.records.backups.volume_transfers import PAUSE, new_claim
from kybern.api.records.routes.volume_exports import Note
from kybern.clock import SystemClock
from kybern.errors import UserError
from kybern.pb.v1 import node_agent_pb2 as pb
from kybern.rpc.volume_steps import Send
from master.rest.volume_exports import MAX_EXPORTS_PER_NAMESPACE
from node.agent.prober.pauses import Pauses
from node.backup.freezer import ContainerFreezer, Pause
from node.runtime.fake.runtime import FakeRuntime
from node.volumes import identity
from tests.integration.logs.site import make
from tests.integration.moving.rig import RoomyDisks, Site, fill, listing, steps_in
from tests.integration.ui.cluster import token
from tests.waiting import eventually_async

pytestmark = pytest.mark.needs("namespaces")


async def export(
    site: Site, path: Path, claim: str = "shop/data", *, bearer: str = "", backup: str = "", only: str = ""
) -> Note:
    namespace, _, name = claim.partition("/")
    async with site.api(bearer) as api:
        return await exports.receive(exports.read(api, namespace, name, backup, only=only), targets.at(path))


@pytest.fixture
async def volume(site: Site) -> Path:
    await site.namespace("shop")
    return await site.claim("shop", "data")


async def test_a_claim_is_exported_with_owners_modes_links_and_holes(
    site: Site, volume: Path, out: Path, caplog: pytest.LogCaptureFixture
) -> None:
    fill(volume)
    os.setxattr(volume / "large", "user.colour", b"red")
    os.setxattr(volume / "large", "trusted.of-the-host", b"hidden")
    assert (await export(site, out / "copy")).warnings == ()
    assert listing(out / "copy") == listing(volume)
    assert (out / "copy/sparse").stat().st_blocks < 1000
    assert os.listxattr(out / "copy/large") == ["user.colour"]
    note = await export(site, file := out / "copy.tar")
    assert file.stat().st_size == note.complete
    assert file.stat().st_mode & 0o777 == 0o600
    assert file.stat().st_size < 6 << 20
    assert b"trusted." not in file.read_bytes()
    assert sorted(path.name for path in out.iterdir()) == ["copy", "copy.tar"]
    await eventually_async(lambda: not site.served.server._sessions)
    assert [record.getMessage() for record in caplog.records if record.levelname == "ERROR"] == []


async def test_a_tenant_exports_only_what_its_pods_could_read(site: Site, volume: Path, out: Path) -> None:
    await site.namespace("other")
    await site.claim("other", "data")
    await site.claim("shop", "host-path", provisioned=False)
    borrowing = new_claim("borrowed", "1Gi")
    borrowing["spec"]["volumeName"] = "other-data"
    await make(site.world, PERSISTENT_VOLUME_CLAIMS, borrowing, "shop")
    await site.mark_bound("shop", "borrowed")
    editor, viewer = await site.editor("editor", "shop"), await token(site.world, "viewer", "system:aggregate-to-view")
    for bearer, claim, refusal in (
        (viewer, "shop/data", "forbidden"),
        (editor, "other/data", "forbidden"),
        (editor, "shop/borrowed", "claim borrowed is not bound"),
        (editor, "shop/host-path", "not of a built-in storage class"),
        (editor, "shop/absent", "not found"),
        (editor, "shop/../data", "must be names"),
    ):
        with pytest.raises(StatusError, match=refusal):
            await export(site, out / "copy", claim, bearer=bearer)
    assert list(out.iterdir()) == []
    await export(site, out / "copy", bearer=editor)


@pytest.mark.slow
async def test_a_backup_is_exported_to_those_who_could_restore_it(site: Site, volume: Path, out: Path) -> None:
    fill(volume)
    saved, uid = listing(volume), (site.world.client.read(resources.NAMESPACES, "shop") or {})["metadata"]["uid"]
    earlier, own = await site.back_up("shop", "data", "of-an-earlier-namespace", uid)
    (volume / "later").touch()
    await site.namespace("other")
    editor, stranger = await site.editor("e", "shop"), await site.editor("s", "other")
    await export(site, out / "own", bearer=editor, backup=own.id)
    assert listing(out / "own") == saved
    assert (out / "own/sparse").stat().st_blocks < 10_000
    for bearer, claim, backup, refusal in (
        (editor, "shop/data", earlier, "has no backup"),
        (editor, "shop/another", own, "has no backup"),
        (stranger, "shop/data", own, "forbidden"),
        (stranger, "other/data", own, "no repository"),
    ):
        with pytest.raises(StatusError, match=refusal):
            await export(site, out / "refused", claim, bearer=bearer, backup=backup.id)
    await site.world.client.delete(PERSISTENT_VOLUME_CLAIMS, "data", "shop")
    await export(site, out / "earlier.tar", backup=earlier.id)
    site.disks.has_room = False
    with pytest.raises(UserError, match="no disk of the node has"):
        await export(site, out / "refused", backup=own.id)
    assert list(site.folder.rglob("*.reading")) == []


@pytest.mark.slow
async def test_a_missing_directory_is_no_empty_export(site: Site, volume: Path, out: Path) -> None:
    volume.rename(volume.with_name("unmounted"))
    volume.mkdir()
    with pytest.raises(UserError, match="on node n1: the volume's data is missing"):
        await export(site, out / "copy")
    assert list(out.iterdir()) == []


@pytest.mark.parametrize("name", ["copy", "copy.tar"])
@pytest.mark.slow
async def test_an_export_whose_agent_stops_leaves_nothing(site: Site, volume: Path, out: Path, name: str) -> None:
    fill(volume)

    async def stopping(request: pb.VolumeRequest, send: Send | None = None) -> pb.VolumeResponse:
        async def send_some(response: pb.VolumeResponse) -> None:
            assert send is not None
            await send(response)
            if response.archive:
                await asyncio.Event().wait()

        return await site.steps.run(request, send_some)

    site.agent.service.volume_step = stopping
    exporting = asyncio.create_task(export(site, out / name))
    await eventually_async(lambda: list(out.glob(f"{name}.partial-*/incomplete")))
    await site.agent.stop(0)
    with pytest.raises(UserError, match="on node n1"):
        await exporting
    assert list(out.iterdir()) == []


@pytest.mark.slow
async def test_exports_are_limited_and_end_on_the_node_with_their_clients(site: Site, volume: Path, out: Path) -> None:
    running: list[object] = []

    async def hanging(request: pb.VolumeRequest, send: Send | None = None) -> pb.VolumeResponse:
        running.append(request)
        try:
            return await asyncio.Future()
        finally:
            running.pop()

    site.agent.service.volume_step = hanging
    tasks = [asyncio.create_task(export(site, out / str(number))) for number in range(MAX_EXPORTS_PER_NAMESPACE)]
    await eventually_async(lambda: len(running) == len(tasks))
    with pytest.raises(StatusError, match="has 4 exports running"):
        await export(site, out / "more")
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)
    await eventually_async(lambda: not running and not site.served.server._sessions)
    site.agent.service.volume_step = site.steps.run
    await export(site, out / "more")


async def test_the_node_gets_the_hooks_of_the_claims_pods(site: Site, volume: Path, out: Path) -> None:
    for name, claim in (("user", "data"), ("bystander", "other")):
        container = {"name": "main", "image": "x", "volumeMounts": [{"name": "v", "mountPath": "/v"}]}
        volumes = [{"name": "v", "persistentVolumeClaim": {"claimName": claim}}]
        spec = {"nodeName": "n1", "containers": [container], "volumes": volumes}
        metadata = {"name": name, "annotations": {PAUSE: "true"}}
        await make(site.world, resources.PODS, {"metadata": metadata, "spec": spec}, "shop")

    async def changing(request: pb.VolumeRequest, send: Send | None = None) -> pb.VolumeResponse:
        assert [(hook.container.pod, hook.pause) for hook in request.hooks] == [("user", True)]
        await site.steps.run(pb.VolumeRequest(step=request.step, directory=request.directory), send)
        return pb.VolumeResponse(consistent=False, changed=True, pause_failure="it took too long")

    site.agent.service.volume_step = changing
    assert (await export(site, out / "copy")).warnings == (
        "not consistent: files changed while they were read; it took too long",
    )


@pytest.mark.parametrize("way", ["copy", "in the pause", "pause too short", "no pause"])
async def test_files_that_change_are_sent_again_as_of_one_moment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, way: str
) -> None:
    identity.write(volume := tmp_path / "volumes/data", "one")
    (disks := RoomyDisks()).has_room = way == "copy"
    steps, archives, paused = steps_in(tmp_path, disks), list[bytearray](), list[bool]()
    monkeypatch.setattr("node.backup.volume_reader.WATCH_DELAYS", (0,))

    async def freeze(_: Any, __: Any, pause: Pause, ___: float, stack: contextlib.AsyncExitStack) -> None:
        paused.append(True)
        stack.callback(paused.clear)

    async def send(response: pb.VolumeResponse) -> None:
        if response.HasField("begins"):
            archives.append(bytearray())
            return
        if paused and way == "pause too short":
            await asyncio.Event().wait()
        archives[-1] += response.archive
        if not paused:
            (volume / f"row-{len(archives)}").touch()

    monkeypatch.setattr(ContainerFreezer, "freeze_container", freeze)
    hook = pb.BackupHook(may_pause=True, timeout=1 if way == "pause too short" else 60)
    request = pb.VolumeRequest(
        step=pb.VolumeRequest.EXPORT,
        directory=pb.VolumeDirectory(path=str(volume), identity="one"),
        hooks=[] if way == "no pause" else [hook],
    )
    response = await steps.run(request, send)
    (file := tmp_path / "last.tar").write_bytes(archives[-1])
    with tarfile.open(file) as last:
        assert last.getnames() == (["."] if way == "no pause" else [".", "./row-1"])
    assert response.consistent == (way in ("copy", "in the pause"))
    assert list(tmp_path.rglob("*.reading")) == []


async def test_an_export_leaves_the_next_backup_its_note_of_mapped_files(tmp_path: Path) -> None:
    identity.write(volume := tmp_path / "volumes/data", "one")
    mark = tmp_path / "node/backups" / f"{hashlib.sha256(os.fsencode(volume)).hexdigest()}.mapped"
    steps = steps_in(tmp_path)
    mark.touch()
    directory = pb.VolumeDirectory(path=str(volume), identity="one")
    await steps.run(pb.VolumeRequest(step=pb.VolumeRequest.EXPORT, directory=directory), asyncio.Queue[Any]().put)
    assert mark.exists()


async def test_the_pauses_of_a_backup_and_an_export_take_turns(tmp_path: Path) -> None:
    freezer = ContainerFreezer(tmp_path, FakeRuntime(SystemClock(), 0), Pauses())
    hooks, order = [pb.BackupHook(timeout=60)], []

    async def pause(name: str) -> None:
        async with freezer.prepared(hooks):
            order.append(name)
            await asyncio.sleep(0.05)
            order.append(name)

    await asyncio.gather(pause("backup"), pause("export"))
    assert order == ["backup", "backup", "export", "export"]


@pytest.mark.slow
async def test_only_one_file_or_folder_of_a_backup_is_restored_and_sent(site: Site, volume: Path, out: Path) -> None:
    for name in ("a/[1]*.txt", "a/1b.txt", "a/b/c", "a/b2", "z/a/b/c"):
        (volume / name).parent.mkdir(parents=True, exist_ok=True)
        (volume / name).write_text(name)
    (volume / "link").symlink_to("a")
    (volume / "empty").mkdir()
    (backup,) = await site.back_up("shop", "data", "uid")
    cases = {"a/[1]*.txt": {"a", "a/[1]*.txt"}, "a/b": {"a", "a/b", "a/b/c"}, "empty": {"empty"}}
    for number, (only, expected) in enumerate(cases.items()):
        await export(site, copy := out / str(number), backup=backup.id, only=only)
        assert {str(path.relative_to(copy)) for path in copy.rglob("*")} == expected
    assert (out / "1/a/b/c").read_text() == "a/b/c"
    with pytest.raises(UserError, match="the backup has no 'link/b'"):
        await export(site, out / "refused", backup=backup.id, only="link/b")
    for only, backup_id in (("../a", backup.id), ("/a", backup.id), ("a", "")):
        with pytest.raises(StatusError, match="a path within a backup"):
            await export(site, out / "refused", backup=backup_id, only=only)
