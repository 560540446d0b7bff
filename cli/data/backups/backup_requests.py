"""The client's side of backup maintenance: reads the destination's state, and sends requests to the leading master."""

from __future__ import annotations

import contextlib
import secrets
from collections.abc import Mapping
from functools import partial

import msgspec

from cli.shared.reporting import Report
from cli.shared.requests import Requests, read_record, watched_record, write_record
from kybern.api.errors import StatusError
from kybern.api.records.backups import backup_state
from kybern.api.records.backups.backup_state import REQUEST, RESULT, Overview, Request, Result
from kybern.api.records.backups.volume_backups import LIST_PATH, Backup
from kybern.api.records.record_json import encode
from kybern.backups.steps import OWNER
from kybern.bootstrap import settings_editor
from kybern.client.objects import ObjectsClient
from kybern.config import paths
from kybern.errors import UserError
from kybern.formatting import printable

# Seconds. The master may have to ask several nodes in turn for a list of backups.
_LIST_TIMEOUT = 200.0


async def overview(api: ObjectsClient) -> Overview:
    """Fetch the destination's location, its owner and the names of its repositories."""
    return msgspec.convert(await api.get(LIST_PATH, {}, _LIST_TIMEOUT), Overview)


async def backups_in(api: ObjectsClient, repository: str) -> list[Backup]:
    """Fetch the backups in a repository, oldest first. A repository is a namespace's, unless its name begins with _."""
    query = {"repository" if repository.startswith("_") else "namespace": repository}
    return msgspec.convert(await api.get(LIST_PATH, query, _LIST_TIMEOUT), list[Backup])


async def state(api: ObjectsClient) -> Mapping[str, str]:
    """Read the data of the ConfigMap `backup-state`, which is empty before backups are first used."""
    return await read_record(api, backup_state.NAME)


async def ask(api: ObjectsClient, request: Request, tell: Report = lambda _: None) -> Result:
    """Send a maintenance request to the leading master, and wait for its result, even if the leader changes."""
    key = secrets.token_hex(8)

    async def look() -> Result | None:
        data = await state(api)
        result = backup_state.records(data, RESULT, Result).get(key)
        if result is None and REQUEST + key not in data:
            raise UserError(f"the request to {request.action} was cancelled")
        return result

    remove = partial(write_record, api, backup_state.NAME, {REQUEST + key: None, RESULT + key: None})
    submit = write_record(api, backup_state.NAME, {REQUEST + key: encode(request)})
    result = await Requests(api, tell).carry_out(submit, look, remove, watched_record(api, backup_state.NAME))
    with contextlib.suppress(StatusError):
        await remove()
    return result


async def take_over(api: ObjectsClient) -> str:
    """Make the cluster the owner of its backup destination, end a drill, and return a message about what was done.

    Raises:
        UserError: when the destination cannot be taken. A drill then continues.
    """
    settings = (await settings_editor.read(api)).effective()
    done = []
    if settings.get("volume_backup", {}).get("destination") or not settings.get("drill"):
        if (result := await ask(api, Request("take-over", OWNER))).failed:
            raise UserError(printable(result.message))
        done.append(result.message)
    if settings.get("drill"):
        await settings_editor.update(api, lambda stored: paths.without(stored, ("drill",)))
        done.append("the drill has ended")
    return printable("; ".join(done))
