"""Sends the changed files of a writable folder into its claim, deletes the removed ones, and records that.

`observe/folder_changes.py` has decided which files are safe to send. Their digests are recorded in a Secret, also if a
later file fails, so that the next deploy can tell the user's edits from a service's writes.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping

import msgspec

from cli.compose import naming
from cli.compose.cluster.objects import ProjectClient
from cli.compose.convert.service.config_objects import content_object
from cli.compose.convert.storage.mac_owners import Handover
from cli.compose.execute import handover
from cli.compose.observe.folder_changes import SENT_KEY, Update, record_name
from cli.compose.ownership import RECORD, ROLE
from kybern.api.errors import StatusError
from kybern.api.records.routes.volume_files import FILES_PATH
from kybern.errors import UserError
from kybern.formats.tar import PIECE_BYTES
from kybern.struct import replace

_NO_FILE = {"digest": "", "uid": "0", "gid": "0", "mode": "0", "offset": "0", "last": "true"}


async def send_changes(client: ProjectClient, update: Update, report: Callable[[str], object]) -> None:
    """Send the files, and record those that have arrived.

    Raises:
        UserError, StatusError: when a file cannot be sent.
    """
    name = record_name(client.project, update.claim)
    if update.sent is None:
        await client.delete(name)
        return
    files, change = dict(update.sent.files), None
    # A file that replaces another gets that one's owner and mode, so only new files may need another owner.
    if update.converted is not None and not all(replaces for _, replaces in update.changes.values()):
        change = await handover.for_claim(client, update.converted, update.claim, update.folder, report)
    try:
        for path, digest in sorted(update.deletions.items()):
            query = {"namespace": client.namespace, "claim": update.claim, "path": path, "replaces": digest}
            await client.api.ask("PUT", FILES_PATH, query | _NO_FILE, b"", "application/octet-stream")
            del files[path]
            report(f"{update.claim}/{path} deleted")
        for path, (version, replaces) in update.changes.items():
            try:
                await _send(client, update, path, {"digest": version.digest, "replaces": replaces}, change)
            except (OSError, StatusError) as error:
                problem = f"{update.folder / path} cannot be copied into the volume {update.claim}: {error}"
                hint = "the next apply continues with the files that are still missing, unless you add --no-data"
                raise UserError(problem, hint) from error
            files[path] = version
            report(f"{update.claim}/{path} copied")
    finally:
        document = content_object(*name, {SENT_KEY: msgspec.json.encode(replace(update.sent, files=files))})
        document["metadata"]["labels"] = {naming.PROJECT: client.project, ROLE: RECORD}
        await client.apply(document, force=True)


async def _send(
    client: ProjectClient, update: Update, path: str, digests: Mapping[str, str], change: Handover | None
) -> None:
    with (update.folder / path).open("rb") as file:
        status = os.fstat(file.fileno())
        query = {"namespace": client.namespace, "claim": update.claim, "path": path, **digests}
        uid, mode = change.of(status.st_uid, status.st_mode) if change else (status.st_uid, status.st_mode)
        query |= {"uid": str(uid), "gid": str(status.st_gid), "mode": str(mode & 0o777)}
        for offset in range(0, max(status.st_size, 1), PIECE_BYTES):
            piece = {"offset": str(offset), "last": str(offset + PIECE_BYTES >= status.st_size).lower()}
            await client.api.ask("PUT", FILES_PATH, query | piece, file.read(PIECE_BYTES), "application/octet-stream")
