"""Gives an API server what every cluster has from the start."""

from __future__ import annotations

from datetime import UTC, datetime
from random import Random

from kybern.api.kinds.rbac import CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, ROLE_BINDINGS, ROLES
from kybern.client.memory_store import MemoryStore
from kybern.client.store import Compare, Put, Target
from kybern.clock import LoopClock
from kybern.config.new_cluster import new_cluster
from master.apiserver.bootstrap.controller import BootstrapController
from master.apiserver.local_client import LocalClient
from master.apiserver.server import ApiServer
from master.auth import users
from master.storage.keys import resource_prefix

_stored_roles: list[Put] = []


class _StoppedClock(LoopClock):
    def now(self) -> datetime:
        return datetime(2026, 1, 1, tzinfo=UTC)


async def bootstrap(server: ApiServer) -> None:
    """Create the first namespaces, roles and Services.

    Writing the default roles through the API would be most of the work of a short test. So an empty store in memory
    gets a copy of those that another server has written.
    """
    store = server.storage.store
    if isinstance(store, MemoryStore):
        roles = await _default_roles()
        await store.txn([Compare(role.key, Target.VERSION, 0) for role in roles], roles)
    await _make(server)


async def _make(server: ApiServer) -> None:
    client = LocalClient(server.handlers, users.APISERVER)
    await BootstrapController(client, server.storage.store, server.cluster).make()


async def _default_roles() -> list[Put]:
    if not _stored_roles:
        store = MemoryStore()
        # No test has this seed, so none makes the same UIDs again.
        async with ApiServer(
            store, cluster=new_cluster(), clock=_StoppedClock(), rng=Random("default roles")
        ) as server:
            await _make(server)
        prefixes = tuple(map(resource_prefix, (CLUSTER_ROLES, CLUSTER_ROLE_BINDINGS, ROLES, ROLE_BINDINGS)))
        stored = (await store.range(b"", b"\0")).items
        _stored_roles[:] = [Put(item.key, item.value) for item in stored if item.key.startswith(prefixes)]
        await store.close()
    return _stored_roles
