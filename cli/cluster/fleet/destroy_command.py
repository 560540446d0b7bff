"""`kybern cluster destroy`: resets every machine of a cluster, after naming the claims that this deletes.

The command runs on the user's computer, and calls `destroy` once it has connected to the machines of the cluster file
(`kybern-cluster.yaml`). A reset is `kybern reset` on a machine, which deletes Kybern's configuration and data there.
Claims are PersistentVolumeClaims, and the trash is the folder in which a node keeps the files of deleted claims for a
while.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime

from cli.cluster.fleet import maintenance, up
from cli.cluster.fleet.access import keys, kubeconfig, masters
from cli.cluster.fleet.connection.shell import HostError, Shell, on_all
from cli.cluster.fleet.connection.ssh import Connections
from cli.cluster.fleet.maintenance import Fleet
from cli.cluster.fleet.planning import inventory
from cli.cluster.fleet.planning.inventory import Inventory
from cli.cluster.fleet.planning.plan import Machine
from cli.cluster.fleet.removal import remote_reset, volumes
from cli.cluster.fleet.upkeep import environment_repair
from cli.shared.reporting import Report
from kybern.api.helpers.volume_binding import host_path_of
from kybern.errors import UserError
from kybern.formats.trash import FOLDER, RECORD, Removal
from kybern.struct import replace

# This lists the folders that a reset deletes: those of volumes, and those of deleted claims in the trash.
_LIST_FOLDERS = f"""
for folder in /var/lib/kybern/volumes/pvc-*; do [ ! -e "$folder" ] || echo "$folder"; done
for folder in /var/lib/kybern/volumes/{FOLDER}/*/pvc-*; do
  if grep -qs '"reason":"{Removal.DELETED}"' "$folder/../{RECORD}"; then echo "$folder"; fi
done
"""


@dataclass(frozen=True, slots=True)
class Options:
    """The options of `kybern cluster destroy`. `confirm` is given the lines of a warning, and raises to cancel."""

    confirm: Callable[[Sequence[str]], None]
    keep_volumes: bool = False
    uninstall: bool = False


async def destroy(ending: Options, request: up.Request, connections: Connections, report: Report) -> None:
    """Reset the cluster's machines, and delete its contexts and its file. The backups stay.

    Raises:
        UserError: when a machine does not answer or is not reset. That machine stays in the file, for another run.
    """
    desired, shells = request.inventory, connections.shells
    fleet = await maintenance.gather_fleet(desired, shells, report)
    # If an earlier run has reset all masters, only the cluster file's id says which cluster is meant.
    cluster_id = fleet.cluster.id if fleet.cluster else desired.id
    # Only machines with this cluster's id are reset. An address in the file may lead to a machine of another cluster by
    # now, whose data must not be deleted.
    doomed = [m for m in fleet.machines if m.facts.membership and m.facts.membership.id == cluster_id != ""]
    if not doomed:
        problem = f"no machine that answers is in the cluster of {request.file}; nothing was changed"
        raise UserError(problem, "see `kybern cluster status`; if the cluster was destroyed, delete that file")
    environment_repair.require_none(doomed)
    warning = [
        f"The cluster {desired.name} and all of its objects will be deleted. Its backups stay.",
        f"These machines will be reset: {', '.join(f'{m.name} ({m.host.ssh})' for m in doomed)}.",
        *(["Kybern will be uninstalled from them."] if ending.uninstall else ()),
        *(f"{name} does not answer, and will not be reset." for name in connections.failures),
        *await _volume_warnings(fleet, doomed, desired, shells, keep_volumes=ending.keep_volumes),
    ]
    if request.dry_run:
        for line in (*warning, "Nothing was changed."):
            report(line)
        return
    if fleet.masters:
        await keys.save(shells[fleet.masters[0].name], desired, request.kubeconfigs, report, is_last_chance=True)
    ending.confirm(warning)
    # The id is saved before the first reset, so that a second run knows the cluster even when no master is left.
    inventory.save(request.file, desired := replace(desired, id=cluster_id))
    if fleet.masters:
        await _drop_contexts(request, shells[fleet.masters[0].name], report)
    command = "kybern reset --yes --no-drain" + (" --keep-volumes" if ending.keep_volumes else "")
    for group in ([m for m in doomed if not m.is_master], [m for m in doomed if m.is_master]):
        for machine in group:
            report(f"{machine.name}: resetting")
        await on_all(remote_reset.reset(shells[m.name], command, report, uninstall=ending.uninstall) for m in group)
    if connections.failures:
        inventory.save(
            request.file, replace(desired, hosts={name: desired.hosts[name] for name in connections.failures})
        )
        remedy = f"run this again when they answer; if they are gone for good, delete {request.file}"
        raise UserError(f"these machines were not reset: {', '.join(connections.failures)}", remedy)
    request.file.unlink()
    fate = "was uninstalled" if ending.uninstall else "stays installed"
    report(f"The cluster {desired.name} was destroyed, and {request.file} was deleted. Kybern {fate}.")


async def _volume_warnings(
    fleet: Fleet, doomed: Sequence[Machine], desired: Inventory, shells: Mapping[str, Shell], *, keep_volumes: bool
) -> list[str]:
    """Return warning lines that list the cluster's claims, and the volume folders that the API does not know.

    If the API is down, only the folders are listed.
    """
    fate = "stay on the disks" if keep_volumes else "will be deleted; --keep-volumes leaves them on the disks"
    listings = await on_all(shells[machine.name].ask(_LIST_FOLDERS) for machine in doomed)
    folders = [f"  {m.name}: {line}" for m, text in zip(doomed, listings, strict=True) for line in text.splitlines()]
    for master in fleet.masters:
        with contextlib.suppress(HostError):
            storage = await volumes.read_storage(shells[master.name], desired)
            unlisted = [node.name for node in storage.nodes if node.name not in desired.hosts]
            lines = [f"{name} is not in the cluster file, and will not be reset." for name in unlisted]
            if claims := storage.describe_all(datetime.now(UTC)):
                lines += [f"These volumes {fate}:", *claims]
            volume_path_parts = {part for volume in storage.volumes for part in host_path_of(volume).split("/")}
            if unknown_folders := [folder for folder in folders if folder.rpartition("/")[2] not in volume_path_parts]:
                lines += [f"These deleted claims and folders without a volume {fate}:", *unknown_folders]
                if not keep_volumes:
                    lines.append(f"A machine may set a folder without a volume aside in {FOLDER} instead, and says so.")
            return lines
    return [f"The API does not answer. These volumes {fate}:", *folders] if folders else []


async def _drop_contexts(request: up.Request, master: Shell, report: Report) -> None:
    """Remove the cluster's entries from the user's kubeconfig."""
    credentials, _ = await masters.credentials(master)
    documents = kubeconfig.read(request.kubeconfigs)
    file, name = kubeconfig.place(documents, request.inventory.name, credentials)
    if kubeconfig.server_of(documents[file], name):
        kubeconfig.write(file, kubeconfig.without(documents[file], name))
        report(f"Removed the context {name} from {file}.")
