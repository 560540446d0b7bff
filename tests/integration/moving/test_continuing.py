"""Imports and exports that are interrupted send only the rest, and never mix two states of their source."""

# ruff: noqa: ASYNC240

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import os
import secrets
from collections.abc import Iterator
from pathlib import Path

import pytest

from cli.data.volumes import archives, exports, targets
from cli.data.volumes.volume_requests import VolumeRequests
from kybern.api.errors import StatusError
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.records.backups.volume_transfers import IMPORT_PATH, REQUEST, TRANSFER, Directory, Request, Transfer
from kybern.api.records.record_json import encode
from kybern.api.records.routes.volume_exports import EXPORT_PATH
from kybern.errors import UserError
from kybern.formats import packing
from kybern.formats.tar import MIN_KEPT_BYTES, PIECE_BYTES
from kybern.pb.v1 import node_agent_pb2 as pb
from kybern.rpc.volume_steps import Send
from tests.integration.moving.rig import Site, fill, listing
from tests.packed import unpacked_sizes
from tests.waiting import eventually_async

pytestmark = [
    pytest.mark.needs("namespaces"),
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore:Sending a large body:ResourceWarning"),
]

PIECES = 12
SIZE = PIECES * PIECE_BYTES


def fill_large(folder: Path) -> Path:
    """Give a folder files of all kinds, and return one that has most of the bytes."""
    fill(folder)
    (folder / "large").write_bytes(os.urandom(SIZE))
    # Some of these come before the large file, in whichever order the directory lists them.
    for number in range(20):
        (folder / f"holes-{number}").touch()
        os.truncate(folder / f"holes-{number}", 1 << 16)
    return folder / "large"


def change_in_secret(file: Path, offset: int) -> None:
    """Change a byte, and neither the file's size nor its time."""
    status = file.stat()
    with file.open("r+b") as opened:
        os.pwrite(opened.fileno(), bytes([os.pread(opened.fileno(), 1, offset)[0] ^ 1]), offset)
    os.utime(file, ns=(status.st_atime_ns, status.st_mtime_ns))


class Importer:
    """Plays the controller's part in the imports of one claim, and counts the bytes that reach the node."""

    def __init__(self, site: Site, source: Path) -> None:
        self.site, self.source = site, source
        self.received = 0
        self.told: list[str] = []

    async def _begin(self, uid: str, limit: int) -> tuple[Request, pb.VolumeRequest]:
        name, client = secrets.token_hex(4), self.site.world.client
        request, path = Request(name, "import", ""), str(self.site.folder / "volumes" / name)
        notes = {TRANSFER: encode(Transfer(name, Directory("n1", path, name)))}
        await client.patch(PERSISTENT_VOLUMES, "shop-data", {"metadata": {"annotations": notes}})
        notes = {REQUEST: encode(request)}
        await client.patch(PERSISTENT_VOLUME_CLAIMS, "data", {"metadata": {"annotations": notes}}, "shop")
        self.received = 0

        async def counting(step: pb.VolumeRequest, send: Send | None = None) -> pb.VolumeResponse:
            if step.piece.offset >= limit:
                await asyncio.Event().wait()
            if step.directory.identity == name:
                self.received += len(step.piece.data)
            return await self.site.steps.run(step)

        self.site.agent.service.volume_step = counting
        directory = pb.VolumeDirectory(path=path, identity=name, namespace_uids=[uid])
        return request, pb.VolumeRequest(step=pb.VolumeRequest.IMPORT, directory=directory, claim="data")

    async def _upload(self, request: Request, archive: Iterator[bytes] | None = None) -> None:
        async with self.site.api() as api:
            archive = archive or archives.opened(str(self.source), pytest.fail)
            await VolumeRequests(api, "shop", self.told.append)._upload("data", request, archive, lambda _: None)

    async def interrupt(self, pieces: int = 8, how: str = "cancelled") -> None:
        request, step = await self._begin("uid", pieces * PIECE_BYTES)
        importing, sending = asyncio.create_task(self.site.steps.run(step)), asyncio.create_task(self._upload(request))

        def has_taken_all() -> bool:
            tars = (upload.tar for upload in self.site.steps._imports._uploads.values())
            return any(tar and tar.checksum.size == pieces * PIECE_BYTES for tar in tars)

        await eventually_async(has_taken_all)
        sending.cancel()
        if how == "cancelled":
            importing.cancel()
        elif how == "silent":
            await asyncio.wait([importing])
        await self.site.steps.run(pb.VolumeRequest(step=pb.VolumeRequest.REMOVE, directory=step.directory))
        await asyncio.gather(importing, sending, return_exceptions=True)
        assert not Path(step.directory.path).exists()

    async def complete(self, uid: str = "uid", archive: Iterator[bytes] | None = None) -> None:
        request, step = await self._begin(uid, 1 << 60)
        await asyncio.gather(self.site.steps.run(step), self._upload(request, archive))
        assert listing(Path(step.directory.path)) == listing(self.source)

    def kept(self) -> list[Path]:
        return [*self.site.folder.glob("volumes/.*.reading"), *self.site.folder.glob("volumes/.*.restoring")]


@pytest.fixture
async def volume(site: Site) -> Path:
    await site.namespace("shop")
    return await site.claim("shop", "data")


@pytest.fixture
def importer(site: Site, volume: Path, out: Path) -> Importer:
    fill_large(out)
    return Importer(site, out)


@pytest.mark.parametrize("how", ["cancelled", "silent", "removed"])
async def test_an_import_continues(importer: Importer, how: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        if how == "silent":
            patch.setattr("node.backup.archives.imports.IDLE_TIMEOUT", 3.0)
        await importer.interrupt(5, how)
    await importer.interrupt(9)
    await importer.complete()
    assert 3 * PIECE_BYTES <= importer.received < 4 * PIECE_BYTES
    assert (importer.source / "sparse").stat().st_blocks < 1000
    await eventually_async(lambda: not importer.kept())


@pytest.mark.parametrize("why", ["changed", "shorter", "a pipe", "low on space", "too old"])
async def test_an_import_that_cannot_continue_begins_again(
    importer: Importer, why: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.backup.archives.kept_imports.KEEP_TIME", 1 if why == "too old" else 600)
    await importer.interrupt()
    if why == "changed":
        change_in_secret(importer.source / "large", PIECE_BYTES)
    elif why == "shorter":
        os.truncate(importer.source / "large", PIECE_BYTES)
    elif why == "low on space":
        scratch = importer.site.steps.reader.scratch
        (item,) = await scratch.offers(importer.site.folder / "volumes")
        await scratch.remove(item)
    elif why == "too old":
        await eventually_async(lambda: not importer.kept())
    await importer.complete(archive=archives.pieces(str(importer.source), pytest.fail) if why == "a pipe" else None)
    assert importer.received > (importer.source / "large").stat().st_size
    assert any("beginning again" in line for line in importer.told) == (why in ("changed", "shorter"))
    await eventually_async(lambda: not importer.kept())


async def test_a_new_namespace_of_the_same_name_learns_nothing_of_an_interrupted_import(importer: Importer) -> None:
    await importer.interrupt()
    await importer.complete("another uid")
    assert importer.received > SIZE
    assert importer.told == []
    await importer.site.steps.close()
    await eventually_async(lambda: not importer.kept())


async def test_checksums_that_have_no_valid_form_are_refused(site: Site, volume: Path) -> None:
    claim = {"namespace": "shop", "claim": "data"}
    async with site.api() as api:
        with pytest.raises(StatusError, match="a key and at most"):
            await api.ask("POST", EXPORT_PATH, claim, b"x" * 17)
        for checksum, body in (("xy" * 32, b""), ("", b""), ("00" * 32, b"data")):
            with pytest.raises(StatusError, match="64 hexadecimal digits"):
                await api.ask("PUT", IMPORT_PATH, {**claim, "request": "1", "offset": "1", "checksum": checksum}, body)


async def export(site: Site, target: targets.Resumable, breaks_after: int = 1 << 60) -> exports.Receiver:
    def progress(size: int, _: int) -> None:
        if size > breaks_after:
            raise UserError("interrupted")

    async with site.api() as api:
        with exports.Receiver(target, progress) as receiver, contextlib.suppress(UserError):
            await receiver.take_all(exports.read(api, "shop", "data", into=target))
    await eventually_async(lambda: not site.served.server._sessions)
    return receiver


@pytest.mark.parametrize("name", ["copy", "copy.tar"])
@pytest.mark.parametrize("change", ["nothing", "source", "partial", "shorter"])
async def test_an_export_continues_with_the_pieces_that_are_still_right(
    site: Site, volume: Path, out: Path, name: str, change: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("cli.data.volumes.targets.SEGMENT_BYTES", 3 * PIECE_BYTES)
    large = fill_large(volume)
    await export(site, first := targets.at(out / name), 9 * PIECE_BYTES)
    assert first.kept is not None
    assert list(out.iterdir()) == [first.kept]
    if change == "shorter":
        os.truncate(large, PIECE_BYTES)
    elif change != "nothing":
        change_in_secret(large if change == "source" else first.kept / "incomplete", 2 * PIECE_BYTES)
    receiver = await export(site, targets.at(out / name))
    assert list(out.iterdir()) == [out / name]
    # The header of a sparse file has tar's process id.
    assert receiver.reused // PIECE_BYTES in {"nothing": (8, 9), "shorter": (0,)}.get(change, (7, 8))
    if name != "copy":
        assert (out / name).stat().st_size == receiver.size
        (out / "copy").mkdir()
        await (await asyncio.create_subprocess_exec("tar", "-xpf", out / name, "-C", out / "copy")).wait()
    assert listing(out / "copy") == listing(volume)


async def test_the_digest_of_an_export_covers_what_was_not_sent_again(site: Site, volume: Path, out: Path) -> None:
    fill_large(volume)
    await export(site, targets.TarFile(file := out / "copy.tar"), MIN_KEPT_BYTES)
    assert (await export(site, target := targets.TarFile(file, hashed=True))).reused
    assert target.digest.digest() == hashlib.sha256(file.read_bytes()).digest()


async def test_an_import_is_packed(importer: Importer, monkeypatch: pytest.MonkeyPatch) -> None:
    (importer.source / "large").write_bytes(b"row\n" * (SIZE // 4))
    sizes = unpacked_sizes(monkeypatch)
    await importer.complete()
    assert sum(sizes) >= SIZE


async def test_the_limits_of_a_packed_piece_count_its_unpacked_bytes(importer: Importer) -> None:
    request, step = await importer._begin("uid", 0)
    notes = {TRANSFER: encode(Transfer(request.id, Directory("n1", step.directory.path, request.id), limit=1000))}
    await importer.site.world.client.patch(PERSISTENT_VOLUMES, "shop-data", {"metadata": {"annotations": notes}})
    query = {"namespace": "shop", "claim": "data", "request": request.id, "offset": "0", "last": "false"}
    async with importer.site.api() as api:
        for size, problem in ((1001, "quota"), (PIECE_BYTES + 1, "must state a size")):
            with pytest.raises(StatusError, match=f"(?i){problem}"):
                await api.ask("PUT", IMPORT_PATH, {**query, packing.PARAMETER: "true"}, packing.pack(bytes(size)))


@pytest.mark.parametrize("is_old", [False, True])
async def test_an_export_is_packed_if_the_client_accepts_that(
    site: Site, volume: Path, monkeypatch: pytest.MonkeyPatch, is_old: bool
) -> None:
    (volume / "rows").write_bytes(rows := b"row\n" * 10_000)
    sizes = unpacked_sizes(monkeypatch)
    if is_old:
        monkeypatch.setattr("kybern.client.rest._ENCODINGS", "gzip, deflate")
    async with site.api() as api:
        answer = b"".join([part async for part in api.stream(EXPORT_PATH, {"namespace": "shop", "claim": "data"}, 60)])
    assert rows in answer
    assert sum(sizes) == (0 if is_old else len(answer))
