"""The steps of `kybern reset`: drains this host, stops its daemons, and removes what Kybern has created.

The command calls `describe_claims` for its warning, and after the user's confirmation `drain_node` and `reset_host`. A
`Layout` names the host's configuration and data folders, and `cleanup.py` decides which paths in them are Kybern's.

A replicated volume has a copy on each of two nodes, of which only one may be current. The trash is the folder in which
a node keeps the files of deleted and replaced volumes; a reset leaves the data that is set aside there.
"""

from __future__ import annotations

import asyncio
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path

import msgspec

from cli.cluster.host import cleanup, volumes
from cli.cluster.host.systemd import service_manager
from cli.shared.reporting import Report
from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.bootstrap import membership
from kybern.bootstrap.bundles import load_config, read_cluster
from kybern.bootstrap.cluster_file import Layout
from kybern.client.grpc import GrpcClient
from kybern.config.agent_files import master_addresses
from kybern.config.models import NodeConfig, Tls
from kybern.daemon import StartupError
from kybern.errors import UserError
from kybern.formatting import printable
from kybern.host import drain
from kybern.host.installer import DAEMONS

# Seconds to wait for an answer from the API.
_API_TIMEOUT = 10.0
_NO_ANSWER = (StatusError, StartupError, TimeoutError)


@asynccontextmanager
async def connect_to_masters(node: NodeConfig, tls: Tls) -> AsyncIterator[GrpcClient]:
    """Yield a gRPC client for the masters that this node knows, and close it afterwards."""
    client = GrpcClient(master_addresses(node), tls)
    try:
        yield client
    finally:
        await client.close()


async def describe_claims(layout: Layout, node: NodeConfig | None, folders: Sequence[Path]) -> dict[Path, str] | None:
    """Return a description of the claim that each volume folder belongs to, or None if the API does not answer."""
    if node is not None:
        with suppress(*_NO_ANSWER):
            async with connect_to_masters(node, _admin(layout) or node.tls) as client, asyncio.timeout(_API_TIMEOUT):
                return await volumes.describe(client, folders, datetime.now(UTC))
    return None


def _admin(layout: Layout) -> Tls | None:
    """Return the administrator's certificate, or None. Only a master has it."""
    return layout.tls("admin", "ca") if layout.key("admin").exists() else None


async def drain_node(node: NodeConfig, doomed: Sequence[Path], report: Report, *, comes_back: bool) -> str:
    """Drain this node if its pods can run elsewhere, and return a phrase that says what was done.

    `doomed` are the volume folders that the reset will delete. Unless the node `comes_back` with its data, the reset
    must not delete the only current copy of a replicated volume. If the API cannot say, any copy among `doomed` stops
    the reset.

    Raises:
        UserError: when pods do not leave, or a replicated volume might be lost.
    """

    async def require_other_copies(client: GrpcClient) -> None:
        if not comes_back:
            async with asyncio.timeout(_API_TIMEOUT):
                drain.require_other_copies(node.name, await drain.last_copies(client, node.name))

    try:
        async with connect_to_masters(node, node.tls) as client:
            async with asyncio.timeout(_API_TIMEOUT):
                nodes = [msgspec.json.decode(item) for item in (await client.list(resources.NODES)).items]
            await require_other_copies(client)
            if reason := drain.skip_reason(node.name, nodes):
                return f"skipped, {reason}"
            cordoned = await drain.cordon(client, node.name)
            try:
                evicted = await drain.evict(client, node.name, report)
            except drain.StuckError as error:
                raise UserError(f"{error}; it stays cordoned", "--no-drain stops the pods regardless") from error
            # The check is repeated, because a volume's other copy may have failed during the drain.
            await require_other_copies(client)
    except _NO_ANSWER as error:
        if replicas := [str(folder) for folder in doomed if volumes.is_replica(folder)]:
            raise UserError(
                f"the API does not say whether another node has a current copy of {', '.join(replicas)}; "
                "nothing was deleted",
                "try again when a master answers; `kybern reset --keep-volumes` leaves the copies on the disk, "
                "and `kybern reset --no-drain` deletes them",
            ) from error
        # The reset continues without a drain, so that a machine whose cluster or certificates are gone can start over.
        return f"skipped, the API does not answer ({str(error) or 'timed out'})"
    uncordon_hint = f"; if it comes back: kubectl uncordon {node.name}" if cordoned and comes_back else ""
    return f"{evicted} pods evicted{uncordon_hint}"


def reset_host(
    layout: Layout,
    node: NodeConfig | None,
    strays: Sequence[Path],
    report: Report,
    *,
    keep_data: bool,
    keep_volumes: bool,
) -> Iterator[str]:
    """Stop the daemons and delete what Kybern has created, reporting each step. Yield what could not be deleted.

    `strays` are folders with data that no volume names. They may hold a claim's newest data, so they are moved to the
    trash instead.
    """
    stopped = service_manager(layout).stop(tuple(reversed(DAEMONS)))
    report(f"daemons: {', '.join(stopped) + ' stopped' if stopped else 'none were running'}")
    if node is not None:
        # The node daemon cleans up itself, because only it knows its runtime and its network.
        program = [sys.executable, "-P", "-m", "node.main", "clear", "--config", str(layout.folder / "node.yaml")]
        sys.stdout.flush()
        if subprocess.run(program, check=False).returncode != 0:
            yield "something that the node made"
            # Keep the configuration, so that the command can be run again.
            return
    else:
        report("pods, mounts and links: none, this machine was not a node")
    if keep_data:
        return
    for stray in strays:
        try:
            volumes.set_aside(stray, datetime.now(UTC))
        except OSError as error:
            yield f"the data, because {stray} cannot be set aside ({error.strerror})"
            return
    # The next steps are worked out first, because that needs the certificates that are about to be deleted.
    next_steps = list(_next_steps(layout, node, report)) if (layout.folder / "cluster.yaml").exists() else []
    member = membership.local_master_name(layout.folder) if (layout.folder / "store.yaml").exists() else ""
    kept = layout.data / "volumes" if keep_volumes else None
    trash_folders = volumes.trash_folders(layout)
    # The configuration is deleted last, and only if all data was deleted, so that the command can be run again.
    for folder, paths in (
        (layout.data, [path for path in cleanup.data_paths(layout, member) if kept not in path.parents]),
        (layout.folder, cleanup.config_paths(layout)),
    ):
        if problems := list(_remove(folder, paths, kept, cleanup.trash_folder(layout), report)):
            break
    for folder in trash_folders:
        for line in volumes.describe_trash(folder):
            report(f"note: {printable(line)}")
    yield from problems
    if not problems:
        for line in next_steps:
            report(line)


def _remove(folder: Path, paths: list[Path], kept: Path | None, trash: Path, report: Report) -> Iterator[str]:
    """Delete Kybern's `paths` in a folder, and report what is left there. Yield what could not be deleted."""
    existed, failed = folder.exists(), False
    for path in paths:
        try:
            cleanup.remove(path)
        except OSError as error:
            failed = True
            yield f"{path} ({error.strerror})"
    if failed:
        return
    remaining = cleanup.prune(folder)
    if kept in remaining:
        # The line begins with "note: ", so that `kybern cluster remove` shows it to its user.
        report(f"note: {kept} is not empty, and stays on the disk")
    only_trash = trash.is_dir() and list(trash.parent.iterdir()) == [trash]
    kept_on_purpose = trash.parent if only_trash else kept
    if foreign_files := [path.name for path in remaining if path != kept_on_purpose]:
        names = ", ".join(foreign_files[:5]) + (f" and {len(foreign_files) - 5} more" if len(foreign_files) > 5 else "")
        exception = f", except for {trash}" if trash.parent in remaining and trash.is_dir() else ""
        report(f"{folder}: Kybern's files removed{exception}; it did not create what is left in {names}")
    elif remaining:
        report(f"{folder}: removed, except for {'the volumes' if kept else trash}")
    else:
        report(f"{folder}: {'removed' if existed else 'was not there'}")


def _next_steps(layout: Layout, node: NodeConfig | None, report: Report) -> Iterator[str]:
    """Delete this host's Node if it may, and yield the commands that the user must still run on other masters.

    A node may not delete its own Node object, or it could register again without the taints that keep pods off it. A
    host that is also a master can, with its administrator's certificate.
    """
    local_master, file = membership.local_master_name(layout.folder), read_cluster(layout.folder)
    others = [f"{address}:{file.ports.grpc}" for name, address in file.members.items() if name != local_master]
    if not others:
        return
    if node is not None:
        admin = _admin(layout)
        if admin is not None and asyncio.run(_delete_node(node.name, others, admin)):
            report(f"node {node.name}: removed from the cluster")
        else:
            yield f"Next, where kubectl works: kubectl delete node {node.name}"
    if local_master:
        yield f"Next, on another master: sudo kybern master remove {local_master}"


async def _delete_node(node: str, masters: list[str], admin: Tls) -> bool:
    """Delete a Node object, and return whether it is gone."""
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


def name_in_cluster(folder: Path) -> str:
    """Return this host's name in its cluster. It is empty without a cluster, and "damaged" if the files are."""
    node = node_config(folder)
    with suppress(UserError):
        return membership.local_master_name(folder) or (node.name if node is not None else "")
    return "damaged"


def node_config(folder: Path) -> NodeConfig | None:
    """Read this host's node.yaml. Return None if the host is not a node."""
    return load_config(folder / "node.yaml", NodeConfig)
