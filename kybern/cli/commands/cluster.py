"""`kybern cluster`: the commands that manage a cluster's machines from the user's own computer."""

from __future__ import annotations

import asyncio
import getpass
import signal
import sys
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Annotated, TypeVar

import msgspec
import typer

from kybern.admin.fleet import inventory, maintenance, ssh
from kybern.admin.fleet import up as bringing_up
from kybern.admin.fleet.inventory import DEFAULT_FILE, Inventory
from kybern.admin.fleet.maintenance import Removal
from kybern.admin.fleet.shell import BusyError, HostError
from kybern.admin.fleet.ssh import Connections, Login
from kybern.admin.fleet.up import Request
from kybern.cli.commands.cluster_reboot import reboot
from kybern.cli.commands.status import table
from kybern.cli.util.confirmation import YesOption, confirm
from kybern.cli.util.findings import format_findings, is_healthy
from kybern.cli.util.tables import OutputOption, render
from kybern.client.kubeconfig import default_files
from kybern.errors import UserError
from kybern.formatting import printable
from kybern.struct import replace

T = TypeVar("T")

cluster = typer.Typer(help="Set up and maintain machines from your own computer.", no_args_is_help=True)

_HOSTS = "[NAME=][USER@]HOST[:PORT]..."
FileOption = Annotated[Path, typer.Option("--file", "-f", help="The cluster file, which lists the machines.")]
MastersOption = Annotated[
    int,
    typer.Option(
        "--masters",
        min=0,
        max=7,
        show_default=False,
        help="New machines become masters until there are this many. Default: 3 if that is possible, otherwise 1.",
    ),
]
SetOption = Annotated[
    list[str] | None,
    typer.Option("--set", metavar="NAME=VALUE", help="A cluster setting, such as acme.email=admin@example.org."),
]
NetworkOption = Annotated[
    str, typer.Option(metavar="CIDR", help="The machines' network. Default: a private one that all reach.")
]
TargetKubeconfigOption = Annotated[
    Path | None, typer.Option("--kubeconfig", help="The file for the context. Default: $KUBECONFIG, or ~/.kube/config.")
]
HostKeysOption = Annotated[
    bool, typer.Option("--accept-host-keys", help="Trust the keys of machines that ssh does not know yet.")
]
PasswordOption = Annotated[
    Path | None, typer.Option("--sudo-password-file", help="A file with the password for sudo. Default: ask for it.")
]
DryRunOption = Annotated[bool, typer.Option("--dry-run", help="Check, and show what would be done; change nothing.")]


@cluster.command("up")
def up(
    hosts: Annotated[
        list[str] | None,
        typer.Argument(metavar=_HOSTS, help="Machines, as for ssh. Default: those of the file."),
    ] = None,
    name: Annotated[str, typer.Option(help="Name of the cluster and of its context. Default: kybern.")] = "",
    masters: MastersOption = 0,
    set_: SetOption = None,
    network: NetworkOption = "",
    endpoint: Annotated[
        str,
        typer.Option(metavar="https://HOST:PORT", help="A load balancer or public address that leads to the masters."),
    ] = "",
    runtime: Annotated[
        str, typer.Option(metavar="docker|containerd|cri", help="What runs the containers. Default: Docker.")
    ] = "",
    identity: Annotated[str, typer.Option("--identity", "-i", metavar="FILE", help="The key for ssh.")] = "",
    file: FileOption = DEFAULT_FILE,
    kubeconfig: TargetKubeconfigOption = None,
    accept_host_keys: HostKeysOption = False,
    sudo_password_file: PasswordOption = None,
    dry_run: DryRunOption = False,
) -> None:
    """Make a cluster of Debian or Ubuntu machines that you reach with ssh, and add it to your kubeconfig.

    It checks all machines first, and changes nothing if one is unfit. The machines and the options are written into the
    cluster file. Run it again at any time: it changes only what differs, and never removes a machine.

    kybern cluster up root@203.0.113.1 root@203.0.113.2 root@203.0.113.3
    """
    loaded = inventory.load(file)
    wanted = loaded or Inventory()
    if name and wanted.hosts and name != wanted.name:
        raise UserError(f"{file} is for the cluster {wanted.name}, not {name}", "--file names another cluster file")
    identity = identity and str(Path(identity).expanduser().absolute())
    wanted = _with(wanted, set_, name=name, network=network, endpoint=endpoint, runtime=runtime, identity=identity)
    wanted = inventory.with_hosts(wanted, hosts or ())
    request = Request(wanted, file, _kubeconfigs(kubeconfig), masters, dry_run, loaded)
    _up(request, _login(request.inventory, file, accept_host_keys, sudo_password_file))


@cluster.command("add")
def add(
    hosts: Annotated[list[str], typer.Argument(metavar=_HOSTS, help="Machines, as for ssh.")],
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
    loaded = _existing(file)
    wanted = inventory.with_hosts(_with(loaded, set_, network=network), hosts)
    request = Request(wanted, file, _kubeconfigs(kubeconfig), masters, dry_run, loaded)
    _up(request, _login(request.inventory, file, accept_host_keys, sudo_password_file))


@cluster.command("remove")
def remove(
    machine: Annotated[str, typer.Argument(metavar="NAME", help="The machine, as the cluster file has it.")],
    gone: Annotated[bool, typer.Option("--gone", help="The machine is gone for good; do not contact it.")] = False,
    drain: Annotated[
        bool, typer.Option(help="First move its pods, as disruption budgets allow, and its volumes.")
    ] = True,
    yes: YesOption = False,
    file: FileOption = DEFAULT_FILE,
    kubeconfig: TargetKubeconfigOption = None,
    accept_host_keys: HostKeysOption = False,
    sudo_password_file: PasswordOption = None,
) -> None:
    """Take a machine out of the cluster and of its file. Its pods and volumes move to other nodes.

    Volumes that cannot be moved stay on its disk. Its configuration and Kybern's other data are deleted.
    """
    wanted = _existing(file)
    name = next((name for name, host in wanted.hosts.items() if machine == host.ssh), machine)
    name = machine if machine in wanted.hosts else name
    if name not in wanted.hosts and not gone:
        remedy = "if it still runs, `kybern cluster add` puts it into the file; if not, add --gone"
        raise UserError(f"{file} has no machine {name}; it has {', '.join(wanted.hosts)}", remedy)

    def ask(warning: Sequence[str]) -> None:
        typer.echo("\n".join(map(printable, warning)), err=True)
        confirm(name, yes=yes)

    removal, request = Removal(name, ask, drain), Request(wanted, file, _kubeconfigs(kubeconfig))
    needed = {n: host for n, host in wanted.hosts.items() if (not gone if n == name else host.role != inventory.NODE)}
    login = _login(wanted, file, accept_host_keys, sudo_password_file)
    _run(replace(wanted, hosts=needed), login, lambda reached: maintenance.remove(removal, request, reached, _say))


@cluster.command("upgrade")
def upgrade(
    file: FileOption = DEFAULT_FILE,
    accept_host_keys: HostKeysOption = False,
    sudo_password_file: PasswordOption = None,
    dry_run: DryRunOption = False,
) -> None:
    """Install this client's version on every machine: the masters one at a time, then the nodes.

    Pods keep running. If a machine's daemons do not serve within three minutes, it gets its old version back, and the
    upgrade stops there.
    """
    wanted = _existing(file)
    login = _login(wanted, file, accept_host_keys, sudo_password_file)
    _run(wanted, login, lambda reached: maintenance.upgrade(wanted, reached, _say, dry_run=dry_run))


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
    wanted = _existing(file)
    login = _login(wanted, file, accept_host_keys, sudo_password_file)
    machines, state = _run(wanted, login, lambda reached: maintenance.status(wanted, reached))
    if output == "json":
        typer.echo(msgspec.json.encode({"machines": machines, "cluster": state}).decode())
    else:
        rows = [(m.name, m.ssh, m.role, m.address, m.version, printable(m.problem) or "ok") for m in machines]
        typer.echo(render([("MACHINE", "SSH", "ROLE", "ADDRESS", "VERSION", "STATE"), *rows]))
        if state is not None:
            for line in bringing_up.unlisted(state, wanted.hosts, file):
                _say(line)
            typer.echo(f"\n{table(state)}\n\n{format_findings(state.findings, complete=state.complete)}")
    own = [f for f in state.findings if not (f.object and f.object.namespace)] if state else []
    if state is None or state.problems or not is_healthy(own) or any(machine.problem for machine in machines):
        raise typer.Exit(1)


cluster.command("reboot")(reboot)


def _with(wanted: Inventory, assignments: list[str] | None, **options: str) -> Inventory:
    """The file's inventory with the options that were given."""
    settings = dict(wanted.settings)
    for assignment in assignments or ():
        setting, sign, value = assignment.partition("=")
        if not sign:
            raise UserError(f"--set {assignment}: the value is missing", "write NAME=VALUE")
        settings[setting] = value
    return replace(wanted, settings=settings, **{field: value for field, value in options.items() if value})


def _up(request: Request, login: Login) -> None:
    inventory.check(request.inventory)
    count = len(request.inventory.hosts)
    _say(f"Checking {count} machine{'s' * (count > 1)}.")
    _run(request.inventory, login, lambda reached: bringing_up.up(request, reached, _say))


def _run(wanted: Inventory, login: Login, work: Callable[[Connections], Awaitable[T]]) -> T:
    async def connected() -> T:
        async with ssh.connect(wanted.destinations(), login) as reached:
            return await work(reached)

    try:
        return asyncio.run(connected())
    except KeyboardInterrupt:
        typer.echo("Interrupted. A step that has begun on a machine finishes there; run the command again.", err=True)
        raise
    except UserError as error:
        again = isinstance(error, HostError) and not isinstance(error, BusyError)
        hint = error.hint or "run the command again when that is fixed: it goes on from there" * again
        # What machines print must not control the terminal.
        raise UserError("\n".join(map(printable, str(error).splitlines())), hint) from error


def _say(line: str) -> None:
    typer.echo(printable(line))


def _existing(file: Path) -> Inventory:
    if (wanted := inventory.load(file)) is None:
        remedy = "--file names it; `kybern cluster up` with the machines writes it, also for a cluster that exists"
        raise UserError(f"there is no cluster file {file}", remedy)
    return wanted


def _kubeconfigs(given: Path | None) -> list[Path]:
    return [given] if given is not None else default_files()


def _login(wanted: Inventory, file: Path, accept_host_keys: bool, password_file: Path | None) -> Login:
    if not wanted.hosts:
        raise UserError(f"no machines are given, and {file} lists none", "kybern cluster up root@HOST ...")
    key = file.parent / Path(wanted.identity).expanduser()
    if wanted.identity and not key.is_file():
        raise UserError(f"identity: there is no key file {key}")
    password = "".join(password_file.read_text(encoding="utf-8-sig").splitlines()[:1]) if password_file else ""
    ask = (lambda question: _interruptibly(getpass.getpass, question)) if sys.stdin.isatty() else None
    return Login(str(key) if wanted.identity else "", accept_host_keys, password, ask)


def _interruptibly(ask: Callable[[str], str], question: str) -> str:
    """Ask within an event loop, whose handler would put Ctrl-C off until there is an answer."""
    handler = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        return ask(question)
    except EOFError:
        return ""
    finally:
        signal.signal(signal.SIGINT, handler)
