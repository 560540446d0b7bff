"""What a restore gives back, what a backup warns of, and imports: with the real restic and tar, as root."""

import asyncio
import contextlib
import hashlib
import io
import mmap
import os
import stat
import struct
import subprocess
import tarfile

import pytest

from cli.data.volumes import archives
from kybern.api.errors import StatusError
from kybern.formats.tar import PIECE_BYTES
from kybern.pb.v1 import node_agent_pb2 as pb
from node.volumes import identity
from tests.background import background

Step = pb.VolumeRequest
pytestmark = pytest.mark.lab

# The owner may do all, and the user 70 and the mask may read.
_ENTRIES = ((1, 7, -1), (2, 4, 70), (4, 0, -1), (16, 4, -1), (32, 0, -1))
ACL = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in _ENTRIES)
LATIN1 = os.fsdecode(b"caf\xe9")


def fill(root):
    """One file of every kind."""
    (root / LATIN1).write_text("rows")
    (root / "link").symlink_to(LATIN1)
    (root / "folder").mkdir()
    (root / "folder/hard").hardlink_to(root / LATIN1)
    (root / "twin").write_text("rows")
    (root / "sparse").write_text("rows")
    os.truncate(root / "sparse", 40 << 20)
    os.mkfifo(root / "fifo")
    os.mknod(root / "device", stat.S_IFCHR | 0o600, os.makedev(1, 3))
    os.setxattr(root / LATIN1, "user.note", b"\xff")
    os.setxattr(root / LATIN1, "system.posix_acl_access", ACL)
    os.setxattr(root / "folder", "system.posix_acl_default", ACL)
    os.chown(root, 70, 71)
    root.chmod(0o2750)


async def test_a_single_file_follows_no_link_and_replaces_only_the_named_version(step, tmp_path):
    old = tmp_path / "volumes/old"
    (old / "rows").write_text("rows")
    (old / "out").symlink_to(tmp_path)
    os.mkfifo(old / "fifo")
    os.chown(old / "rows", 70, 71)

    async def write(path, replaces=""):
        file = pb.VolumeFile(path=path, digest=hashlib.sha256(b"new").hexdigest(), replaces=replaces, mode=0o644)
        await step(Step.WRITE_FILE, file=file, piece=pb.ArchivePiece(data=b"new", last=True))

    for path in ("rows", "out/escaped", "../../escaped", "fifo"):
        with pytest.raises(StatusError):
            await write(path)
    assert not (tmp_path / "escaped").exists()
    ((path, version),) = (await step(Step.LIST_FILES)).files.items()
    await write(path, version)
    assert (old / "rows").read_text() == "new"
    assert (old / "rows").stat().st_uid == 70


async def digest(step, *directory):
    return (await step(Step.DIGEST, *directory)).digest


async def test_a_restore_gives_back_every_kind_of_file_and_the_backup_names_what_it_cannot_keep(step, tmp_path):
    old, new = tmp_path / "volumes/old", tmp_path / "volumes/new"
    fill(old)
    os.mknod(old / "socket", stat.S_IFSOCK)
    backup = await step(Step.BACK_UP)
    assert list(backup.warnings) == ["sockets are left out (such as 'socket')"]
    await step(Step.RESTORE, "new", "two", backup=backup.backups[0].id)
    assert await digest(step, "new", "two") == await digest(step)
    assert (new / "link").read_text() == "rows"
    assert (new / "sparse").stat().st_blocks * 512 < 2 << 20

    os.link(old / "fifo", old / "second name")
    os.setxattr(old / "twin", f"user.{LATIN1}", b"")
    with (old / "sparse").open("r+b") as file:
        for offset in range(0, 40 << 20, 256 << 10):
            os.pwrite(file.fileno(), b"x", offset)
    losses = " ".join((await step(Step.DIGEST)).warnings)
    assert all(words in losses for words in ("hard links between", "not UTF-8", "MiB more room"))


async def test_a_copy_on_one_node_has_every_kind_of_file_and_keeps_holes(step, tmp_path):
    old, new = tmp_path / "volumes/old", tmp_path / "volumes/new"
    fill(old)
    os.mknod(old / "socket", stat.S_IFSOCK)
    (old / "large").write_bytes(os.urandom(5 << 20))
    for name in ("trusted.overlay.opaque", "trusted.gfid"):
        os.setxattr(old / "folder", name, b"y")
    await step(Step.COPY, "new", "two", source=pb.VolumeDirectory(path=str(old), identity="one"))
    assert os.getxattr(new / "folder", "trusted.overlay.opaque") == b"y"
    assert await digest(step, "new", "two") == await digest(step)
    assert (new / "sparse").stat().st_blocks * 512 < 2 << 20
    with pytest.raises(StatusError, match="data is missing"):
        await step(Step.COPY, "third", "three", source=pb.VolumeDirectory(path=str(old), identity="another"))
    assert not (tmp_path / "volumes/third").exists()


async def test_the_digest_differs_for_any_change_that_keeps_the_times(step, tmp_path):
    old = tmp_path / "volumes/old"
    fill(old)
    changes = [
        "true", "printf R | dd of=twin conv=notrunc", "printf x | dd of=sparse conv=notrunc bs=1 seek=30M",
        "truncate -s +1 sparse", "chmod 600 twin", "chown 1 twin", "chgrp -h 1 link", "chmod 700 .", "mv twin folder",
        "ln -sfn other link; chgrp -h 1 link", "cp -a folder/hard copy; mv copy folder/hard",
        "rm device; mknod -m 600 device c 1 5; chgrp 0 device", "mkdir empty",
    ]  # fmt: skip
    seen = set()
    for change in changes:
        script = f"{change}; find . -exec touch -h -d @0 {{}} +"
        await asyncio.to_thread(subprocess.run, ["sh", "-ec", script], cwd=old, check=True, capture_output=True)
        seen.add(await digest(step))
    os.setxattr(old / "sparse", "user.note", b"")
    assert len(seen | {await digest(step)}) == len(changes) + 1


async def test_writes_through_mmap_are_in_the_next_backup(step, tmp_path):
    path = tmp_path / "volumes/old/mapped"
    path.write_text("....")
    with path.open("r+b") as file, mmap.mmap(file.fileno(), 0) as memory:
        memory[:] = b"old."
        assert (await step(Step.BACK_UP)).consistent
        # The page is dirty already, so no time changes.
        memory[:] = b"new."
    backup = await step(Step.BACK_UP)
    assert backup.consistent is True
    assert list(backup.warnings) == []
    await step(Step.RESTORE, "new", "two", backup=backup.backups[0].id)
    assert (tmp_path / "volumes/new/mapped").read_text() == "new."


async def import_(step, pieces):
    """Each piece is sent twice, as after a lost answer."""

    async def send():
        offset = 0
        for data in (*pieces, b""):
            sent = 0
            while sent < (2 if data else 1):
                await asyncio.sleep(0.01)
                with contextlib.suppress(StatusError):
                    await step(
                        Step.RECEIVE, "new", "two", piece=pb.ArchivePiece(offset=offset, data=data, last=not data)
                    )
                    sent += 1
            offset += len(data)

    async with background(send()):
        await step(Step.IMPORT, "new", "two")


async def test_an_imported_directory_equals_its_original(step, tmp_path):
    old = tmp_path / "volumes/old"
    fill(old)
    (old / "large").write_bytes(os.urandom(PIECE_BYTES * 2))
    await import_(step, list(archives.pieces(str(old), pytest.fail)))
    assert await digest(step, "new", "two") == await digest(step)
    assert identity.read(tmp_path / "volumes/new").identity == "two"
    assert (tmp_path / "volumes/new/sparse").stat().st_blocks * 512 < 1 << 20


async def test_a_piece_waits_for_the_piece_that_it_has_overtaken(step, tmp_path, monkeypatch):
    monkeypatch.setattr("node.backup.archives.unpacker.SYNC_BYTES", 1)
    data = archive(("file", tarfile.REGTYPE, ""))

    async def send(**piece):
        await step(Step.RECEIVE, "new", "two", piece=pb.ArchivePiece(**piece))

    importing = asyncio.create_task(step(Step.IMPORT, "new", "two"))
    while not importing.done():
        await asyncio.sleep(0.01)
        with contextlib.suppress(StatusError):
            await send()
            break
    await asyncio.gather(send(offset=100, data=data[100:], last=True), send(data=data[:100]), importing)
    assert (tmp_path / "volumes/new/file").exists()


def archive(*members):
    """Members are a name, a type and a link's target."""
    output = io.BytesIO()
    with tarfile.open(fileobj=output, mode="w") as tar:
        for name, kind, target in members:
            info = tarfile.TarInfo(name)
            info.type, info.linkname = kind, str(target)
            tar.addfile(info)
    return output.getvalue()


@pytest.mark.parametrize("fault", ["dots", "symbolic link", "hard link", "cut off", "no archive"])
async def test_an_import_stays_inside_and_leaves_nothing_if_it_fails(step, tmp_path, fault):
    outside, file = tmp_path / "volumes/old", ("file", tarfile.REGTYPE, "")
    (outside / "secret").write_text("secret")
    data = {
        "dots": archive(file, ("../../old/planted", tarfile.REGTYPE, "")),
        "symbolic link": archive(("link", tarfile.SYMTYPE, outside), ("link/planted", tarfile.REGTYPE, "")),
        "hard link": archive(("link", tarfile.LNKTYPE, outside / "secret")),
        "cut off": archive(file, ("second", tarfile.REGTYPE, ""))[:512],
        "no archive": b"text" * 1000,
    }[fault]
    with pytest.raises(StatusError, match="tar"):
        await import_(step, [data])
    assert sorted(path.name for path in (tmp_path / "volumes").rglob("*")) == [".old.identity", "old", "secret"]
