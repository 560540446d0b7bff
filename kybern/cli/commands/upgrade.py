"""`kybern upgrade`: another version on every host, one after the other."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, nullcontext
from typing import Annotated

import typer

from kybern.admin.fleet import package, ssh, upgrading
from kybern.admin.fleet.shell import Shell
from kybern.admin.fleet.ssh import Destination, Login
from kybern.admin.host.cluster_status import credentials
from kybern.admin.host.masters import grpc_addresses
from kybern.admin.host.paths import CONFIG_DIR
from kybern.admin.host.status_findings import status_of_host
from kybern.api.errors import StatusError
from kybern.bootstrap import health_checks, membership
from kybern.bootstrap.bundles import load_config, read_cluster
from kybern.bootstrap.cluster_file import Layout
from kybern.client.grpc import GrpcClient
from kybern.config.models import NodeConfig
from kybern.daemon import require_root
from kybern.errors import UserError
from kybern.host import drain


def upgrade(
    source: Annotated[str, typer.Argument(help="A wheel, a checkout, or git+https://HOST/kybern.git.")],
    here: Annotated[bool, typer.Option("--here", help="Upgrade only this machine.")] = False,
    user: Annotated[str, typer.Option(help="User for ssh to the other machines; needs sudo there.")] = "root",
    drain: Annotated[
        bool, typer.Option("--drain", help="Move each node's pods elsewhere first, as disruption budgets allow.")
    ] = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="List the machines in order; change nothing.")] = False,
) -> None:
    """Upgrade every machine of the cluster: the masters one at a time, then the nodes.

    It uses ssh, with keys that need no passphrase. Pods keep running. If a machine's daemons do not serve within three
    minutes, it gets its old version back, and the upgrade stops there.
    """
    require_root("upgrading")
    file = read_cluster(CONFIG_DIR)
    local_addresses = _local_addresses()
    node = load_config(CONFIG_DIR / "node.yaml", NodeConfig)
    if not here and not membership.local_master_name(CONFIG_DIR):
        raise UserError("only a master can upgrade the cluster", "`kybern upgrade --here` upgrades only this machine")
    # --here asks nobody: it must work when the cluster does not.
    nodes = ([(node.name, node.address)] if node is not None else []) if here else _nodes()
    # One that has the CA keys goes first: the others may have to fetch them from it.
    first = local_addresses if Layout(CONFIG_DIR, CONFIG_DIR).key("ca").exists() else set()
    masters = sorted(file.members.items(), key=lambda member: member[1] not in first)
    order = upgrade_order([member for member in masters if not here or member[1] in local_addresses], nodes)
    if dry_run:
        for name, address in order:
            typer.echo(f"{name}   {address}{'   (this host)' if address in local_addresses else ''}")
        return
    if not here:
        upgrading.require_health(asyncio.run(status_of_host(CONFIG_DIR)), "kybern status")
    remote = {name: Destination.parse(f"{user}@{at}") for name, at in order if at not in local_addresses}
    drained = {name: node for name, at in order for node, address in nodes if drain and address == at}

    async def upgrade_all() -> None:
        async with ssh.connect(remote, Login()) as reached:
            for name, error in reached.failures.items():
                remedy = f"`sudo ssh {user}@{remote[name].host}` must work without questions"
                raise UserError(
                    f"nothing was upgraded: {error}", f"{remedy}; or run `kybern upgrade --here` on each machine"
                )
            await upgrading.upgrade(
                [reached.shells.get(name) or Shell(name) for name, _ in order],
                await asyncio.to_thread(package.build, source),
                typer.echo,
                lambda name: _drained(drained[name]) if name in drained else nullcontext(),
            )

    asyncio.run(upgrade_all())


def upgrade_order(masters: Sequence[tuple[str, str]], nodes: Sequence[tuple[str, str]]) -> list[tuple[str, str]]:
    """Hosts by name and address: masters first, each once. Pure."""
    master_addresses = {address for _, address in masters}
    return [*masters, *((name, address) for name, address in nodes if address not in master_addresses)]


def _nodes() -> list[tuple[str, str]]:
    tls, _ = credentials(CONFIG_DIR)
    nodes = asyncio.run(health_checks.list_nodes(grpc_addresses(CONFIG_DIR), tls))
    if nodes is None:
        raise UserError(
            "no master answers, so the nodes are unknown", "`kybern upgrade --here` upgrades only this machine"
        )
    return [(n.name, n.address.rpartition(":")[0]) for n in nodes if n.address]


@asynccontextmanager
async def _drained(name: str) -> AsyncIterator[None]:
    """Keep a node empty meanwhile. One that was already cordoned stays cordoned."""
    node = load_config(CONFIG_DIR / "node.yaml", NodeConfig)
    masters = grpc_addresses(CONFIG_DIR)
    tls = node.tls if node is not None and node.name == name else Layout(CONFIG_DIR, CONFIG_DIR).tls("admin", "ca")

    async def call_api(work: Callable[[GrpcClient], Awaitable[int]]) -> int:
        client = GrpcClient(masters, tls)
        try:
            return await work(client)
        except StatusError as error:
            raise UserError(f"cannot cordon or uncordon {name}: {error.message}") from error
        finally:
            await client.close()

    cordoned = await call_api(lambda client: drain.cordon(client, name))
    try:
        typer.echo(f"pods evicted: {await call_api(lambda client: drain.evict(client, name, typer.echo))}")
        yield
    finally:
        if cordoned:
            await call_api(lambda client: drain.cordon(client, name, on=False))


def _local_addresses() -> set[str]:
    node = load_config(CONFIG_DIR / "node.yaml", NodeConfig)
    local_master = membership.local_master_name(CONFIG_DIR)
    return {node.address if node is not None else "", read_cluster(CONFIG_DIR).members.get(local_master, "")} - {""}
