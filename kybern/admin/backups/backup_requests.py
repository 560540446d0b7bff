"""The client's side of backup maintenance: reads the destination's state, and sends requests to the leading master."""

from __future__ import annotations

import asyncio
import contextlib
import secrets
from collections.abc import Mapping

import msgspec

from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers.backups import backup_state
from kybern.api.helpers.backups.backup_state import REQUEST, RESULT, Overview, Request, Result
from kybern.api.helpers.backups.volume_backups import LIST_PATH, Backup, encode
from kybern.api.types import ConfigMap, decode
from kybern.backups.keys import SYSTEM
from kybern.backups.steps import OWNER
from kybern.bootstrap import settings_editor
from kybern.client.objects import ObjectsClient, path
from kybern.config import paths
from kybern.errors import UserError
from kybern.formatting import printable

_POLL_INTERVAL = 0.25
# Several nodes may be asked in turn.
_LIST_TIMEOUT = 200.0
# Seconds for which the API may be away.
_API_TIMEOUT = 120.0


async def overview(api: ObjectsClient) -> Overview:
    """Fetch the destination's location, its owner and the names of its repositories."""
    return msgspec.convert(await api.get(LIST_PATH, {}, _LIST_TIMEOUT), Overview)


async def backups_in(api: ObjectsClient, repository: str) -> list[Backup]:
    """A repository's backups, oldest first."""
    query = {"repository" if repository.startswith("_") else "namespace": repository}
    return msgspec.convert(await api.get(LIST_PATH, query, _LIST_TIMEOUT), list[Backup])


async def state(api: ObjectsClient) -> Mapping[str, str]:
    """Read the data of the ConfigMap `backup-state`, which is empty before backups are first used."""
    try:
        return decode(await api.read(resources.CONFIG_MAPS, backup_state.NAME, SYSTEM), ConfigMap).data
    except StatusError as error:
        if error.reason != Reason.NOT_FOUND:
            raise
        return {}


async def _patch_state(api: ObjectsClient, values: Mapping[str, str | None]) -> None:
    """Set keys of the ConfigMap `backup-state`. A value of None removes the key."""
    await api.patch(resources.CONFIG_MAPS, backup_state.NAME, {"data": values}, SYSTEM)


async def ask(api: ObjectsClient, request: Request) -> Result:
    """Send a maintenance request to the leading master, and wait for its result, even if the leader changes.

    Cancelling this call withdraws the request.

    Raises:
        UserError: when somebody else withdraws the request.
    """
    key, now = secrets.token_hex(8), asyncio.get_running_loop().time
    if not await state(api):
        document = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": backup_state.NAME}}
        # The leader may be quicker.
        with contextlib.suppress(StatusError):
            await api.ask("POST", path(resources.CONFIG_MAPS, SYSTEM), {}, msgspec.json.encode(document))
    await _patch_state(api, {REQUEST + key: encode(request)})
    try:
        answered = now()
        while True:
            await asyncio.sleep(_POLL_INTERVAL)
            try:
                data = await state(api)
            except StatusError as error:
                if (error.code < 500 and error.code != 429) or now() - answered > _API_TIMEOUT:
                    raise
                continue
            answered = now()
            if (result := backup_state.records(data, RESULT, Result).get(key)) is not None:
                return result
            if REQUEST + key not in data:
                raise UserError(f"the request to {request.action} was cancelled")
    finally:
        with contextlib.suppress(StatusError):
            await _patch_state(api, {REQUEST + key: None, RESULT + key: None})


async def take_over(api: ObjectsClient) -> str:
    """Make the cluster the owner of its destination, and end a drill; returns what was done, in words.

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
