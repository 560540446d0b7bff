"""Gives an API server what every cluster has from the start."""

from __future__ import annotations

from datetime import UTC, datetime
from random import Random

from kybern.api.kinds.flowcontrol import FLOW_SCHEMAS, PRIORITY_LEVELS
from kybern.api.kinds.rbac import CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, ROLE_BINDINGS, ROLES
from kybern.client.memory_store import MemoryStore
from kybern.client.store import Compare, Put, Target
from kybern.clock import LoopClock
from kybern.config.models import Cluster
from master.apiserver.bootstrap.controller import BootstrapController
from master.apiserver.local_client import LocalClient
from master.apiserver.server import ApiServer
from master.auth import users
from master.storage.keys import resource_prefix

# The defaults that are many, and the same in every cluster.
_COPIED = (CLUSTER_ROLES, CLUSTER_ROLE_BINDINGS, ROLES, ROLE_BINDINGS, FLOW_SCHEMAS, PRIORITY_LEVELS)
_stored_defaults: list[Put] = []


class _StoppedClock(LoopClock):
    def now(self) -> datetime:
        return datetime(2026, 1, 1, tzinfo=UTC)


async def bootstrap(server: ApiServer) -> None:
    """Create the first namespaces, roles and Services.

    Writing the defaults through the API would be most of the work of a short test. So an empty store in memory
    gets a copy of those that another server has written.
    """
    store = server.storage.store
    if isinstance(store, MemoryStore):
        puts = await _defaults()
        await store.txn([Compare(put.key, Target.VERSION, 0) for put in puts], puts)
    await _make(server)


async def _make(server: ApiServer) -> None:
    client = LocalClient(server.handlers, users.APISERVER)
    await BootstrapController(client, server.storage.store, server.cluster).make()


async def _defaults() -> list[Put]:
    if not _stored_defaults:
        store = MemoryStore()
        # No test has this seed, so none makes the same UIDs again.
        async with ApiServer(store, cluster=Cluster(), clock=_StoppedClock(), rng=Random("default roles")) as server:
            await _make(server)
        prefixes = tuple(map(resource_prefix, _COPIED))
        stored = (await store.range(b"", b"\0")).items
        _stored_defaults[:] = [Put(item.key, item.value) for item in stored if item.key.startswith(prefixes)]
        await store.close()
    return _stored_defaults
