"""Suspends backups during a lock-out: they contain the new keys, and the thief may be able to read the destination.

A lock-out (`kybern cluster lock-out`) replaces all keys that a stolen laptop could read. It calls `hold` before it
replaces them, which suspends all backups. At its end it calls `narrow`, after which only the destinations that the
thief may know stay suspended. A destination is the directory, bucket or SFTP server that holds the backups. Both
functions run on a master, and note the suspension in the ConfigMap of the backups' state.

The coroutines raise StatusError when the API refuses or does not answer.
"""

from __future__ import annotations

from collections.abc import Collection

from cli.cluster.host.join_tokens import AdminClient
from cli.cluster.users.accounts import ignoring
from kybern.api.errors import Reason
from kybern.api.records.backups import backup_state
from kybern.api.records.backups.volume_backups import PASSWORD_SECRET
from kybern.api.records.users.credentials import LOCK_OUT, REVOCATIONS
from kybern.api.resources import CONFIG_MAPS, SECRETS
from kybern.api.types import ConfigMap, decode
from kybern.backups.keys import SYSTEM
from kybern.clock import rfc3339
from kybern.pki import utc_now
from kybern.struct import Frozen


class Held(Frozen):
    """The backup destinations that the cluster uses, last used or held before, and whether a backup password exists."""

    destinations: frozenset[str]
    has_password: bool


async def hold(client: AdminClient) -> Held:
    """Suspend backups to any destination, and return the destinations that the thief may know."""
    with ignoring(Reason.ALREADY_EXISTS):
        await client.create(CONFIG_MAPS, {"metadata": {"name": backup_state.NAME}}, SYSTEM)
    patch = {"data": {backup_state.HELD_EVERYWHERE: "true"}}
    data = decode(await client.patch(CONFIG_MAPS, backup_state.NAME, patch, SYSTEM), ConfigMap).data
    status = backup_state.status_of(data)
    known = {status.destination if status else "", data.get(backup_state.USED, ""), *backup_state.held_at(data)}
    passwords = await client.list(SECRETS, SYSTEM, fields=f"metadata.name={PASSWORD_SECRET}")
    return Held(frozenset(known - {""}), bool(passwords.items))


async def narrow(client: AdminClient, destinations: Collection[str]) -> None:
    """Allow backups again, except to these destinations, and store the time of the lock-out.

    The time is stored among the revocations. A store that is restored from before the lock-out lacks it, which shows
    that this store has the stolen backup password.
    """
    with ignoring(Reason.ALREADY_EXISTS):
        await client.create(CONFIG_MAPS, {"metadata": {"name": REVOCATIONS}}, SYSTEM)
    # The API refuses to move the lock-out time backwards. If a later one is stored, that is just as safe.
    with ignoring(Reason.INVALID):
        await client.patch(CONFIG_MAPS, REVOCATIONS, {"data": {LOCK_OUT: rfc3339(utc_now())}}, SYSTEM)
    data = {backup_state.HELD_EVERYWHERE: None, backup_state.HELD_AT: "\n".join(sorted(destinations)) or None}
    await client.patch(CONFIG_MAPS, backup_state.NAME, {"data": data}, SYSTEM)
