"""Runs the migrations that a cluster has not had. Reads and writes the store's keys that record them.

Every master does that when it starts, and again after a restore of the store. It needs no leadership, because in an
upgrade the leader may be the last master to get the new version.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any, TypeVar

from kybern import reasons
from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.records.migrations import ONE_SET_OF_DEFAULTS, PREFIX, key_of
from kybern.api.reporting import READ_LOG, brief
from kybern.backoff import Backoff
from kybern.client.interface import Client
from kybern.client.settings import SettingsFollower
from kybern.client.store import Compare, Put, StoreClient, StoreRefusedError, StoreUnavailableError, Target, prefix_end
from kybern.config import legacy_defaults
from kybern.findings import Finding
from kybern.problems import problems
from kybern.tasks import supervise
from master.migrations.table import Migration, migrations
from master.storage.keys import object_key

log = logging.getLogger(__name__)

_Result = TypeVar("_Result")
# The first master of every cluster creates this namespace, so a store without it is new.
_FIRST_OBJECT = object_key(resources.NAMESPACES, "", "default")


class Migrations:
    """One master's work on the migrations. `file` is the `cluster` section of its file, as it is written there."""

    def __init__(self, store: StoreClient, client: Client, follower: SettingsFollower, file: Mapping[str, Any]) -> None:
        self._store = store
        self._client = client
        self._follower = follower
        self._file = file
        self._table = migrations(file)
        # Until this is set, the master must neither create a new cluster's objects nor act on the settings.
        self.checked = asyncio.Event()

    async def run(self) -> None:
        """Do the pending migrations. They run side by side, so that one that a webhook refuses holds up no other."""
        pending = await _until_it_works("The record of the migrations cannot be read", self._pending)
        if ONE_SET_OF_DEFAULTS in pending:
            # The master cannot wait for that write, which may need a webhook that only a working master starts.
            self._follower.anticipate(partial(legacy_defaults.migrated, self._file))
        self.checked.set()
        with problems().scope():
            async with asyncio.TaskGroup() as tasks:
                for number, migration in pending.items():
                    name = f"migration {number}"
                    attempt = partial(self._migrate, number, migration)
                    run = partial(_until_it_works, f"Migration {number} of the stored objects fails", attempt)
                    tasks.create_task(supervise(name, run), name=name)

    async def _pending(self) -> dict[int, Migration]:
        # The read comes first, because a store that is full refuses every transaction with a write.
        if not (await self._store.range(_FIRST_OBJECT)).items:
            is_new = [Compare(_FIRST_OBJECT, Target.VERSION, 0)]
            await self._store.txn(is_new, [Put(key_of(number), b"") for number in self._table])
        done = {item.key for item in (await self._store.range(PREFIX, prefix_end(PREFIX))).items}
        return {number: migration for number, migration in self._table.items() if key_of(number) not in done}

    async def _migrate(self, number: int, migration: Migration) -> None:
        # After another master has finished, a repetition could undo what a user has changed since.
        if not (await self._store.range(key_of(number))).items:
            await migration(self._client)
            await self._store.txn([], [Put(key_of(number), b"")])
            log.info("migration %d is done", number)


async def _until_it_works(problem: str, attempt: Callable[[], Awaitable[_Result]]) -> _Result:
    backoff = Backoff(base=0.2, cap=10.0)
    while True:
        try:
            return await attempt()
        except StatusError as error:
            log.warning("%s: %s", problem, error)
            finding = Finding(reasons.BOOTSTRAP_FAILS, f"{problem}: {brief(error)}.", READ_LOG)
            problems().report(finding, after=20.0, ttl=2 * backoff.cap, again=True)
        except (StoreUnavailableError, StoreRefusedError) as error:
            # The store's faults have findings of their own.
            log.info("%s: %s", problem, error)
        await asyncio.sleep(backoff.next())
