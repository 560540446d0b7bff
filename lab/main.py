"""The `kybern-lab` command."""

from __future__ import annotations

import os
import shlex
import sys
import time
from typing import Annotated

import msgspec
import typer

from cli.util.exit_codes import invoke
from cli.util.options import global_options
from lab import demo, environment
from lab.cluster import daemons, faults, lifecycle, new_hosts, provision, state, status
from lab.cluster.leaders import LEADER, find_leader, leaders
from lab.cluster.state import Lab
from lab.errors import LabError
from lab.host import names, network
from lab.host.packet_filter import Flow
from lab.progress import Progress, require_root
from lab.system import ADMIN_PATH

app = typer.Typer(
    rich_markup_mode=None,
    help="Run a multi-host cluster on this machine: the real daemons, with a network namespace per host.",
    no_args_is_help=True,
    pretty_exceptions_enable=False,
    context_settings={"help_option_names": ["-h", "--help"]},
    callback=global_options,
)

NameOption = Annotated[str, typer.Option("--name", help="Name of the lab. Labs are independent of each other.")]
HostArgument = Annotated[str, typer.Argument(help="m1, n1 and so on; see `kybern-lab status`.")]
DaemonArgument = Annotated[str, typer.Argument(help="store or master; node, docker, containerd or crio.")]


@app.command()
def up(
    masters: Annotated[
        int | None, typer.Option(help="Number of masters, each with a store member. Default: 3, or as running.")
    ] = None,
    nodes: Annotated[
        int | None, typer.Option(help="Number of nodes, each with a Docker engine. Default: 2, or as running.")
    ] = None,
    store: Annotated[
        str, typer.Option(help="The masters' store: kybern, or etcd (Debian's). Default: kybern, or as running.")
    ] = "",
    runtime: Annotated[
        str, typer.Option(help="Container runtime: docker, containerd or crio. Default: docker, or as running.")
    ] = "",
    from_backup: Annotated[
        str,
        typer.Option(
            metavar='"DESTINATION OPTIONS"',
            help="Restore the cluster onto one master, with these arguments of `kybern backup restore`.",
        ),
    ] = "",
    settings: Annotated[
        list[str] | None,
        typer.Option("--set", metavar="FIELD=VALUE", help="A setting of a new cluster."),
    ] = None,
    name: NameOption = names.DEFAULT,
) -> None:
    """Bring a lab up, or start the stopped daemons of a running one."""
    _root("bringing a lab up")
    progress = Progress()
    restore = shlex.split(from_backup)
    lab = lifecycle.up(names.check(name), masters, nodes, progress, store, runtime, restore, settings or ())
    typer.echo(f"The lab is up ({progress.seconds:.1f} s). kubectl: export KUBECONFIG={lab.kubeconfig}")


@app.command("demo")
def show_demo(
    masters: Annotated[int, typer.Option(help="Number of masters.")] = 3,
    nodes: Annotated[int, typer.Option(help="Number of nodes; at least one.", min=1)] = 2,
    runtime: Annotated[str, typer.Option(help="Container runtime: docker, containerd or crio.")] = "",
    name: NameOption = names.DEFAULT,
) -> None:
    """Bring a lab up, run examples/hello.yaml on it, and send it requests. This is `make up`."""
    _root("bringing a lab up")
    typer.echo("\n" + demo.demo(names.check(name), masters, nodes, Progress(), runtime))


@app.command()
def down(name: NameOption = names.DEFAULT) -> None:
    """Take a lab down and remove everything it created, even after a crash."""
    _root("taking a lab down")
    removed = lifecycle.down(names.check(name), Progress())
    if removed.nothing:
        typer.echo(f"There is no lab named {name}.")
        return
    counts = {"containers": removed.containers, "processes": removed.processes, "mounts": removed.mounts}
    counts |= {"cgroups": removed.cgroups, "namespaces and links": len(removed.network)}
    typer.echo("Removed: " + ", ".join(f"{n} {kind}" for kind, n in counts.items() if n) + ".")


@app.command("status")
def show_status(
    output: Annotated[str, typer.Option("--output", "-o", help="table or json.")] = "table",
    name: NameOption = names.DEFAULT,
) -> None:
    """Show every daemon. Exits with 1 if one is not ready or a host is cut off."""
    if output not in ("table", "json"):
        raise LabError(f"--output {output}: must be table or json")
    lab = _open(name)
    statuses = status.status(lab, leaders(lab))
    typer.echo(msgspec.json.encode(statuses).decode() if output == "json" else status.table(statuses))
    if not status.healthy(statuses):
        raise typer.Exit(1)


@app.command()
def env(name: NameOption = names.DEFAULT) -> None:
    """Print exports for kubectl, etcdctl, kybern and gRPC clients: eval "$(kybern-lab env)"."""
    typer.echo(environment.exports(_open(name)))


@app.command()
def add(
    node: Annotated[
        str, typer.Option("--as", help="Join under this name, even if it is taken. Default: its own.")
    ] = "",
    clone: Annotated[str, typer.Option(help="Copy this node's disk and machine ID instead of joining.")] = "",
    join: Annotated[bool, typer.Option(help="With --no-join, print the options for your own `kybern join`.")] = True,
    start: Annotated[bool, typer.Option(help="Start its agent, without waiting until that serves.")] = True,
    *,
    nat: Annotated[bool, typer.Option("--nat", help="Put it behind a NAT of its own, at 192.168.1.10.")] = False,
    name: NameOption = names.DEFAULT,
) -> None:
    """Add a host with a container runtime to a running lab, and make it a node."""
    if sum((bool(node), bool(clone), not join)) > 1:
        raise LabError("--as, --clone and --no-join exclude each other")
    lab = _open(name, "adding a host")
    host = new_hosts.add(lab, clone, nat=nat)
    line = f"{host} has the address {lab.address(host)}"
    typer.echo(f"{line}, behind a NAT at {lab.subnet.host(host)}" if nat else line)
    if not join:
        typer.echo(f"`kybern join node` on it needs --no-start {shlex.join(provision.node_options(lab, host))}")
    elif not clone:
        provision.join_node(lab, host, node or host)
    if join and start:
        daemons.start(lab, host, "node")
    else:
        typer.echo(f"`kybern-lab start {host} node{lab.names.option}` starts its agent")


@app.command()
def cut(
    host: HostArgument,
    *,
    to: Annotated[str, typer.Option(help="Drop only what it sends to these: m1,m2, machine, or all.")] = "",
    from_: Annotated[str, typer.Option("--from", help="Drop only what these send to it; likewise.")] = "",
    port: Annotated[int | None, typer.Option(help="Only packets to this port.", min=1, max=65535)] = None,
    source_port: Annotated[int | None, typer.Option(help="Only packets from this port.", min=1, max=65535)] = None,
    new: Annotated[bool, typer.Option("--new", help="Only attempts to open a TCP connection.")] = False,
    foreign: Annotated[bool, typer.Option("--foreign", help="Only packets from addresses outside the lab.")] = False,
    over: Annotated[int | None, typer.Option(help="Only packets of more bytes than this.", min=68, max=65535)] = None,
    name: NameOption = names.DEFAULT,
) -> None:
    """Disconnect a host from the network, or drop its packets in one direction. Cuts add up until `heal`.

    `cut n1 --to m1,m2 --port 6444` keeps n1's packets from two masters' gRPC port. After `cut n1 --from all --new`, n1
    accepts no connection, as behind NAT. `--to all --foreign` is a provider's check of source addresses, and
    `--to all --over 1450` a network that loses large packets without a word.
    """
    lab = _open(name, "cutting a host off")
    if not to and not from_:
        if port or source_port or new or foreign or over:
            raise LabError(
                "--port, --source-port, --new, --foreign and --over need a direction", "add --to all or --from all"
            )
        faults.cut(lab, host)
    for peers, outbound in ((to, True), (from_, False)):
        if peers:
            hosts = () if peers == "all" else tuple(peers.split(","))
            inside = lab.file.network if foreign else ""
            faults.drop(lab, host, Flow(outbound, hosts, port or 0, source_port or 0, new, inside, over or 0))
    heal_command = f"kybern-lab heal {host}{lab.names.option}"
    typer.echo(f"{host} is {'partly ' if to or from_ else ''}cut off; `{heal_command}` reconnects it")


@app.command()
def heal(host: HostArgument, name: NameOption = names.DEFAULT) -> None:
    """Reconnect a host."""
    faults.heal(_open(name, "healing a host"), host)
    typer.echo(f"{host} is connected")


@app.command()
def renumber(host: HostArgument, name: NameOption = names.DEFAULT) -> None:
    """Give the NAT that a host is behind another public address. Its open connections break."""
    typer.echo(f"{host} is behind a NAT at {faults.renumber(_open(name, 'changing an address'), host)}")


@app.command()
def pause(host: HostArgument, name: NameOption = names.DEFAULT) -> None:
    """Stop every process of a host, those in its containers too."""
    lab = _open(name, "pausing a host")
    faults.pause(lab, host)
    typer.echo(f"{host} is paused; `kybern-lab resume {host}{lab.names.option}` continues it")


@app.command()
def resume(host: HostArgument, name: NameOption = names.DEFAULT) -> None:
    """Continue a paused host."""
    faults.resume(_open(name, "resuming a host"), host)
    typer.echo(f"{host} runs")


@app.command()
def reboot(
    host: HostArgument,
    off: Annotated[float, typer.Option(help="Seconds without power.", min=0, max=86400)] = 0,
    name: NameOption = names.DEFAULT,
) -> None:
    """Cut a host's power and start it again. Only its files survive."""
    lab = _open(name, "rebooting a host")
    faults.power_off(lab, host)
    try:
        time.sleep(off)
    finally:
        faults.power_on(lab, host)
    for daemon in daemons.daemons_of(lab, host):
        daemons.wait_ready(lab, host, daemon)
    typer.echo(f"{host} has rebooted")


@app.command()
def kill(
    host: Annotated[str, typer.Argument(help="A host; or leader:store or leader:master for the current leader.")],
    daemon: Annotated[str, typer.Argument(help="store, master, node or a runtime; none with leader:...")] = "",
    signal: Annotated[str, typer.Option("--signal", "-s", help="Number or name: 9, TERM, STOP, CONT.")] = "KILL",
    name: NameOption = names.DEFAULT,
) -> None:
    """Send a signal to a daemon."""
    lab = _open(name, "killing a daemon")
    number = faults.parse_signal(signal)
    if host.startswith(LEADER):
        daemon = host.removeprefix(LEADER)
        host = find_leader(lab, daemon)
    elif not daemon:
        raise LabError("which daemon?", f"kybern-lab kill {host} DAEMON")
    pid = faults.kill(lab, host, daemon, number)
    typer.echo(f"sent signal {number} to {daemon} on {host} (process {pid})")


@app.command()
def start(host: HostArgument, daemon: DaemonArgument, name: NameOption = names.DEFAULT) -> None:
    """Start a stopped daemon."""
    faults.start(_open(name, "starting a daemon"), host, daemon)
    typer.echo(f"{daemon} on {host} serves")


@app.command()
def logs(
    host: HostArgument,
    daemon: DaemonArgument,
    follow: Annotated[bool, typer.Option("--follow", "-f", help="Follow the log.")] = False,
    tail: Annotated[int, typer.Option(help="Number of lines; -1 for all.")] = -1,
    name: NameOption = names.DEFAULT,
) -> None:
    """Print a daemon's log."""
    lab = _open(name)
    faults.check(lab, host, daemon)
    path = lab.log(host, daemon)
    if not path.exists():
        raise LabError(f"{daemon} on {host} has not been started yet")
    count = f"--lines={tail}" if tail >= 0 else "--lines=+1"
    os.execvp("tail", ["tail", count, *(["--follow=name", "--retry"] if follow else []), str(path)])  # noqa: S606


@app.command(context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False})
def exec(  # noqa: A001 - the command's name
    host: HostArgument,
    command: Annotated[list[str], typer.Argument(help="The command; put -- before it.")],
    name: NameOption = names.DEFAULT,
) -> None:
    """Run a command on a host."""
    lab = _open(name, "entering a host")
    argv = command[1:] if command[:1] == ["--"] else command
    if not argv:
        raise LabError("which command?", f"kybern-lab exec {host} -- COMMAND")
    line = network.enter(lab.names, lab.check_host(host), *argv)
    os.execvp(line[0], line)  # noqa: S606 - its exit code is ours


def _open(name: str, needs_root: str = "") -> Lab:
    if needs_root:
        _root(needs_root)
    return state.open_lab(names.check(name))


def _root(action: str) -> None:
    require_root(action, os.geteuid())


def main() -> int:
    """The command."""
    os.environ.update(environment.proxy_exceptions(os.environ))
    # After a plain `su`, root lacks the folders with iptables and dockerd.
    os.environ["PATH"] = os.environ.get("PATH", os.defpath) + os.pathsep + ADMIN_PATH
    return invoke(app, "kybern-lab", sys.argv[1:])
