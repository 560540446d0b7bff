"""The frames of an export, and what reaches this computer's disk."""

# ruff: noqa: ASYNC240

from __future__ import annotations

import contextlib
import io
import tarfile
from pathlib import Path

import pytest

from cli.data.volumes import exports, targets
from kybern.api.records.routes.volume_exports import FrameReader, Note, frame_of, header_of
from kybern.errors import UserError

BOTH = pytest.mark.parametrize("name", ["copy", "copy.tar"])


def archive(*members: tuple[str, bytes, str]) -> bytes:
    """An archive of members, each with its name, type and link. A regular file holds `rows`."""
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w") as writer:
        for name, kind, link in members:
            member = tarfile.TarInfo(name)
            member.type, member.linkname, member.size = kind, link, 4 if kind == tarfile.REGTYPE else 0
            writer.addfile(member, io.BytesIO(b"rows"))
    return data.getvalue()


def file(name: str) -> tuple[str, bytes, str]:
    return name, tarfile.REGTYPE, ""


async def receive(path: Path, *parts: bytes | Note) -> Note:
    async def stream() -> exports.Parts:
        for part in parts:
            yield part

    return await exports.receive(stream(), targets.at(path))


@pytest.mark.parametrize("size", [1, 3, 5, 1000])
def test_frames_are_read_from_chunks_of_any_size(size: int) -> None:
    data = frame_of(Note(begins=0)) + header_of(b"N12345") + b"N12345" + frame_of(Note()) + frame_of(Note(complete=6))
    reader = FrameReader()
    parts = [part for at in range(0, len(data), size) for part in reader.feed(data[at : at + size])]
    assert b"".join(part for part in parts if isinstance(part, bytes)) == b"N12345"
    assert [part for part in parts if isinstance(part, Note)] == [Note(begins=0), Note(), Note(complete=6)]
    with pytest.raises(ValueError, match="unknown kind"):
        list(reader.feed(b"<html>"))


@BOTH
async def test_a_second_archive_replaces_the_first(tmp_path: Path, name: str) -> None:
    first, second = archive(file("old"), file("other")), archive(file("new"))
    await receive(tmp_path / name, Note(begins=0), first[:1024], Note(begins=0), second, Note(complete=len(second)))
    if name == "copy":
        assert [path.name for path in (tmp_path / name).iterdir()] == ["new"]
    else:
        assert (tmp_path / name).read_bytes() == second
    assert list(tmp_path.iterdir()) == [tmp_path / name]


@BOTH
async def test_a_cut_archive_leaves_nothing(tmp_path: Path, name: str) -> None:
    whole = archive(file("one"), file("two"))
    for parts in (
        [whole],
        [whole[:1024], Note(complete=1024)],
        [whole[:1024], whole[2048:], Note(complete=len(whole))],
        [whole, Note(error="the disk has failed")],
    ):
        with pytest.raises(UserError, match="the export has failed"):
            await receive(tmp_path / name, Note(begins=0), *parts)
        assert list(tmp_path.iterdir()) == []


@BOTH
async def test_an_export_overwrites_nothing(tmp_path: Path, name: str) -> None:
    async def stream() -> exports.Parts:
        yield Note(begins=0)
        yield (data := archive(file("one")))
        (tmp_path / name).write_text("mine")
        yield Note(complete=len(data))

    with pytest.raises(UserError, match="exists"):
        await exports.receive(stream(), targets.at(tmp_path / name))
    assert [path.read_text() for path in tmp_path.iterdir()] == ["mine"]
    (tmp_path / "dangling").symlink_to("nowhere")
    for path, refusal in ((name, "exists"), ("dangling", "exists"), ("a/b", "does not exist"), ("a.tar.gz", "plain")):
        with pytest.raises(UserError, match=refusal):
            targets.at(tmp_path / path)


async def test_no_archive_writes_outside_its_folder(tmp_path: Path) -> None:
    (outside := tmp_path / "outside").mkdir()
    (outside / "kept").write_text("mine")
    attempts = (
        [file("../../outside/kept")],
        [file(f"{outside}/kept")],
        [("link", tarfile.SYMTYPE, str(outside)), file("link/kept")],
        [("link", tarfile.SYMTYPE, "../../outside"), file("link/new")],
        [("link", tarfile.SYMTYPE, f"{outside}/kept"), file("link")],
        [("hard", tarfile.LNKTYPE, "../../outside/kept"), file("hard")],
    )
    for number, members in enumerate(attempts):
        data = archive(*members)
        with contextlib.suppress(UserError):
            await receive(tmp_path / str(number), Note(begins=0), data, Note(complete=len(data)))
        assert [(path.read_text(), path.stat().st_nlink) for path in outside.iterdir()] == [("mine", 1)]
