"""`kybern cluster remove`, `upgrade` and `status`: work on the machines of a cluster that exists."""

from __future__ import annotations

import asyncio
import contextlib
import re
import shlex
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

import msgspec

from kybern.admin.fleet import emptying, facts, inventory, kubeconfig, masters, package, plan, up, upgrading
from kybern.admin.fleet.emptying import Emptying
from kybern.admin.fleet.facts import Facts, Membership
from kybern.admin.fleet.inventory import MASTER, NODE, Inventory
from kybern.admin.fleet.plan import Machine, Refusal, RefusedError
from kybern.admin.fleet.shell import HostError, Report, Shell, on_all
from kybern.admin.fleet.ssh import Connections
from kybern.admin.host.cluster_status import ClusterStatus
from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.bootstrap.cluster_file import check_name
from kybern.client.objects import ObjectsClient
from kybern.config.validation import MAX_NODE_NAME_LENGTH
from kybern.errors import UserError
from kybern.struct import replace
from kybern.version import version

_NEEDS_MAJORITY = (
    "a master can leave only while most masters run; if most are lost for good, first run `sudo kybern master recover` "
    "on one that is left"
)


@dataclass(frozen=True, slots=True)
class Fleet:
    """The machines that answer, in the file's order, and the cluster that they form."""

    machines: Sequence[Machine]
    cluster: Membership | None

    @property
    def members(self) -> list[Machine]:
        """Those that are in the cluster, under the name that the file gives them."""
        members = (m for m in self.machines if m.member and m.member.name == m.name)
        return [m for m in members if m.member and self.cluster and m.member.is_same_cluster(self.cluster)]

    @property
    def masters(self) -> list[Machine]:
        """Those members that are masters, the running ones first."""
        found = [(bool(m.member.stopped), m) for m in self.members if m.member and m.member.role == MASTER]
        return [machine for _, machine in sorted(found, key=lambda pair: pair[0])]


async def look(wanted: Inventory, shells: Mapping[str, Shell], report: Report | None = None) -> Fleet:
    """Look at the machines that were reached. With `report`, it waits for work that goes on there.

    Raises:
        HostError: when one does not tell.
    """
    found = await on_all(facts.look(shell, report) for shell in shells.values())
    return _fleet(wanted, dict(zip(shells, found, strict=True)))


def _fleet(wanted: Inventory, found: Mapping[str, Facts]) -> Fleet:
    machines = [
        Machine(name, replace(wanted.hosts[name], role=own.membership.role if own.membership else ""), own)
        for name, own in found.items()
    ]
    return Fleet(machines, plan.own_cluster(wanted.name, machines))


async def _state(candidates: Sequence[Machine], shells: Mapping[str, Shell]) -> ClusterStatus:
    """From the first of some masters that tells."""
    for master in candidates[:-1]:
        with contextlib.suppress(HostError):
            return await masters.status(shells[master.name])
    return await masters.status(shells[candidates[-1].name])


class MachineRow(msgspec.Struct, frozen=True):
    """A machine of the file. `problem` is empty if it is in the cluster as the file says, and its daemons run."""

    name: str
    ssh: str
    role: str
    address: str = ""
    version: str = ""
    problem: str = ""


async def status(wanted: Inventory, connections: Connections) -> tuple[list[MachineRow], ClusterStatus | None]:
    """The machines of the file, and the cluster if a master tells. A machine that fails hides no other."""
    failures, shells = dict(connections.failures), connections.shells

    async def facts_of(name: str) -> Facts | None:
        try:
            return await facts.look(shells[name])
        except HostError as error:
            failures[name] = error
            return None

    found = zip(shells, await on_all(map(facts_of, shells)), strict=True)
    fleet, state = _fleet(wanted, {name: own for name, own in found if own is not None}), None
    for master in fleet.masters:
        try:
            state = await masters.status(shells[master.name])
            break
        except HostError as error:
            failures[master.name] = error
    return machine_rows(wanted, fleet, failures), state


def machine_rows(wanted: Inventory, fleet: Fleet, failures: Mapping[str, HostError]) -> list[MachineRow]:
    """Every machine of the file. Pure."""
    rows = {name: MachineRow(name, host.ssh, host.role) for name, host in wanted.hosts.items()}
    for machine in fleet.machines:
        member, role = machine.member, wanted.hosts[machine.name].role
        if member is None or role not in ("", member.role):
            problem = f"has not joined as a {role or 'machine'}: kybern cluster up"
        elif fleet.cluster is not None and machine not in fleet.members:
            problem = f"it is {member.name} of {'this' if member.is_same_cluster(fleet.cluster) else 'another'} cluster"
        elif member.address_gone:
            problem = "none of its interfaces has that address: kybern cluster up"
        elif "upgrading" in machine.facts.flags:
            problem = "its upgrade has not finished: kybern cluster upgrade"
        else:
            problem = f"{', '.join(member.stopped)} stopped: kybern cluster up" if member.stopped else ""
        own = (member.role, member.address) if member else (role, "")
        rows[machine.name] = MachineRow(machine.name, machine.host.ssh, *own, machine.facts.version, problem)
    for name, error in failures.items():
        rows[name] = replace(rows[name], problem=" ".join(str(error).partition(": ")[2].split()))
    return list(rows.values())


async def upgrade(wanted: Inventory, connections: Connections, report: Report, *, dry_run: bool = False) -> None:
    """Give every machine this client's version, the masters first. Those that have it are left alone.

    Raises:
        UserError: when the cluster is unfit for that, or a machine fails and goes back to its version.
    """
    up.require_all(connections)
    shells = connections.shells
    fleet = await look(wanted, shells, report)
    order = upgrade_order(fleet, version())
    if not order:
        report(f"Every machine has Kybern {version()}; nothing was changed.")
        return
    for machine in order:
        report(f"{machine.name}: from {machine.facts.version} to {version()}")
    state = await _state(fleet.masters, shells)
    upgrading.require_health(state, "kybern cluster status", [m.name for m in order if "upgrading" in m.facts.flags])
    if dry_run:
        report("Nothing was changed.")
        return
    await upgrading.upgrade([shells[m.name] for m in order], await asyncio.to_thread(package.own_wheel), report)
    for name in sorted({row.name for row in state.daemons if row.kind != "address"} - shells.keys()):
        report(
            f"{name} is not in the cluster file, so it keeps its version. `kybern upgrade --here` there upgrades it."
        )


def upgrade_order(fleet: Fleet, own_version: str) -> list[Machine]:
    """The members that lack a version, the masters first. Pure.

    Raises:
        RefusedError: when there is no cluster, or a machine is in another one or has a later release.
    """
    if not fleet.masters:
        raise RefusedError([Refusal(fleet.machines[0].name, "it is not in the cluster", "run `kybern cluster up`")])
    if strangers := [machine.name for machine in fleet.machines if machine.member and machine not in fleet.members]:
        problem = f"it is not in the cluster of {fleet.masters[0].name}, or has another name there"
        raise RefusedError(Refusal(name, problem, "correct the cluster file") for name in strangers)
    remedy = "upgrade this client; to go back, run `kybern upgrade` on a master"
    if later := [m for m in fleet.members if _release(m.facts.version) > _release(own_version)]:
        raise RefusedError(
            Refusal(m.name, f"it runs {m.facts.version}, later than {own_version}", remedy) for m in later
        )
    # A master that was interrupted may be down, and the store cannot spare a second one.
    order = sorted(fleet.members, key=lambda m: (m not in fleet.masters, "upgrading" not in m.facts.flags))
    # Two builds of a checkout with uncommitted changes have the same version.
    always = own_version.endswith(".dirty")
    return [m for m in order if always or m.facts.version != own_version or "upgrading" in m.facts.flags]


def _release(text: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", text.partition("+")[0])]


@dataclass(frozen=True, slots=True)
class Removal:
    """Which machine leaves. `confirm` gets the lines of a warning, and raises to stop."""

    name: str
    confirm: Callable[[Sequence[str]], None]
    drain: bool = True


async def remove(removal: Removal, request: up.Request, connections: Connections, report: Report) -> None:
    """Take a machine out of the cluster, and then out of the file, so that an interrupted removal can be repeated.

    Raises:
        UserError: when the cluster cannot do without it, or a step fails.
    """
    name, wanted, shells = removal.name, request.inventory, connections.shells
    check_name("NAME", name, MAX_NODE_NAME_LENGTH)
    if error := connections.failures.get(name):
        raise UserError(f"{error}; nothing was changed", "if it is gone for good, add --gone")
    fleet = await look(wanted, shells, report)
    leaving = next((machine for machine in fleet.machines if machine.name == name), None)
    # The machines that stay say which cluster is meant.
    others = [machine for machine in fleet.machines if machine is not leaving]
    fleet = Fleet(fleet.machines, plan.own_cluster(wanted.name, others) or fleet.cluster)
    found = leaving.facts.membership if leaving else None
    # Never reset a machine that is in another cluster, or that has taken over the address of this one.
    resets = bool(found and fleet.cluster and found.is_same_cluster(fleet.cluster) and found.name == name)
    staying = [machine for machine in fleet.masters if machine.name != name]
    if not staying and (resets or connections.failures or any(machine.member for machine in others)):
        remedy = "to end the cluster, run `sudo kybern reset` on each machine"
        raise UserError(f"no master other than {name} answers; nothing was changed", remedy)
    state = await _state(staying, shells) if staying else ClusterStatus(wanted.name, [], [])
    upgrading.require_no_reboots(state)
    if name not in wanted.hosts and not state.problems and all(row.name != name for row in state.daemons):
        raise UserError(f"neither {request.file} nor the cluster has a machine {name}", "see `kybern cluster status`")
    if resets:
        require_majority_without(name, state)
    emptied = await _confirm(removal, wanted, shells[name] if resets else None, _serving(staying, state, shells))
    # First, so that pods which cannot move cost the cluster no master.
    left_behind = await _empty(emptied, staying, shells, report) if emptied is not None else []
    # On all of them: one that has not heard of a new master yet may be about to.
    is_master = any(m.member and name in m.member.masters for m in staying)
    await _take_out(name, emptied, staying if is_master else (), shells, report)
    for line in left_behind:
        report(line)
    if staying:
        addresses = {m.name: m.member.address for m in staying if m.member}
        await _delete_node(name, staying, addresses, shells, report)
        if name not in wanted.hosts or wanted.hosts[name].role != NODE:
            files = request.kubeconfigs
            await up.update_kubeconfig(files, wanted.name, staying, addresses, shells, report, create=False)
    # It may have been edited during the drain.
    latest = inventory.load(request.file) or wanted
    inventory.save(request.file, replace(latest, hosts={n: host for n, host in latest.hosts.items() if n != name}))
    report(f"Removed {name}.")
    if not resets and any(row.name == name and row.state == "Serving" for row in state.daemons):
        report(f"{name} still runs, and its node may register again. Switch it off, or run there: sudo kybern reset")
    elif not resets:
        report(f"If {name} starts again with its disk, its node comes back. Wipe it, or run there: sudo kybern reset")
    for other in connections.failures:
        if wanted.hosts[other].role == MASTER and is_master:
            report(f"{other} did not answer. When it is back, run there: sudo kybern master remove {name}")


def _serving(candidates: Sequence[Machine], state: ClusterStatus, shells: Mapping[str, Shell]) -> Shell | None:
    """A master to ask, if possible one whose API serves."""
    best = min(candidates, key=lambda m: bool(masters.not_serving(state, {m.name: ("master",)})), default=None)
    return shells[best.name] if best is not None else None


async def _confirm(removal: Removal, wanted: Inventory, machine: Shell | None, master: Shell | None) -> Emptying | None:
    """Tell the user what is at stake, and ask. `machine` and the result are None for a machine that is not reset."""
    name = removal.name
    if machine is None or master is None:
        lost = await emptying.warning_of_loss(name, master, wanted) if master is not None else []
        removal.confirm([f"{name} will leave the cluster.", *lost])
        return None
    planned = await emptying.plan(machine, master, wanted, drain=removal.drain)
    removal.confirm([f"{name} will leave the cluster, and will be reset.", *planned.warning])
    return planned


async def _empty(
    planned: Emptying, staying: Sequence[Machine], shells: Mapping[str, Shell], report: Report
) -> list[str]:
    """Run `planned`, and check again that the machine may leave: another master may have failed in the meantime."""
    left_behind = await planned.run(report)
    name, state = planned.machine.name, await _state(staying, shells)
    if state.rebooting:
        raise UserError(f"machines are being rebooted; {name} stays in the cluster", "run this again afterwards")
    require_majority_without(name, state)
    return left_behind


async def _take_out(
    name: str, emptied: Emptying | None, to_tell: Sequence[Machine], shells: Mapping[str, Shell], report: Report
) -> None:
    """Have the masters in `to_tell` forget the machine, and reset it. `emptied` is None if it is gone."""
    for master in to_tell:
        report(f"{master.name}: removing the master {name}")
        try:
            await shells[master.name].change(shlex.join(["kybern", "master", "remove", "--yes", name]), report)
        except HostError as error:
            raise HostError(str(error), error.hint or _NEEDS_MAJORITY) from error
    if emptied is not None:
        report(f"{name}: resetting")
        await shells[name].change(emptied.reset_command, report)


def require_majority_without(name: str, state: ClusterStatus) -> None:
    """Go on only if the store can let a master go. Pure.

    Raises:
        UserError: when too few of its other members serve.
    """
    others = [row for row in state.daemons if row.kind == "store" and row.name != name]
    down = [row.name for row in others if row.state != "Serving"]
    if any((row.kind, row.name) == ("store", name) for row in state.daemons) and 2 * len(down) >= len(others) > 0:
        raise UserError(
            f"{', '.join(down)} is down, so the store has no majority without {name}; {name} stays in the cluster",
            f"bring that back first, or remove it: kybern cluster remove {down[0]} --gone",
        )


async def _delete_node(
    name: str, staying: Sequence[Machine], addresses: Mapping[str, str], shells: Mapping[str, Shell], report: Report
) -> None:
    credentials, _ = await masters.credentials(shells[staying[0].name])
    urls = [url for m in staying for url in up.api_urls(m, addresses[m.name], shells[m.name])]
    if not (server := await kubeconfig.first_that_answers(credentials, urls)):
        report(f"This computer does not reach the API. Where kubectl works, run: kubectl delete node {name}")
        return
    try:
        await ObjectsClient(credentials.access(server)).delete(resources.NODES, name)
    except StatusError as error:
        if error.code != 404:
            raise HostError(f"{name}: its Node cannot be deleted: {error.message}", "run this again") from error
