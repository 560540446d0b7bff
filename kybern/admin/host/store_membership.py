"""Finds and updates a master's member of the store, for `kybern master`."""

from __future__ import annotations

from collections.abc import Sequence

from kybern.admin.host.remove_member import RemovalPlan
from kybern.admin.store import etcd_admin
from kybern.admin.store.etcd_admin import MemberRow, StoreEndpoints
from kybern.config.models import StoreConfig
from kybern.errors import UserError
from kybern.rpc.credentials import channel_credentials


async def update_peer_address(config: StoreConfig) -> None:
    """Write this master's new peer address into the store's list of members, which later masters dial."""
    endpoints = StoreEndpoints([config.client_address], config.tls)
    member = await etcd_admin.find_member(endpoints, config.name)
    if member.peer_address != config.peer_address:
        await etcd_admin.update_member(endpoints, int(member.id, 16), config.peer_address)


async def has_quorum(config: StoreConfig) -> bool:
    """Whether a majority of the store's members answers."""
    try:
        await etcd_admin.members(
            StoreEndpoints(sorted(config.clients.values()), config.tls, partial=True), linearizable=True
        )
    except UserError:
        return False
    return True


def find_store_member(members: Sequence[MemberRow], plan: RemovalPlan) -> MemberRow | None:
    """The store's member of a master; one that was added and never started has only an address."""
    peer = f"{plan.address}:{plan.file.ports.peers}"
    return next((m for m in members if m.name == plan.name or (not m.name and m.peer_address == peer)), None)


def remaining_endpoints(plan: RemovalPlan) -> StoreEndpoints | None:
    """How to reach the store's other members; None on a host that has none."""
    if plan.store is None:
        return None
    channel_credentials(plan.store.tls)
    addresses = [address for n, address in sorted(plan.store.clients.items()) if n != plan.name]
    return StoreEndpoints(addresses, plan.store.tls, partial=True)
