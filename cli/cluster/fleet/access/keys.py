"""Fetches a cluster's keys from a master over SSH, and saves them with `cli.shared.saved_keys`."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from cli.cluster.fleet.access import masters
from cli.cluster.fleet.connection import calling
from cli.cluster.fleet.connection.shell import HostError, Shell
from cli.cluster.fleet.planning.inventory import Inventory
from cli.shared import saved_keys
from cli.shared.reporting import Report, warning
from cli.shared.saved_keys import Keys


async def save(master: Shell, inventory: Inventory, kubeconfigs: Sequence[Path], report: Report) -> None:
    """Save the encryption keys and the backups' password. A failure is a warning, and the next run tries again."""
    try:
        if not await calling.has_keys(master):
            report(f"The version on {master.name} cannot hand over its keys, so `kybern cluster upgrade` saves them.")
            return
        keys = await calling.ask(master, "keys", Keys, masters.own_context(master, inventory))
    except HostError as error:
        report(warning(f"the keys that a restore needs are not saved; `kybern cluster up` tries again. {error}"))
        return
    saved_keys.save(kubeconfigs, keys, report)


async def until_encrypted(master: Shell, inventory: Inventory, kubeconfigs: Sequence[Path], report: Report) -> None:
    """Save the keys, and wait until the masters have encrypted the store. After a downgrade, they would not.

    Raises:
        HostError: when the masters do not finish that.
    """
    if await calling.has_keys(master):
        await save(master, inventory, kubeconfigs, report)
        if await calling.ask(master, "until-encrypted", bool):
            report("The Secrets are encrypted, in the store and in the masters' snapshots.")
