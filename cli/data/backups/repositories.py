"""Lists the backups of several repositories, and changes their password, through the API."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import msgspec

from cli.data.backups import backup_requests
from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.records.backups import backup_state
from kybern.api.records.backups.backup_state import MaintenanceRecord, Overview
from kybern.api.records.backups.volume_backups import PASSWORD_SECRET, Backup
from kybern.api.types import Secret, decode
from kybern.backups import keys
from kybern.backups.keys import SYSTEM, Password
from kybern.client.objects import ObjectsClient, path
from kybern.errors import UserError
from kybern.formatting import printable

_MAX_PARALLEL_LISTS = 4
_MIN_ID_LENGTH = 4


async def maintenance_records(api: ObjectsClient) -> dict[str, MaintenanceRecord]:
    """Read the maintenance record of each repository, by the repository's name."""
    return backup_state.records(await backup_requests.state(api), backup_state.REPOSITORY, MaintenanceRecord)


async def list_repositories(
    api: ObjectsClient, repositories: Sequence[str]
) -> tuple[dict[str, list[Backup]], dict[str, str]]:
    """List several repositories concurrently. Return their backups, and the errors of those that cannot be listed."""
    listed, failures, limit = {}, {}, asyncio.Semaphore(_MAX_PARALLEL_LISTS)

    async def read(name: str) -> None:
        """List the backups of one repository, and record the result or the failure."""
        async with limit:
            try:
                listed[name] = await backup_requests.backups_in(api, name)
            except StatusError as error:
                failures[name] = error.message

    await asyncio.gather(*map(read, repositories))
    return dict(sorted(listed.items())), failures


def find_backup(everything: Sequence[tuple[str, Backup]], prefix: str) -> tuple[str, Backup]:
    """Return the repository and the backup whose id begins with `prefix`. Raise UserError unless exactly one does."""
    matching = [entry for entry in everything if entry[1].id.startswith(prefix)]
    if len(prefix) < _MIN_ID_LENGTH or len(matching) != 1:
        problem = f"{prefix!r} is not the id of exactly one backup; nothing is removed"
        raise UserError(problem, "`kybern backup list --all` shows them")
    return matching[0]


def describe_ownership(overview: Overview) -> str:
    """Return the phrase that says which cluster owns the destination, such as "belongs to this cluster"."""
    if overview.owner == overview.cluster:
        return f"belongs to this cluster ({overview.cluster})"
    owner = f"cluster {overview.owner}" if overview.owner else "no cluster yet"
    return f"belongs to {owner}; this is cluster {overview.cluster}"


async def read_password_secret(api: ObjectsClient) -> Secret | None:
    """Read the Secret with the backup password. Return None if it does not exist."""
    try:
        return decode(await api.read(resources.SECRETS, PASSWORD_SECRET, SYSTEM), Secret)
    except StatusError as error:
        if error.reason != Reason.NOT_FOUND:
            raise
        return None


async def store_password(api: ObjectsClient, secret: Secret | None, text: str, *, lost: bool) -> Overview | None:
    """Write a new backup password into its Secret. Return the destination's overview, or None with `lost`.

    `lost` means that the old password is lost, so the destination is not read. The Secret keeps the previous passwords,
    with which the cluster opens the repositories that have no key for the new password yet.
    """
    previous = keys.password_of(secret).all if secret is not None else ()
    if any(old.text == text for old in previous):
        raise UserError("--from-file: this password has been used before")
    overview = None if lost else await backup_requests.overview(api)
    if overview is not None and overview.owner != overview.cluster:
        raise UserError(
            printable(f"{overview.destination} {describe_ownership(overview)}"), "only its owner changes the password"
        )
    document = keys.secret_of(Password(text, private=True, previous=previous))
    if secret is None:
        await api.ask("POST", path(resources.SECRETS, SYSTEM), {}, msgspec.json.encode(document))
    else:
        meta = document["metadata"] | {"resourceVersion": secret.metadata.resource_version}
        await api.patch(resources.SECRETS, PASSWORD_SECRET, {"metadata": meta, "data": document["data"]}, SYSTEM)
    return overview
