"""`kybern cluster`: the commands that manage a cluster's machines from the user's own computer."""

from __future__ import annotations

import shlex
from functools import partial
from pathlib import Path
from typing import Annotated

import msgspec
import typer

from cli.cluster.fleet import destroy_command, exec_command, journals, maintenance, recover_command, restore_command
from cli.cluster.fleet import up as bringing_up
from cli.cluster.fleet.connection.ssh import Connections, Login
from cli.cluster.fleet.maintenance import Removal, Upgrade
from cli.cluster.fleet.planning import inventory, reserves
from cli.cluster.fleet.planning.inventory import DEFAULT_FILE, Inventory
from cli.cluster.fleet.up import Request
from cli.cluster.host.status_report import to_document
from cli.shared.passwords import Passwords
from cli.util.backup_access import (
    CredentialsOption,
    PasswordFileOption,
    check_destination,
    passwords_for,
    read_credentials,
)
from cli.util.confirmation import YesOption
from cli.util.findings import format_findings, is_healthy, table
from cli.util.machines import (
    HOSTS,
    DryRunOption,
    EndpointOption,
    FileOption,
    HostKeysOption,
    IdentityOption,
    MastersOption,
    NetworkOption,
    PasswordOption,
    RuntimeOption,
    TargetKubeconfigOption,
    asking,
    existing,
    kubeconfigs,
    login_for,
    run,
    say,
    warn,
)
from cli.util.piped_input import StdinOption, read_input
from cli.util.tables import OutputOption, render
from kybern.errors import UserError
from kybern.formatting import printable
from kybern.struct import replace

cluster = typer.Typer(help="Set up and maintain machines from your own computer.", no_args_is_help=True)

SetOption = Annotated[
    list[str] | None,
    typer.Option("--set", metavar="NAME=VALUE", help="A cluster setting, such as acme.email=admin@example.org."),
]
UninstallOption = Annotated[bool, typer.Option("--uninstall", help="After the reset, remove Kybern's program too.")]


@cluster.command("up")
def up(
    hosts: Annotated[
        list[str] | None,
        typer.Argument(metavar=HOSTS, help="Machines, as for ssh. Default: those of the file."),
    ] = None,
    name: Annotated[str, typer.Option(help="Name of the cluster and of its context. Default: kybern.")] = "",
    masters: MastersOption = 0,
    set_: SetOption = None,
    reserve: Annotated[
        list[str] | None,
        typer.Option(
            metavar="[NAME:]RESOURCE=AMOUNT",
            help="What all machines, or one, keep for the host, such as memory=512Mi. It is saved on the machines.",
        ),
    ] = None,
    network: NetworkOption = "",
    endpoint: EndpointOption = "",
    runtime: RuntimeOption = "",
    identity: IdentityOption = "",
    file: FileOption = DEFAULT_FILE,
    kubeconfig: TargetKubeconfigOption = None,
    accept_host_keys: HostKeysOption = False,
    sudo_password_file: PasswordOption = None,
    dry_run: DryRunOption = False,
) -> None:
    """Make a cluster of Debian or Ubuntu machines that you reach with ssh, and add it to your kubeconfig.

    It checks all machines first, and changes nothing if one is unfit. The machines and the options are written into the
    cluster file. Run it again at any time: it changes only what differs, and never removes a machine.
    """
    loaded = inventory.load(file)
    wanted = loaded or Inventory()
    if name and wanted.hosts and name != wanted.name:
        raise UserError(f"{file} is for the cluster {wanted.name}, not {name}", "--file names another cluster file")
    identity = identity and str(Path(identity).expanduser().absolute())
    wanted = _with(wanted, set_, name=name, network=network, endpoint=endpoint, runtime=runtime, identity=identity)
    wanted = inventory.with_hosts(wanted, hosts or ())
    named, given = inventory.keys_of(wanted, hosts or ()), [*_settings(set_), *(["endpoint"] if endpoint else [])]
    reserved = [reserves.parse(option) for option in reserve or ()]
    request = Request(wanted, file, kubeconfigs(kubeconfig), masters, dry_run, loaded, named, given, reserves=reserved)
    _up(request, login_for(request.inventory, file, accept_host_keys, sudo_password_file))


@cluster.command("add")
def add(
    hosts: Annotated[list[str], typer.Argument(metavar=HOSTS, help="Machines, as for ssh.")],
    masters: MastersOption = 0,
    set_: SetOption = None,
    network: NetworkOption = "",
    file: FileOption = DEFAULT_FILE,
    kubeconfig: TargetKubeconfigOption = None,
    accept_host_keys: HostKeysOption = False,
    sudo_password_file: PasswordOption = None,
    dry_run: DryRunOption = False,
) -> None:
    """Add machines to the cluster and to its file."""
    loaded = existing(file)
    wanted = inventory.with_hosts(_with(loaded, set_, network=network), hosts)
    named = inventory.keys_of(wanted, hosts)
    request = Request(wanted, file, kubeconfigs(kubeconfig), masters, dry_run, loaded, named, list(_settings(set_)))
    _up(request, login_for(request.inventory, file, accept_host_keys, sudo_password_file))


@cluster.command("remove")
def remove(
    machine: Annotated[
        str, typer.Argument(metavar="NAME", help="Name of the machine. If the cluster file lacks it: NAME=USER@HOST.")
    ],
    gone: Annotated[bool, typer.Option("--gone", help="The machine is gone for good; do not contact it.")] = False,
    drain: Annotated[
        bool,
        typer.Option(
            help="First move its pods, as disruption budgets allow, and its volumes. --no-drain can also lose data: "
            "the cluster continues without that disk's volumes, even the only current copy of a replicated one."
        ),
    ] = True,
    uninstall: UninstallOption = False,
    yes: YesOption = False,
    file: FileOption = DEFAULT_FILE,
    kubeconfig: TargetKubeconfigOption = None,
    accept_host_keys: HostKeysOption = False,
    sudo_password_file: PasswordOption = None,
) -> None:
    """Take a machine out of the cluster and of its file. Its pods and volumes move to other nodes.

    Volumes that cannot be moved stay on its disk. Its configuration and Kybern's other data are deleted.
    """
    if gone and uninstall:
        raise UserError("--uninstall needs the machine, so it cannot be combined with --gone")
    wanted = loaded = existing(file)
    if has_destination := "=" in machine:
        wanted, machine = inventory.with_hosts(loaded, [machine]), machine.partition("=")[0]
    name = next((name for name, host in wanted.hosts.items() if machine == host.ssh), machine)
    name = machine if machine in wanted.hosts else name

    async def work(request: Request, reached: Connections) -> None:
        if name not in request.inventory.hosts and not gone:
            remedy = f"if it still runs, write {name}=USER@HOST; if not, add --gone"
            raise UserError(f"{file} has no machine {name}; it has {', '.join(request.inventory.hosts)}", remedy)
        await maintenance.remove(Removal(name, asking(name, yes=yes), drain, uninstall), request, reached, say)

    nodes = {other for other, host in wanted.hosts.items() if host.role == inventory.NODE}
    request = Request(wanted, file, kubeconfigs(kubeconfig), loaded=loaded, named=[name] if has_destination else [])
    login = login_for(wanted, file, accept_host_keys, sudo_password_file)
    run(request, login, work, action=f"removing {name}", skip=nodes | {name} if gone else nodes - {name})


@cluster.command("upgrade")
def upgrade(
    to: Annotated[
        str, typer.Option(metavar="SOURCE", help="A wheel, a checkout or a git URL. Default: this client's version.")
    ] = "",
    allow_downgrade: Annotated[
        bool, typer.Option("--allow-downgrade", help="Install the version even if the cluster has a later one.")
    ] = False,
    drain: Annotated[
        bool, typer.Option("--drain", help="Move each node's pods elsewhere first, as disruption budgets allow.")
    ] = False,
    snapshot: Annotated[bool, typer.Option(help="First save a snapshot of the store on a master.")] = True,
    file: FileOption = DEFAULT_FILE,
    accept_host_keys: HostKeysOption = False,
    sudo_password_file: PasswordOption = None,
    dry_run: DryRunOption = False,
) -> None:
    """Install this client's version on every machine: the masters one at a time, then the nodes.

    It first prints the upgrade notes that apply to this cluster, and saves a snapshot. Pods keep running. If a
    machine's daemons do not serve within three minutes, it gets its old version back, and the upgrade stops there.
    """
    wanted = existing(file)
    login = login_for(wanted, file, accept_host_keys, sudo_password_file)
    work = partial(maintenance.upgrade, Upgrade(to, drain, allow_downgrade, snapshot), report=say)
    run(Request(wanted, file, kubeconfigs(None), dry_run=dry_run), login, work, action="upgrading")


@cluster.command("status")
def status(
    output: OutputOption = "table",
    file: FileOption = DEFAULT_FILE,
    accept_host_keys: HostKeysOption = False,
    sudo_password_file: PasswordOption = None,
) -> None:
    """Show every machine and every daemon, and what is wrong. It uses ssh, so it works when the API does not.

    Exits with 1 if a machine or a part of the cluster itself does not work.
    """
    wanted = existing(file)
    login = login_for(wanted, file, accept_host_keys, sudo_password_file)
    machines, state = run(
        Request(wanted, file, []), login, lambda request, reached: maintenance.status(request.inventory, reached)
    )
    if output == "json":
        typer.echo(
            msgspec.json.encode({"machines": machines, "cluster": to_document(state) if state else None}).decode()
        )
    else:
        rows = [(m.name, m.ssh, m.role, m.address, m.version, printable(m.problem) or "ok") for m in machines]
        typer.echo(render([("MACHINE", "SSH", "ROLE", "ADDRESS", "VERSION", "STATE"), *rows]))
        if state is not None:
            for line in bringing_up.unlisted(state, [machine.name for machine in machines], file):
                say(line)
            typer.echo(f"\n{table(state)}\n\n{format_findings(state.findings, complete=state.complete)}")
    own = [f for f in state.findings if not (f.object and f.object.namespace)] if state else []
    if state is None or not state.is_serving or not is_healthy(own) or any(machine.problem for machine in machines):
        raise typer.Exit(1)


@cluster.command("logs")
def logs(
    machines: Annotated[list[str] | None, typer.Argument(metavar="NAME...", help="Machines. Default: all.")] = None,
    log: Annotated[
        journals.Log, typer.Option("--of", help="One daemon, the steps of `kybern cluster` (setup), or the audit log.")
    ] = "all",
    tail: Annotated[
        int, typer.Option(min=0, max=1_000_000, help="How many of each machine's last lines to show.")
    ] = 100,
    follow: Annotated[bool, typer.Option("--follow", help="Keep showing new lines.")] = False,
    file: FileOption = DEFAULT_FILE,
    accept_host_keys: HostKeysOption = False,
    sudo_password_file: PasswordOption = None,
) -> None:
    """Show the logs of Kybern's daemons. It uses ssh, so it works when the API does not.

    Exits with 1 if a machine does not answer. For the logs of applications, use `kybern logs`.
    """
    wanted = existing(file)
    _require_listed(machines or [], wanted, file)
    selection = journals.Selection(machines or (), log, tail, follow)
    login = login_for(wanted, file, accept_host_keys, sudo_password_file)
    others = wanted.hosts.keys() - set(machines or wanted.hosts)
    if not run(
        Request(wanted, file, []), login, lambda _, reached: journals.show(selection, reached, say, warn), skip=others
    ):
        raise typer.Exit(1)


@cluster.command("exec")
def execute(
    words: Annotated[
        list[str], typer.Argument(metavar="NAME -- COMMAND...", help="A machine, and the command with its arguments.")
    ],
    everywhere: Annotated[
        bool, typer.Option("--all", help="Instead of NAME: one machine after the other, until the command fails.")
    ] = False,
    stdin: StdinOption = None,
    file: FileOption = DEFAULT_FILE,
    accept_host_keys: HostKeysOption = False,
    sudo_password_file: PasswordOption = None,
) -> None:
    """Run a command as root on a machine, and show its text output.

    The command starts in root's home folder, and has no terminal. Exits with the command's exit code.
    """
    machine, command = (None, words) if everywhere else (words[0], words[1:])
    if not command:
        raise typer.BadParameter("name a machine or give --all, and then the command, as in: n1 -- df -h")
    wanted = existing(file)
    _require_listed([] if machine is None else [machine], wanted, file)
    login = login_for(wanted, file, accept_host_keys, sudo_password_file)
    others = () if machine is None else wanted.hosts.keys() - {machine}
    execute_there = partial(exec_command.execute, machine, command, report=say, warn=warn, stdin=read_input(stdin))
    code = run(
        Request(wanted, file, []),
        login,
        lambda corrected, reached: execute_there(reached, cluster_id=corrected.inventory.id),
        skip=others,
    )
    # ssh takes a whole line in quotes, so people try that here too. 127 means that there is no such program.
    if code == 127 and len(command) == 1 and " " in command[0]:
        warn(f"No shell reads the command. To have one, write: -- sh -c {shlex.quote(command[0])}")
    raise typer.Exit(code)


@cluster.command("recover")
def recover(
    yes: YesOption = False,
    file: FileOption = DEFAULT_FILE,
    kubeconfig: TargetKubeconfigOption = None,
    accept_host_keys: HostKeysOption = False,
    sudo_password_file: PasswordOption = None,
) -> None:
    """Continue with the masters that are left, after most were lost for good.

    Writes that reached only the lost masters are gone. It refuses while most masters are there.
    """
    wanted = existing(file)
    login = login_for(wanted, file, accept_host_keys, sudo_password_file)
    work = partial(recover_command.recover, asking(wanted.name, yes=yes), report=say)
    nodes = [name for name, host in wanted.hosts.items() if host.role == inventory.NODE]
    run(Request(wanted, file, kubeconfigs(kubeconfig)), login, work, action="recovering the store", skip=nodes)


@cluster.command("restore")
def restore(
    destination: Annotated[
        str, typer.Argument(metavar="DESTINATION", help="Where the backups are, as the machines reach them.")
    ],
    hosts: Annotated[list[str], typer.Argument(metavar=HOSTS, help="Bare machines, as for ssh.")],
    takes_over: Annotated[
        bool, typer.Option("--take-over", help="The original cluster is gone: replace it, instead of running a drill.")
    ] = False,
    backup: Annotated[str, typer.Option(metavar="ID", help="An older backup. Default: the newest.")] = "",
    password_file: PasswordFileOption = None,
    credentials: CredentialsOption = None,
    masters: MastersOption = 0,
    network: NetworkOption = "",
    endpoint: EndpointOption = "",
    runtime: RuntimeOption = "",
    identity: IdentityOption = "",
    file: FileOption = DEFAULT_FILE,
    kubeconfig: TargetKubeconfigOption = None,
    accept_host_keys: HostKeysOption = False,
    sudo_password_file: PasswordOption = None,
    dry_run: DryRunOption = False,
) -> None:
    """Bring a cluster back from its backups onto bare machines, with its objects, keys, images and volumes.

    It is a drill until it takes over: it makes no backups, runs no CronJob and orders no certificate. After an
    interruption, type the command again.
    """
    check_destination(destination := destination.rstrip("/"))
    loaded = inventory.load(file)
    # The original's other fields are in the backup, or describe the lost machines.
    kept = loaded or Inventory()
    wanted = Inventory(identity=kept.identity, runtime=kept.runtime, proxy_ports=kept.proxy_ports)
    identity = identity and str(Path(identity).expanduser().absolute())
    wanted = _with(wanted, None, network=network, endpoint=endpoint, runtime=runtime, identity=identity)
    inventory.check(wanted := inventory.with_hosts(wanted, hosts))
    login = login_for(wanted, file, accept_host_keys, sudo_password_file)
    passwords = Passwords([""]) if dry_run else passwords_for(destination, password_file, kubeconfig, kept.id)
    choice = restore_command.Restore(
        destination, passwords, read_credentials(destination, credentials), backup, takes_over
    )
    request = Request(wanted, file, kubeconfigs(kubeconfig), masters, dry_run, loaded, list(wanted.hosts), ["endpoint"])
    run(request, login, partial(restore_command.restore, choice, login, report=say), action="restoring the cluster")


@cluster.command("destroy")
def destroy(
    keep_volumes: Annotated[
        bool, typer.Option("--keep-volumes", help="Leave the data of volumes on the disks.")
    ] = False,
    uninstall: UninstallOption = False,
    yes: YesOption = False,
    file: FileOption = DEFAULT_FILE,
    kubeconfig: TargetKubeconfigOption = None,
    accept_host_keys: HostKeysOption = False,
    sudo_password_file: PasswordOption = None,
    dry_run: DryRunOption = False,
) -> None:
    """Delete the cluster: reset all of its machines, and delete its volumes, its contexts and its file.

    It first names the claims that it would delete. The backups stay. So does the program, without --uninstall.
    """
    wanted = existing(file)
    login = login_for(wanted, file, accept_host_keys, sudo_password_file)
    ending = destroy_command.Options(asking(wanted.name, yes=yes), keep_volumes, uninstall)
    work = partial(destroy_command.destroy, ending, report=say)
    run(Request(wanted, file, kubeconfigs(kubeconfig), dry_run=dry_run), login, work, action="ending the cluster")


def _require_listed(machines: list[str], wanted: Inventory, file: Path) -> None:
    if unknown := [name for name in machines if name not in wanted.hosts]:
        raise UserError(f"{file} has no machine {unknown[0]}; it has {', '.join(wanted.hosts)}")


def _with(wanted: Inventory, assignments: list[str] | None, **options: str) -> Inventory:
    """The file's inventory with the options that were given."""
    settings = wanted.settings | _settings(assignments)
    return replace(wanted, settings=settings, **{field: value for field, value in options.items() if value})


def _settings(assignments: list[str] | None) -> dict[str, str]:
    settings = {}
    for assignment in assignments or ():
        setting, sign, value = assignment.partition("=")
        if not sign:
            raise UserError(f"--set {assignment}: the value is missing", "write NAME=VALUE")
        settings[setting] = value
    return settings


def _up(request: Request, login: Login) -> None:
    inventory.check(request.inventory)
    count = len(request.inventory.hosts)
    say(f"Checking {count} machines." if count > 1 else f"Checking {count} machine.")
    run(request, login, partial(bringing_up.up, report=say), action="setting machines up")
