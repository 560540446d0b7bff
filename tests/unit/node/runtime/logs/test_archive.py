"""The logs of removed containers: what is kept, for how long, and whose go first."""

from __future__ import annotations

from collections import Counter
from datetime import UTC, datetime, timedelta
from pathlib import Path

import msgspec
import pytest

from kybern.config.models import KeptLogs
from node.runtime.interface import Container, ContainerState, PodIdentity
from node.runtime.logs.archive import MIN_WEIGHT, LogArchive, Origin

NOW = datetime(2026, 1, 1, tzinfo=UTC)
LIMITS = KeptLogs(max_bytes=16 * MIN_WEIGHT, max_age_seconds=3600)


def keep(archive: LogArchive, namespace: str, name: str, data: bytes = b"line\n", at: datetime = NOW) -> None:
    path = archive.folder.parent / "current.log"
    path.write_bytes(data)
    archive.note(Origin(namespace, "uid", name, name))
    pod = PodIdentity(namespace, name, name)
    archive.keep(Container(name, "", pod, "main", 0, ContainerState.EXITED, "", "", at, log_path=path), at)


def kept(archive: LogArchive, namespace: str) -> list[str]:
    return [log.origin.pod for log in archive.of(namespace)]


def test_one_namespace_cannot_push_out_another(tmp_path: Path) -> None:
    archive = LogArchive(tmp_path / "logs", LIMITS)
    for number in range(5):
        keep(archive, "quiet", f"q{number}")
    for number in range(40):
        keep(archive, "loud", f"l{number}", at=NOW + timedelta(seconds=number + 1))
    assert len(kept(archive, "quiet")) == 5
    assert kept(archive, "loud") == [f"l{number}" for number in range(39, 28, -1)]
    assert Counter(path.suffix for path in archive.folder.iterdir()) == {".log": 16, ".json": 16, "": 1}

    archive.remove(archive.of("quiet")[0].container_id)
    assert (len(kept(archive, "quiet")), len(archive.all()), len(list(archive.folder.glob("*.log")))) == (4, 15, 15)


def test_a_large_log_keeps_its_last_whole_lines_across_rotated_files(tmp_path: Path) -> None:
    archive = LogArchive(tmp_path / "logs", LIMITS)
    lines = [b"%099d\n" % number for number in range(1000)]
    (tmp_path / "current.log.1").write_bytes(b"".join(lines[:900]))
    keep(archive, "shop", "web", b"".join(lines[900:]))
    assert archive.path(archive.of("shop")[0]).read_bytes() == b"".join(lines[-(MIN_WEIGHT // 100) :])


def test_logs_outlive_the_agent_until_their_age_and_a_crash_leaves_nothing(tmp_path: Path) -> None:
    before = LogArchive(tmp_path / "logs", LIMITS)
    keep(before, "shop", "old")
    keep(before, "shop", "new", at=NOW + timedelta(minutes=30))
    keep(before, "shop", "future", at=NOW + timedelta(days=900))
    keep(before, "shop", "torn")
    (before.folder / "torn.json").write_text("{")

    after = LogArchive(before.folder, LIMITS)
    after.trim(NOW + timedelta(minutes=61))
    assert kept(after, "shop") == ["future", "new"]
    after.trim(NOW + timedelta(minutes=122))
    assert [path.name for path in after.folder.iterdir()] == ["pods"]


@pytest.mark.parametrize("jump", [timedelta(days=400), timedelta(days=-400)])
def test_a_jump_of_the_clock_removes_no_log(tmp_path: Path, jump: timedelta) -> None:
    archive = LogArchive(tmp_path / "logs", LIMITS)
    keep(archive, "shop", "before")
    keep(archive, "shop", "after", at=NOW + jump)
    archive.trim(NOW + jump, jump.total_seconds())
    assert sorted(kept(archive, "shop")) == ["after", "before"]
    archive.trim(NOW + jump + timedelta(minutes=61))
    assert kept(archive, "shop") == []


def test_a_uid_that_is_a_path_touches_no_file(tmp_path: Path) -> None:
    archive, outside = LogArchive(tmp_path / "logs", LIMITS), tmp_path / "outside.json"
    outside.write_text("marker")
    for uid in (str(tmp_path / "outside"), "../../outside"):
        with pytest.raises(OSError, match="is not a file name"):
            archive.note(Origin("shop", "uid", "web", uid))
        with pytest.raises(OSError, match="is not a file name"):
            archive.forget([uid])
    assert outside.read_text() == "marker"


def test_a_stored_origin_whose_uid_is_a_path_is_removed(tmp_path: Path) -> None:
    (tmp_path / "pods").mkdir()
    (tmp_path / "pods/a.json").write_bytes(msgspec.json.encode(Origin("shop", "uid", "web", "../pods/a")))
    assert LogArchive(tmp_path, LIMITS).noted() == set()
    assert not (tmp_path / "pods/a.json").exists()


def test_a_log_is_not_kept_for_an_origin_in_another_namespace(tmp_path: Path) -> None:
    archive, path = LogArchive(tmp_path / "logs", LIMITS), tmp_path / "current.log"
    path.write_bytes(b"line\n")
    archive.note(Origin("shop", "uid", "web", "1"))
    pod = PodIdentity("bank", "web", "1")
    container = Container("c", "", pod, "main", 0, ContainerState.EXITED, "", "", NOW, log_path=path)
    archive.keep(container, NOW)
    assert archive.of("shop", [container]) == []
