"""What a restore says when it cannot open the backup destination."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from cli.data.backups.restoring.source import Source
from kybern.backups.errors import BackupError
from kybern.backups.steps import RepositorySteps
from kybern.errors import UserError

DENIED = "restic: unable to open config file: stat /mnt/backup/_cluster/config: permission denied"
SSH = {"ssh-privatekey": b"-----BEGIN PRIVATE KEY-----", "known_hosts": b"host"}


def fail_with(monkeypatch: pytest.MonkeyPatch, message: str) -> None:
    """Stands in for restic, because no folder is closed to root, as whom the tests may run."""

    async def run(*_: object) -> None:
        raise BackupError(message)

    monkeypatch.setattr(RepositorySteps, "run", run)


def test_a_user_who_may_not_read_the_share_is_sent_to_a_master(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    fail_with(monkeypatch, DENIED)
    with pytest.raises(UserError, match="you may not read the backups in /mnt/backup") as raised:
        asyncio.run(Source("/mnt/backup", "password", {}, tmp_path).states())
    assert "on a master, with sudo" in raised.value.hint


@pytest.mark.parametrize(
    ("location", "message"), [("sftp:ada@host:/mnt/backup", DENIED), ("/mnt/backup", "restic: input/output error")]
)
def test_other_failures_keep_the_words_of_restic(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, location: str, message: str
) -> None:
    fail_with(monkeypatch, message)
    with pytest.raises(BackupError, match=message):
        asyncio.run(Source(location, "password", SSH if ":" in location else {}, tmp_path).states())
