"""Takes pods and volumes off a machine before `kybern cluster remove` resets it, and says what stays behind.

`maintenance.remove` calls `plan`, shows the plan's warning to the user, and after the confirmation calls
`DrainPlan.run`. A local volume is moved to another node through the cluster's backup destination. A replicated volume
gets a new copy elsewhere (`copies.py`), and a drain is refused while only this machine's copy is current.

The removal must not delete a volume's data. So the reset keeps the volumes on the disk, and a machine whose version
cannot do that stays in the cluster for as long as it has volumes.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime

from cli.cluster.fleet.access import masters
from cli.cluster.fleet.connection.shell import HostError, Shell
from cli.cluster.fleet.planning.inventory import Inventory
from cli.cluster.fleet.removal import copies, volumes
from cli.cluster.fleet.removal.volumes import Storage
from cli.shared.reporting import Report
from kybern.api.records.backups.volume_transfers import transfer_of
from kybern.document import Document
from kybern.errors import UserError
from kybern.host.drain import require_other_copies


@dataclass(frozen=True, slots=True)
class DrainPlan:
    """The plan for draining a running machine and moving its volumes before its removal. `plan` creates it."""

    machine: Shell
    master: Shell
    inventory: Inventory
    drains: bool
    moves: bool
    # The lines that are shown before the user is asked to confirm.
    warning: Sequence[str]
    # The replicated claims that get a new copy once the machine has left.
    recopied: Sequence[str]

    async def run(self, report: Report) -> list[str]:
        """Drain the machine and move its volumes.

        Return the final report's lines on the volumes that were not moved.

        Raises:
            UserError: when pods do not leave, or the machine must stay for the sake of a volume.
        """
        name = self.machine.name
        # The drain comes first, because a move stops pods without regard to their disruption budgets.
        if self.drains:
            report(f"{name}: moving its pods")
            await self.machine.change("kybern reset --drain-only", report, verbose=True)
        if self.moves:
            await volumes.move_off(name, self.master, self.inventory, report)
        # The volumes are checked again: the drain and the moves may take hours, during which the other copy of a
        # replicated volume may have failed.
        storage = await volumes.read_storage(self.master, self.inventory)
        if self.drains:
            require_other_copies(name, storage.last_copies(name))
            _require_no_transfer(name, storage)
        if not (unmoved := storage.describe(name, datetime.now(UTC), paths=True)):
            return []
        return [
            f"These volumes were not moved, so their pods cannot start. Their data is still on the disk of {name}:",
            *unmoved,
            f"To use them again, add {name} to the cluster again, or copy their files with `kybern volume import`.",
        ]


async def plan(machine: Shell, master: Shell, inventory: Inventory, *, drain: bool) -> DrainPlan:
    """Inspect the volumes of a machine that is to be removed, and plan its drain and the moves. Changes nothing.

    Raises:
        UserError: when the volumes cannot be listed, or the machine must stay for the sake of a volume.
    """
    name = machine.name
    storage = await volumes.read_storage(master, inventory)
    if drain:
        require_other_copies(name, storage.last_copies(name))
    claims = storage.describe(name, datetime.now(UTC))
    moves = drain and bool(claims) and _has_destination(await masters.settings(master, inventory))
    if moves:
        heading = "These volumes will be moved while their pods are stopped. What cannot be moved stays on its disk:"
    else:
        reason = "A move needs a backup destination, and the cluster has none" if drain else "--no-drain moves nothing"
        heading = f"{reason}. These volumes will stay on its disk, and their pods cannot start:"
    recopied, single = copies.to_replace(storage, name) if drain else ([], [])
    warning = [*([heading, *claims] if claims else []), *copies.warning(recopied, single)]
    return DrainPlan(machine, master, inventory, drain, moves, warning, recopied)


async def warning_of_loss(name: str, master: Shell, inventory: Inventory) -> list[str]:
    """Return warning lines that list the volumes whose only data is on a machine that is gone."""
    try:
        claims = (await volumes.read_storage(master, inventory)).describe(name, datetime.now(UTC))
    except HostError as error:
        # The removal continues: it deletes nothing on that machine, and may be what repairs the cluster.
        return f"Its volumes cannot be listed. {error}".splitlines()
    heading = "No other node has the data of these volumes; `kybern backup volume restore` brings a backup back:"
    return [heading, *claims] if claims else []


def _has_destination(settings: Document) -> bool:
    """Return whether the cluster's settings name a backup destination."""
    return bool(settings.get("volume_backup", {}).get("destination"))


def _require_no_transfer(name: str, storage: Storage) -> None:
    """Raise UserError if a volume is being moved or restored to or from the machine.

    The cluster continues a move even after the command that requested the move was interrupted.
    """
    at_stake = {volume.name for volume in storage.at_stake(name)}
    for volume in storage.volumes:
        transfer = transfer_of(volume.metadata.annotations)
        if transfer is not None and not transfer.ended and (volume.name in at_stake or transfer.target.node == name):
            problem = f"{name} stays in the cluster, because volume {volume.name} is being moved or restored"
            raise UserError(problem, "run this again when that has ended")
