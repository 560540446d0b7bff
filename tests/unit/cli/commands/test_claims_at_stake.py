"""Commands that destroy data name the claims first."""

import asyncio
from datetime import UTC, datetime, timedelta
from unittest.mock import AsyncMock, Mock

import msgspec
import pytest

from cli.commands import backup_volume, config, volume
from cli.data.backups import backup_requests, retention_impact
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers.volume_binding import StorageObject
from kybern.api.records.ages import Age
from kybern.api.records.backups.backup_state import MaintenanceRecord, Orphaned
from kybern.api.records.backups.volume_backups import Backup
from kybern.api.records.record_json import encode
from kybern.api.records.routes.volume_trash import TRASH_PATH
from kybern.bootstrap import settings_editor
from kybern.client.interface import ListResult
from kybern.config import retention
from kybern.images.manifests import ListedImage

SPEC = {"volumeName": "pv", "resources": {"requests": {"storage": "2Gi"}}}
CLAIM = {"metadata": {"name": "db", "namespace": "shop"}, "spec": SPEC}
NOW = datetime.now(UTC)
ENTRY = {"name": "e", "node": "n1", "path": "/t", "claim": "shop/db", "time": NOW}
BACKUPS = [Backup(c * 8, "db", NOW - timedelta(minutes=n + 1), claim_uid="u", own=True) for n, c in enumerate("ab")]


def api_with(*claims):
    """An API that has these claims, an entry in the trash and two backups, and that shows no volumes."""

    async def listed(resource, namespace=""):
        if resource.kind == "PersistentVolume":
            raise StatusError(403, Reason.FORBIDDEN, "no")
        return ListResult(list(map(msgspec.json.encode, claims)) if resource.kind == "PersistentVolumeClaim" else [], 1)

    async def get(path, query, seconds):
        overview = {"destination": "/b", "cluster": "c", "owner": "c", "repositories": ["_cluster", "shop"]}
        return {"items": [ENTRY]} if path == TRASH_PATH else msgspec.to_builtins(BACKUPS) if query else overview

    return Mock(list=listed, get=get)


@pytest.mark.parametrize(
    ("claims", "line"),
    [
        ([CLAIM], "--overwrite replaces the files of shop/db (2Gi, no backup since its creation)\n"),
        ([], "kybern volume import shop/db --from-trash e --overwrite\n"),
    ],
)
def test_a_restore_and_an_import_name_what_they_replace_or_pass_over(tmp_path, monkeypatch, capsys, claims, line):
    requests = AsyncMock(api=api_with(*claims), namespace="shop")
    requests.find.return_value = msgspec.convert(CLAIM, StorageObject) if claims else None
    requests.backups.return_value = BACKUPS
    requests.run_together.return_value = {}
    for module in (backup_volume, volume):
        monkeypatch.setattr(module, "run_requests", lambda run, *_, **__: asyncio.run(run(requests)))
    monkeypatch.setattr("cli.data.volumes.archives.pieces", lambda *_: iter([b"tar"]))
    backup_volume.restore(["db"], overwrite=True)
    volume.import_("db", str(tmp_path), overwrite=True)
    said = capsys.readouterr().err
    assert said.count(line) == 2
    assert "--from-trash e" in said


@pytest.mark.parametrize(
    ("setting", "line"),
    [
        ("volume_trash_ttl=0", "purges the files of claim shop/db"),
        ("volume_backup.keep_last=1", "claim shop/db loses 1 backup"),
        ("volume_trash_ttl=999999", ""),
        # This confirms the stored value, which after a restore of the store is not in force yet.
        ("volume_trash_ttl=259200", "purges the files of claim shop/db"),
        ("volume_backup.keep_last=5", ""),
        ("leftover_days=30", "removes the backups of the deleted namespace old within 10 days"),
        # The leader has not counted a day for it yet.
        ("leftover_days=30", "removes the backups of the deleted claim shop/db in 30 days"),
        ("image_keep_last=2", "the unused pushed images app:1 expire"),
        ("image_keep_last=3", ""),
        ("image_ttl=1", ""),
    ],
)
def test_a_setting_names_what_it_gives_up_before_it_is_stored(monkeypatch, capsys, setting, line):
    async def update(*_, **__):
        said = capsys.readouterr().err
        assert line in said if line else not said
        return []

    file = {"volume_backup": {"destination": "/b", "keep_daily": 0, "keep_weekly": 0, "keep_monthly": 0}}
    state = {"repository.old": encode(MaintenanceRecord("/b", NOW, orphaned=Orphaned(NOW, 1, age=Age(20, NOW))))}
    images = [ListedImage(f"app:{n}", "", 1, [], 1, NOW + timedelta(n), "", unused=n < 3) for n in (1, 2, 3)]
    monkeypatch.setattr(backup_requests, "state", AsyncMock(return_value=state))
    monkeypatch.setattr(retention_impact, "list_images", AsyncMock(return_value=images))
    monkeypatch.setattr(config, "_api", lambda *_: api_with())
    monkeypatch.setattr(settings_editor, "read", AsyncMock(return_value=settings_editor.StoredSettings(None, file)))
    monkeypatch.setattr(settings_editor, "update", stored := AsyncMock(side_effect=update))
    config.set_values([setting])
    assert stored.await_count == 1


def test_each_setting_that_limits_the_life_of_data_has_a_forecast():
    assert set(retention_impact.FORECASTS) == set(retention.NAMES)
