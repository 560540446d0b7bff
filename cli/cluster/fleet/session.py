"""Begins every `kybern cluster` command: connects, takes the lock, and corrects the inventory from the masters' record.

The inventory is the content of the cluster file, `kybern-cluster.yaml`, which lists the machines. The user's copy may
be older than a colleague's changes. So the masters keep a record of all changes (`record.py`), from which `connect`
drops the machines that have left, and adds those that the file lacks. The lock keeps two commands from changing the
machines at once (`lock.py`).

`cli.util.machines` calls `connect`, and runs the command inside its block. The cluster file is not written here.
"""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import AsyncIterator, Collection, Mapping

from cli.cluster.fleet.connection import lock, ssh
from cli.cluster.fleet.connection.shell import HostError, Shell, on_all
from cli.cluster.fleet.connection.ssh import Connections, Login
from cli.cluster.fleet.planning import facts, inventory, plan, record
from cli.cluster.fleet.planning.facts import Facts, Membership
from cli.cluster.fleet.planning.inventory import MASTER, NODE, Host
from cli.cluster.fleet.up import Request
from cli.shared.reporting import Report
from kybern.struct import replace


@contextlib.asynccontextmanager
async def connect(
    request: Request, login: Login, report: Report, *, action: str = "", skip: Collection[str] = ()
) -> AsyncIterator[tuple[Request, Connections]]:
    """Connect to the cluster's machines, and yield the request with a corrected inventory, and the connections.

    The machines in `skip` are not contacted. A command that changes machines names its `action`, such as "upgrading",
    and then holds the cluster's lock during the block.

    Raises:
        BusyError: when somebody else has the lock.
    """
    desired, locks = request.inventory, bool(action) and not request.dry_run
    async with contextlib.AsyncExitStack() as stack, lock.holding(action) as held:
        destinations = {name: at for name, at in desired.destinations().items() if name not in skip}
        reached = await stack.enter_async_context(ssh.connect(destinations, login))
        masters = {name: shell for name, shell in reached.shells.items() if desired.hosts[name].role != NODE}
        await held.take(masters.values() if locks else ())
        master_facts = await _gather_facts(masters)
        answering = replace(desired, hosts={name: desired.hosts[name] for name in master_facts})
        if (cluster := plan.own_cluster(desired, plan.machines_of(answering, master_facts))) is None:
            # No master of the cluster answers, or the cluster does not exist yet, so there is no record.
            yield request, reached
            return
        names = {key: _name_in(cluster, each) for key, each in master_facts.items()}
        members = {name for key, name in names.items() if key == name or isinstance(key, inventory.Provisional)}
        desired, notes = record.corrected(desired, cluster.record, {*request.named, *members}, request.given)
        # The record may list machines that the file lacks. They are reached in a second round of connections.
        lacking = _lacking(cluster, request, desired.hosts, reached.failures)
        additional = replace(desired, hosts={name: h for name, h in lacking.items() if name not in {*members, *skip}})
        inventory.check(additional)
        reached_additional = await stack.enter_async_context(ssh.connect(additional.destinations(), login))
        # The record may have a colleague's ssh destination, which may lead to another machine from this computer.
        added = {
            n: additional.hosts[n]
            for n, each in (await _gather_facts(reached_additional.shells)).items()
            if _name_in(cluster, each) == n
        }
        notes += [f"{name} is in the cluster too, at {host.ssh}." for name, host in added.items()]
        for name, error in reached_additional.failures.items():
            notes.append(f"The cluster lists {name} at {additional.hosts[name].ssh}, where ssh fails. {error}")
        desired = inventory.completed(
            replace(desired, hosts=desired.hosts | added), request.loaded, cluster.record.nodes
        )
        desired, of_nodes = record.with_corrected_nodes(desired, request.inventory.revision, cluster.record)
        shells = reached.shells | {name: reached_additional.shells[name] for name in added}
        shells = {name: shells[name] for name in desired.hosts if name in shells}
        unlocked = [
            s for name, s in shells.items() if desired.hosts[name].role == MASTER and s is not masters.get(name)
        ]
        await held.take(unlocked if locks else ())
        for note in (*notes, *of_nodes):
            report(note)
        failures = {name: error for name, error in reached.failures.items() if name in desired.hosts.keys() - shells}
        yield dataclasses.replace(request, inventory=desired), Connections(shells, failures)


def _lacking(
    cluster: Membership, request: Request, hosts: Mapping[str, Host], failed: Collection[str]
) -> dict[str, Host]:
    """Return the recorded machines that `hosts` omits, or lists under another ssh destination that has failed."""
    # If the cluster file is up to date, a node that it lacks was deleted from it on purpose, and is not added back.
    is_stale = request.inventory.revision < cluster.record.revision
    return {
        name: host
        for name, host in cluster.record.hosts.items()
        if (is_stale or host.role == MASTER) and name not in request.named
        if name not in hosts or (is_stale and name in failed and host.ssh != hosts[name].ssh)
    }


def _name_in(cluster: Membership, its_facts: Facts) -> str:
    """Return a machine's name in the cluster. It is empty for a non-member, and for one removed while offline."""
    member = its_facts.membership
    if member is None or not member.is_same_cluster(cluster):
        return ""
    return "" if member.name in cluster.record.removed.keys() - cluster.record.hosts else member.name


async def _gather_facts(shells: Mapping[str, Shell]) -> dict[str, Facts]:
    """Gather the machines' facts, skipping any machine that fails. The command itself reports those failures later."""

    async def facts_of(shell: Shell) -> Facts | None:
        """Gather a machine's facts, or return None if that fails."""
        with contextlib.suppress(HostError):
            return await facts.gather(shell)
        return None

    gathered = zip(shells, await on_all(map(facts_of, shells.values())), strict=True)
    return {name: each for name, each in gathered if each is not None}
