"""Legacy (0.6.0): finds the settings that an upgrade from that release or an earlier one gives today's default.

`kybern cluster upgrade` names them in its notes. It first stores those that the cluster file sets to the old value,
because `kybern cluster up` has never stored a value that was in force already.
"""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from typing import Any

from cli.cluster.fleet.access import masters
from cli.cluster.fleet.connection.shell import HostError, Shell
from cli.cluster.fleet.planning.inventory import Inventory
from cli.shared.reporting import Report
from kybern.config import legacy_defaults, settings

_CONFIG_MAPS = f"/api/v1/namespaces/{settings.NAMESPACE}/configmaps"


def changing(current: Mapping[str, Any], file: Mapping[str, Any], stored: Mapping[str, Any]) -> list[str]:
    """Return the names of the settings whose `current` value the migration replaces. Pure.

    `file` has what a master's file names. A release that does not know a setting behaves as with its old value.
    """
    kept = {**file, **legacy_defaults.migrated(file, stored)}
    return [
        name
        for name, old in legacy_defaults.REPLACED.items()
        if name not in kept and current.get(name, old) in (old, legacy_defaults.UNDECIDED)
    ]


async def find_changing(master: Shell, wanted: Inventory) -> list[str]:
    """Ask a master for the names of the settings whose value the migration replaces.

    Raises:
        HostError: when the master does not answer.
    """
    lists = await masters.objects(master, wanted, [_CONFIG_MAPS])
    if _CONFIG_MAPS not in lists.items:
        raise HostError(f"{master.name}: the stored settings cannot be read: {lists.errors.get(_CONFIG_MAPS)}")
    data = next((m.get("data") or {} for m in lists.items[_CONFIG_MAPS] if m["metadata"]["name"] == settings.NAME), {})
    try:
        file = legacy_defaults.file_settings((await master.ask("cat /etc/kybern/master.yaml")).encode())
        return changing(await masters.settings(master, wanted), file, settings.parse(data.get(settings.KEY, "")))
    except ValueError as error:
        raise HostError(f"{master.name}: the settings cannot be read: {error}") from error


async def store_chosen(master: Shell, wanted: Inventory, report: Report) -> None:
    """Store the cluster file's values of the settings that would change.

    Raises:
        HostError: when the master does not answer, or refuses them.
    """
    assignments = dict(zip(wanted.settings, wanted.assignments(), strict=True))
    if assignments.keys().isdisjoint(legacy_defaults.REPLACED):
        return
    if chosen := [assignments[name] for name in await find_changing(master, wanted) if name in assignments]:
        command = ["kybern", "config", "set", *masters.access_options(master, wanted), *chosen]
        await master.change(shlex.join(command), report)
