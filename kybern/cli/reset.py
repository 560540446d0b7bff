"""`kybern reset`: takes this host out of its cluster and removes everything that Kybern created on it."""

from __future__ import annotations

import asyncio
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import Annotated

import msgspec
import typer

from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.cli import draining, hosts
from kybern.cli.cluster import Layout
from kybern.cli.errors import CliError
from kybern.cli.files import read_cluster
from kybern.cli.machine import DAEMONS
from kybern.cli.options import DATA, ETC, DataOption, FolderOption
from kybern.cli.services import services_of
from kybern.cli.talking import asked
from kybern.client.grpc import GrpcClient
from kybern.config.models import NodeConfig, Tls
from kybern.daemon import StartupError, require_root

# For the other masters to answer, in seconds.
_PATIENCE = 10.0


def reset(
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")] = False,
    keep_data: Annotated[
        bool, typer.Option("--keep-data", help="Stop the daemons and remove the pods, but keep configuration and data.")
    ] = False,
    drain: Annotated[
        bool, typer.Option(help="Move the node's pods to other nodes first, as disruption budgets allow.")
    ] = True,
    folder: FolderOption = ETC,
    data: DataOption = DATA,
) -> None:
    """Take this machine out of its cluster: drain it, stop the daemons, remove pods, network, configuration and data.

    It reports each step. The program stays; deploy/uninstall.sh removes that too.
    """
    require_root("resetting this host")
    layout = Layout(folder.absolute(), data.absolute())
    own, node = _named(layout.folder), _node(layout.folder)
    if own and not yes:
        typer.echo(
            f"This machine is {own}. Its pods will be stopped{'' if keep_data else ', and its data will be deleted'}.",
            err=True,
        )
        if asked(f"Type its name ({own}) to go on: ") != own:
            raise CliError("not confirmed; nothing was changed", "--yes skips the question")
    if drain and node is not None:
        typer.echo(f"drain: {asyncio.run(_drain(node, comes_back=keep_data))}")
    left = list(_leave(layout, node, keep_data=keep_data))
    if left:
        raise CliError(f"could not remove {'; '.join(left)}", "fix that, then run `kybern reset` again")


async def _drain(node: NodeConfig, *, comes_back: bool) -> str:
    """Drain this node if that can help its pods; returns what was done.

    Raises:
        CliError: when pods do not leave.
    """
    try:
        client = GrpcClient(hosts.masters_of(node), node.tls)
        async with AsyncExitStack() as stack:
            stack.push_async_callback(client.close)
            async with asyncio.timeout(_PATIENCE):
                nodes = [msgspec.json.decode(item) for item in (await client.list(resources.NODES)).items]
            if reason := draining.pointless(node.name, nodes):
                return f"skipped, {reason}"
            cordoned = await draining.cordon(client, node.name)
            evicted = await draining.evict(client, node.name, typer.echo)
    except (StatusError, StartupError, TimeoutError) as error:
        # A machine whose cluster or certificates are gone must be able to start over.
        return f"skipped, the API does not answer ({str(error) or 'timed out'})"
    except CliError as error:
        raise CliError(f"{error}; it stays cordoned", "--no-drain stops the pods regardless") from error
    later = f"; if it comes back: kubectl uncordon {node.name}" if cordoned and comes_back else ""
    return f"{evicted} pods evicted{later}"


def _leave(layout: Layout, node: NodeConfig | None, *, keep_data: bool) -> Iterator[str]:
    """Stop and remove everything, reporting each step; yields what could not be removed."""
    ran = services_of(layout).stop(tuple(reversed(DAEMONS)))
    typer.echo(f"daemons: {', '.join(ran) + ' stopped' if ran else 'none were running'}")
    if node is not None:
        # The daemon's own program knows its runtime and its network.
        program = [sys.executable, "-P", "-m", "node.main", "clear", "--config", str(layout.folder / "node.yaml")]
        sys.stdout.flush()
        if subprocess.run(program, check=False).returncode != 0:
            yield "something that the node made"
            # Keep the configuration, so that the command can be run again.
            return
    else:
        typer.echo("pods, mounts and links: none, this machine was not a node")
    if keep_data:
        return
    # This needs the certificates that are about to be deleted, but is printed last.
    next_steps = list(_elsewhere(layout, node)) if (layout.folder / "cluster.yaml").exists() else []
    for path in (layout.folder, layout.data):
        there = path.exists()
        with suppress(FileNotFoundError):
            try:
                _empty(path)
            except OSError as error:
                yield f"{path} ({error.strerror})"
                continue
        typer.echo(f"{path}: {'removed' if there else 'was not there'}")
    for line in next_steps:
        typer.echo(line)


def _empty(path: Path) -> None:
    """Remove a folder, or only its contents if it is a mount point."""
    for entry in path.iterdir():
        if entry.is_dir() and not entry.is_symlink():
            shutil.rmtree(entry)
        else:
            entry.unlink()
    if not path.is_mount():
        path.rmdir()


def _elsewhere(layout: Layout, node: NodeConfig | None) -> Iterator[str]:
    """What is left to do on the masters that stay.

    A node may not delete its own Node object, or it could come back without the taints that keep pods off it. A host
    that is a master too has an administrator's certificate, and does it.
    """
    own, file = hosts.own_master(layout.folder), read_cluster(layout.folder)
    others = [f"{address}:{file.ports.grpc}" for name, address in file.members.items() if name != own]
    if not others:
        return
    if node is not None:
        admin = layout.tls("admin", "ca") if layout.key("admin").exists() else None
        if admin is not None and asyncio.run(_forgotten(node.name, others, admin)):
            typer.echo(f"node {node.name}: removed from the cluster")
        else:
            yield f"Next, where kubectl works: kubectl delete node {node.name}"
    if own:
        yield f"Next, on another master: sudo kybern master remove {own}"


async def _forgotten(node: str, masters: list[str], admin: Tls) -> bool:
    """Delete a Node object; whether it is gone."""
    client = GrpcClient(masters, admin)
    try:
        async with asyncio.timeout(_PATIENCE):
            await client.delete(resources.NODES, node)
    except StatusError as error:
        return error.reason == Reason.NOT_FOUND
    except TimeoutError:
        return False
    finally:
        await client.close()
    return True


def _named(folder: Path) -> str:
    """The host's name in its cluster; empty when it belongs to none."""
    node = _node(folder)
    with suppress(CliError):
        return hosts.own_master(folder) or (node.name if node is not None else "")
    return "damaged"


def _node(folder: Path) -> NodeConfig | None:
    return hosts.configured(folder / "node.yaml", NodeConfig)
