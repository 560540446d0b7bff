"""The steps that `kybern install`, `up`, `init`, `join` and `backup restore` share, with their messages."""

from __future__ import annotations

import dataclasses
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import typer

from cli.cluster.host import join_tokens
from cli.cluster.host.migration import migrate_defaults
from cli.cluster.host.paths import CONFIG_DIR
from cli.cluster.host.systemd import uses_units
from cli.util.console import run_with_spinner
from cli.util.options import was_given
from kybern.bootstrap import bundles, host_files, membership
from kybern.bootstrap.cluster_file import (
    Layout,
    NodeOptions,
)
from kybern.bootstrap.membership import Force, enable_joining
from kybern.config.loading import load
from kybern.config.models import MasterConfig, NodeConfig, StoreConfig
from kybern.errors import UserError
from kybern.host import installer, package_data
from kybern.host.installer import InstallPaths
from kybern.pki import utc_now
from kybern.struct import replace

DEFAULT_PATHS = InstallPaths()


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
        typer.echo(f"note: {error}; `kybern install{' --node' if node else ''}` tries again", err=True)


def install_host(*, node: bool, runtime: str = "", paths: InstallPaths | None = None, quiet: bool = True) -> None:
    """Prepare this host. `runtime` defaults to the one that it already uses.

    Raises:
        UserError: when a check or a step fails.
    """
    paths = paths or DEFAULT_PATHS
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
        except OSError as error:
            raise UserError(f"cannot {step.text}: {error}", f"Python is {sys.executable}") from error
    if host.member and enable_joining(CONFIG_DIR):
        typer.echo("master.yaml: hosts can join with tokens once kybern-master is restarted", err=True)
    if host.member and (changed := migrate_defaults(CONFIG_DIR)):
        typer.echo(f"{', '.join(changed)}: updated to this version's defaults", err=True)


def host_layout(context: typer.Context, folder: Path, data: Path, *, force: bool) -> tuple[Layout, Force | None]:
    """The host's folders, and what `--force` means there. Without `--data-dir`, the data stays where it is."""
    layout = Layout(folder.absolute(), data.absolute())
    if not force:
        return layout, None
    if was_given(context, "data"):
        return layout, Force(typer.echo, data_given=True)
    for daemon, kind in (("store", StoreConfig), ("node", NodeConfig)):
        config: Any = host_files.existing_config(layout.folder / f"{daemon}.yaml", kind)
        if config is not None and config.data_dir.name == daemon:
            return Layout(layout.folder, config.data_dir.parent), Force(typer.echo)
    return layout, Force(typer.echo)


def set_up_master(
    layout: Layout, *, node: bool, api_address: str = "", new_cluster: bool = False, options: NodeOptions | None = None
) -> list[str]:
    """Do what remains once a master has its files, however it got them; returns its daemons, in the order of starting.

    With `node` it becomes a node too, with `options` and the runtime that it has; an existing node keeps its settings.
    """
    if api_address:
        path = layout.folder / "master.yaml"
        config = replace(load(path, MasterConfig), extra_rest_addresses=[api_address])
        bundles.write(layout.folder, {path.name: bundles.edit_config(path, config)}, force=True)
    if membership.api_addresses(layout.folder) and layout.key("ca").exists():
        # Only this host knows those addresses, so no bundle's certificate names them.
        membership.renew(layout.folder, utc_now())
    if node and not (layout.folder / "node.yaml").exists():
        cri = installer.cri_endpoint(new_cluster=new_cluster and uses_units(layout))
        membership.add_local_node(layout, dataclasses.replace(options or NodeOptions(), cri=cri), utc_now())
    complete_installation(layout)
    daemons = ["kybern-store", "kybern-master"]
    return [*daemons, "kybern-node"] if (layout.folder / "node.yaml").exists() else daemons


def can_start_alone(layout: Layout, members: Mapping[str, str]) -> bool:
    """Whether `kybern init` can start the first master: nobody else is needed, and units are installed."""
    return len(members) == 1 and uses_units(layout)


def join_instructions(layout: Layout, *, node: bool) -> list[str]:
    """How to reach a master that runs, and the commands that add hosts to it, with new tokens.

    Raises:
        UserError: when it does not serve.
    """
    run_with_spinner("waiting for the master", join_tokens.wait_for_master(layout.folder))
    lines = [f"It is running. For kubectl: export KUBECONFIG={layout.folder}/admin.kubeconfig"]
    for purpose, master in (("To add another master", True), ("To add a node", False)):
        join_token = join_tokens.new_token(master=master)
        run_with_spinner("asking the master", join_tokens.store_token(layout.folder, join_token))
        lines += [f"{purpose} ({join_tokens.describe_validity(join_token)}; `kybern token create` makes a new one):"]
        lines += [f"  {join_tokens.join_command(layout.folder, join_token)}{' --node' if node and master else ''}"]
    return lines
