"""`kybern cluster replace-ca`: takes all machines through the stages of a CA replacement.

The command runs on the user's computer, and `kybern cluster lock-out` calls it too. It replaces the API's CA, the
store's CA and the key that signs service account tokens. In the stages, which `_HEADINGS` lists, the machines first
trust the old and the new CAs, then get new certificates, and then refuse the old CAs. Each master keeps the current
stage in a `Replacement` record. A node that SSH does not reach is left behind: it still trusts the old CA, until a
later run lets it catch up.

New certificates are sent only over SSH, and never issued in exchange for an old credential, which may be stolen. The
progress is recorded on the masters, so any computer can continue an interrupted run.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import cast

from cli.cluster.fleet import maintenance, up
from cli.cluster.fleet.access import kubeconfig, masters
from cli.cluster.fleet.connection.shell import Shell, on_all
from cli.cluster.fleet.connection.ssh import Connections
from cli.cluster.fleet.maintenance import Fleet
from cli.cluster.fleet.planning.plan import Machine
from cli.cluster.fleet.upgrades import rolling_upgrade
from cli.cluster.host.status_report import NODES_UNKNOWN, ClusterStatus
from cli.cluster.keys import lock_out_record, remote
from cli.shared.reporting import Report
from kybern.bootstrap.bundles import CA_FILE
from kybern.bootstrap.ca_replacement import COMMAND, Replacement, Stage
from kybern.bootstrap.certificates import Files
from kybern.errors import UserError
from kybern.struct import replace

# Seconds to wait for pods to read a new CA or token. An agent refreshes a pod's files within a minute, and Kubernetes'
# clients read their token once a minute.
DEFAULT_PAUSE = 120

_HEADINGS = {
    Stage.TRUST_BOTH: "Trusting the new CAs",
    Stage.NEW_CERTIFICATES: "Giving the machines new certificates",
    Stage.REFUSE_OLD_CAS: "Refusing the old CAs, and all old tokens except those of pods",
    Stage.NEW_POD_TOKENS: "Giving the pods new tokens",
    Stage.REFUSE_OLD_TOKENS: "Refusing the pods' old tokens",
    Stage.ISSUE_AGAIN: "Issuing credentials again",
}
_WARNING = (
    "Both CAs and the key of service account tokens will be replaced. The masters restart, and pods keep running.",
    "Every kubeconfig, token and join token stops working. This computer's kubeconfig is renewed at the end.",
    "Whoever can still log in to a master, or can read future backups, gets the new keys too.",
)
_BACK_UP = "Restoring the cluster from an earlier backup brings the old keys back, so make a backup: kybern backup run"
# A callback that runs after each stage in which the masters begin to refuse old credentials.
Guard = Callable[[], Awaitable[object]]


@dataclass(frozen=True, slots=True)
class Options:
    """The options of `kybern cluster replace-ca`. `confirm` is given the lines of a warning, and raises to cancel."""

    confirm: Callable[[Sequence[str]], None]
    pause: int = DEFAULT_PAUSE
    # Whether to continue without the nodes that ssh does not reach, even if they are ready or missed the last
    # replacement.
    leave_behind: bool = False


async def replace_cas(request: up.Request, connections: Connections, options: Options, report: Report) -> None:
    """Finish an interrupted replacement, or else update the nodes that missed the last one, or else begin a new one.

    Raises:
        UserError: when the cluster is unfit for that, or a step fails.
    """
    # This is checked first: if the kubeconfig could not be renewed at the end, the user would be locked out.
    kubeconfig.check_writable(kubeconfig.default_file(kubeconfig.read(request.kubeconfigs)))
    fleet = await maintenance.gather_fleet(request.inventory, connections.shells, report)
    run = _Run(request, connections, fleet, options, report)
    if fleet.cluster and await lock_out_record.read(run.masters, fleet.cluster.id):
        # A machine that was off may still accept the stolen SSH key, which the lock-out removes before it sends new
        # keys.
        raise UserError("a lock-out is under way; nothing was changed", f"continue with `{lock_out_record.COMMAND}`")
    await run.run()


async def for_lock_out(
    request: up.Request, connections: Connections, options: Options, report: Report, guard: Guard
) -> None:
    """Replace the CAs like `replace_cas`, but run `guard`, and leave the closing advice to the lock-out.

    Raises:
        UserError: when the cluster is unfit for that, or a step fails.
    """
    fleet = await maintenance.gather_fleet(request.inventory, connections.shells, report)
    await _Run(request, connections, fleet, options, report).run(guard)


async def records_of(shells: Sequence[Shell]) -> list[Replacement]:
    """Return the replacement records of the masters that have one."""
    return [record for record in await on_all(map(_record_of, shells)) if record is not None]


async def _record_of(master: Shell) -> Replacement | None:
    return await remote.ask(master, "read-replacement", cast("type[Replacement | None]", Replacement | None))


async def renew_kubeconfig(request: up.Request, fleet: Fleet, connections: Connections, report: Report) -> None:
    """Give this computer's kubeconfig the current CA and a valid credential."""
    addresses = {machine.name: machine.member.address for machine in fleet.masters if machine.member}
    name = request.inventory.name
    await up.update_kubeconfig(request.kubeconfigs, name, fleet.masters, addresses, connections.shells, report)


async def _other_accounts(master: Shell, kubeconfigs: Sequence[Path]) -> list[str]:
    """Return the accounts that will need a new kubeconfig, except for this computer's own."""
    own = kubeconfig.user_names(kubeconfig.read(kubeconfigs).values())
    return [name for name in await remote.ask(master, "outside-accounts", list[str]) if name not in own]


async def renewals(master: Shell, kubeconfigs: Sequence[Path]) -> list[str]:
    """Return the lines that tell how people, CI jobs and pods get the new CA."""
    lines = ["Other administrators with SSH access run `kybern cluster up`."]
    if accounts := await _other_accounts(master, kubeconfigs):
        lines.append("Give the other people and CI jobs new kubeconfigs. Remove an account that you do not know:")
        lines += [f"  kybern user renew {name} --force" for name in accounts]
    if pods := await remote.ask(master, "api-clients", list[str]):
        lines.append("Most programs read the CA only when they start. Restart these pods if they call the API:")
        lines += [f"  {pod}" for pod in pods]
    return lines


def unfinished(records: Sequence[Replacement]) -> Replacement | None:
    """Return the most advanced record of a replacement that some master has not finished, or None. Pure."""
    ids = {record.id for record in records if record.stage is not Stage.FINISHED}
    return max((record for record in records if record.id in ids), key=lambda record: record.stage, default=None)


class _Run:
    """One run of `kybern cluster replace-ca`, with the masters' records of the replacement."""

    def __init__(
        self, request: up.Request, connections: Connections, fleet: Fleet, options: Options, report: Report
    ) -> None:
        self._request = request
        self._connections = connections
        self._fleet = fleet
        self._options = options
        self._report = report
        self.masters = remote.all_masters(fleet, connections)
        self._first = self.masters[0]
        self._records: dict[str, Replacement] = {}

    async def run(self, guard: Guard | None = None) -> None:
        """Take the masters and nodes through the stages that remain, or only update the nodes that were away.

        `guard` is given only by a lock-out, which also prints the closing advice itself.
        """
        await self._read_records()
        state = await masters.status(self._first)
        rolling_upgrade.require_no_reboots(state)
        replacement = unfinished(list(self._records.values()))
        if replacement is None:
            if problems := masters.not_serving(state, {shell.name: ("store", "master") for shell in self.masters}):
                raise UserError(f"{problems[0]}; nothing was changed", "see `kybern cluster status`")
        else:
            self._report("Continuing the replacement that was interrupted.")
            state = await masters.until_serving(self._first, {self._first.name: ("master",)})
        ready = nodes_of(state)
        # A machine whose Node was deleted has left the cluster, and gets no certificate.
        nodes = [machine for machine in self._fleet.members if machine.name in ready or machine in self._fleet.masters]
        if replacement is None and await self._catch_up(nodes, ready):
            return
        remote.require_own_version(nodes)
        absent = self._absent(nodes, ready)
        if replacement is None:
            await on_all(remote.check_node(self._connections.shells[node.name]) for node in nodes)
            warning = [*_WARNING, *(f"The node {name} will be left behind." for name in sorted(absent))]
            if accounts := await _other_accounts(self._first, self._request.kubeconfigs):
                warning.append(f"These accounts will need new kubeconfigs: {', '.join(accounts)}.")
            self._options.confirm(warning)
            replacement = await remote.ask(self._first, "new-replacement", Replacement)
        reached = replacement.reached.union(machine.name for machine in nodes)
        replacement = replace(replacement, left_behind=absent, reached=reached)
        serving = [machine.name for machine in nodes if not masters.not_serving(state, {machine.name: ("node",)})]
        for stage in (stage for stage in _HEADINGS if stage >= replacement.stage):
            self._report(f"Step {stage:d} of {len(_HEADINGS)}: {_HEADINGS[stage]}.")
            await self._on_masters(replace(replacement, stage=stage))
            await self._on_nodes(nodes)
            await self._complete(stage, serving, guard)
        await self._finish(replacement)
        if guard is None:
            for line in (*await renewals(self._first, self._request.kubeconfigs), _BACK_UP):
                self._report(line)
            self._report_left_behind(replacement.left_behind)

    async def _read_records(self) -> None:
        """Read each master's record, and finish the stage of any master that was interrupted."""
        records = await on_all(map(_record_of, self.masters))
        for shell, record in zip(self.masters, records, strict=True):
            if record is None:
                continue
            if not record.applied:
                # This master was interrupted within a stage, which is repeated first. Until then it may not serve, and
                # the other masters cannot restart.
                await remote.change(shell, "enter-stage", record, self._report)
            # `applied` is unset so that `_on_masters` can compare this record with the one that it is about to send.
            self._records[shell.name] = replace(record, applied=False)

    def _absent(self, nodes: Sequence[Machine], ready: dict[str, bool]) -> frozenset[str]:
        """Return the nodes that cannot take part. Raise UserError if one is ready, unless --leave-behind is given."""
        absent = frozenset(ready) - {machine.name for machine in nodes}
        if (running := min(filter(ready.__getitem__, absent), default="")) and not self._options.leave_behind:
            why = self._connections.failures.get(running) or f"The cluster file does not lead to {running}"
            raise UserError(
                f"the node {running} is ready, and would be cut off from the cluster. {why}",
                "make it reachable (`kybern cluster add` lists it), or continue without it with --leave-behind",
            )
        return absent

    async def _catch_up(self, nodes: Sequence[Machine], ready: dict[str, bool]) -> bool:
        """Give the current CA and certificates to the nodes that missed the last replacement.

        Returns whether there were any, in which case this run begins no new replacement.
        """
        waiting = {name for record in self._records.values() for name in record.waiting_nodes(ready)}
        # The nodes' own CAs are compared too, because the records do not know of a node whose disk was rolled back.
        cas = {ca for machine in self._fleet.masters if machine.member for ca in machine.member.cas}
        returned = [node for node in nodes if node.name in waiting or (node.member and cas.isdisjoint(node.member.cas))]
        if not returned and (not waiting or self._options.leave_behind):
            return False
        if not returned:
            raise UserError(
                f"the last replacement still waits for {', '.join(sorted(waiting))}; nothing was changed",
                "switch those nodes on or remove them; --leave-behind begins another replacement without them",
            )
        await self._on_nodes(returned)
        shells = [self._connections.shells[node.name] for node in returned]
        # An agent of an older version does not end its old connections by itself.
        await on_all(shell.change("systemctl restart kybern-node", self._report) for shell in shells)
        await masters.until_serving(self._first, {node.name: ("node",) for node in returned})
        waiting -= {node.name for node in returned}
        if (record := next(iter(self._records.values()), None)) is not None:
            await self._on_masters(replace(record, left_behind=frozenset(waiting)))
        for node in returned:
            self._report(f"{node.name} has caught up with the last replacement.")
        self._report_left_behind(frozenset(waiting))
        self._report("No new replacement was begun.")
        return True

    async def _on_masters(self, replacement: Replacement) -> None:
        """Bring the masters to the stage of this record, one at a time. A master that has reached it is skipped."""
        for shell in self.masters:
            if self._records.get(shell.name) != replacement:
                await remote.change(shell, "enter-stage", replacement, self._report)

    async def _on_nodes(self, nodes: Sequence[Machine]) -> None:
        """Write the nodes' certificate files even if unchanged, which makes an agent renew its pods' tokens."""
        addresses = {node.name: node.member.address for node in nodes if node.member}
        files = await remote.ask(self._first, "node-files", dict[str, Files], addresses)
        for name in files.keys() & {shell.name for shell in self.masters}:
            # A master's own node gets only the CA file, because the master has issued its certificate already.
            files[name] = {CA_FILE: files[name][CA_FILE]}
        await on_all(remote.write_node(self._connections.shells[name], files[name], self._report) for name in files)

    async def _complete(self, stage: Stage, serving: Sequence[str], guard: Guard | None) -> None:
        """Finish a stage after its files are written. `serving` are the nodes that served when the run began."""
        if stage in (Stage.REFUSE_OLD_CAS, Stage.REFUSE_OLD_TOKENS):
            # This step deletes the join tokens and pending CertificateSigningRequests, through which the holder of an
            # old credential could get a certificate of the new CA.
            await remote.change(self._first, "delete-ways-in", None, self._report)
            if guard is not None:
                await guard()
        else:
            await masters.until_serving(self._first, dict.fromkeys(serving, ("node",)))
        if stage in (Stage.TRUST_BOTH, Stage.NEW_POD_TOKENS):
            self._report(f"Waiting {self._options.pause} s for the pods to read their new files.")
            await asyncio.sleep(self._options.pause)

    async def _finish(self, replacement: Replacement) -> None:
        """Renew the stored tokens and this computer's kubeconfig, and mark the replacement as finished."""
        for failure in await remote.ask(self._first, "renew-token-secrets", list[str]):
            self._report(failure)
        await renew_kubeconfig(self._request, self._fleet, self._connections, self._report)
        await self._on_masters(replace(replacement, stage=Stage.FINISHED, old={}, new={}))
        self._report("The CAs and the key of service account tokens are replaced.")

    def _report_left_behind(self, names: frozenset[str]) -> None:
        for name in sorted(names):
            self._report(f"{name} still trusts the old CA. When ssh reaches it again, run: {COMMAND}")


def nodes_of(state: ClusterStatus) -> dict[str, bool]:
    """Return whether each Node is ready, by name.

    Raises:
        UserError: when the Nodes are not known. All nodes would be left behind without a word.
    """
    if not state.nodes_known:
        raise UserError(NODES_UNKNOWN, "see `kybern cluster status`, then run the command again")
    return {row.name: row.ready for row in state.daemons if row.kind == "node"}
