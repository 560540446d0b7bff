"""`kybern install`: what a host needs besides the package."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from typing import Annotated

import typer

from kybern.cli import machine, packaged
from kybern.cli.defaults import renew_defaults
from kybern.cli.errors import CliError
from kybern.cli.hosts import complete
from kybern.cli.machine import Places
from kybern.cli.options import ETC

_USUAL = Places()


def install(
    node: Annotated[
        bool, typer.Option("--node", help="Also install what a node needs: a container runtime, iptables, conntrack.")
    ] = False,
    runtime: Annotated[
        str,
        typer.Option(
            metavar="|".join(machine.RUNTIMES),
            help="What runs the node's containers; `cri` is one that you install yourself. "
            "Default: the one that this node uses, or Docker.",
        ),
    ] = "",
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Show what would be done, and any problems; change nothing.")
    ] = False,
    units: Annotated[Path, typer.Option(help="Folder for the systemd units.")] = _USUAL.units,
    commands: Annotated[Path, typer.Option(help="Folder for the commands.")] = _USUAL.commands,
) -> None:
    """Prepare this machine: system packages, commands, systemd units. `deploy/install.sh` runs this.

    It starts nothing. Run it again to bring everything up to date.
    """
    places = Places(units=units, commands=commands)
    if runtime and (runtime not in machine.RUNTIMES or not node):
        rule = f"must be one of {', '.join(machine.RUNTIMES)}" if node else "is for nodes: add --node"
        raise CliError(f"--runtime {runtime}: {rule}")
    if dry_run:
        host = machine.survey(node=node, runtime=runtime)
        machine.show(host, machine.plan(host, places, packaged.units(), node=node), machine.problems(host, node=node))
        return
    install_here(node=node, runtime=runtime, places=places, quiet=False)
    typer.echo("Installed. Next, one of:")
    typer.echo("  kybern up                                        a whole cluster on this machine")
    typer.echo("  kybern init --name m1 --address ADDRESS          the first master of several")
    typer.echo("  the line that `kybern token create` prints       another master, or a node")


def install_here(*, node: bool, runtime: str = "", places: Places | None = None, quiet: bool = True) -> None:
    """Prepare this host. `runtime` defaults to the one that it already uses.

    Raises:
        CliError: when a check or a step fails.
    """
    places = places or _USUAL
    host = machine.survey(node=node, runtime=runtime)
    found = machine.problems(host, node=node)
    if fatal := [p for p in found if p.fatal]:
        raise CliError("; ".join(p.text for p in fatal), "; ".join(p.remedy for p in fatal))
    if places.prefix.stat().st_uid != 0:
        remedy = "deploy/install.sh installs a copy in /opt/kybern"
        found.append(machine.Problem(f"the daemons run as root from {places.prefix}, which another user owns", remedy))
    for problem in found:
        typer.echo(f"note: {problem.text}: {problem.remedy}", err=True)
    for step in machine.plan(host, places, packaged.units(), node=node):
        if not quiet:
            typer.echo(f"==> {step.text}", err=True)
        try:
            step.act()
        except (subprocess.CalledProcessError, OSError) as error:
            raise CliError(f"cannot {step.text}: {error}", f"Python is {sys.executable}") from error
    if host.member and complete(ETC):
        typer.echo("master.yaml: hosts can join with tokens once kybern-master is restarted", err=True)
    if host.member and (changed := renew_defaults(ETC)):
        typer.echo(f"{', '.join(changed)}: updated to this version's defaults", err=True)
