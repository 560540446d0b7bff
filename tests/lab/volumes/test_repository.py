"""A destination with the real restic: over SFTP, on a disk that is full, and damaged."""

import contextlib
import os
import shutil
import socket
import subprocess
from datetime import UTC, datetime

import pytest

from kybern.api.errors import StatusError
from kybern.backups import marks, restic, snapshots
from kybern.backups.destination import Destination, access_to
from kybern.backups.errors import BackupError
from kybern.backups.keys import Password
from kybern.backups.restic import Restic
from kybern.backups.steps import OWNER, RepositorySteps, Step
from kybern.clock import SystemClock
from kybern.pb.v1 import node_agent_pb2 as pb
from node.backup.steps import VolumeSteps
from node.runtime.fake.runtime import FakeRuntime
from node.volumes import identity
from tests.waiting import eventually

pytestmark = pytest.mark.lab


def key_pair(path):
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", path], check=True)
    return path.read_bytes(), path.with_suffix(".pub").read_bytes()


@pytest.fixture
def sshd(tmp_path):
    """The port of a server that allows SFTP and no shell, and the credentials for it."""
    (_, host), (user, _) = key_pair(tmp_path / "host"), key_pair(tmp_path / "user")
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    (tmp_path / "config").write_text(
        f"ListenAddress 127.0.0.1:{port}\nHostKey {tmp_path}/host\nAuthorizedKeysFile {tmp_path}/user.pub\n"
        "PidFile none\nStrictModes no\nUsePAM no\nSubsystem sftp internal-sftp\nForceCommand internal-sftp\n"
    )
    # It needs the folder /run/sshd, which the machine need not have.
    script = 'mount -t tmpfs tmpfs /run && mkdir -m 755 /run/sshd && exec /usr/sbin/sshd -D -E /dev/null -f "$0"'
    with subprocess.Popen(["unshare", "--mount", "sh", "-c", script, tmp_path / "config"]) as server:
        try:
            eventually(lambda: listens(port))
            yield port, {"ssh-privatekey": user, "known_hosts": f"[127.0.0.1]:{port} ".encode() + host}
        finally:
            server.terminate()


def listens(port):
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0


async def test_sftp_works_with_the_secrets_key_and_refuses_another_host_key(sshd, tmp_path, empty_repository):
    port, credentials = sshd
    shutil.copytree(empty_repository, tmp_path / "backups/shop")

    def opened(**other):
        access = access_to(f"sftp://root@127.0.0.1:{port}/{tmp_path}/backups", credentials | other)
        return Destination(access, Password("secret"), RepositorySteps(tmp_path / "cache").run)

    repository = opened().repository("shop")
    identity.write(tmp_path / "volumes/data", "one")
    directory = pb.VolumeDirectory(path=str(tmp_path / "volumes/data"), identity="one")
    request = Step(step=Step.BACK_UP, repository=await repository.access(), directory=directory, claim="data")
    made = await VolumeSteps(tmp_path / "node", FakeRuntime(SystemClock(), 0)).run(request)
    # Only a master's mark would make the snapshot a backup.
    assert [*(await repository.listing()).leftovers] == [made.backups[0].id]
    assert await opened().owner() == ""
    private, public = key_pair(tmp_path / "other")
    with pytest.raises(BackupError, match="Host key verification failed"):
        await opened(known_hosts=f"[127.0.0.1]:{port} ".encode() + public).owner()
    with pytest.raises(BackupError, match="Permission denied"):
        await opened(**{"ssh-privatekey": private}).owner()


@pytest.fixture
def disk(tmp_path):
    (tmp_path / "disk").mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=12m", "tmpfs", tmp_path / "disk"], check=True)
    yield tmp_path / "disk"
    subprocess.run(["umount", "--lazy", tmp_path / "disk"], check=True)


@pytest.mark.parametrize("mounted", ["destination", "repository"])
async def test_a_backup_is_removed_from_a_disk_without_a_free_byte(disk, tmp_path, empty_repository, mounted):
    root, name, reserve = (disk, "shop", disk / OWNER) if mounted == "destination" else (tmp_path, disk.name, disk)
    shutil.copytree(empty_repository, root / name, dirs_exist_ok=True)
    (root / OWNER).mkdir()
    destination = Destination(access_to(str(root), {}), Password("secret"), RepositorySteps(tmp_path / "cache").run)
    repository = destination.repository(name)
    restic = Restic(await repository.access(), tmp_path / "cache")
    saved = await restic.save("--stdin", host="data", tags=[marks.PARTIAL], stdin=os.urandom(6 << 20))
    await repository.write_mark(marks.mark_tags(saved.id, "ours", 1, marks.Notes()), datetime.now(UTC))
    with contextlib.suppress(OSError):
        (disk / "filler").write_bytes(bytes(12 << 20))
    assert shutil.disk_usage(disk).free == 0
    listing = await repository.listing()
    await repository.remove(listing.snapshots_of(listing.backups))
    assert shutil.disk_usage(disk).free > 5 << 20
    assert (reserve / "reserve").stat().st_size == snapshots.RESERVE_BYTES


def spoil(file):
    with file.open("r+b") as opened:
        opened.seek(min(file.stat().st_size // 2, 40))
        opened.write(bytes(32))


async def test_a_repair_names_the_broken_backups_and_the_next_backup_is_whole(step, tmp_path):
    root, volume = tmp_path / "repository", tmp_path / "volumes/old"

    async def written_by(work):
        before = set(root.glob("*/**/*"))
        response = await work
        return response, [file for file in set(root.glob("*/**/*")) - before if file.is_file()]

    def largest(files, folder):
        return max((file for file in files if root / folder in file.parents), key=lambda file: file.stat().st_size)

    async def back_up(name):
        (volume / name).write_bytes(os.urandom(100_000))
        response, files = await written_by(step(Step.BACK_UP, tags=[marks.PARTIAL]))
        tags = marks.mark_tags(response.backups[0].id, "ours", 1, marks.Notes())
        return response.backups[0].id, files, (await written_by(step(Step.MARK, tags=tags)))[1]

    good, files, of_mark = await back_up("kept")
    broken, later, _ = await back_up("spoiled")
    spoil(largest(files, "index"))
    spoil(largest(later, "data"))
    for file in of_mark:
        if root / "data" in file.parents:
            file.unlink()
    (junk := root / "snapshots" / ("f" * 64)).write_text("junk")

    assert (await step(Step.CHECK)).warnings == ["the index is damaged"]
    assert f"{junk}; delete" in (await step(Step.REPAIR)).warnings[0]
    junk.unlink()
    repaired = await step(Step.REPAIR)
    assert repaired.ids == [broken[:8]]
    assert repaired.warnings == []
    listed = marks.classify((await step(Step.SNAPSHOTS)).backups).backups
    assert {backup.id for backup in listed} == {good, broken}
    await step(Step.BACK_UP, tags=[marks.PARTIAL], read_all=True)
    assert await step(Step.CHECK) == pb.VolumeResponse()


@pytest.mark.parametrize("folder", ["data", "index"])
async def test_a_refused_download_is_no_damage_and_a_repair_drops_nothing(step, tmp_path, monkeypatch, folder):
    root = tmp_path / "repository"
    (tmp_path / "volumes/old/rows").write_bytes(os.urandom(100_000))
    await step(Step.BACK_UP)
    file = max((each for each in (root / folder).rglob("*") if each.is_file()), key=lambda each: each.stat().st_size)
    before = set(root.glob("*/**/*"))
    # Without these capabilities, root is refused like anybody else.
    (program := tmp_path / "confined").write_text(
        f'#!/bin/sh\nexec setpriv --bounding-set -dac_override,-dac_read_search {restic.find_program()} "$@"'
    )
    program.chmod(0o700)
    monkeypatch.setattr(restic, "find_program", lambda: program)
    file.chmod(0)
    for kind in (Step.CHECK, Step.REPAIR):
        with pytest.raises(StatusError, match=r"a download has failed.*permission denied"):
            await step(kind)
    assert set(root.glob("*/**/*")) == before
    file.chmod(0o600)
    assert await step(Step.CHECK, share="1/13") == pb.VolumeResponse()
    os.truncate(file, file.stat().st_size - 20)
    assert "damaged" in (await step(Step.CHECK)).warnings[0]
