"""What the commands do with claims that are backed up together, and with backups that are not consistent."""

import asyncio
from datetime import UTC, datetime
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from cli.commands import backup_volume
from cli.data.backups.restoring.source import Source
from cli.data.volumes.volume_requests import VolumeRequests
from kybern.api.records import record_json
from kybern.api.records.backups.volume_backups import LAST_BACKUP, Backup, LastBackup
from kybern.api.records.backups.volume_transfers import Result
from kybern.errors import UserError

NOW = datetime(2030, 1, 1, tzinfo=UTC)
BACKUPS = [
    Backup(name, claim, NOW, claim_uid=claim, sequence=number, moment=name[0], consistent=name[0] == "a")
    for number, (name, claim) in enumerate([("a1", "data"), ("a2", "log"), ("b1", "data"), ("b2", "log")])
]


@pytest.mark.parametrize(("prefix", "ids"), [("", ["b1", "b2"]), ("a2", ["a1", "a2"])])
def test_the_id_of_one_backup_chooses_the_moment_for_all_claims(prefix, ids):
    chosen = backup_volume._choose(BACKUPS, {"data": "data", "log": "log"}, prefix, {})
    assert [backup.id for backup in chosen.values()] == ids


async def test_a_command_backs_up_the_claims_of_one_pod_only_once():
    moment_of, asked = {"data": "old", "log": "old", "other": ""}, []

    class Requests(VolumeRequests):
        async def find(self, name):
            last = record_json.encode(LastBackup(NOW, id=name, moment=moment_of[name]))
            return SimpleNamespace(metadata=SimpleNamespace(annotations={LAST_BACKUP: last}))

        async def run(self, name, **_):
            asked.append(name)
            moment_of.update({} if name == "other" else {"data": "new", "log": "new"})
            return Result("1", "Succeeded")

    requests, moments = Requests(Mock(), "default", print), set[str]()
    results = [await requests.back_up(name, moments) for name in ("other", "data", "log")]
    assert (asked, results[-1].message.split()[:2]) == (["other", "data"], ["backup", "log"])


async def test_the_restore_of_a_namespace_names_a_backup_that_is_not_consistent():
    source, told = Mock(), list[str]()
    source.destination.repository.return_value.backups = AsyncMock(return_value=BACKUPS)
    claim: Any = SimpleNamespace(namespace="shop", name="data", metadata={"uid": "data"}, annotations={})
    await Source.awaited(source, [claim], BACKUPS[-1], told.append, ())
    assert len(told) == 1
    assert "backup b1 of claim data is not consistent" in told[0]
    assert "the newest consistent one is a1" in told[0]


@pytest.mark.parametrize(
    ("earlier", "warnings"),
    [
        ([], ["warning: rows has no backup"]),
        ([True], ["warning: rows has not been backed up since this namespace was created"]),
        ([True, False], []),
    ],
)
def test_the_list_does_not_deny_a_backup_that_it_shows(earlier, warnings):
    claim: Any = SimpleNamespace(name="rows", metadata=SimpleNamespace(annotations={}))
    backups = [*BACKUPS, *(Backup("c1", "rows", NOW, earlier=each) for each in earlier)]
    assert [line for line in backup_volume._notes([claim], backups) if line.startswith("warning")] == warnings


def test_a_restore_of_the_newest_backup_stops_if_only_an_older_one_is_consistent(monkeypatch):
    requests = AsyncMock(namespace="shop")
    requests.backups.return_value, requests.claims.return_value = BACKUPS, []
    monkeypatch.setattr(backup_volume, "run_requests", lambda run, *_, **__: asyncio.run(run(requests)))
    with pytest.raises(UserError, match=r"claim data, b1 of .* consistent one is a1 of .* Nothing was changed"):
        backup_volume.restore(["data"])
