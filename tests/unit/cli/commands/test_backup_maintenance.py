"""`kybern backup list` for a user who has rights in one namespace only."""

import asyncio
from datetime import UTC, datetime
from types import SimpleNamespace

import msgspec
import pytest

from cli.commands import backup_maintenance
from kybern.api.errors import Reason, StatusError
from kybern.api.records.backups.volume_backups import Backup


class TenantsApi:
    async def get(self, path, query, timeout):
        if query != {"namespace": "shop"}:
            raise StatusError(403, Reason.FORBIDDEN, "not at the cluster scope")
        return msgspec.to_builtins([Backup("f7d9fa22" * 8, "data", datetime.now(UTC))])

    async def list(self, resource, namespace):
        return SimpleNamespace(items=[])

    async def ask(self, method, path, query, seconds):
        raise StatusError(403, Reason.FORBIDDEN, "not in kube-system")


@pytest.mark.parametrize("output", ["table", "json"])
def test_a_tenant_lists_the_backups_of_its_namespace_and_no_others(output, monkeypatch, capsys):
    monkeypatch.setattr(backup_maintenance, "_call", lambda run, *_: asyncio.run(run(TenantsApi())))
    backup_maintenance.list_backups(namespace="shop", output=output)
    printed = capsys.readouterr().out
    assert "f7d9fa22" in printed and "never" not in printed
    with pytest.raises(StatusError):
        backup_maintenance.list_backups(output=output)
