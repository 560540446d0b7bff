"""`kybern cluster remove`, `upgrade` and `status`: work on the machines of a cluster that exists.

The commands run on the user's computer, and call `remove`, `upgrade` and `status` once `session.connect` has reached
the machines. Each begins with a `Fleet`: the machines that answer, with the facts that were read from them. Other
commands get theirs from `gather_fleet`.

`wanted` is the content of the cluster file (`kybern-cluster.yaml`), which lists the machines. A member is a machine
that has finished joining the cluster. The store is Kybern's replacement for etcd, and runs on the masters. The record
is a file on each master with the history of the changes that `kybern cluster` has made (`record.py`).
"""

from __future__ import annotations

import asyncio
import contextlib
import shlex
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from urllib.parse import urlsplit

import msgspec

from cli.cluster.fleet import up
from cli.cluster.fleet.access import keys, kubeconfig, masters
from cli.cluster.fleet.access.credentials import revoke_machine
from cli.cluster.fleet.connection import calling
from cli.cluster.fleet.connection.shell import PYTHON_CHANGED, HostError, Shell, on_all
from cli.cluster.fleet.connection.ssh import Connections
from cli.cluster.fleet.planning import facts, inventory, plan, record
from cli.cluster.fleet.planning.facts import Facts, Membership
from cli.cluster.fleet.planning.inventory import MASTER, NODE, Inventory
from cli.cluster.fleet.planning.plan import Machine, Refusal, RefusedError
from cli.cluster.fleet.removal import copies, drain_plan, remote_reset
from cli.cluster.fleet.removal.drain_plan import DrainPlan
from cli.cluster.fleet.upgrades import legacy_settings, package, rolling_upgrade, upgrade_notes, version_jumps
from cli.cluster.fleet.upkeep import environment_repair
from cli.cluster.host.status_report import ClusterStatus
from cli.shared.reporting import Report
from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.bootstrap.cluster_file import check_name
from kybern.client.objects import ObjectsClient
from kybern.config.validation import MAX_NODE_NAME_LENGTH
from kybern.errors import UserError
from kybern.explain.laptop import for_laptop
from kybern.struct import replace
from kybern.version import may_be_older, version

_NEEDS_MAJORITY = (
    "a master can leave only while most masters run, so start them; if they are lost for good: kybern cluster recover"
)


@dataclass(frozen=True, slots=True)
class Fleet:
    """The machines that answer, in the file's order, and the cluster that they form."""

    machines: Sequence[Machine]
    cluster: Membership | None

    @property
    def members(self) -> list[Machine]:
        """The machines that are in the cluster under the name that the cluster file gives them."""
        members = (m for m in self.machines if m.member and m.member.name == m.name)
        return [m for m in members if m.member and self.cluster and m.member.is_same_cluster(self.cluster)]

    @property
    def masters(self) -> list[Machine]:
        """The members that are masters, running ones first.

        A master that was removed while it was offline is left out: the masters with the newest record do not list it.
        """
        candidates = [(m.member, m) for m in self.members if m.member and m.member.role == MASTER]
        newest = max((member.record.revision for member, _ in candidates), default=0)
        current_names = {
            name for member, _ in candidates if member.record.revision == newest for name in member.masters
        }
        return [m for _, m in sorted(candidates, key=lambda pair: bool(pair[0].stopped)) if m.name in current_names]


async def gather_fleet(wanted: Inventory, shells: Mapping[str, Shell], report: Report | None = None) -> Fleet:
    """Gather the facts of the connected machines, and identify their cluster.

    With `report`, first wait for any script that an earlier run has left running.

    Raises:
        UserError: when a machine's facts cannot be read, or its version is too old.
    """
    return build_fleet(wanted, await version_jumps.gather_checked(shells, report))


def build_fleet(wanted: Inventory, found: Mapping[str, Facts]) -> Fleet:
    """Build a `Fleet` from the facts of the machines that have answered."""
    machines = [
        Machine(
            name, replace(wanted.hosts[name], role=its_facts.membership.role if its_facts.membership else ""), its_facts
        )
        for name, its_facts in found.items()
    ]
    return Fleet(machines, plan.own_cluster(wanted, machines))


async def _state(candidates: Sequence[Machine], shells: Mapping[str, Shell]) -> ClusterStatus:
    """Return the cluster's status from the first of these masters that answers."""
    for master in candidates[:-1]:
        with contextlib.suppress(HostError):
            return await masters.status(shells[master.name])
    return await masters.status(shells[candidates[-1].name])


class MachineRow(msgspec.Struct, frozen=True):
    """One machine's row in the output of `kybern cluster status`.

    `problem` is empty if the machine is in the cluster as the cluster file says, and its daemons run.
    """

    name: str
    ssh: str
    role: str
    address: str = ""
    version: str = ""
    problem: str = ""


async def status(wanted: Inventory, connections: Connections) -> tuple[list[MachineRow], ClusterStatus | None]:
    """Return a status row for each machine, and the cluster's status, which is None if no master answers.

    A machine's failure is shown in its row, and does not affect the other rows.
    """
    failures, shells = dict(connections.failures), connections.shells

    async def facts_of(name: str) -> Facts | None:
        """Gather a machine's facts, or record the error and return None."""
        try:
            return await facts.gather(shells[name])
        except HostError as error:
            failures[name] = error
            return None

    gathered = zip(shells, await on_all(map(facts_of, shells)), strict=True)
    fleet, state = build_fleet(wanted, {name: its_facts for name, its_facts in gathered if its_facts is not None}), None
    for master in (master for master in fleet.masters if not master.facts.has_changed_python):
        try:
            state = await masters.status(shells[master.name])
            state = replace(state, findings=[for_laptop(finding, wanted.hosts) for finding in state.findings])
            break
        except HostError as error:
            failures[master.name] = error
    return machine_rows(wanted, fleet, failures), state


def machine_rows(wanted: Inventory, fleet: Fleet, failures: Mapping[str, HostError]) -> list[MachineRow]:
    """Build a status row for every machine of the cluster file, with its problem and the remedy. Pure."""
    rows = {name: MachineRow(name, host.ssh, host.role) for name, host in wanted.hosts.items()}
    for machine in fleet.machines:
        member, role = machine.member, wanted.hosts[machine.name].role
        if member is None or role not in ("", member.role):
            problem = f"has not joined as a {role or 'machine'}: kybern cluster up"
        elif fleet.cluster is None and wanted.id not in ("", member.id):
            problem = f"it is {member.name} of another cluster"
        elif fleet.cluster is not None and machine not in fleet.members:
            problem = f"it is {member.name} of {'this' if member.is_same_cluster(fleet.cluster) else 'another'} cluster"
        elif fleet.cluster is not None and not member.cas & fleet.cluster.cas:
            problem = "it lacks the new CAs: kybern cluster replace-ca"
        elif fleet.masters and member.role == MASTER and machine not in fleet.masters:
            problem = f"the other masters have given it up: kybern cluster remove {machine.name}"
        elif machine.facts.has_changed_python:
            problem = PYTHON_CHANGED
        elif member.address_gone:
            problem = "none of its interfaces has that address: kybern cluster up"
        elif "upgrading" in machine.facts.flags:
            problem = "its upgrade has not finished: kybern cluster upgrade"
        elif machine.facts.awaits_agent:
            problem = f"kybern-node is not ready yet: kybern cluster logs {machine.name} --of node"
        else:
            problem = f"{', '.join(member.stopped)} stopped: kybern cluster up" if member.stopped else ""
        role_and_address = (member.role, member.address) if member else (role, "")
        rows[machine.name] = MachineRow(
            machine.name, machine.host.ssh, *role_and_address, machine.facts.version, problem
        )
    for name, error in failures.items():
        rows[name] = replace(rows[name], problem=" ".join(str(error).partition(": ")[2].split()))
    return list(rows.values())


@dataclass(frozen=True, slots=True)
class Upgrade:
    """The options of `kybern cluster upgrade`.

    `source` is a wheel, a checkout or a git URL. An empty source means this client's own version.
    """

    source: str = ""
    drain: bool = False
    allow_downgrade: bool = False
    snapshot: bool = True


async def upgrade(choice: Upgrade, request: up.Request, connections: Connections, report: Report) -> None:
    """Upgrade every machine to the chosen version, masters first. Machines that have the version are skipped.

    It ends when the masters have encrypted the store, and the keys are saved on this computer.

    Raises:
        UserError: when the cluster is not fit for an upgrade, or a machine fails and is rolled back.
    """
    up.require_all(connections)
    shells = connections.shells
    fleet = await gather_fleet(request.inventory, shells, report)
    wheel = await asyncio.to_thread(package.build, choice.source) if choice.source else None
    target = wheel.version if wheel else version()
    version_jumps.refuse_target(target)
    order = upgrade_order(fleet, target, allow_downgrade=choice.allow_downgrade)
    if broken := environment_repair.broken(fleet.members):
        if request.dry_run:
            environment_repair.preview(broken, report)
            return
        await environment_repair.repair(broken, shells, report)
        await masters.until_serving(
            shells[fleet.masters[0].name], {m.name: environment_repair.daemons(m) for m in broken}
        )
        fleet = await gather_fleet(request.inventory, shells, report)
        order = upgrade_order(fleet, target, allow_downgrade=choice.allow_downgrade)
    first = shells[min(m.name for m in fleet.masters)]
    if not order:
        report(f"Every machine has Kybern {target}{'' if broken else '; nothing was changed'}.")
        if not request.dry_run:
            await keys.until_encrypted(first, request.inventory, request.kubeconfigs, report)
        return
    for machine in order:
        report(f"{machine.name}: from {machine.facts.version} to {target}")
    state = await _state(fleet.masters, shells)
    rolling_upgrade.require_health(
        state, "kybern cluster status", [m.name for m in order if "upgrading" in m.facts.flags]
    )
    if wheel is None:
        wheel = await asyncio.to_thread(package.own_wheel)
    versions = [machine.facts.version for machine in order]
    on_masters, on_members = ([shells[m.name] for m in each] for each in (fleet.masters, fleet.members))
    for line in await upgrade_notes.describe_for_cluster(wheel, versions, request.inventory, on_masters[0], on_members):
        report(line)
    if request.dry_run:
        report("Nothing was changed.")
        return
    await legacy_settings.store_chosen(on_masters[0], request.inventory, report)
    # The snapshot is for a downgrade, so it is taken only while no master is upgraded. A later snapshot might not suit
    # the old version, and would push the usable one out, since only the newest are kept.
    upgrades_all_masters = all(m in order for m in fleet.masters)
    if choice.snapshot and upgrades_all_masters and not _is_resumed(fleet.masters, target, state):
        await rolling_upgrade.take_snapshot(first, report)

    around = partial(_saving_keys, {m.name: shells[m.name] for m in fleet.masters}, request, report)
    await rolling_upgrade.upgrade([shells[m.name] for m in order], wheel, report, around, drain=choice.drain)
    for line in up.unlisted(state, shells, request.file):
        report(f"{line} Until then it keeps its version.")
    await keys.until_encrypted(first, request.inventory, request.kubeconfigs, report)


@contextlib.asynccontextmanager
async def _saving_keys(
    on_masters: Mapping[str, Shell], request: up.Request, report: Report, name: str
) -> AsyncIterator[None]:
    """Save a master's keys after its upgrade. It begins to use them even if a node's upgrade then fails."""
    yield
    if name in on_masters and await calling.has_keys(on_masters[name]):
        await keys.save(on_masters[name], request.inventory, request.kubeconfigs, report)


def _is_resumed(machines: Sequence[Machine], target: str, state: ClusterStatus) -> bool:
    """Return whether an earlier run has begun to upgrade one of these masters. Pure.

    The flag `upgrading` only means that a previous version is saved on the machine. That alone does not tell, because
    `install.sh` saves one too, and it remains when a reboot starts the new daemons.
    """
    if not any("upgrading" in machine.facts.flags for machine in machines):
        return False
    daemons = [row for row in state.daemons if row.kind in ("store", "master")]
    versions = {*(machine.facts.version for machine in machines), *(row.version for row in daemons)}
    return len(versions) > 1 or target in versions or any(row.state != "Serving" for row in daemons)


def upgrade_order(fleet: Fleet, own_version: str, *, allow_downgrade: bool = False) -> list[Machine]:
    """Return the members that need an upgrade to `own_version`, in order, with the masters first. Pure.

    Raises:
        RefusedError: when there is no cluster, or a machine is in another one or may have a later version.
    """
    if not fleet.masters:
        raise RefusedError([Refusal(fleet.machines[0].name, "it is not in the cluster", "run `kybern cluster up`")])
    if strangers := [machine.name for machine in fleet.machines if machine.member and machine not in fleet.members]:
        problem = f"it is not in the cluster of {fleet.masters[0].name}, or has another name there"
        raise RefusedError(Refusal(name, problem, "correct the cluster file") for name in strangers)
    later = [machine for machine in fleet.members if may_be_older(own_version, machine.facts.version)]
    if later and not allow_downgrade:
        remedy = "install the cluster's version or a later one on this computer; to downgrade, add --allow-downgrade"
        raise RefusedError(
            Refusal(m.name, f"it runs {m.facts.version}, and {own_version} is not known to be later", remedy)
            for m in later
        )
    # A master with an interrupted upgrade goes first: it may be down, and the store cannot spare a second master.
    order = sorted(fleet.members, key=lambda m: (m not in fleet.masters, "upgrading" not in m.facts.flags))
    # Two builds of a checkout with uncommitted changes have the same version, so such a build is always installed.
    always = own_version.endswith(".dirty")
    return [m for m in order if always or m.facts.version != own_version or "upgrading" in m.facts.flags]


@dataclass(frozen=True, slots=True)
class Removal:
    """The options of `kybern cluster remove`. `confirm` is given the lines of a warning, and raises to cancel."""

    name: str
    confirm: Callable[[Sequence[str]], None]
    drain: bool = True
    uninstall: bool = False


async def remove(removal: Removal, request: up.Request, connections: Connections, report: Report) -> None:
    """Remove a machine from the cluster, and then from the cluster file, so that an interrupted run can be repeated.

    Raises:
        UserError: when the cluster cannot do without the machine, or a step fails.
    """
    name, wanted, shells = removal.name, request.inventory, connections.shells
    check_name("NAME", name, MAX_NODE_NAME_LENGTH)
    if error := connections.failures.get(name):
        raise UserError(f"{error}; nothing was changed", "if it is gone for good, add --gone")
    fleet = await gather_fleet(wanted, shells, report)
    leaving = next((machine for machine in fleet.machines if machine.name == name), None)
    # The cluster is identified from the remaining machines, because the leaving one may be in another cluster.
    others = [machine for machine in fleet.machines if machine is not leaving]
    fleet = Fleet(fleet.machines, plan.own_cluster(wanted, others) or fleet.cluster)
    membership = leaving.facts.membership if leaving else None
    # Reset the machine only if it is this cluster's member of that name. Its address may lead to another machine by
    # now, whose data must not be deleted.
    resets = bool(
        membership and fleet.cluster and membership.is_same_cluster(fleet.cluster) and membership.name == name
    )
    staying = [machine for machine in fleet.masters if machine.name != name]
    if not staying and (resets or connections.failures or any(machine.member for machine in others)):
        last = "first add another master; or, to end the cluster and delete its data: kybern cluster destroy"
        remedy = last if resets else f"start the masters; {plan.IF_ALL_ARE_LOST}"
        raise UserError(f"no master other than {name} answers; nothing was changed", remedy)
    state = await _state(staying, shells) if staying else ClusterStatus(wanted.name, [])
    rolling_upgrade.require_no_reboots(state)
    # All remaining masters are consulted, because some may not have heard of a new master yet.
    is_master = any(m.member and name in m.member.masters for m in staying)
    if (
        name not in wanted.hosts
        and not is_master
        and state.nodes_known
        and all(row.name != name for row in state.daemons)
    ):
        raise UserError(f"neither {request.file} nor the cluster has a machine {name}", "see `kybern cluster status`")
    if resets:
        require_majority_without(name, state)
    _warn_about_clients(name, fleet.cluster, leaving, report)
    planned_drain = await _confirm(removal, wanted, shells[name] if resets else None, _serving(staying, state, shells))
    # The drain comes first, so that the cluster does not lose a master if the pods cannot move.
    left_behind = await _empty(planned_drain, staying, shells, report) if planned_drain is not None else []
    await _take_out(removal, planned_drain, staying if is_master else (), shells, report)
    for line in left_behind:
        report(line)
    new_record = record.after_removal(fleet.cluster.record if fleet.cluster else record.Record(), wanted, name)
    if (serving := _serving(staying, state, shells)) is not None:
        # The credentials are revoked before the Node is deleted, or a node that still runs would register again.
        await revoke_machine(serving, wanted.name, name, report)
        addresses = {m.name: m.member.address for m in staying if m.member}
        await _delete_node(name, staying, addresses, shells, report)
        if name not in wanted.hosts or wanted.hosts[name].role != NODE:
            files = request.kubeconfigs
            await up.update_kubeconfig(files, wanted.name, staying, addresses, shells, report, create=False)
        await masters.write_record([shells[machine.name] for machine in staying], new_record)
        wanted = replace(wanted, id=new_record.id, revision=new_record.revision)
    # The cluster file may have been edited during the drain.
    latest = inventory.load(request.file)
    latest = wanted if latest is None or latest == request.loaded else latest
    inventory.save(request.file, replace(latest, hosts={n: host for n, host in latest.hosts.items() if n != name}))
    await copies.wait_for(name, planned_drain.recopied if planned_drain else (), serving, wanted, report)
    report(f"Removed {name}.")
    if not resets and any(row.name == name and row.state == "Serving" for row in state.daemons):
        report(f"{name} still runs. Switch it off, or reset it: kybern cluster remove {name}=USER@HOST")
    elif not resets:
        report(f"If {name} starts again with its disk, reset it: kybern cluster remove {name}=USER@HOST")
    for other in connections.failures:
        if wanted.hosts[other].role == MASTER and is_master:
            report(f"{other} did not answer. When it is back, run this again: kybern cluster remove {name} --gone")


def _warn_about_clients(name: str, cluster: Membership | None, leaving: Machine | None, report: Report) -> None:
    """Warn that removing a master breaks the kubeconfigs that have its address, such as those of colleagues."""
    if cluster is None or name not in cluster.masters:
        return
    report(f"Without {name}, kubectl fails wherever a kubeconfig has its address, as those of colleagues and CI may.")
    its_addresses = (*leaving.facts.addresses, leaving.facts.dialed) if leaving else ()
    if urlsplit(cluster.endpoint).hostname in (*cluster.masters.values(), *its_addresses):
        report("One DNS name for all masters avoids that: kybern cluster up --endpoint https://NAME:6443")
    else:
        report(f"Make sure that {cluster.endpoint} leads to the other masters.")


def _serving(candidates: Sequence[Machine], state: ClusterStatus, shells: Mapping[str, Shell]) -> Shell | None:
    """Return the shell of one of these masters, preferring a master whose API is serving."""
    best = min(candidates, key=lambda m: bool(masters.not_serving(state, {m.name: ("master",)})), default=None)
    return shells[best.name] if best is not None else None


async def _confirm(
    removal: Removal, wanted: Inventory, machine: Shell | None, master: Shell | None
) -> DrainPlan | None:
    """Warn about the affected volumes, ask for confirmation, and return the plan for emptying the machine.

    `machine` and the result are None if the machine will not be reset.
    """
    name = removal.name
    if machine is None or master is None:
        lost = await drain_plan.warning_of_loss(name, master, wanted) if master is not None else []
        removal.confirm([f"{name} will leave the cluster.", *lost])
        return None
    planned = await drain_plan.plan(machine, master, wanted, drain=removal.drain)
    removal.confirm([f"{name} will leave the cluster, and will be reset.", *planned.warning])
    return planned


async def _empty(
    planned: DrainPlan, staying: Sequence[Machine], shells: Mapping[str, Shell], report: Report
) -> list[str]:
    """Drain a machine and move its volumes, and return the lines that report what stays behind.

    Then check again that the machine may leave, because another master may have failed in the meantime.
    """
    left_behind = await planned.run(report)
    name, state = planned.machine.name, await _state(staying, shells)
    if state.rebooting:
        raise UserError(f"machines are being rebooted; {name} stays in the cluster", "run this again afterwards")
    require_majority_without(name, state)
    return left_behind


async def _take_out(
    removal: Removal, emptied: DrainPlan | None, to_tell: Sequence[Machine], shells: Mapping[str, Shell], report: Report
) -> None:
    """Run `kybern master remove` on the masters `to_tell`, and reset the machine unless `emptied` is None."""
    name = removal.name
    for master in to_tell:
        report(f"{master.name}: removing the master {name}")
        try:
            await shells[master.name].change(shlex.join(["kybern", "master", "remove", "--yes", name]), report)
        except HostError as error:
            raise HostError(str(error), error.hint or _NEEDS_MAJORITY) from error
    if emptied is not None:
        report(f"{name}: resetting")
        # The volumes are kept even if the API knows of none, because a folder may hold the last copy of some data.
        command = "kybern reset --yes --no-drain --keep-volumes"
        await remote_reset.reset(shells[name], command, report, uninstall=removal.uninstall)
    elif removal.uninstall:
        report(f"{name} is not reset, so Kybern is not uninstalled there.")


def require_majority_without(name: str, state: ClusterStatus) -> None:
    """Check that the store keeps its quorum if the named machine is removed. Pure.

    Raises:
        UserError: when too few of the store's other members are serving.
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
    """Delete a removed machine's Node through the API, or tell the user to if this computer cannot reach it."""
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
