"""`kybern install`: what a host needs besides the package."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from typing import Annotated

import typer

from kybern.admin.host.migration import migrate_defaults
from kybern.admin.host.paths import CONFIG_DIR
from kybern.admin.host.systemd import uses_units
from kybern.bootstrap.cluster_file import Layout
from kybern.bootstrap.membership import enable_joining
from kybern.config.rules.ingress import check_provider
from kybern.errors import UserError
from kybern.host import dns_library, installer, package_data
from kybern.host.installer import InstallPaths

_DEFAULT_PATHS = InstallPaths()


def install(
    node: Annotated[
        bool, typer.Option("--node", help="Also install what a node needs: a container runtime, iptables, conntrack.")
    ] = False,
    runtime: Annotated[
        str,
        typer.Option(
            metavar="|".join(installer.RUNTIMES),
            help="What runs the node's containers; `cri` is one that you install yourself. "
            "Default: the one that this node uses, or Docker.",
        ),
    ] = "",
    dns_provider: Annotated[
        str,
        typer.Option(
            metavar="NAME", help="Also install dns-lexicon, which a master needs for this `acme.dns.provider`."
        ),
    ] = "",
    wheels: Annotated[
        Path | None,
        typer.Option(exists=True, file_okay=False, help="Take dns-lexicon from this folder, as of an offline bundle."),
    ] = None,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Show what would be done, and any problems; change nothing.")
    ] = False,
    units: Annotated[Path, typer.Option(help="Folder for the systemd units.")] = _DEFAULT_PATHS.units,
    commands: Annotated[Path, typer.Option(help="Folder for the commands.")] = _DEFAULT_PATHS.commands,
) -> None:
    """Prepare this machine: system packages, commands, systemd units. `deploy/install.sh` runs this.

    It starts nothing. Run it again to bring everything up to date.
    """
    paths = InstallPaths(units=units, commands=commands)
    if runtime and (runtime not in installer.RUNTIMES or not node):
        rule = f"must be one of {', '.join(installer.RUNTIMES)}" if node else "is for nodes: add --node"
        raise UserError(f"--runtime {runtime}: {rule}")
    try:
        if dns_provider:
            check_provider("--dns-provider", dns_provider)
    except ValueError as error:
        raise UserError(str(error)) from error
    if dry_run:
        if dns_provider:
            typer.echo(f"would install {dns_library.LIBRARY} for {dns_provider} with pip")
        host = installer.inspect_host(node=node, runtime=runtime)
        installer.print_plan(
            host,
            installer.plan(host, paths, package_data.units(), node=node),
            installer.preflight_checks(host, node=node),
        )
        return
    install_host(node=node, runtime=runtime, paths=paths, quiet=False)
    if dns_provider:
        _install_dns_library(dns_provider, wheels)
        return
    _update_dns_library(wheels)
    typer.echo("Installed. Next, one of:")
    typer.echo("  kybern up                                        a whole cluster on this machine")
    typer.echo("  kybern init --name m1 --address ADDRESS          the first master of several")
    typer.echo("  the line that `kybern token create` prints       another master, or a node")


def _install_dns_library(provider: str, wheels: Path | None) -> None:
    dns_library.install(provider, wheels)
    if provider not in (known := dns_library.providers()):
        raise UserError(
            f"--dns-provider {provider}: {dns_library.LIBRARY} has no such provider", f"it has {', '.join(known)}"
        )
    typer.echo(f"Installed {dns_library.LIBRARY} for {provider}. Do the same on every master.")


def _update_dns_library(wheels: Path | None) -> None:
    """Upgrades come here. The version that is there goes on working, so a failure does not stop them."""
    try:
        if dns_library.is_installed(dns_library.LIBRARY):
            dns_library.install(wheels=wheels)
    except UserError as error:
        typer.echo(f"note: {error}; the installed version stays", err=True)


def complete_installation(layout: Layout) -> None:
    """Install what a machine's new role needs, such as a node's programs on one that was installed as a master.

    A failure is only reported: the machine has its place in the cluster already, and may have all that it needs.
    """
    if not uses_units(layout):
        return
    node = (layout.folder / "node.yaml").exists()
    try:
        install_host(node=node)
    except UserError as error:
        typer.echo(f"note: {error}; `kybern install{' --node' * node}` tries again", err=True)


def install_host(*, node: bool, runtime: str = "", paths: InstallPaths | None = None, quiet: bool = True) -> None:
    """Prepare this host. `runtime` defaults to the one that it already uses.

    Raises:
        UserError: when a check or a step fails.
    """
    paths = paths or _DEFAULT_PATHS
    host = installer.inspect_host(node=node, runtime=runtime)
    problems = installer.preflight_checks(host, node=node)
    if fatal := [p for p in problems if p.fatal]:
        raise UserError("; ".join(p.text for p in fatal), "; ".join(p.remedy for p in fatal))
    if paths.prefix.stat().st_uid != 0:
        remedy = "deploy/install.sh installs a copy in /opt/kybern"
        problems.append(
            installer.PreflightProblem(f"the daemons run as root from {paths.prefix}, which another user owns", remedy)
        )
    for problem in problems:
        typer.echo(f"note: {problem.text}: {problem.remedy}", err=True)
    for step in installer.plan(host, paths, package_data.units(), node=node):
        if not quiet:
            typer.echo(f"==> {step.text}", err=True)
        try:
            step.act()
        except (subprocess.CalledProcessError, OSError) as error:
            raise UserError(f"cannot {step.text}: {error}", f"Python is {sys.executable}") from error
    if host.member and enable_joining(CONFIG_DIR):
        typer.echo("master.yaml: hosts can join with tokens once kybern-master is restarted", err=True)
    if host.member and (changed := migrate_defaults(CONFIG_DIR)):
        typer.echo(f"{', '.join(changed)}: updated to this version's defaults", err=True)
