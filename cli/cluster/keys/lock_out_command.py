"""`kybern cluster lock-out`: ends all access that a stolen laptop gives, and replaces the keys that it could read.

The command runs on an administrator's computer, and reaches the machines over SSH. It goes through the stages of
`Stage`, and saves its progress in a `LockOut` record on the masters, so that running it again continues an interrupted
lock-out. The shared key is any certificate of `kubernetes-admin`, as in a master's `admin.kubeconfig`. To hold backups
is to suspend them. The cluster's lock is a file lock on the masters, which a command holds while it changes machines.

The order of the stages ensures that no new secret is put where the thief can still read it. Root on a machine can read
everything, so the SSH key is removed first. A stolen API credential can read the backup password, so that password is
changed after the CAs. Backups contain the CAs' keys, so backups are suspended before the CAs change.
"""

from __future__ import annotations

import contextlib
import shlex
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

from cli.cluster.fleet import maintenance, up
from cli.cluster.fleet.access import credentials, keys, kubeconfig, masters
from cli.cluster.fleet.connection import lock
from cli.cluster.fleet.connection.shell import HostError, Shell, on_all
from cli.cluster.fleet.connection.ssh import Connections
from cli.cluster.fleet.maintenance import Fleet
from cli.cluster.keys import encrypt_command, lock_out_record, remote, replace_ca_command, ssh_keys
from cli.cluster.keys.encryption_files import EncryptionState
from cli.cluster.keys.held_backups import Held
from cli.cluster.keys.lock_out_record import COMMAND, LockOut, Stage
from cli.cluster.keys.ssh_keys import Found
from cli.shared.reporting import Report
from kybern.bootstrap import ca_replacement
from kybern.bootstrap.certificates import ADMIN_USER
from kybern.errors import UserError
from kybern.formatting import count
from kybern.struct import replace

_HEADINGS = {
    Stage.SSH_KEYS: "Taking the SSH key out of the machines",
    Stage.USERS: "Removing the user, and revoking the shared key",
    Stage.HOLD_BACKUPS: "Holding the backups",
    Stage.REPLACE_CAS: "Replacing the CAs",
    Stage.ENCRYPTION_KEY: "Replacing the encryption key",
    Stage.BACKUP_PASSWORD: "Changing the backups' password",
}
_WARNING = (
    "Every kubeconfig, token and join token stops working. This computer's kubeconfig is renewed.",
    "The masters restart, and pods keep running. Backups are held until you set a new destination.",
)


@dataclass(frozen=True, slots=True)
class Theft:
    """The users and SSH keys whose credentials were on the stolen laptop, as given on the command line."""

    users: Sequence[str] = ()
    ssh_keys: Sequence[str] = ()
    # Whether the user has confirmed that the laptop had no SSH key for the machines.
    no_ssh_key: bool = False

    def check_complete(self) -> None:
        """Raise UserError unless a user is named, and either an SSH key or --no-ssh-key."""
        if not (self.users and (self.ssh_keys or self.no_ssh_key)):
            remedy = f"{COMMAND} USER --ssh-key KEY; give --no-ssh-key if it could not log in to the machines"
            raise UserError("name the stolen laptop's user and its SSH key; nothing was changed", remedy)


async def lock_out(
    theft: Theft, request: up.Request, connections: Connections, options: replace_ca_command.Options, report: Report
) -> None:
    """Lock a laptop out, or continue an earlier run. The caller must not hold the cluster's lock.

    Raises:
        UserError: when the theft is not described, a stage fails, or a machine is left to do.
    """
    kubeconfig.check_writable(kubeconfig.default_file(kubeconfig.read(request.kubeconfigs)))
    fleet = await maintenance.gather_fleet(request.inventory, connections.shells)
    if fleet.cluster is None or not fleet.masters:
        raise UserError("no master of the cluster answers; nothing was changed", "see `kybern cluster status`")
    stored = await lock_out_record.read((connections.shells[m.name] for m in fleet.masters), fleet.cluster.id)
    run = _Run(request, connections, fleet, options, report, stored or LockOut(fleet.cluster.id))
    await run.begin(theft)
    # The keys are removed before the cluster's lock is taken, because the thief's sessions may hold that lock.
    still_open = await run.take_keys_out()
    async with lock.holding("locking a laptop out") as held:
        await held.take(run.masters)
        await run.finish(still_open)


def remaining_work(record: LockOut, renewals: Sequence[str]) -> list[str]:
    """Return a numbered list of the steps that the user must still take. Pure.

    `renewals` are the lines about renewing kubeconfigs and restarting pods.
    """
    steps = [
        [
            "Look for what the thief has left: pods, CronJobs, role bindings, webhooks, machines and SSH keys.",
            "If you find something, remove it and lock out again. Reinstall a machine on which the thief was root.",
        ]
    ]
    if record.destinations:
        steps.append(
            [
                f"Backups are held, because the thief may be able to read {', '.join(sorted(record.destinations))}.",
                "Revoke the keys of a bucket or an SFTP server, and put new ones into the Secret with the credentials.",
                "Then set a new, empty destination, and back up:",
                "  kybern config set volume_backup.destination=NEW",
                "  kybern backup run",
            ]
        )
    steps += [["Change the passwords and keys in your Secrets, and those of your provider's account."], list(renewals)]
    return [
        f"{number}. {line}" if not index else f"   {line}"
        for number, lines in enumerate(steps, 1)
        for index, line in enumerate(lines)
    ]


class _Run:
    """One run of `kybern cluster lock-out`, with the record of its progress."""

    def __init__(
        self,
        request: up.Request,
        connections: Connections,
        fleet: Fleet,
        options: replace_ca_command.Options,
        report: Report,
        record: LockOut,
    ) -> None:
        self._request = request
        self._connections = connections
        self._fleet = fleet
        self._options = options
        self._report = report
        self._record = record
        self.masters = [connections.shells[machine.name] for machine in fleet.masters]
        # The cluster file may list a machine of another cluster, whose SSH keys must not be touched. A machine of
        # this cluster loses the stolen key even if the file gives it a wrong name, or the thief would keep a way in.
        cluster = fleet.cluster
        strangers = {m.name for m in fleet.machines if m.member and not (cluster and m.member.is_same_cluster(cluster))}
        self._shells = {name: shell for name, shell in connections.shells.items() if name not in strangers}

    async def begin(self, theft: Theft) -> None:
        """Validate the named users and keys, ask for confirmation, and record them.

        If a user or key is new to an unfinished lock-out, all stages start again.
        """
        record, keys_by_machine = self._record, await self._list_keys()
        known = [*record.keys, *(key for each in keys_by_machine.values() for key in each.keys)]
        try:
            # Revision 0 is a new lock-out. A run that continues one needs no arguments.
            if not record.revision:
                theft.check_complete()
            chosen = {key.fingerprint: key for key in (ssh_keys.chosen(name, known) for name in theft.ssh_keys)}
            new_users = [name for name in dict.fromkeys(theft.users) if name not in record.users]
            await self._check_users(new_users)
        except UserError:
            await self._show_choices(keys_by_machine)
            raise
        new_keys = [key for key in chosen.values() if all(key.fingerprint != old.fingerprint for old in record.keys)]
        record = replace(record, users=(*record.users, *new_users), keys=(*record.keys, *new_keys))
        ssh_keys.check_not_own([key.fingerprint for key in record.keys], self._shells.values())
        if record == self._record:
            self._report(f"Continuing the lock-out of {', '.join(record.users)}.")
            return
        named = [*record.users, *(f"the SSH key {key.fingerprint} {key.comment}".strip() for key in record.keys)]
        self._options.confirm([f"This locks out {', '.join(named)}.", *_WARNING])
        self._record = replace(record, stage=Stage.SSH_KEYS, revision=record.revision + 1)
        # A failed write, as on a full disk, must not delay removing the SSH key. The next stage writes the record
        # again.
        with contextlib.suppress(HostError):
            await lock_out_record.write(self.masters, self._record)

    async def take_keys_out(self) -> dict[str, str]:
        """Remove the stolen SSH keys from each machine that answers. Every run repeats this.

        Returns the machines that may still have the keys, each with the reason.
        """
        if not (fingerprints := [key.fingerprint for key in self._record.keys]):
            return {}
        self._announce(Stage.SSH_KEYS)
        still_open = {name: str(error) for name, error in self._connections.failures.items()}

        async def take_out(shell: Shell) -> None:
            try:
                removal = await ssh_keys.remove(shell, fingerprints)
            except HostError as error:
                still_open[shell.name] = str(error)
                return
            if accounts := {key.account for key in removal.keys if key.fingerprint in fingerprints and not key.removed}:
                self._report(f"{shell.name}: took the key out for {', '.join(sorted(accounts))}")
            if removal.ended:
                self._report(f"{shell.name}: ended {count(removal.ended, 'session')}")
            if removal.errors:
                still_open[shell.name] = f"{shell.name}: {removal.errors[0]}"

        await on_all(map(take_out, self._shells.values()))
        return still_open

    async def finish(self, still_open: Mapping[str, str]) -> None:
        """Run the stages after SSH_KEYS, and report what remains. `still_open` is the result of `take_keys_out`."""
        # Another run may have advanced the lock-out before this one got the cluster's lock.
        stored = await lock_out_record.read(self.masters, self._record.cluster)
        if stored is not None and stored.revision > self._record.revision:
            raise UserError("another run has continued the lock-out meanwhile", "run this again")
        if self._record.stage is Stage.SSH_KEYS:
            await self._save(stage=Stage.USERS)
        if self._record.stage is Stage.USERS:
            self._announce(Stage.USERS)
            await self._remove_users()
            await self._save(stage=Stage.HOLD_BACKUPS)
        # No new key is made while the stolen SSH key may open a machine that answers, because the thief could read the
        # new key there. A machine that does not answer gets no new keys, and so does not hold up the others.
        if open_to_thief := min(still_open.keys() & self._shells.keys(), default=""):
            problem = f"the key may still open {open_to_thief}, so no new keys were made. {still_open[open_to_thief]}"
            raise UserError(problem, f"correct that, and continue with `{COMMAND}`")
        try:
            await self._replace_keys()
        except UserError as error:
            remedy = "; ".join(filter(None, (error.hint, f"then continue with `{COMMAND}`")))
            problem = str(error).removesuffix("; nothing was changed").replace(", so nothing was changed", "")
            raise UserError(f"the lock-out is not complete: {problem}", remedy) from error
        await self._conclude(still_open)

    async def _replace_keys(self) -> None:
        """Run the stages from HOLD_BACKUPS to BACKUP_PASSWORD that remain, saving the record after each."""
        # This call is only a check: it raises unless every master answers and has this client's version.
        remote.all_masters(self._fleet, self._connections)
        if self._record.stage is Stage.HOLD_BACKUPS:
            self._announce(Stage.HOLD_BACKUPS)
            await self._hold_backups()
            earlier = frozenset(replacement.id for replacement in await replace_ca_command.records_of(self.masters))
            await self._save(stage=Stage.REPLACE_CAS, earlier_replacements=earlier)
        if self._record.stage is Stage.REPLACE_CAS:
            self._announce(Stage.REPLACE_CAS)
            # One call may only finish an earlier replacement, or update the nodes that missed it. So this repeats until
            # a replacement that began after the thief lost access has finished.
            while not await self._has_new_cas():
                await self._replace_cas()
            await self._save(stage=Stage.ENCRYPTION_KEY)
        if self._record.stage is Stage.ENCRYPTION_KEY:
            self._announce(Stage.ENCRYPTION_KEY)
            states = await on_all(remote.ask(shell, "read-encryption", EncryptionState) for shell in self.masters)
            if any(state.rule.writing or state.pending for state in states):
                await encrypt_command.encrypt(self._request, self._connections, self._indented, rotate=True)
            await self._save(stage=Stage.BACKUP_PASSWORD)
        if self._record.stage is Stage.BACKUP_PASSWORD:
            self._announce(Stage.BACKUP_PASSWORD)
            if await self._hold_backups():
                await self._change_password()
                await keys.save(self.masters[0], self._request.inventory, self._request.kubeconfigs, self._indented)
            await remote.ask(self.masters[0], "narrow-hold", type(None), self._record.destinations)
            await self._save(stage=Stage.WAITING)

    async def _conclude(self, still_open: Mapping[str, str]) -> None:
        """Update the nodes that are back, and tell the user what remains to do.

        The record is deleted only if no machine is left that may still accept the stolen key or the old CA.
        """
        if await self._waiting_nodes() & self._shells.keys():
            await self._replace_cas()
        waiting = await self._waiting_nodes() | still_open.keys()
        # The kubeconfig is renewed here too, because a run on another computer may have replaced the CAs.
        await replace_ca_command.renew_kubeconfig(self._request, self._fleet, self._connections, self._report)
        self._report(f"Locked out {', '.join(self._record.users)}. These SSH keys still open the machines:")
        lines = ssh_keys.describe(await self._list_keys(), self._shells.values())
        renewals = await replace_ca_command.renewals(self.masters[0], self._request.kubeconfigs)
        for line in (*lines, "What only you can do:", *remaining_work(self._record, renewals)):
            self._report(line)
        if waiting:
            raise UserError(
                f"the stolen laptop may still get into {', '.join(sorted(waiting))}, which ssh has not reached",
                f"run `{COMMAND}` again as soon as that is back, or has been removed with `kybern cluster remove`",
            )
        await lock_out_record.write(self.masters, None)

    async def _list_keys(self) -> dict[str, Found]:
        """Return the authorized keys of each machine that answers, by the machine's name."""
        keys_by_machine = {}

        async def add(shell: Shell) -> None:
            # A machine that fails is skipped here, because `take_keys_out` reports it.
            with contextlib.suppress(HostError):
                keys_by_machine[shell.name] = await ssh_keys.listed(shell)

        await on_all(map(add, self._shells.values()))
        return {name: keys_by_machine[name] for name in self._shells if name in keys_by_machine}

    async def _users(self) -> list[str] | None:
        """Return the names of the cluster's users, or None if the API fails, which must not hold up the lock-out."""
        with contextlib.suppress(HostError):
            return [user.name for user in await credentials.users(self.masters[0], self._request.inventory.name)]
        return None

    async def _check_users(self, names: Collection[str]) -> None:
        """Raise UserError if one of these names is not a user. The check is skipped if the API fails."""
        known = await self._users() if names else None
        if known is not None and (unknown := [name for name in names if name not in known]):
            remedy = f"name one from the list; if that user is removed already, name {ADMIN_USER}"
            raise UserError(f"there is no user {unknown[0]}; nothing was changed", remedy)

    async def _show_choices(self, keys_by_machine: Mapping[str, Found]) -> None:
        """List the cluster's users and SSH keys, from which the user can pick the stolen ones."""
        own = kubeconfig.user_names(kubeconfig.read(self._request.kubeconfigs).values())
        remarks = {ADMIN_USER: " (the shared key)", **dict.fromkeys(own, " (this computer)")}
        self._report("Users:")
        for name in await self._users() or [ADMIN_USER]:
            self._report(f"  {name}{remarks.get(name, '')}")
        for line in ("SSH keys:", *ssh_keys.describe(keys_by_machine, self._shells.values())):
            self._report(line)

    async def _remove_users(self) -> None:
        """Remove the stolen users, and revoke the shared key.

        A failure is only reported: the thief may have caused it, and replacing the CAs ends those credentials too.
        """

        def report(line: str) -> None:
            # This warning about SSH keys and copied credentials is dropped, because the other stages deal with them.
            if " was an administrator. " not in line:
                self._indented(line)

        known = await self._users()
        # The shared key is always revoked: root on a master and the administrators of earlier releases have it.
        for name in dict.fromkeys([*(n for n in self._record.users if known is None or n in known), ADMIN_USER]):
            try:
                await credentials.remove_user(self.masters[0], self._request.inventory.name, name, report)
            except HostError as error:
                for line in (*str(error).splitlines(), f"Later, run: kybern user remove {name}"):
                    self._indented(line)

    async def _hold_backups(self) -> bool:
        """Suspend all backups, and add their destinations to the record. Return whether a backup password exists."""
        held = await remote.ask(self.masters[0], "hold-backups", Held)
        if not held.destinations <= self._record.destinations:
            await self._save(destinations=self._record.destinations | held.destinations)
        return held.has_password

    async def _has_new_cas(self) -> bool:
        """Return whether a CA replacement that began after the thief lost access has finished on all masters."""
        records = await replace_ca_command.records_of(self.masters)
        return replace_ca_command.unfinished(records) is None and any(
            record.stage is ca_replacement.Stage.FINISHED and record.id not in self._record.earlier_replacements
            for record in records
        )

    async def _waiting_nodes(self) -> set[str]:
        """Return the nodes that have missed the last CA replacement, and so still trust the old CA."""
        ready = replace_ca_command.nodes_of(await masters.status(self.masters[0]))
        return {
            name for each in await replace_ca_command.records_of(self.masters) for name in each.waiting_nodes(ready)
        }

    async def _replace_cas(self) -> None:
        """Run `kybern cluster replace-ca` once, without asking for confirmation again."""
        # The thief can resume the backups until the old credentials are refused, so they are suspended again then.
        options = replace_ca_command.Options(lambda _: None, self._options.pause, self._options.leave_behind)
        await replace_ca_command.for_lock_out(
            self._request, self._connections, options, self._indented, self._hold_backups
        )

    async def _change_password(self) -> None:
        """Change the backup password, even if the destination cannot be reached."""
        master = self.masters[0]
        change = ["kybern", "backup", "password", "--change", *masters.access_options(master, self._request.inventory)]
        try:
            await master.ask(f"{shlex.join(change)} >/dev/null")
        except HostError as error:
            # The destination may be unreachable, and --lost does not read it. The cluster keeps the old password too,
            # and changes the repositories' keys later by itself.
            await master.ask(f"{shlex.join(change)} --lost >/dev/null")
            for line in (*str(error).splitlines(), "Earlier backups may still have the old password, so keep it too."):
                self._indented(line)

    async def _save(self, **changes: object) -> None:
        """Change fields of the record, raise its revision, and write it to the masters."""
        self._record = replace(self._record, revision=self._record.revision + 1, **changes)
        await lock_out_record.write(self.masters, self._record)

    def _announce(self, stage: Stage) -> None:
        self._report(f"Part {stage:d} of {len(_HEADINGS)}: {_HEADINGS[stage]}.")

    def _indented(self, line: str) -> None:
        self._report(f"  {line}")
