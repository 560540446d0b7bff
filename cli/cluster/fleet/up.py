"""Carries out the plan of `kybern cluster up`, and adds the cluster to the user's kubeconfig.

The command runs on the user's computer, and calls `up` once `session.connect` has reached the machines. `_attempt` is
the main sequence: it reads the machines' facts, has `plan.py` decide on the steps, runs them with `act`, and applies
the settings. Last it updates the record, which is the masters' history of such changes (`record.py`).

`wanted` is the inventory: the content of the cluster file (`kybern-cluster.yaml`) with the command line's changes. A
machine's key in the inventory is its name, or its ssh destination while the name is not known; `by_key` has the shells
under these keys. The guide is the master through which the cluster is queried and joined.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
import shlex
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

from cli.cluster.fleet.access import keys, kubeconfig, masters
from cli.cluster.fleet.access.credentials import is_job, laptop_token
from cli.cluster.fleet.connection.shell import BusyError, HostError, Shell, on_all
from cli.cluster.fleet.connection.ssh import Connections, Destination, UnreachableError
from cli.cluster.fleet.planning import facts, inventory, network, plan, record, reserves
from cli.cluster.fleet.planning.inventory import Inventory
from cli.cluster.fleet.planning.plan import Action, Machine, Plan, Refusal, RefusedError, Step
from cli.cluster.fleet.planning.reserves import Reserve
from cli.cluster.fleet.upgrades import package, rolling_upgrade, version_jumps
from cli.cluster.fleet.upkeep import config_files, environment_repair, expired_certificates, master_address
from cli.cluster.fleet.upkeep.nodes import NodeUpkeep
from cli.cluster.host.calls import Invitation
from cli.cluster.host.status_report import ClusterStatus
from cli.shared.reporting import Report
from kybern.api.records.nodes.descriptions import Description
from kybern.bootstrap.cluster_file import Ports
from kybern.errors import UserError
from kybern.struct import replace
from kybern.version import version

# The number of attempts that a run makes when concurrent runs interfere with it.
_MAX_ATTEMPTS = 4
# The local port at which the kubeconfig expects an ssh tunnel to a cluster that this computer cannot reach.
_TUNNEL_PORT = 16443
_MASTER_DAEMONS: tuple[str, ...] = ("store", "master")


@dataclass(frozen=True, slots=True)
class Request:
    """The input of a `kybern cluster` command: the desired inventory, the options, and the files to update."""

    inventory: Inventory
    file: Path
    kubeconfigs: Sequence[Path]
    masters: int = 0
    dry_run: bool = False
    # The content of the cluster file when the command began.
    loaded: Inventory | None = None
    # The machines, and the settings and fields, that were given on the command line. They never count as stale.
    named: Collection[str] = ()
    given: Collection[str] = ()
    # Whether the command has changed a machine already, as a restore has.
    has_changed: bool = False
    reserves: Sequence[Reserve] = ()


def require_all(connections: Connections, new: Collection[str] = ()) -> None:
    """Check that ssh has reached every machine. The `new` machines are in no cluster yet, so they cannot be lost.

    Raises:
        RefusedError: naming the machines that were not reached.
    """
    refusals = []
    members = {name for name in connections.failures if not isinstance(name, inventory.Provisional) and name not in new}
    for name, error in connections.failures.items():
        remedy = error.hint
        if isinstance(error, UnreachableError) and name in members:
            remedy += f". For a new address: kybern cluster up {name}=USER@HOST. If it is gone for good: "
            remedy += f"kybern cluster remove {name} --gone"
        refusals.append(Refusal(name, str(error).removeprefix(f"{name}: "), remedy))
    if refusals:
        refused = RefusedError(refusals)
        reached_any = any(not isinstance(name, inventory.Provisional) for name in connections.shells)
        if members and not reached_any:
            refused.hint = plan.IF_ALL_ARE_LOST
        raise refused


async def up(request: Request, connections: Connections, report: Report) -> None:
    """Run `kybern cluster up`: install, join and configure machines until they match the inventory.

    Raises:
        RefusedError: when a machine is unfit; then nothing is changed.
        HostError: when a step fails. Running the command again continues from there.
    """
    require_all(connections, set(request.named) - set(request.loaded.hosts if request.loaded else ()))
    kubeconfig.check_writable(kubeconfig.default_file(kubeconfig.read(request.kubeconfigs)))
    for attempts_left in range(_MAX_ATTEMPTS - 1, -1, -1):
        try:
            return await _attempt(request, connections.shells, report)
        except BusyError as error:
            if not attempts_left:
                raise
            report(f"{error}; looking again")


async def _checked_machines(request: Request, by_key: Mapping[str, Shell], report: Report) -> list[Machine]:
    """Gather the facts of all machines, assign names and roles, and run the preflight checks."""
    facts_by_key = await version_jumps.gather_checked(by_key, report)
    return plan.describe(request.inventory, facts_by_key, version(), request.masters)


async def _working_machines(
    request: Request, by_key: Mapping[str, Shell], report: Report
) -> tuple[list[Machine], bool]:
    """Check the machines, and repair their Python, addresses and certificates. Also return whether any changed."""
    try:
        machines = await _checked_machines(request, by_key, report)
    except RefusedError:
        # The facts may be inconsistent if another run changed a machine while they were gathered, so they are read
        # again.
        machines = await _checked_machines(request, by_key, report)
    reserves.check(request.reserves, machines)
    move = master_address.planned(machines, request.inventory, request.loaded)
    if request.dry_run and move:
        report(f"{move.master}: would be {move}")
    if request.dry_run or not (move or environment_repair.broken(machines) or expired_certificates.overdue(machines)):
        return machines, False
    await environment_repair.repair(machines, by_name(machines, by_key), report)
    if move:
        await master_address.carry_out(move, machines, by_name(machines, by_key), report)
    if expired_certificates.overdue(machines):
        await expired_certificates.renew(machines, by_name(machines, by_key), report)
    return await _checked_machines(request, by_key, report), True


async def _stored_settings(master: Machine, shell: Shell, wanted: Inventory) -> Mapping[str, object] | None:
    """Return the cluster's current settings, or None if the cluster does not exist yet or does not answer.

    A cluster that does not answer is no error, because it may need the plan's steps first.
    """
    if master.member and not master.member.stopped:
        with contextlib.suppress(HostError):
            return await masters.settings(shell, wanted)
    return None


async def _attempt(request: Request, by_key: Mapping[str, Shell], report: Report) -> None:
    """Make one attempt at `up`: gather facts, plan, run the steps, and update the record and the user's files."""
    wanted = request.inventory
    machines, has_repaired = await _working_machines(request, by_key, report)
    if request.dry_run and (
        environment_repair.broken(machines) or master_address.planned(machines, wanted, request.loaded)
    ):
        environment_repair.preview(machines, report)
        return
    shells = by_name(machines, by_key)
    cluster = plan.own_cluster(wanted, machines)
    recorded = cluster.record if cluster else record.Record()
    # The cluster is queried and joined through this master, which is an existing member if there is one.
    guide = min((machine for machine in machines if machine.is_master), key=lambda machine: machine.joins)
    named = {m.name for key, m in zip(wanted.hosts, machines, strict=True) if key in request.named}
    wanted = replace(
        wanted, hosts={machine.name: machine.host for machine in machines}, id=cluster.id if cluster else ""
    )
    nodes = await NodeUpkeep.read(guide, shells[guide.name], wanted, recorded, report, must_answer=request.has_changed)
    # A restore's `loaded` is the file of the original, whose description of the nodes has come back with the backup.
    wanted = nodes.complete(wanted, None if request.has_changed else request.loaded)
    await nodes.require_support(machines, shells, version())
    # Only new and edited settings are applied. Applying the others again would undo a later `kybern config set`.
    to_apply = _with_endpoint(record.keep_requested(wanted, recorded, request.given), cluster)
    wanted = replace(wanted, revision=max(wanted.revision, recorded.revision))
    joins = any(machine.joins for machine in machines)
    stored = await _stored_settings(guide, shells[guide.name], wanted) if joins else None
    reach = await network.try_out(plan.survey(wanted, machines), shells)
    planned = plan.plan(wanted, machines, reach, version(), stored)
    for line in (*overview(machines, planned), *planned.notes):
        report(line)
    if cluster is None and request.loaded is not None:
        report("This creates an empty cluster. `kybern cluster restore` brings a lost one back from its backups.")
    saved = inventory.load(request.file)
    if saved not in (request.loaded, wanted, replace(wanted, id="")):
        raise UserError(f"{request.file} was edited meanwhile, or written by another run", "run this again")
    if guide.member and joins:
        state = await masters.status(shells[guide.name])
        rolling_upgrade.require_no_reboots(state)
        plan.check_against(state, machines, recorded.hosts.keys() - named)
    elif guide.member and any(
        m.member and config_files.change_for(m, to_apply, request.reserves, nodes.earlier).restarts for m in machines
    ):
        rolling_upgrade.require_no_reboots(await masters.status(shells[guide.name]))
    # Settings are checked before they are saved, because a refused setting in the file would fail every later run.
    if (
        guide.member
        and not guide.member.stopped
        and to_apply.settings
        and (request.dry_run or wanted.settings != (saved or Inventory()).settings)
    ):
        # A real run prints the warnings when it stores the settings.
        await masters.check_settings(shells[guide.name], to_apply, report if request.dry_run else None)
    if request.dry_run:
        await _preview(planned, machines, to_apply, request.reserves, nodes, report)
        return
    # The file is saved first, so that `kybern cluster up` without arguments can finish an interrupted run.
    has_news = saved is None or replace(saved, id=wanted.id, revision=wanted.revision) != wanted
    if _save(request.file, wanted, required=has_news and bool(request.named or request.given)) and has_news:
        report(f"Wrote {request.file}.")
    # The settings that the plan has chosen are not saved in the file, or every later run would enforce them.
    complete = replace(wanted, settings={**planned.settings, **wanted.settings})
    if planned.steps and to_apply.settings and guide.member and not guide.member.stopped:
        # A new machine may need a setting in order to start. If the cluster needs the steps first, the settings are
        # applied below.
        with contextlib.suppress(HostError):
            await masters.apply_settings(shells[guide.name], (), to_apply, report)
    await act(planned.steps, complete, shells, shells[guide.name], report, nodes.apply)
    state = await masters.until_serving(shells[guide.name], {m.name: _daemons(m) for m in machines}, report)
    master_shells = [shells[machine.name] for machine in machines if machine.is_master]
    changed = await masters.apply_settings(shells[guide.name], master_shells, to_apply, report) or bool(planned.steps)
    members = await _with_fresh_facts(machines, shells) if planned.steps else machines
    await nodes.apply()
    changed |= await config_files.configure(members, to_apply, shells, report, request.reserves, nodes.earlier)
    changed |= request.has_changed or has_repaired or nodes.has_changed
    new_record = await _record(request, wanted, to_apply, nodes.description, members, shells, report)
    for line in (*_outcome(request, new_record, changed=changed), *unlisted(state, shells, request.file)):
        report(line)
    await keys.save(shells[guide.name], wanted, request.kubeconfigs, report)
    await update_kubeconfig(request.kubeconfigs, wanted.name, machines, planned.addresses, shells, report)


def _outcome(request: Request, after: record.Record, *, changed: bool) -> list[str]:
    """Return the final lines, which say whether the cluster matches the file. Pure."""
    is_up = f"The cluster {request.inventory.name} is up"
    # After a restore, `request.loaded` is the original cluster's file, so it is not compared.
    if not request.has_changed and (kept := record.not_applied(request.loaded or Inventory(), after, request.given)):
        return [
            f"{is_up}, but these values of the file were not applied: {', '.join(kept)}.",
            "To apply one after all, give it as an option, such as --set NAME=VALUE.",
        ]
    return [f"{is_up}." if changed else f"{is_up}; nothing was changed."]


def _with_endpoint(to_apply: Inventory, cluster: facts.Membership | None) -> Inventory:
    """Add the cluster's current endpoint to the desired state, so that an interrupted change of it is finished.

    An endpoint that is a master's address is left alone, because it passes to another master when that master leaves.
    """
    if to_apply.endpoint or cluster is None or urlsplit(cluster.endpoint).hostname in cluster.masters.values():
        return to_apply
    return replace(to_apply, endpoint=cluster.endpoint)


def by_name(machines: Sequence[Machine], by_key: Mapping[str, Shell]) -> dict[str, Shell]:
    """Rename each shell after its machine, and return the shells by name. Both inputs are in inventory order."""
    for machine, shell in zip(machines, by_key.values(), strict=True):
        shell.name = machine.name
    return {shell.name: shell for shell in by_key.values()}


async def _preview(
    planned: Plan,
    machines: Sequence[Machine],
    to_apply: Inventory,
    reserved: Sequence[Reserve],
    nodes: NodeUpkeep,
    report: Report,
) -> None:
    """Report what a dry run would have done."""
    for machine in expired_certificates.overdue(machines):
        report(f"{machine.name}: would be renewing its certificates, which are not valid today")
    for step in planned.steps:
        report(f"{step.machine.name}: would be {_describe_step(step)}")
    await nodes.preview(machines)
    for machine in machines:
        if machine.member and (files := config_files.change_for(machine, to_apply, reserved, nodes.earlier).files):
            report(f"{machine.name}: would be changing {', '.join(files)}")
    report("Nothing was changed.")


async def _with_fresh_facts(machines: Sequence[Machine], shells: Mapping[str, Shell]) -> list[Machine]:
    """Return the machines with newly gathered facts."""
    all_facts = await on_all(facts.gather(shells[machine.name]) for machine in machines)
    return [
        Machine(machine.name, machine.host, its_facts) for machine, its_facts in zip(machines, all_facts, strict=True)
    ]


async def _record(
    request: Request,
    wanted: Inventory,
    to_apply: Inventory,
    nodes: Description,
    members: Sequence[Machine],
    shells: Mapping[str, Shell],
    report: Report,
) -> record.Record:
    """Write the updated record to the masters, update the cluster file from that record, and return the record."""
    if (cluster := plan.own_cluster(wanted, members)) is None:
        raise UserError("the masters were reset meanwhile")
    settings = await masters.settings(shells[cluster.name], wanted) if wanted.settings or cluster.record.values else {}
    new_record = record.after_up(
        cluster.record, request.loaded or Inventory(), wanted, settings, to_apply.endpoint or cluster.endpoint, nodes
    )
    await masters.write_record(
        [shells[m.name] for m in members if m.is_master and m.member and m.member.record != new_record], new_record
    )
    final, notes = record.corrected(replace(wanted, id=cluster.id), new_record, wanted.hosts, ())
    for note in notes:
        report(note)
    # A file that was edited meanwhile, or that is read-only, is corrected again by the next run.
    if inventory.load(request.file) in (wanted, request.loaded):
        _save(request.file, replace(final, revision=max(final.revision, new_record.revision)))
    return new_record


def _save(file: Path, content: Inventory, *, required: bool = False) -> bool:
    """Save the cluster file, and return whether it was written.

    A read-only file, as in CI, is an error only if the write is `required`.
    """
    try:
        kubeconfig.check_writable(file)
    except UserError:
        if required:
            raise
        return False
    return inventory.save(file, content)


def unlisted(state: ClusterStatus, names: Collection[str], file: Path) -> list[str]:
    """Return a note for each machine that is in the cluster but not in the cluster file. Pure."""
    others = sorted({row.name for row in state.daemons if row.kind != "address"} - set(names))
    remedy = "`kybern cluster add USER@HOST` lists it."
    return [f"{name} is in the cluster, but not in {file}. {remedy}" for name in others]


def overview(machines: Sequence[Machine], planned: Plan) -> list[str]:
    """Return a line for each machine with its role, planned address and operating system. Pure."""
    return [
        f"{m.name}: {m.host.role} at {planned.addresses[m.name]} "
        f"({m.facts.system.capitalize()} {m.facts.release}, {m.facts.architecture}{', new' if m.joins else ''})"
        for m in machines
    ]


def _daemons(machine: Machine) -> tuple[str, ...]:
    """Return the kinds of daemons that should run on a machine. A master that was set up by hand may not be a node."""
    runs_pods = (
        machine.member is None or "node-enabled" in machine.facts.flags or "kybern-node" in machine.member.stopped
    )
    daemons = _MASTER_DAEMONS if machine.is_master else ()
    return (*daemons, "node") if runs_pods else daemons


def _describe_step(step: Step) -> str:
    """Return the phrase that describes a step in progress messages, such as "joining as a node"."""
    stopped = step.machine.member.stopped if step.machine.member else ()
    return {
        Action.INSTALL: f"installing Kybern {version()}",
        Action.START: f"starting {', '.join(stopped)}",
        Action.MOVE_API: f"moving the API to {step.api_address}",
        Action.INIT: "creating the cluster",
        Action.JOIN_MASTER: "joining as a master",
        Action.JOIN_NODE: "joining as a node",
    }[step.action]


def script(step: Step, wanted: Inventory, wheel: str = "", invitation: Invitation | None = None) -> str:
    """Return the shell script for a step. The script expects the wheel or `token` in its working directory. Pure."""
    machine = step.machine
    if step.action is Action.START:
        # If the agent waits for its runtime, a blocking systemctl would wait for minutes without saying why.
        options = ["--now", "--no-block"] if machine.facts.awaits_agent else ["--now"]
        return shlex.join(["systemctl", "enable", *options, *(machine.member.stopped if machine.member else ())])
    if step.action is Action.MOVE_API:
        old = re.escape(machine.member.lost_api_address if machine.member else "")
        edit = ["sed", "-i", "--follow-symlinks", rf"s/\b{old}\b/{step.api_address}/", "/etc/kybern/master.yaml"]
        return f"{shlex.join(edit)}\nkybern certs renew\nsystemctl restart kybern-master"
    # --force replaces the remains of an interrupted attempt. The script's first lines ensure that the machine has not
    # joined a cluster in the meantime.
    place = ["--force", f"--name={machine.name}", f"--address={step.address}"]
    if machine.is_master:
        place.append("--node")
        if step.api_address:
            place.append(f"--api-address={step.api_address}")
    if step.action is Action.INSTALL:
        runtime = [f"--runtime={chosen}"] if (chosen := wanted.runtime or step.runtime) else []
        command = ["bash", "deploy/install.sh", "--node", *runtime, wheel]
    elif invitation is None:
        settings = (f"--set={assignment}" for assignment in wanted.assignments())
        command = ["kybern", "init", *place, f"--cluster-name={wanted.name}", "--no-tokens", *settings]
        if step.endpoint:
            command.append(f"--endpoint={step.endpoint}")
    else:
        command = ["kybern", "join", machine.host.role, *place, "--token-file=token"]
        _, colon, port = invitation.master.partition(":")
        master = f"{urlsplit(step.endpoint).hostname}{colon}{port}" if step.endpoint else invitation.master
        command += [f"--master={master}", f"--ca={invitation.ca}"]
        fields = inventory.description_of(wanted).of(machine.name)
        command += [f"--max-pods={fields.max_pods}"] if fields.max_pods else []
        command += (f"--sysctl={pattern}" for pattern in fields.allowed_unsafe_sysctls)
    # After an interrupted join, the installer saves the installed version for a rollback. That copy is deleted, or the
    # machine would count as being in the middle of an upgrade.
    after = "\nrm -rf /opt/kybern.previous" if step.action is Action.INSTALL else ""
    return facts.unless_changed(machine.facts) + shlex.join(command) + after


async def act(
    steps: Sequence[Step],
    wanted: Inventory,
    shells: Mapping[str, Shell],
    guide: Shell,
    report: Report,
    before_join: Callable[[], Awaitable[None]] | None = None,
) -> None:
    """Run the planned steps on the machines: install, start, init and join.

    Machines join through the master `guide`. It serves whenever `before_join` is called.

    Raises:
        HostError: when a step fails.
    """
    reported: set[str] = set()

    def once(line: str) -> None:
        """Report a line unless it was already reported, because joining repeats the installer's notes."""
        if line not in reported:
            reported.add(line)
            report(line)

    async def run(step: Step, text: str, files: Mapping[str, bytes] | None = None) -> None:
        """Announce a step, and run its script on its machine."""
        report(f"{step.machine.name}: {_describe_step(step)}")
        await shells[step.machine.name].change(text, once, files)

    async def join(joining: Sequence[Step]) -> None:
        """Join machines to the cluster in parallel, with one temporary token."""
        if before_join is not None:
            await before_join()
        async with masters.invitation(guide, for_master=joining[0].machine.is_master) as invitation:
            files = {"token": invitation.token.encode()}
            await on_all(run(step, script(step, wanted, invitation=invitation), files) for step in joining)

    steps_of = {action: [step for step in steps if step.action is action] for action in Action}
    if steps_of[Action.INSTALL]:
        wheel = await asyncio.to_thread(package.own_wheel)
        files = {wheel.name: wheel.data, "deploy/install.sh": wheel.installer()}
        await on_all(run(step, script(step, wanted, wheel.name), files) for step in steps_of[Action.INSTALL])
    await on_all(run(step, script(step, wanted)) for step in (*steps_of[Action.START], *steps_of[Action.INIT]))
    for step in steps_of[Action.MOVE_API]:
        await run(step, script(step, wanted))
    # The masters let a node rejoin under its name only after the Node has stopped being ready.
    if moving := [shells[step.machine.name] for step in steps if step.machine.moves]:
        await on_all(shell.change("systemctl stop kybern-node", once) for shell in moving)
        await masters.until_not_ready(guide, [shell.name for shell in moving])
    # The store takes one new member at a time.
    for step in steps_of[Action.JOIN_MASTER]:
        if "store_joining" in step.machine.facts.flags and step.machine.facts.membership is not None:
            # An interrupted join may have added this member to the store, which may have no majority until it runs.
            await shells[step.machine.name].change("systemctl start kybern-store", once)
        await masters.until_serving(guide, {guide.name: _MASTER_DAEMONS})
        await join([step])
        await masters.until_serving(guide, {step.machine.name: _MASTER_DAEMONS})
    waiting, must_serve = steps_of[Action.JOIN_NODE], {guide.name: _MASTER_DAEMONS}
    while waiting:
        # Nodes with the same address join in turn: the masters allow a shared address only after the first node has
        # reported its NAT.
        batch = [step for n, step in enumerate(waiting) if all(step.address != s.address for s in waiting[:n])]
        await masters.until_serving(guide, must_serve)
        await join(batch)
        waiting, must_serve = [s for s in waiting if s not in batch], {step.machine.name: ("node",) for step in batch}


def api_urls(machine: Machine, address: str, shell: Shell) -> list[str]:
    """Return the URLs at which this computer may reach a master's API.

    The host that ssh uses comes first, because a public address may not be on any of the master's interfaces.
    """
    port = machine.member.ports.get("rest", Ports().rest) if machine.member else Ports().rest
    hosts = [f"[{shell.hostname}]" if ":" in shell.hostname else shell.hostname, address, *machine.facts.addresses[:1]]
    return [f"https://{host}:{port}" for host in dict.fromkeys(hosts)]


def _endpoints(machines: Sequence[Machine]) -> set[str]:
    """Return the cluster's current and former endpoints, as the members knew them before this run."""
    members = [machine.member for machine in machines if machine.member]
    replaced = {old.value for member in members for old in member.record.replaced if old.path == ("endpoint",)}
    return replaced | {member.endpoint for member in members}


async def update_kubeconfig(
    files: Sequence[Path],
    cluster: str,
    machines: Sequence[Machine],
    addresses: Mapping[str, str],
    shells: Mapping[str, Shell],
    report: Report,
    *,
    create: bool = True,
) -> None:
    """Give the user a context for the cluster, and one for each master in case the first is down.

    Without `create`, files that do not have the cluster stay as they are.

    Raises:
        HostError: when the first master has no credentials.
    """
    urls = {m.name: api_urls(m, addresses[m.name], shells[m.name]) for m in machines if m.is_master}
    first = next(machine for machine in machines if machine.is_master)
    credentials, default_on_master = await masters.credentials(shells[first.name])
    answering = await asyncio.gather(*(kubeconfig.first_that_answers(credentials, each) for each in urls.values()))
    servers = {name: server or urls[name][0] for name, server in zip(urls, answering, strict=True)}
    documents = kubeconfig.read(files)
    destinations = [machine.host.ssh for machine in machines if machine.is_master]
    file, name = kubeconfig.place(documents, cluster, credentials, destinations)
    if not create and not kubeconfig.server_of(documents[file], name):
        return
    # The default context keeps a server that the user has chosen, as long as it answers. The next choices are the
    # endpoint or virtual address, the present server, and any master that answers.
    master_urls = {url for each in urls.values() for url in each}
    present = kubeconfig.server_of(documents[file], name)
    endpoint = "" if default_on_master in master_urls else default_on_master
    users_choice = "" if present in {*master_urls, *_endpoints(machines)} else present
    default = await kubeconfig.first_that_answers(credentials, [users_choice, endpoint, present, *answering])
    if endpoint and default not in ("", users_choice, endpoint):
        report(f"This computer does not reach the cluster at {endpoint}, so the context {name} leads to {default}.")
    if not any(answering):
        servers["ssh.tunnel"] = f"https://127.0.0.1:{_TUNNEL_PORT}"
    by_context = {"": default or servers[first.name], **servers}
    token = kubeconfig.token_of(documents[file], name)
    token = await laptop_token([shells[master] for master in urls], cluster, token, report, job=is_job(file))
    document = kubeconfig.merged(documents[file], name, credentials, by_context, destinations, token)
    current = kubeconfig.current_context({**documents, file: document}.values())
    if not current:
        document["current-context"] = current = name
    if document != documents[file]:
        kubeconfig.write(file, document)
        report(f"Wrote the context {name} into {file}.")
    if not default:
        port = servers[first.name].rpartition(":")[2]
        forward = ["ssh", "-N", "-L", f"{_TUNNEL_PORT}:{addresses[first.name]}:{port}"]
        report(f"This computer does not reach the API at {servers[first.name]}. Open that port to it, or use a tunnel:")
        report(f"  {shlex.join([*forward, *Destination.parse(first.host.ssh).arguments()])} &")
        report(f"  kubectl config use-context {name}/ssh.tunnel")
    elif current.partition("/")[0] != name:
        report(f"Your current context is still {current}. To switch: kubectl config use-context {name}")
