"""`kybern reset`: takes this host out of its cluster and removes everything that Kybern created on it."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated

import msgspec
import typer

from kybern.admin.host import cleanup, volumes
from kybern.admin.host.paths import CONFIG_DIR, DATA_DIR
from kybern.admin.host.systemd import service_manager
from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.bootstrap import membership
from kybern.bootstrap.bundles import load_config, read_cluster
from kybern.bootstrap.cluster_file import Layout
from kybern.cli.util.confirmation import YesOption, confirm
from kybern.cli.util.options import DataOption, FolderOption
from kybern.cli.util.tables import format_size
from kybern.client.grpc import GrpcClient
from kybern.config.agent_files import master_addresses
from kybern.config.models import NodeConfig, Tls
from kybern.daemon import StartupError, require_root
from kybern.errors import UserError
from kybern.formatting import printable
from kybern.host import drain
from kybern.host.installer import DAEMONS

# For the other masters to answer, in seconds.
_API_TIMEOUT = 10.0
_NO_ANSWER = (StatusError, StartupError, TimeoutError)


def reset(
    yes: YesOption = False,
    keep_data: Annotated[
        bool, typer.Option("--keep-data", help="Stop the daemons and remove the pods, but keep configuration and data.")
    ] = False,
    keep_volumes: Annotated[
        bool, typer.Option("--keep-volumes", help="Leave the data of volumes on the disk, and remove the rest.")
    ] = False,
    drain: Annotated[
        bool, typer.Option(help="Move the node's pods to other nodes first, as disruption budgets allow.")
    ] = True,
    drain_only: Annotated[
        bool, typer.Option("--drain-only", help="Only move the node's pods away, and leave it cordoned.")
    ] = False,
    folder: FolderOption = CONFIG_DIR,
    data: DataOption = DATA_DIR,
) -> None:
    """Take this machine out of its cluster: drain it, stop the daemons, remove pods, network, configuration and data.

    It first names the volumes that it would delete. The program stays; deploy/uninstall.sh removes that too.
    """
    require_root("resetting this host")
    layout = Layout(folder.absolute(), data.absolute())
    host_name, node = _host_name(layout.folder), _node_config(layout.folder)
    doomed = [] if keep_data or keep_volumes else volumes.folders(layout)
    if drain_only:
        if not drain:
            raise UserError("--drain-only and --no-drain cannot be combined")
        outcome = asyncio.run(_drain(node, doomed, comes_back=False)) if node else "skipped, this is not a node"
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
        typer.echo(f"drain: {asyncio.run(_drain(node, doomed, comes_back=keep_data))}")
    leftovers = list(_reset_host(layout, node, strays, keep_data=keep_data, keep_volumes=keep_volumes))
    if leftovers:
        raise UserError(f"could not remove {'; '.join(leftovers)}", "fix that, then run `kybern reset` again")


def _name_volumes(layout: Layout, node: NodeConfig | None, folders: Sequence[Path]) -> list[Path]:
    """Say what becomes of the volumes' folders; returns those that are to be set aside."""
    claims = asyncio.run(_describe(layout, node, folders)) if folders else None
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


@asynccontextmanager
async def _connected(node: NodeConfig, tls: Tls) -> AsyncIterator[GrpcClient]:
    client = GrpcClient(master_addresses(node), tls)
    try:
        yield client
    finally:
        await client.close()


async def _describe(layout: Layout, node: NodeConfig | None, folders: Sequence[Path]) -> dict[Path, str] | None:
    """The claims that these folders belong to; None if the API does not answer."""
    if node is not None:
        with suppress(*_NO_ANSWER):
            async with _connected(node, _admin(layout) or node.tls) as client, asyncio.timeout(_API_TIMEOUT):
                return await volumes.describe(client, folders, datetime.now(UTC))
    return None


def _admin(layout: Layout) -> Tls | None:
    """The administrator's certificate, which only a master has."""
    return layout.tls("admin", "ca") if layout.key("admin").exists() else None


async def _drain(node: NodeConfig, doomed: Sequence[Path], *, comes_back: bool) -> str:
    """Drain this node if that can help its pods; returns what was done. `doomed` are the volumes' folders to delete.

    Raises:
        UserError: when pods do not leave, or a replicated volume might be lost.
    """

    async def require_other_copies(client: GrpcClient) -> None:
        if not comes_back:
            async with asyncio.timeout(_API_TIMEOUT):
                drain.require_other_copies(node.name, await drain.last_copies(client, node.name))

    try:
        async with _connected(node, node.tls) as client:
            async with asyncio.timeout(_API_TIMEOUT):
                nodes = [msgspec.json.decode(item) for item in (await client.list(resources.NODES)).items]
            await require_other_copies(client)
            if reason := drain.skip_reason(node.name, nodes):
                return f"skipped, {reason}"
            cordoned = await drain.cordon(client, node.name)
            try:
                evicted = await drain.evict(client, node.name, typer.echo)
            except UserError as error:
                raise UserError(f"{error}; it stays cordoned", "--no-drain stops the pods regardless") from error
            # A second copy may have failed during the drain.
            await require_other_copies(client)
    except _NO_ANSWER as error:
        if replicas := [str(folder) for folder in doomed if volumes.is_replica(folder)]:
            raise UserError(
                f"the API does not say whether another node has a current copy of {', '.join(replicas)}; "
                "nothing was deleted",
                "try again when a master answers; `kybern reset --keep-volumes` leaves the copies on the disk, "
                "and `kybern reset --no-drain` deletes them",
            ) from error
        # A machine whose cluster or certificates are gone must be able to start over.
        return f"skipped, the API does not answer ({str(error) or 'timed out'})"
    uncordon_hint = f"; if it comes back: kubectl uncordon {node.name}" if cordoned and comes_back else ""
    return f"{evicted} pods evicted{uncordon_hint}"


def _reset_host(
    layout: Layout, node: NodeConfig | None, strays: Sequence[Path], *, keep_data: bool, keep_volumes: bool
) -> Iterator[str]:
    """Stop and remove everything, reporting each step; yields what could not be removed."""
    stopped = service_manager(layout).stop(tuple(reversed(DAEMONS)))
    typer.echo(f"daemons: {', '.join(stopped) + ' stopped' if stopped else 'none were running'}")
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
    for stray in strays:
        try:
            volumes.set_aside(stray, datetime.now(UTC))
        except OSError as error:
            yield f"the data, because {stray} cannot be set aside ({error.strerror})"
            return
    # This needs the certificates that are about to be deleted, but is printed last.
    next_steps = list(_next_steps(layout, node)) if (layout.folder / "cluster.yaml").exists() else []
    member = membership.local_master_name(layout.folder) if (layout.folder / "store.yaml").exists() else ""
    kept = layout.data / "volumes" if keep_volumes else None
    trash_folders = volumes.trash_folders(layout)
    # The configuration goes last and only then, so that the command can be run again.
    for folder, paths in (
        (layout.data, [path for path in cleanup.data_paths(layout, member) if kept not in path.parents]),
        (layout.folder, cleanup.config_paths(layout)),
    ):
        if problems := list(_remove(folder, paths, kept, cleanup.trash_folder(layout))):
            break
    for folder in trash_folders:
        for line in volumes.describe_trash(folder):
            typer.echo(f"note: {printable(line)}")
    yield from problems
    if not problems:
        for line in next_steps:
            typer.echo(line)


def _remove(folder: Path, paths: list[Path], kept: Path | None, trash: Path) -> Iterator[str]:
    """Remove what Kybern created in a folder and report it; yields what could not be removed."""
    existed, failed = folder.exists(), False
    for path in paths:
        try:
            cleanup.remove(path)
        except OSError as error:
            failed = True
            yield f"{path} ({error.strerror})"
    if failed:
        return
    left = cleanup.prune(folder)
    if kept in left:
        # `kybern cluster remove` passes notes on.
        typer.echo(f"note: {kept} is not empty, and stays on the disk")
    only_trash = trash.is_dir() and list(trash.parent.iterdir()) == [trash]
    ours = trash.parent if only_trash else kept
    if foreign_files := [path.name for path in left if path != ours]:
        names = ", ".join(foreign_files[:5]) + (f" and {len(foreign_files) - 5} more" if len(foreign_files) > 5 else "")
        exception = f", except for {trash}" if trash.parent in left and trash.is_dir() else ""
        typer.echo(f"{folder}: Kybern's files removed{exception}; it did not create what is left in {names}")
    elif left:
        typer.echo(f"{folder}: removed, except for {'the volumes' if kept else trash}")
    else:
        typer.echo(f"{folder}: {'removed' if existed else 'was not there'}")


def _next_steps(layout: Layout, node: NodeConfig | None) -> Iterator[str]:
    """What is left to do on the masters that stay.

    A node may not delete its own Node object, or it could come back without the taints that keep pods off it. A host
    that is a master too has an administrator's certificate, and does it.
    """
    local_master, file = membership.local_master_name(layout.folder), read_cluster(layout.folder)
    others = [f"{address}:{file.ports.grpc}" for name, address in file.members.items() if name != local_master]
    if not others:
        return
    if node is not None:
        admin = _admin(layout)
        if admin is not None and asyncio.run(_delete_node(node.name, others, admin)):
            typer.echo(f"node {node.name}: removed from the cluster")
        else:
            yield f"Next, where kubectl works: kubectl delete node {node.name}"
    if local_master:
        yield f"Next, on another master: sudo kybern master remove {local_master}"


async def _delete_node(node: str, masters: list[str], admin: Tls) -> bool:
    """Delete a Node object; whether it is gone."""
    client = GrpcClient(masters, admin)
    try:
        async with asyncio.timeout(_API_TIMEOUT):
            await client.delete(resources.NODES, node)
    except StatusError as error:
        return error.reason == Reason.NOT_FOUND
    except TimeoutError:
        return False
    finally:
        await client.close()
    return True


def _host_name(folder: Path) -> str:
    """The host's name in its cluster; empty when it belongs to none."""
    node = _node_config(folder)
    with suppress(UserError):
        return membership.local_master_name(folder) or (node.name if node is not None else "")
    return "damaged"


def _node_config(folder: Path) -> NodeConfig | None:
    return load_config(folder / "node.yaml", NodeConfig)
