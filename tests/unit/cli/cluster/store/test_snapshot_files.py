"""Files of snapshots: whole or not there, and what is damaged is said to be."""

from __future__ import annotations

import hashlib
from pathlib import Path

import msgspec
import pytest

from cli.cluster.store import snapshot_files
from kybern.errors import UserError

HEAD = {"format": 1, "revision": 42, "compacted": 7, "applied_index": 9, "now_ms": 1, "keys": 3, "more": "x"}


def content(head: object = HEAD) -> bytes:
    encoded = msgspec.msgpack.encode(head)
    data = len(encoded).to_bytes(4, "big") + encoded + b"records"
    data += bytes(-len(data) % 512)
    return data + hashlib.sha256(data).digest()


def save(path: Path, *parts: bytes) -> None:
    with snapshot_files.writing(path) as write:
        for part in parts:
            write(part)


def test_a_folder_is_no_snapshot(tmp_path: Path) -> None:
    with pytest.raises(UserError, match="is a folder"):
        snapshot_files.verify(tmp_path)


def test_a_complete_snapshot_is_saved_privately(tmp_path: Path) -> None:
    data = content()
    save(tmp_path / "s", data[:10], data[10:])
    assert (tmp_path / "s").read_bytes() == data
    assert (tmp_path / "s").stat().st_mode & 0o777 == 0o600
    assert [p.name for p in tmp_path.iterdir()] == ["s"]
    assert snapshot_files.verify(tmp_path / "s") == data[-32:].hex()
    info = snapshot_files.inspect(tmp_path / "s")
    assert info.revision == 42
    assert info.compacted == 7
    assert info.keys == 3
    assert info.size == len(data)


def test_a_truncated_snapshot_is_not_saved(tmp_path: Path) -> None:
    data = content()
    for parts in ((data[:-1],), (data[:100], data[200:]), ()):
        with pytest.raises(UserError):
            save(tmp_path / "s", *parts)
        assert list(tmp_path.iterdir()) == []
    with pytest.raises(KeyError), snapshot_files.writing(tmp_path / "s") as write:
        write(data)
        raise KeyError
    assert list(tmp_path.iterdir()) == []


def test_nothing_is_overwritten(tmp_path: Path) -> None:
    (tmp_path / "s").write_text("mine")
    with pytest.raises(UserError, match="already exists"):
        save(tmp_path / "s", content())
    assert (tmp_path / "s").read_text() == "mine"


def test_the_checksum_detects_every_flipped_bit(tmp_path: Path) -> None:
    data = content()
    for at in range(0, len(data), 37):
        damaged = bytearray(data)
        damaged[at] ^= 1 << (at % 8)
        (tmp_path / "s").write_bytes(damaged)
        with pytest.raises(UserError, match="was changed"):
            snapshot_files.verify(tmp_path / "s")


@pytest.mark.parametrize("head", ["a text", {"format": 1}, {**HEAD, "revision": "many"}])
def test_another_file_format_is_refused(tmp_path: Path, head: object) -> None:
    (tmp_path / "s").write_bytes(content(head))
    assert snapshot_files.verify(tmp_path / "s")
    with pytest.raises(UserError, match="this version knows"):
        snapshot_files.inspect(tmp_path / "s")


def test_an_etcd_snapshot_is_recognized(tmp_path: Path) -> None:
    data = b"\xff" * 1024
    (tmp_path / "s").write_bytes(data + hashlib.sha256(data).digest())
    with pytest.raises(UserError, match="not of kybern-store"):
        snapshot_files.inspect(tmp_path / "s")
