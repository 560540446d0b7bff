"""`kybern cluster restore`: restores a cluster from its backups onto bare machines.

The command runs on the user's computer, and calls `restore` once it has connected to the new machines over SSH. The
original is the cluster that made the backups. With `--take-over` the restored cluster replaces it. Otherwise the
restored cluster is a drill, which does not disturb an original that still runs.

The first machine runs `kybern backup restore` where `kybern cluster up` would run `kybern init`, and the others join
as usual. The volumes are restored only when all machines have joined, so that they spread over the nodes.
"""

from __future__ import annotations

import contextlib
import dataclasses
import shlex
from collections.abc import Mapping
from dataclasses import dataclass, field

from cli.cluster.fleet import maintenance, up
from cli.cluster.fleet.access import keys, kubeconfig, masters
from cli.cluster.fleet.connection import ssh
from cli.cluster.fleet.connection.shell import HostError, Shell, on_all
from cli.cluster.fleet.connection.ssh import Connections, Login
from cli.cluster.fleet.planning import facts, network, plan
from cli.cluster.fleet.planning.facts import Facts
from cli.cluster.fleet.planning.inventory import NODE, Inventory
from cli.cluster.fleet.planning.plan import Action, Step
from cli.cluster.fleet.upkeep import config_files
from cli.shared.passwords import Passwords
from cli.shared.reporting import Report
from kybern import atomic_file
from kybern.errors import UserError
from kybern.struct import replace
from kybern.version import version


@dataclass(frozen=True, slots=True)
class Restore:
    """The options of `kybern cluster restore`. `credentials` are the data of the backup destination's Secret."""

    destination: str
    passwords: Passwords
    credentials: Mapping[str, bytes] = field(repr=False)
    backup: str = ""
    takes_over: bool = False

    def command(self, *options: str) -> str:
        """Return the `kybern backup restore` command line that runs on the first machine."""
        return shlex.join(
            ["kybern", "backup", "restore", f"--backup={self.backup}", "--node", *options, "--", self.destination]
        )


async def restore(choice: Restore, login: Login, request: up.Request, connections: Connections, report: Report) -> None:
    """Restore the cluster on the request's machines. `request.loaded` may be the file of the original.

    Raises:
        UserError: when a machine is unfit, or the cluster file is still needed; then nothing is changed.
        HostError: when a step fails. Running the command again continues from there.
    """
    up.require_all(connections)
    for file in (request.file, kubeconfig.default_file(kubeconfig.read(request.kubeconfigs))):
        kubeconfig.check_writable(file)
    shells, original = connections.shells, request.loaded
    facts_by_key = dict(
        zip(shells, await on_all(facts.gather(shell, report) for shell in shells.values()), strict=True)
    )
    key, first = next(iter(shells.items()))
    member = facts_by_key[key].membership if facts_by_key[key].is_member else None
    if member is not None and (not member.restore_id or member.role == NODE):
        remedy = "name bare machines. If only some masters are lost, `kybern cluster recover` continues without them"
        raise UserError(f"{key} is {member.name} of the cluster {member.cluster}; nothing was changed", remedy)
    # A restore writes its cluster file before the masters' record. So if the record exists and this file is not the
    # cluster's, the machine is from an earlier restore with another file, and not from an interrupted run.
    if member is not None and member.record.revision and (original is None or original.id != member.id):
        raise UserError(
            f"{key} is in a cluster that was restored earlier, and {request.file} is not its file; nothing was changed",
            "name bare machines. To continue with that cluster and the data that it has, name its file with --file",
        )
    if original is not None and (member is None or original.id != member.id):
        await _require_lost(choice, original, request, login)
    if member is None:
        await _restore_first(choice, request, facts_by_key, shells, report)
    else:
        report(f"{member.name} has a restored cluster already, so the restore of that cluster continues.")
    if request.dry_run:
        report("Nothing was changed.")
        return
    wanted = _inventory_of(await facts.gather(first), request.inventory)
    if original is not None and original.id != wanted.id:
        copy = request.file.with_name(f"{request.file.name}.before-restore")
        atomic_file.write(copy, request.file.read_bytes(), mode=0o644)
        report(f"The original's cluster file is now {copy}.")
    await up.up(dataclasses.replace(request, inventory=wanted, has_changed=True), connections, report)
    options = ["--take-over"] if choice.takes_over else []
    # The machine's lock is not taken, because this command only follows the masters' progress, perhaps for hours.
    async for line in first.lines(choice.command("--no-tokens", *options)):
        report(line)
    await keys.until_encrypted(first, wanted, request.kubeconfigs, report)
    # The setting is read, because an earlier run may have ended the drill. A failure only costs this hint.
    with contextlib.suppress(HostError):
        if (await masters.settings(first, wanted)).get("drill"):
            report(f"To delete the drill afterwards: kybern cluster destroy --file {shlex.quote(str(request.file))}")


async def _require_lost(choice: Restore, original: Inventory, request: up.Request, login: Login) -> None:
    """Refuse to replace the original's cluster file, unless the restore takes over and the old masters are gone."""
    if not choice.takes_over:
        remedy = "give a drill its own file, as with --file drill.yaml; if the original is lost, add --take-over"
        raise UserError(f"{request.file} is the file of another cluster; nothing was changed", remedy)
    destinations = {name: at for name, at in original.destinations().items() if original.hosts[name].role != NODE}
    # The addresses of lost machines may belong to strangers by now, so no new host key is trusted.
    async with ssh.connect(destinations, dataclasses.replace(login, accept_host_keys=False)) as reached:
        fleet = await maintenance.gather_fleet(original, reached.shells)
    reused = request.inventory.destinations().values()
    if alive := [machine.name for machine in fleet.masters if destinations[machine.name] not in reused]:
        raise UserError(
            f"the cluster of {request.file} still has the master {alive[0]}; nothing was changed",
            "`kybern cluster up` or `kybern cluster recover` repairs it, with newer data than the backup has. "
            "To restore all the same, switch its masters off",
        )


async def _restore_first(
    choice: Restore, request: up.Request, facts_by_key: Mapping[str, Facts], by_key: Mapping[str, Shell], report: Report
) -> None:
    """Check all machines as for a new cluster, and make the first one the restored master."""
    wanted = request.inventory
    machines = plan.describe(wanted, facts_by_key, version(), request.masters)
    if taken := [machine.host.ssh for machine in machines if machine.member]:
        raise UserError(f"{taken[0]} is in a cluster; nothing was changed", "name bare machines")
    shells = up.by_name(machines, by_key)
    planned = plan.plan(wanted, machines, await network.try_out(plan.survey(wanted, machines), shells), version())
    init = next(step for step in planned.steps if step.action is Action.INIT)
    name, first = init.machine.name, shells[init.machine.name]
    if request.dry_run:
        for line in (*up.overview(machines, planned), f"{name}: would be restoring the cluster"):
            report(line)
        return
    # Only the first machine is installed here, so that a wrong password leaves the other machines untouched.
    await up.act([Step(Action.INSTALL, init.machine)], wanted, shells, first, report)
    files = {f"credentials/{key}": value for key, value in choice.credentials.items()}
    listing = ["kybern", "backup", "restore", "--list", "--password-file=password", "--credentials=credentials"]
    attempt = f"mkdir -p credentials; {shlex.join([*listing, '--', choice.destination])}"
    password = await choice.passwords.choose(lambda text: first.ask(attempt, {**files, "password": text.encode()}))
    files["password"] = password.encode()
    await first.change(script(choice, init, len(machines)), report, files, verbose=True)
    await masters.until_serving(first, {name: ("store", "master")})


def script(choice: Restore, init: Step, nodes: int) -> str:
    """Return the shell script that restores the first master, in place of the INIT step. Pure.

    The script expects `password` and `credentials` in its working directory.
    """
    command = choice.command(
        f"--name={init.machine.name}",
        f"--address={init.address}",
        f"--api-address={init.api_address}",
        f"--endpoint={init.endpoint}",
        f"--min-nodes={nodes}",
        "--password-file=password",
        "--credentials=credentials",
        "--no-start",
    )
    # Two hints are filtered out: this script starts the daemons itself, and `config_files` switches auditing on.
    # systemctl does not say why a daemon refuses the restored files, so the daemon's own words are printed.
    return f"""{facts.unless_changed(init.machine.facts)}set -o pipefail; mkdir -p credentials
        {command} | sed --unbuffered -e '/^Next: /d' -e '/^note: the audit log is off/d'
        began=$(date +%s); units='kybern-store kybern-master kybern-node'
        systemctl --quiet enable $units
        systemctl start $units && exit
        journalctl --quiet --unit='kybern-*' --since="@$began" --output=cat | grep -E '^kybern-[a-z]+:' | tail -n 3
        exit 1"""


def _inventory_of(first: Facts, wanted: Inventory) -> Inventory:
    """Complete the inventory with the restored cluster's name, id, authentication and audit policy."""
    if first.membership is None:
        raise UserError("the first machine was reset meanwhile")
    restored = config_files.restored_fields(first.files)
    return replace(wanted, name=first.membership.cluster, id=first.membership.id, **restored)
