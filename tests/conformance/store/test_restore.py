"""A copy of the state becomes a new group, and the old group's members have no part in it."""

from __future__ import annotations

import base64
import contextlib
import json
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from store.epoch import MAX_CLOCK
from store.mvcc.state_machine import StoreMachine
from tests.conformance.store.group import Group, three_members
from tests.integration.store.members import NAMES, configure_all
from tests.integration.store.serving import Certificates
from tests.unit.store.ops.snapshots import sealed
from tests.waiting import eventually


@pytest.fixture
def old(tmp_path: Path) -> Iterator[Group]:
    folder = tmp_path / "old"
    folder.mkdir()
    with three_members(folder) as store_group:
        yield store_group


def items(group: Group, prefix: str) -> list[dict[str, Any]]:
    return list(group.json("get", "--prefix", prefix)["kvs"])


def contents(group: Group, prefix: str) -> list[dict[str, Any]]:
    return [kv | {"mod_revision": 0} for kv in items(group, prefix)]


def successor(old: Group, folder: Path) -> Group:
    """A group of the same members at the same addresses, with nothing in its data directories."""
    folder.mkdir()
    new = Group(folder, old.certificates, dict(old.configs), old.tls)
    for name in NAMES:
        new.add(name, data_dir=folder / name)
    return new


@contextlib.contextmanager
def running(group: Group) -> Iterator[None]:
    try:
        for name in NAMES:
            group.start(name)
        for name in NAMES:
            group.until_ready(name)
        yield
    except BaseException:
        group.kill(*group.processes)
        raise
    group.stop()


def save(old: Group, file: Path) -> int:
    """Some state, a copy of it, and what is written afterwards; the copy's revision."""
    for n in range(20):
        old.etcdctl("put", f"k/{n % 7}", f"value {n}")
    old.etcdctl("del", "k/3")
    lease = old.etcdctl("lease", "grant", "600").split()[1]
    old.etcdctl("put", f"--lease={lease}", "k/leased", lease)
    old.kybern("snapshot", "save", str(file))
    info = json.loads(old.kybern("snapshot", "status", str(file), "--output=json"))
    assert (info["format"] >= 2, info["keys"]) == (True, 7)
    old.etcdctl("put", "k/later", "is lost")
    return int(info["revision"])


def test_three_members_restore_a_snapshot_and_reject_old_members(old: Group, tmp_path: Path) -> None:
    file = tmp_path / "copy"
    revision = save(old, file)
    before = [kv for kv in contents(old, "k/") if base64.b64decode(kv["key"]) != b"k/later"]
    old.kill(*NAMES)
    new = successor(old, tmp_path / "new")
    for name in NAMES:
        assert f"revision {revision}, 7 keys, 1 leases" in new.kybern("snapshot", "restore", str(file), of=name)
    with running(new):
        assert contents(new, "k/") == before
        assert min(kv["mod_revision"] for kv in items(new, "k/")) > revision + 5
        (lease,) = [kv["lease"] for kv in before if "lease" in kv]
        ttl_output = new.etcdctl("lease", "timetolive", f"{lease:x}", "--keys")
        assert "granted with TTL(600s)" in ttl_output
        assert "k/leased" in ttl_output
        # Whoever watched the old group is told to begin anew, wherever it was.
        for seen in (revision, revision + 5):
            code, out, err = new.try_etcdctl("watch", "k/", f"--rev={seen}")
            assert "compacted" in out + err, (code, out, err)
        latest = new.json("put", "k/new", "1")["header"]["revision"]
        new.until_caught_up()
        hashes = new.json("endpoint", "hashkv")
        assert len({row["HashKV"]["hash"] for row in hashes}) == 1
        ids = {row["id"] for row in json.loads(new.kybern("member", "list", "--output=json"))}
        assert len(ids) == 3
        # A member of the old group comes back to where it was.
        new.kill("s3")
        old.start("s3")
        eventually(lambda: "to another group of this cluster" in old.log("s3"), "it is turned away")
        new.until_caught_up()
        new.etcdctl("put", "k/new", "2", endpoints=[new.clients["s1"], new.clients["s2"]])
        assert not (old.folder / "s3.ready").exists()
        assert {row["name"]: row["answers"] for row in _statuses(new)}["s3"] is False
        old.kill("s3")
        new.start("s3")
        new.until_ready("s3")
        assert new.etcdctl("get", "k/new", "--print-value-only", endpoints=[new.clients["s3"]]) == "2"
    # The same file again, on a machine that knows nothing of the first restore.
    fresh = successor(old, tmp_path / "fresh")
    restore_alone(fresh, file)
    assert latest + 1 < revision_after_start(fresh) < 2**53


def restore_alone(group: Group, file: Path, *options: str) -> None:
    group.add("s1", members={"s1": group.configs["s1"].peer_address}, clients={"s1": group.clients["s1"]})
    group.kybern("snapshot", "restore", str(file), *options)


def revision_after_start(group: Group) -> int:
    """Run s1 for one write."""
    (group.folder / "s1.ready").unlink(missing_ok=True)
    group.start("s1")
    try:
        group.until_ready("s1")
        return int(group.json("put", "k/new", "1", endpoints=[group.clients["s1"]])["header"]["revision"])
    finally:
        group.kill("s1")


def test_sole_member_begins_an_epoch_when_a_copy_is_put_back_but_not_when_it_restarts(tmp_path: Path) -> None:
    file, certificates = tmp_path / "file", Certificates(tmp_path)
    file.write_bytes(sealed(StoreMachine()))
    group = Group(tmp_path, certificates, configure_all(tmp_path, certificates), certificates.master())
    restore_alone(group, file, "--bump-revision=1000")
    data = group.configs["s1"].data_dir
    assert revision_after_start(group) == 1002
    shutil.copytree(data, tmp_path / "copy")
    assert revision_after_start(group) == 1003
    shutil.rmtree(data)
    shutil.copytree(tmp_path / "copy", data)
    assert revision_after_start(group) > 1003
    # As if the clock had been far ahead then.
    (tmp_path / "s1.epoch").write_text(str(MAX_CLOCK))
    shutil.rmtree(data)
    assert "removed users stay locked out" in group.kybern("snapshot", "restore", str(file))
    assert revision_after_start(group) > MAX_CLOCK


def _statuses(group: Group) -> list[dict[str, Any]]:
    done = group.try_kybern("status", "--output=json")
    rows = json.loads(done.stdout)
    return [{"name": name, "answers": any(r["name"] == name and r["knows_leader"] for r in rows)} for name in NAMES]


def test_what_cannot_be_restored_changes_nothing(old: Group, tmp_path: Path) -> None:
    file = tmp_path / "copy"
    save(old, file)
    held = sorted(p.name for p in (old.folder / "s1").iterdir())
    done = old.try_kybern("snapshot", "restore", str(file))
    assert (done.returncode, "is not empty" in done.stderr) == (1, True)
    assert sorted(p.name for p in (old.folder / "s1").iterdir()) == held
    new = successor(old, tmp_path / "new")
    data = bytearray(file.read_bytes())
    data[len(data) // 2] ^= 1
    damaged = tmp_path / "damaged"
    damaged.write_bytes(data)
    done = new.try_kybern("snapshot", "restore", str(damaged))
    assert done.returncode == 1
    assert "was changed" in done.stderr
    assert "must not be restored" in done.stderr
    assert "Traceback" not in done.stderr
    for words, reason in (
        (["--bump-revision=0", "--mark-compacted"], "needs a --bump-revision"),
        (["--bump-revision=-1"], "must be from 0"),
        (["--member=s1"], "must be NAME=HOST:PORT"),
        ([f"--member=s2={new.configs['s2'].peer_address}"], "must name this one"),
    ):
        done = new.try_kybern("snapshot", "restore", str(file), *words)
        assert (done.returncode, reason in done.stderr) == (1, True), done.stderr
    assert not (new.folder / "s1").exists()


def test_members_with_different_files_do_not_find_each_other(old: Group, tmp_path: Path) -> None:
    one, other = tmp_path / "one", tmp_path / "other"
    save(old, one)
    old.kybern("snapshot", "save", str(other))
    old.kill(*NAMES)
    new = successor(old, tmp_path / "new")
    for name, file in zip(NAMES, (one, one, other), strict=True):
        # Nothing but options: no configuration is needed.
        members = [f"--member={n}={c.peer_address}" for n, c in new.configs.items()]
        where = [f"--data-dir={new.configs[name].data_dir}", f"--name={name}", *members]
        new.kybern("snapshot", "restore", str(file), *where, "--bump-revision=0", of="absent")
    try:
        for name in NAMES:
            new.start(name)
        for name in ("s1", "s2"):
            new.until_ready(name)
        eventually(lambda: "to another group of this cluster" in new.log("s3"), "it is not let in")
        both = [new.clients["s1"], new.clients["s2"]]
        assert "later" not in new.etcdctl("get", "--prefix", "k/", "--keys-only", endpoints=both)
        assert not (new.folder / "s3.ready").exists()
    finally:
        new.stop()


def test_scheduled_backups_are_listed_and_restored(old: Group, tmp_path: Path) -> None:
    folder = tmp_path / "copies"
    save(old, tmp_path / "unused")
    # Two members on one folder.
    for name in ("s1", "s2"):
        old.kill(name)
        old.add(name, backup_directory=folder, backup_interval_seconds=1.0, backup_keep=2)
        old.start(name)
        old.until_ready(name)

    def listed() -> list[dict[str, Any]]:
        return list(json.loads(old.kybern("snapshot", "list", "--output=json"))) if folder.exists() else []

    eventually(lambda: sum(row["member"] == "s1" for row in listed()) == 2, "s1 has two")
    (first, *_) = listed()
    eventually(lambda: first not in listed(), "old ones are removed")
    eventually(lambda: sorted(row["member"] for row in listed()) == ["s1", "s1", "s2", "s2"], "two of each stay")
    table = old.kybern("snapshot", "list").splitlines()
    assert table[0].split() == ["TIME", "MEMBER", "REVISION", "SIZE", "FILE"]
    old.kill(*NAMES)
    newest = listed()[-1]
    info = json.loads(old.kybern("snapshot", "status", newest["file"], "--output=json"))
    assert (info["revision"], info["keys"]) == (newest["revision"], 8)
    new = successor(old, tmp_path / "new")
    for name in NAMES:
        new.kybern("snapshot", "restore", newest["file"], of=name)
    with running(new):
        assert new.etcdctl("get", "k/later", "--print-value-only") == "is lost"
