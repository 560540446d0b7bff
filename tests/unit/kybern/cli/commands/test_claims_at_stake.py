"""Commands that destroy data name the claims first."""

import asyncio
from datetime import UTC, datetime
from unittest.mock import AsyncMock

import msgspec

from kybern.api.helpers.backups.volume_backups import Backup
from kybern.api.helpers.volume_binding import StorageObject
from kybern.cli.commands import backup_volume, volume


def test_overwrite_names_the_size_and_the_last_backup(tmp_path, monkeypatch, capsys):
    spec = {"volumeName": "pv", "resources": {"requests": {"storage": "2Gi"}}}
    claim = {"metadata": {"name": "db", "namespace": "shop"}, "spec": spec}
    requests = AsyncMock()
    requests.find.return_value = msgspec.convert(claim, StorageObject)
    requests.backups.return_value = [Backup("a" * 8, "other", datetime.now(UTC))]
    requests.run_together.return_value = {}
    for module in (backup_volume, volume):
        monkeypatch.setattr(module, "run_requests", lambda run, *_: asyncio.run(run(requests)))
    monkeypatch.setattr("kybern.admin.volumes.archives.pieces", lambda *_: iter([b"tar"]))
    backup_volume.restore(["db"], source="other", overwrite=True)
    volume.import_("db", str(tmp_path), overwrite=True)
    line = "--overwrite replaces the files of shop/db (2Gi, no backup since its creation)\n"
    assert capsys.readouterr().err == line * 2
