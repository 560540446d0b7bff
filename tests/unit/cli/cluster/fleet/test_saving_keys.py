"""Saving the keys of a cluster whose masters are older than the command."""

import json
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from cli.cluster.fleet.access import keys, masters
from cli.cluster.fleet.connection import calling
from cli.cluster.fleet.connection.shell import Shell
from cli.cluster.fleet.planning.inventory import Inventory
from cli.shared import saved_keys
from kybern.backups.keys import Password, secret_of
from kybern.errors import UserError

SECRETS = "/api/v1/namespaces/kube-system/secrets"


@pytest.fixture
def answer(monkeypatch: pytest.MonkeyPatch) -> AsyncMock:
    """What a master of 0.6.0 lists."""
    settings = {"name": "kybern", "volume_backup": {"destination": "/mnt/backup"}}
    monkeypatch.setattr(calling, "has_keys", AsyncMock(return_value=False))
    monkeypatch.setattr(masters, "settings", AsyncMock(return_value=settings))
    monkeypatch.setattr(Shell, "ask", ask := AsyncMock())
    return ask


async def save(folder: Path) -> list[str]:
    said: list[str] = []
    await keys.save(Shell("m1"), Inventory(id=f"{'a' * 32}-restored"), [folder / "config"], said.append)
    return said


async def test_the_password_is_saved_without_an_upgrade(answer: AsyncMock, tmp_path: Path) -> None:
    """`kybern cluster destroy` would otherwise leave backups that nothing opens."""
    secrets = [{"metadata": {"name": "other"}}, secret_of(Password("made-up"))]
    answer.return_value = json.dumps({"items": {SECRETS: secrets}})
    assert await save(tmp_path) == [f"Saved the backups' password in {tmp_path}/kybern-keys/kybern-{'a' * 12}."]
    assert saved_keys.passwords([tmp_path / saved_keys.FOLDER], "/mnt/backup", report=print) == ["made-up"]


async def test_a_cluster_without_a_password_has_nothing_to_save(answer: AsyncMock, tmp_path: Path) -> None:
    answer.return_value = json.dumps({"items": {SECRETS: []}})
    assert await save(tmp_path) == []


async def test_a_password_that_cannot_be_read_is_not_taken_for_none(answer: AsyncMock, tmp_path: Path) -> None:
    answer.return_value = json.dumps({"items": {}, "errors": {SECRETS: "the store does not answer"}})
    (said,) = await save(tmp_path)
    assert "are not saved" in said


async def test_the_last_copy_of_a_password_is_not_given_up(answer: AsyncMock, tmp_path: Path) -> None:
    answer.return_value = json.dumps({"items": {SECRETS: [secret_of(Password("made-up"))]}})
    (tmp_path / saved_keys.FOLDER).touch()
    assert "are not saved" in (await save(tmp_path))[0]
    with pytest.raises(UserError, match="would be lost with the cluster"):
        await keys.save(Shell("m1"), Inventory(id="a" * 32), [tmp_path / "config"], print, is_last_chance=True)
