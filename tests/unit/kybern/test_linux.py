"""A Python that lacks the newer system calls."""

from __future__ import annotations

import signal
import subprocess
from pathlib import Path

import pytest

from kybern import linux
from tests.unit.store.raft.storage.journals import contents, expected, fill, opened


@pytest.fixture(autouse=True)
def portable(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("os.memfd_create", "os.pidfd_open", "os.RWF_DSYNC"):
        monkeypatch.delattr(name, raising=False)


def test_memfd_can_be_opened_by_its_descriptor() -> None:
    with linux.memory_file("test") as file:
        file.write(b"key")
        file.flush()
        assert Path(f"/proc/self/fd/{file.fileno()}").read_bytes() == b"key"


def test_only_a_confirmed_process_is_signalled() -> None:
    with subprocess.Popen(["sleep", "60"]) as process:
        assert not linux.signal_if(process.pid, signal.SIGKILL, lambda: False)
        assert linux.signal_if(process.pid, signal.SIGTERM, lambda: True)
    assert process.returncode == -signal.SIGTERM


def test_the_journal_is_written_and_synced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    journal, synced = opened(tmp_path), list[int]()
    fill(journal, 2, 3)
    monkeypatch.setattr("os.fdatasync", synced.append)
    fill(journal, 4, 5)
    journal.close()
    assert synced
    assert contents(opened(tmp_path)) == expected(2, 5)
