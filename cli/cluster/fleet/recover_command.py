"""`kybern cluster recover`: rebuilds the cluster from the remaining masters, after most were lost for good.

The store, Kybern's replacement for etcd, needs a majority of the masters. Without one, this command makes the survivor
with the newest Raft log the only member, which gives up the writes that only the lost masters had. The command runs on
the user's computer, and calls `recover` once it has connected to the machines over SSH.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from cli.cluster.fleet import maintenance, up
from cli.cluster.fleet.access import masters
from cli.cluster.fleet.connection import calling
from cli.cluster.fleet.connection.shell import Shell
from cli.cluster.fleet.connection.ssh import Connections
from cli.cluster.fleet.planning import plan
from cli.cluster.fleet.planning.plan import Action, Step
from cli.cluster.host.calls import LogPosition
from cli.shared.reporting import Report
from kybern.errors import UserError
from kybern.struct import replace


async def recover(
    confirm: Callable[[Sequence[str]], None], request: up.Request, connections: Connections, report: Report
) -> None:
    """Run `kybern master recover` on the master with the newest data, and join the other survivors to it again.

    The lost machines stay in the cluster file, because `kybern cluster remove` names their volumes.

    Raises:
        UserError: when no master is left, or so many that no write has to be given up.
    """
    desired, shells = request.inventory, connections.shells
    fleet = await maintenance.gather_fleet(desired, shells, report)
    survivors = {machine.name: machine for machine in fleet.masters if "store_data" in machine.facts.flags}
    if fleet.cluster is None or not survivors:
        raise UserError("no master with the store's data answers; nothing was changed", plan.IF_ALL_ARE_LOST)
    lost = [name for name in fleet.cluster.masters if name not in survivors]
    if len(survivors) > len(lost):
        raise UserError(
            f"most masters are there ({', '.join(survivors)}), so there is nothing to recover; nothing was changed",
            "`kybern cluster up` starts their daemons, and `kybern cluster remove NAME --gone` takes a lost one out",
        )
    reasons = [f"  {_why_lost(name, connections)}" for name in lost]
    confirm([
        f"The cluster {desired.name} will continue with {', '.join(survivors)}, and remove these masters:",
        *reasons,
        "Writes that only they have are lost. If they can be started again, do that instead. Otherwise keep them off.",
    ])  # fmt: skip
    positions = (
        {name: await _position(shells[name]) for name in survivors}
        if len(survivors) > 1
        else dict.fromkeys(survivors, (0, 0))
    )
    best = shells[max(positions, key=positions.__getitem__)]
    report(f"{best.name}: becoming the only master")
    await best.change("kybern master recover --yes", report)
    # The newer revision makes this master's record win against the record of a lost master that starts again.
    record = fleet.cluster.record
    await masters.write_record([best], replace(record, revision=max(record.revision, desired.revision) + 1))
    await masters.until_serving(best, {best.name: ("store", "master")})
    for name, machine in survivors.items():
        if name != best.name and machine.member is not None:
            await shells[name].change("systemctl stop kybern-master kybern-store", report)
            await up.act([Step(Action.JOIN_MASTER, machine, machine.member.address)], desired, shells, best, report)
    addresses = {name: machine.member.address for name, machine in survivors.items() if machine.member}
    await up.update_kubeconfig(
        request.kubeconfigs, desired.name, list(survivors.values()), addresses, shells, report, create=False
    )
    report(f"The cluster {desired.name} works again. Take the lost machines out, and then add new ones:")
    for name in lost:
        report(f"  kybern cluster remove {name}{'' if name in shells else ' --gone'}")


def _why_lost(name: str, connections: Connections) -> str:
    """Return a line that tells the user why a master counts as lost."""
    if name in connections.shells:
        return f"{name}: no master with data was found"
    return str(connections.failures.get(name) or f"{name}: the cluster file lacks it, and it was not reached")


async def _position(master: Shell) -> tuple[int, int]:
    """Return the term and the index of the last entry in a master's Raft log."""
    position = await calling.ask(master, "log-position", LogPosition)
    return position.term, position.index
