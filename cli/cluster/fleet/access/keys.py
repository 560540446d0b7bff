"""Fetches a cluster's keys from a master over SSH, and saves them with `cli.shared.saved_keys`."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import msgspec

from cli.cluster.fleet.access import masters
from cli.cluster.fleet.connection import calling
from cli.cluster.fleet.connection.shell import HostError, Shell
from cli.cluster.fleet.planning.inventory import Inventory
from cli.shared import saved_keys
from cli.shared.reporting import Report, warning
from cli.shared.saved_keys import Keys
from kybern.api.records.backups.volume_backups import PASSWORD_SECRET
from kybern.api.types import Secret
from kybern.backups.errors import BackupError
from kybern.backups.keys import SYSTEM, password_of
from kybern.errors import UserError

_SECRETS = f"/api/v1/namespaces/{SYSTEM}/secrets"


async def save(
    master: Shell, inventory: Inventory, kubeconfigs: Sequence[Path], report: Report, *, is_last_chance: bool = False
) -> None:
    """Save the encryption keys and the backups' password. A failure is a warning, and the next run tries again.

    Raises:
        UserError: when there is no next run, and this computer cannot store the password of existing backups.
    """
    try:
        if await calling.has_keys(master):
            keys = await calling.ask(master, "keys", Keys, masters.own_context(master, inventory))
        else:
            keys = await _password_only(master, inventory)
    except (HostError, BackupError) as error:
        report(warning(f"the keys that a restore needs are not saved; `kybern cluster up` tries again. {error}"))
        return
    if not saved_keys.save(kubeconfigs, keys, report) and is_last_chance and keys.password:
        raise UserError(
            "the backups' password cannot be saved, and would be lost with the cluster; nothing was changed",
            "make that folder writable, or free some space for it",
        )


async def _password_only(master: Shell, inventory: Inventory) -> Keys:
    """Legacy (0.6.0): its masters lack the call `keys`. The password suffices, because a backup has the other keys."""
    lists = await masters.objects(master, inventory, [_SECRETS])
    if _SECRETS not in lists.items:
        raise HostError(f"{master.name}: the backups' password cannot be read: {lists.errors.get(_SECRETS)}")
    secret = next((each for each in lists.items[_SECRETS] if each["metadata"]["name"] == PASSWORD_SECRET), None)
    settings = await masters.settings(master, inventory)
    return Keys(
        settings.get("name", ""),
        inventory.id.partition("-")[0],
        (settings.get("volume_backup") or {}).get("destination", ""),
        "" if secret is None else password_of(msgspec.convert(secret, Secret)).text,
    )


async def until_encrypted(master: Shell, inventory: Inventory, kubeconfigs: Sequence[Path], report: Report) -> None:
    """Save the keys, and wait until the masters have encrypted the store. After a downgrade, they would not.

    Raises:
        HostError: when the masters do not finish that.
    """
    if await calling.has_keys(master):
        await save(master, inventory, kubeconfigs, report)
        if await calling.ask(master, "until-encrypted", bool):
            report("The Secrets are encrypted, in the store and in the masters' snapshots.")
