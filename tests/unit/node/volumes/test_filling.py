"""Filling a volume from an image is complete after any crash, and replaces no data."""

from __future__ import annotations

import fcntl
import os
import shutil
from pathlib import Path

import pytest

from node.volumes import filling


@pytest.fixture(autouse=True)
def _without_flushes(monkeypatch: pytest.MonkeyPatch) -> None:
    """They would wait for all that other tests have written."""
    monkeypatch.setattr(filling, "sync_file_system", lambda _: None)
    monkeypatch.setattr(os, "fsync", lambda _: None)


@pytest.fixture
def source(tmp_path: Path) -> Path:
    folder = tmp_path / "source"
    (folder / "sub").mkdir(parents=True)
    (folder / "sub/file").write_text("inner")
    (folder / "a").write_text("outer")
    (folder / "b").hardlink_to(folder / "a")
    (folder / "link").symlink_to("../outside")
    folder.chmod(0o750)
    return folder


@pytest.fixture
def volume(tmp_path: Path) -> Path:
    (tmp_path / "volume").mkdir()
    return tmp_path / "volume"


def contents(folder: Path) -> dict[Path, tuple[int, str]]:
    paths = (folder, *folder.rglob("*"))
    return {p.relative_to(folder): (p.lstat().st_mode, p.read_text() if p.is_file() else "") for p in paths}


def crashes(volume: Path, source: Path) -> list[Path]:
    """Copies of the volume as it is before each step of a filling."""
    copies: list[Path] = []
    copying = False

    def copy_before(call):
        def wrapped(*arguments, **options):
            nonlocal copying
            if not copying:
                copying = True
                copies.append(shutil.copytree(volume, volume.with_name(f"crash-{len(copies)}"), symlinks=True))
                copying = False
            return call(*arguments, **options)

        return wrapped

    with pytest.MonkeyPatch.context() as patch:
        for name in ("mkdir", "rename", "link", "symlink", "unlink", "rmdir", "fchmod"):
            patch.setattr(os, name, copy_before(getattr(os, name)))
        filling.fill(volume, source)
    assert len(copies) > 15
    return copies


def test_a_filling_is_completed_after_a_crash_at_any_step(volume: Path, source: Path) -> None:
    for crashed in crashes(volume, source):
        assert filling.is_due(crashed)
        assert filling.fill(crashed, source)
        assert contents(crashed) == contents(source)
    assert not filling.is_due(volume)
    assert (volume / "a").samefile(volume / "b")


def test_data_that_was_written_after_a_crash_stays(volume: Path, source: Path) -> None:
    for crashed in crashes(volume, source):
        (crashed / "a").write_text("data")
        filling.fill(crashed, source)
        assert (crashed / "a").read_text() == "data"
        assert not filling.is_due(crashed)


def test_special_files_and_set_id_bits_are_left_out(volume: Path, source: Path) -> None:
    os.mkfifo(source / "pipe")
    (source / "a").chmod(0o6755)
    (volume / "lost+found").mkdir()
    filling.fill(volume, source)
    assert not (volume / "pipe").exists()
    assert (volume / "a").stat().st_mode & 0o7777 == 0o755


@pytest.mark.parametrize("name", [filling.WORK_FOLDER, f"{filling.WORK_FOLDER}/complete"])
def test_no_link_is_followed_out_of_the_volume(volume: Path, source: Path, name: str) -> None:
    before = contents(source)
    (volume / name).parent.mkdir(0o700, exist_ok=True)
    (volume / name).symlink_to(source)
    with pytest.raises(NotADirectoryError):
        filling.fill(volume, source)
    assert contents(source) == before


def test_a_failed_copy_leaves_the_volume_empty(volume: Path, source: Path) -> None:
    source.joinpath(*"d" * (filling.MAX_DEPTH + 1)).mkdir(parents=True)
    with pytest.raises(OSError, match="directories deep"):
        filling.fill(volume, source)
    assert not list(volume.iterdir())


def test_one_filling_runs_at_a_time(volume: Path, source: Path) -> None:
    other = os.open(volume, os.O_RDONLY)
    fcntl.flock(other, fcntl.LOCK_EX)
    assert not filling.fill(volume, source)
    os.close(other)
    assert filling.fill(volume, source)
