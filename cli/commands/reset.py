"""`kybern reset`: takes this host out of its cluster and removes everything that Kybern created on it."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Annotated

import typer

from cli.cluster.host import cleanup, volumes
from cli.cluster.host.paths import CONFIG_DIR, DATA_DIR
from cli.cluster.host.reset_steps import (
    describe_claims,
    drain_node,
    name_in_cluster,
    node_config,
    reset_host,
)
from cli.util.confirmation import YesOption, confirm
from cli.util.options import DataOption, FolderOption
from kybern.bootstrap.cluster_file import Layout
from kybern.config.models import NodeConfig
from kybern.daemon import require_root
from kybern.errors import UserError
from kybern.formatting import printable
from kybern.formatting import size as format_size


def reset(
    yes: YesOption = False,
    keep_data: Annotated[
        bool, typer.Option("--keep-data", help="Stop the daemons and remove the pods, but keep configuration and data.")
    ] = False,
    keep_volumes: Annotated[
        bool, typer.Option("--keep-volumes", help="Leave the data of volumes on the disk, and remove the rest.")
    ] = False,
    drain: Annotated[
        bool,
        typer.Option(
            help="Move the node's pods to other nodes first, as disruption budgets allow. --no-drain can also lose "
            "data: it continues although this node has the only current copy of a replicated volume."
        ),
    ] = True,
    drain_only: Annotated[
        bool, typer.Option("--drain-only", help="Only move the node's pods away, and leave it cordoned.")
    ] = False,
    folder: FolderOption = CONFIG_DIR,
    data: DataOption = DATA_DIR,
) -> None:
    """Take this machine out of its cluster: drain it, stop the daemons, remove pods, network, configuration and data.

    It first names the volumes that it would delete. The program stays; /opt/kybern/share/kybern/uninstall.sh removes
    that too.
    """
    require_root("resetting this host")
    layout = Layout(folder.absolute(), data.absolute())
    host_name, node = name_in_cluster(layout.folder), node_config(layout.folder)
    doomed = [] if keep_data or keep_volumes else volumes.folders(layout)
    if drain_only:
        if not drain:
            raise UserError("--drain-only and --no-drain cannot be combined")
        outcome = (
            asyncio.run(drain_node(node, doomed, typer.echo, comes_back=False))
            if node
            else "skipped, this is not a node"
        )
        typer.echo(f"drain: {outcome}")
        return
    if not host_name and cleanup.data_paths(layout, ""):
        # The configuration is gone, or --dir is wrong; the data may still be wanted.
        host_name = "unconfigured"
    strays = [] if keep_data or keep_volumes else _name_volumes(layout, node, doomed)
    if host_name and not yes:
        data_deleted = ", and its data will be deleted" + (", except for the volumes" if keep_volumes else "")
        typer.echo(
            f"This machine is {host_name}. Its pods will be stopped{'' if keep_data else data_deleted}.", err=True
        )
        confirm(host_name, yes=yes)
    if drain and node is not None:
        typer.echo(f"drain: {asyncio.run(drain_node(node, doomed, typer.echo, comes_back=keep_data))}")
    leftovers = list(reset_host(layout, node, strays, typer.echo, keep_data=keep_data, keep_volumes=keep_volumes))
    if leftovers:
        raise UserError(f"could not remove {'; '.join(leftovers)}", "fix that, then run `kybern reset` again")


def _name_volumes(layout: Layout, node: NodeConfig | None, folders: Sequence[Path]) -> list[Path]:
    """Say what becomes of the volumes' folders; returns those that are to be set aside."""
    claims = asyncio.run(describe_claims(layout, node, folders)) if folders else None
    strays = [path for path in folders if claims is not None and path not in claims and volumes.has_held_data(path)]
    doomed = [
        (claims or {}).get(path) or f"{_with_size(path)}; it may be a claim's only copy"
        for path in folders
        if path not in strays
    ]
    _print_list("These volumes will be deleted; --keep-volumes leaves them:", doomed)
    deleted = map(_with_size, volumes.deleted_claims(layout))
    _print_list("These deleted claims will be purged; --keep-volumes leaves them:", deleted)
    title = "No volume names these directories. They may have a claim's newest data, and will be set aside:"
    _print_list(title, map(_with_size, strays))
    return strays


def _with_size(folder: Path) -> str:
    size = volumes.size_of(folder)
    return f"{folder}, of unknown size" if size is None else f"{folder}, {format_size(size)} on the disk"


def _print_list(title: str, items: Iterable[str]) -> None:
    if lines := sorted(f"  {printable(item)}" for item in items):
        typer.echo("\n".join([title, *lines]), err=True)
