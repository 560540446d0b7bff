"""The keys and passwords on the user's computer, and how a restore chooses a password."""

import io
import os
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from cli.shared import saved_keys
from cli.shared.passwords import WRONG_PASSWORD
from cli.shared.saved_keys import Keys
from cli.util.backup_access import passwords_for
from cli.util.backup_password import save_or_remind
from kybern.api.errors import Reason, StatusError
from kybern.config.encryption import Key
from kybern.errors import UserError

OURS, THEIRS = "a" * 32, "b" * 32


@pytest.fixture
def kubeconfig(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("KUBECONFIG", raising=False)
    monkeypatch.setattr("sys.stdin", io.StringIO())
    return tmp_path / ".kube/config"


def save(kubeconfig: Path, keys: Keys) -> list[str]:
    """Each earlier file becomes a second older."""
    for file in kubeconfig.parent.glob("kybern-keys/*/*"):
        os.utime(file, (0, file.stat().st_mtime - 1))
    said: list[str] = []
    saved_keys.save([kubeconfig], keys, said.append)
    return said


def test_no_key_replaces_another_and_only_the_user_reads_them(kubeconfig: Path) -> None:
    keys = [Key("secretbox", "key1", bytes([number]) * 32) for number in range(3)]
    for key, cluster in zip(keys, (OURS, OURS, THEIRS), strict=True):
        assert "Saved the encryption key in" in save(kubeconfig, Keys("kybern", cluster, encryption=(key,)))[0]
    assert save(kubeconfig, Keys("kybern", OURS, encryption=(keys[0],))) == []
    assert set(saved_keys.encryption_keys(saved_keys.places())) == set(keys)
    root = kubeconfig.with_name("kybern-keys")
    assert {path.stat().st_mode & 0o077 for path in (root, *root.rglob("*"))} == {0}


def test_a_folder_that_cannot_be_written_is_a_warning(kubeconfig: Path) -> None:
    kubeconfig.parent.touch()
    assert "are not saved" in save(kubeconfig, Keys("kybern", OURS, password="1"))[0]


def test_a_restore_tries_only_the_passwords_of_its_cluster_or_destination(kubeconfig: Path) -> None:
    for cluster, place, password in ((OURS, "/mnt/a", "1"), (OURS, "/mnt/a/", "2"), (THEIRS, "/mnt/a", "3")):
        save(kubeconfig, Keys("kybern", cluster, place, password))
    save(kubeconfig, Keys("other", "c" * 32, "/mnt/b", "4"))
    assert passwords_for("/mnt/a", None).known == ["3", "2", "1"]
    assert passwords_for("/mnt/a", None, cluster_id=f"{OURS}-restored").known == ["2", "1", "3"]
    assert passwords_for("/mnt/moved", None, cluster_id=OURS).known == ["2", "1"]
    with pytest.raises(UserError, match=r"no password for /mnt/moved is saved in .*\.kube/kybern-keys"):
        passwords_for("/mnt/moved", None)


async def test_the_user_is_asked_only_if_no_saved_password_opens_the_backups(
    kubeconfig: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for password in ("right", "refused"):
        save(kubeconfig, Keys("kybern", OURS, "/mnt/a", password))

    async def choose(right: str, failure: str = WRONG_PASSWORD) -> str:
        async def attempt(password: str) -> None:
            if password != right:
                raise UserError(failure)

        return await passwords_for("/mnt/a", None).choose(attempt)

    assert await choose("right") == "right"
    with pytest.raises(UserError, match="not mounted"):
        await choose("right", "it is not mounted")
    with pytest.raises(UserError, match=r"no password that is saved in .* opens /mnt/a"):
        await choose("newer")
    monkeypatch.setattr("sys.stdin", io.StringIO("newer\n"))
    assert await choose("newer") == "newer"


async def test_a_command_saves_the_password_unless_it_is_a_masters_or_a_tenants(
    kubeconfig: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    answers = [StatusError(403, Reason.FORBIDDEN, "no"), Keys("kybern", OURS, "/mnt/a", "1")]
    monkeypatch.setattr(saved_keys, "of_cluster", AsyncMock(side_effect=answers))
    (tmp_path / "master.yaml").touch()
    await save_or_remind(Mock(), tmp_path / "admin.kubeconfig", tmp_path)
    assert "Keep a copy outside the cluster" in capsys.readouterr().out
    await save_or_remind(Mock(), kubeconfig, tmp_path)
    assert (capsys.readouterr(), saved_keys.passwords(saved_keys.places(), "/mnt/a", report=print)) == (("", ""), [])
    await save_or_remind(Mock(), kubeconfig, tmp_path)
    assert passwords_for("/mnt/a", None).known == ["1"]
