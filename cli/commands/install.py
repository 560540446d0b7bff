"""`kybern install`: what a host needs besides the package."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from cli.util.host_setup import DEFAULT_PATHS, install_host
from kybern.config.rules.ingress import check_provider
from kybern.errors import UserError
from kybern.host import dns_library, installer, package_data
from kybern.host.installer import InstallPaths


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
    units: Annotated[Path, typer.Option(help="Folder for the systemd units.")] = DEFAULT_PATHS.units,
    commands: Annotated[Path, typer.Option(help="Folder for the commands.")] = DEFAULT_PATHS.commands,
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
