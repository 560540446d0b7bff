"""Queries the state of every daemon of the cluster from this host (`kybern status`).

`status_findings.py` calls `gather_status`, and adds the results of `compare_settings` and `health_report`. The daemons
are the store's members (Kybern's replacement for etcd), the masters and the nodes' agents. `folder` is this host's
configuration folder, whose certificates decide which daemons can be asked.

A finding is one thing that is wrong, with its cause and the next step. A tunnel leads through a master to a node that
this host cannot reach directly, such as one behind NAT.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from pathlib import Path

import msgspec

from cli.cluster.host.masters import current_cluster
from cli.cluster.host.status_report import ClusterStatus, DaemonRow
from kybern.api.errors import StatusError
from kybern.bootstrap import health_checks
from kybern.bootstrap.bundles import read_cluster
from kybern.bootstrap.cluster_file import ClusterFile, Layout
from kybern.bootstrap.health_checks import Health, NodeInfo, StoreStatus
from kybern.config import settings
from kybern.config.addresses import split
from kybern.config.models import Tls
from kybern.document import Document
from kybern.errors import UserError
from kybern.findings import Finding, HealthReport
from kybern.rpc.agents import AgentAddress, through_tunnel
from kybern.rpc.tunnels import TunnelClient

# This is below the number of tunnels that a master allows a single node, because the command may run on a node.
_MAX_PARALLEL_TUNNELS = 32


def credentials(folder: Path) -> tuple[Tls, Tls | None]:
    """Return this host's client certificate for masters and nodes, and that for the store, which only masters have.

    Raises:
        UserError: when there is no certificate here.
    """
    layout = Layout(folder, folder)
    for name in ("master-client", "admin", "node"):
        if layout.key(name).exists():
            store = layout.tls("store-client", "store-ca") if layout.key("store-client").exists() else None
            return layout.tls(name, "ca"), store
    raise UserError(f"{folder}/pki has no client certificate", "run this on a master or a node")


async def gather_status(folder: Path) -> ClusterStatus:
    """Query every daemon that this host has credentials for. The findings are those that nodes have published."""
    file = current_cluster(folder)
    api, store = credentials(folder)
    healths = asyncio.gather(*(health_checks.health(f"{a}:{file.ports.grpc}", api) for a in file.members.values()))
    (stores, alarms), masters, (nodes, findings) = await asyncio.gather(
        _stores(file, store), _masters(file, api, healths), _nodes(file, api, healths)
    )
    daemons = [*stores, *masters, *(nodes or [])]
    serving = [row.address for row in masters if row.state == "Serving"]
    rebooting = store is not None and await health_checks.is_rebooting(serving, api)
    return ClusterStatus(
        file.cluster.name,
        daemons,
        findings=findings,
        rebooting=rebooting,
        alarms=tuple(sorted(alarms)),
        nodes_known=nodes is not None,
    )


async def health_report(folder: Path, status: ClusterStatus) -> HealthReport | int | None:
    """Fetch the findings from the first master that gives them.

    Returns the HTTP status of a refusal if no master does, or None if no master answers.
    """
    port, (tls, _) = read_cluster(folder).ports.rest, credentials(folder)
    masters = [row for row in status.daemons if row.kind == "master" and row.state != "Down"]
    refusal = None
    # The leader is asked first, because it runs the controllers.
    for row in sorted(masters, key=lambda row: (row.state != "Serving", not row.leader)):
        answer = await asyncio.to_thread(health_checks.health_report, split(row.address)[0], port, tls)
        if isinstance(answer, HealthReport):
            return answer
        refusal = refusal or answer
    return refusal


async def store_members(folder: Path) -> dict[str, StoreStatus | None]:
    """Return each store member's status by name, including a test of its disk and its list of members.

    The result is empty on a node, which lacks the credentials.
    """
    file, (_, tls) = current_cluster(folder), credentials(folder)
    if tls is None:
        return {}
    asking = (health_checks.store_status(f"{a}:{file.ports.store}", tls, thorough=True) for a in file.members.values())
    return dict(zip(file.members, await asyncio.gather(*asking), strict=True))


async def compare_settings(folder: Path, status: ClusterStatus) -> ClusterStatus:
    """Return the status with each daemon's `differing_settings`, which compare it with most masters.

    If the settings have a virtual address, it gets a row.
    """
    rest_port, (tls, _) = read_cluster(folder).ports.rest, credentials(folder)
    serving = [split(row.address)[0] for row in status.daemons if row.kind == "master" and row.state == "Serving"]

    async def settings_of(row: DaemonRow) -> Document | None:
        if row.kind == "store" or row.state == "Down":
            return None
        if row.tunnelled and serving:
            return await asyncio.to_thread(health_checks.settings_in_force, serving[0], rest_port, tls, row.name)
        host, port = split(row.address)
        port = rest_port if row.kind == "master" else port
        return await asyncio.to_thread(health_checks.settings_in_force, host, port, tls)

    rows = list(zip(status.daemons, await asyncio.gather(*map(settings_of, status.daemons)), strict=True))
    master_settings = [its_settings for row, its_settings in rows if row.kind == "master" and its_settings is not None]
    common = max(master_settings, key=master_settings.count, default={})
    daemons = [
        msgspec.structs.replace(row, differing_settings=tuple(settings.differences(common, its_settings or {})))
        for row, its_settings in rows
    ]
    status = msgspec.structs.replace(status, daemons=daemons)
    address = common.get("virtual_address")
    return await _with_virtual_address(status, address, rest_port, tls) if address else status


async def _with_virtual_address(status: ClusterStatus, address: str, port: int, tls: Tls) -> ClusterStatus:
    """Return the status with a row that says whether a master answers at the virtual address."""
    masters = [row.address for row in status.daemons if row.kind == "master" and row.state == "Serving"]
    holder = await health_checks.lease_holder(masters, tls, health_checks.VIRTUAL_ADDRESS_LEASE)
    if await asyncio.to_thread(health_checks.answers_as_master, address, port, tls):
        row = DaemonRow("address", "virtual", f"{address}:{port}", "Serving", detail=f"on {holder}" if holder else "")
    else:
        row = DaemonRow("address", "virtual", f"{address}:{port}", "Down", detail="no master answers there")
    return msgspec.structs.replace(status, daemons=[*status.daemons, row])


async def _stores(file: ClusterFile, tls: Tls | None) -> tuple[list[DaemonRow], set[str]]:
    """Return a row for each member of the store, and the store's active alarms."""
    if tls is None:
        return [], set()  # nodes have no credentials for the store
    addresses = {n: f"{a}:{file.ports.store}" for n, a in file.members.items()}
    healths, member_statuses = await asyncio.gather(
        asyncio.gather(*(health_checks.health(a, tls) for a in addresses.values())),
        asyncio.gather(*(health_checks.store_status(a, tls) for a in addresses.values())),
    )
    statuses = dict(zip(addresses, member_statuses, strict=True))
    leader = health_checks.store_leader(statuses)
    rows = []
    for (name, address), health in zip(addresses.items(), healths, strict=True):
        status = statuses[name]
        detail = f"revision {status.revision}, term {status.term}" if status is not None else ""
        why = ""
        if status is not None and health.state == "NotServing":
            why = status.trouble or "it knows no leader"
        rows.append(
            _row(
                "store",
                name,
                address,
                Health(health.state, why or health.problem),
                leader=name == leader,
                detail=detail,
                version=status.version if status else "",
            )
        )
    return rows, {alarm for status in statuses.values() if status is not None for alarm in status.alarms}


async def _masters(file: ClusterFile, tls: Tls, of_masters: Awaitable[list[Health]]) -> list[DaemonRow]:
    """Return a row for each master. `of_masters` gives their health, in the order of `file.members`."""
    addresses = {n: f"{a}:{file.ports.grpc}" for n, a in file.members.items()}
    healths = await of_masters
    serving = [a for a, h in zip(addresses.values(), healths, strict=True) if h.serves]
    leader = health_checks.holder_name(await health_checks.lease_holder(serving, tls), list(addresses))
    versions = await asyncio.gather(
        *(
            _master_version(host, file.ports.rest, tls, health)
            for host, health in zip(file.members.values(), healths, strict=True)
        )
    )
    return [
        _row("master", name, address, health, leader=name == leader, version=version)
        for (name, address), health, version in zip(addresses.items(), healths, versions, strict=True)
    ]


async def _master_version(host: str, port: int, tls: Tls, health: Health) -> str:
    return "" if health.state == "Down" else await asyncio.to_thread(health_checks.master_version, host, port, tls)


async def _nodes(
    file: ClusterFile, tls: Tls, of_masters: Awaitable[list[Health]]
) -> tuple[list[DaemonRow] | None, list[Finding]]:
    """Return a row for each node, and the findings that nodes have published. The rows are None without the API."""
    masters = [f"{a}:{file.ports.grpc}" for a in file.members.values()]
    nodes = await health_checks.list_nodes(masters, tls)
    if nodes is None:
        return None, []
    healths = await asyncio.gather(*(_node_health(n.address, tls) for n in nodes))
    # A Node that is ready but unreachable from here still has a connection to a master, so it is asked through that
    # master's tunnel.
    hidden = [n for n, health in zip(nodes, healths, strict=True) if n.ready and n.address and health.state == "Down"]
    # Skip a node that shares its machine with a master which is powered off. Its Node stays ready for some seconds, so
    # each other master would wait in vain for its tunnel. Every host reaches the masters directly, so a master that
    # answers no packet is off.
    off = {host for host, health in zip(file.members.values(), await of_masters, strict=True) if health.is_off}
    hidden = [node for node in hidden if split(node.address)[0] not in off]
    tunnelled = await _health_through_tunnels(hidden, [a for a in masters if split(a)[0] not in off], tls)
    rows = []
    for node, direct in zip(nodes, healths, strict=True):
        health, detail = (tunnelled[node.name], "through a tunnel") if node.name in tunnelled else (direct, "")
        row = _row("node", node.name, node.address, health, detail=detail, version=node.version)
        if health.serves and not node.ready:
            row = msgspec.structs.replace(row, state="NotReady", detail="it is serving, but its Node is not ready")
        if node.twin:
            twin = f"the machine at {node.twin} has this name too: kybern why node/{node.name}"
            row = msgspec.structs.replace(row, detail="; ".join(filter(None, (row.detail, twin))))
        rows.append(msgspec.structs.replace(row, ready=node.ready, tunnelled=node.name in tunnelled))
    return rows, [finding for node in nodes for finding in node.findings]


async def _node_health(address: str, tls: Tls) -> Health:
    return await health_checks.health(address, tls) if address else Health("Down", "its Node has no address")


async def _health_through_tunnels(nodes: list[NodeInfo], masters: list[str], tls: Tls) -> dict[str, Health]:
    """Ask nodes for their health through a master's tunnel. Return the answers by name, of those that opened one."""
    tunnels = TunnelClient(tls, lambda: masters)
    limit = asyncio.Semaphore(_MAX_PARALLEL_TUNNELS)
    healths = {}

    async def ask(node: NodeInfo) -> None:
        async with limit:
            try:
                connection = await through_tunnel(tunnels.open, AgentAddress(node.name, node.address), tls)
            except StatusError:
                return
            try:
                healths[node.name] = await health_checks.health_over(connection.channel)
            finally:
                await connection.close()

    try:
        await asyncio.gather(*map(ask, nodes))
    finally:
        await tunnels.close()
    return healths


def _row(
    kind: str, name: str, address: str, health: Health, *, leader: bool = False, detail: str = "", version: str = ""
) -> DaemonRow:
    return DaemonRow(kind, name, address, health.state, leader, health.problem or detail, version)
