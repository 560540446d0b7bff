"""Finds and updates a master's member of the store, for `kybern master`.

The store is Kybern's replacement for etcd, and each master runs one member of it. `kybern master set-address` calls
`update_peer_address`, `kybern master recover` calls `require_no_majority`, and `kybern master remove` calls
`remaining_endpoints` and `find_store_member`.
"""

from __future__ import annotations

from collections.abc import Sequence

from cli.cluster.host.remove_member import RemovalPlan
from cli.cluster.store import etcd_admin
from cli.cluster.store.etcd_admin import MemberRow, StoreEndpoints
from kybern.config.models import StoreConfig
from kybern.errors import UserError
from kybern.rpc.credentials import channel_credentials


async def update_peer_address(config: StoreConfig) -> None:
    """Write this master's new peer address into the store's list of members, which later masters dial."""
    endpoints = StoreEndpoints([config.client_address], config.tls)
    member = await etcd_admin.find_member(endpoints, config.name)
    if member.peer_address != config.peer_address:
        await etcd_admin.update_member(endpoints, int(member.id, 16), config.peer_address)


async def require_no_majority(config: StoreConfig) -> None:
    """Check that the store has lost its majority.

    Raises:
        UserError: when most of its members answer.
    """
    try:
        await etcd_admin.members(
            StoreEndpoints(sorted(config.clients.values()), config.tls, partial=True), linearizable=True
        )
    except UserError:
        return
    raise UserError(
        "the store has a majority, so there is nothing to recover; nothing was changed",
        "`kybern master remove NAME` takes a lost master out",
    )


def find_store_member(members: Sequence[MemberRow], plan: RemovalPlan) -> MemberRow | None:
    """Return the store member of the master that is removed. One that never started is found by its address."""
    peer = f"{plan.address}:{plan.file.ports.peers}"
    return next((m for m in members if m.name == plan.name or (not m.name and m.peer_address == peer)), None)


def remaining_endpoints(plan: RemovalPlan) -> StoreEndpoints | None:
    """Return the endpoints of the store's remaining members, or None if this host is not a master."""
    if plan.store is None:
        return None
    # The result is not needed. The call raises StartupError if a file of the certificate cannot be read.
    channel_credentials(plan.store.tls)
    addresses = [address for n, address in sorted(plan.store.clients.items()) if n != plan.name]
    return StoreEndpoints(addresses, plan.store.tls, partial=True)
