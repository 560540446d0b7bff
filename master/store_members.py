"""Polls for store members that joined after this master's configuration was written."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping

from kybern.client.etcd import EtcdClient
from kybern.client.store import StoreRefusedError, StoreUnavailableError
from kybern.clock import until_tick

log = logging.getLogger(__name__)

_INTERVAL = 60.0
_RETRY_INTERVAL = 5.0


async def follow_members(store: EtcdClient, on_members: Callable[[Mapping[str, str]], Awaitable[None]]) -> None:
    """Keep the client's list of store members current, until cancelled.

    Otherwise it would find no member once the configured ones are gone, even if the others form a majority. The list
    is kept in memory only. After each poll, `on_members` gets the members' addresses by name.
    """
    while True:
        try:
            await on_members(await store.learn_members())
        except (StoreUnavailableError, StoreRefusedError) as error:
            log.debug("cannot list the members of the store: %s", error)
            await asyncio.sleep(_RETRY_INTERVAL)
        else:
            await asyncio.sleep(until_tick(_INTERVAL))
