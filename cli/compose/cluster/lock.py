"""Lets one command at a time change a project.

The lock is a field of the project's *journal*, the ConfigMap that also lists its last deploys. Each write of the
journal names the resource version that was read, so only one of two competing commands gets the lock.
`execute/session.py` takes the lock when a command begins, confirms it before each step of a plan, and releases it.

The holder renews the lock every `RENEW_INTERVAL` seconds. Another command takes it over if it sees no renewal for
`LOCK_SECONDS`, or if the last renewal is older than any difference between two clocks explains. It does so at once if
the lock is *preemptible* (`gives_way`), which means that the holder only waits for its services to become healthy.
"""

from __future__ import annotations

import asyncio
import secrets
import socket
from collections.abc import Callable, Coroutine
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any, TypeVar

import msgspec

from cli.compose import naming
from cli.compose.cluster.objects import RESOURCES, ProjectClient
from cli.compose.ownership import ROLE, field_manager
from cli.shared import waiting
from cli.shared.reporting import Notice, Report
from cli.shared.retrying import is_store_full
from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.records.compose import deploys
from kybern.api.records.compose.deploys import Holder, Journal
from kybern.api.types import ConfigMap
from kybern.client.objects import path
from kybern.errors import UserError
from kybern.struct import replace

T = TypeVar("T")

RENEW_INTERVAL = 4.0
# The seconds by which the clocks of two computers may differ.
_CLOCK_MARGIN = 280.0


class LostLockError(UserError):
    """Another command has taken over the project's lock."""


async def read_journal(client: ProjectClient) -> tuple[Journal, str]:
    """Return a project's journal and its resource version, which is "" if it does not exist. Raises StatusError."""
    stored = await client.find(("ConfigMap", deploys.name_for(client.project)))
    if stored is None:
        return Journal(), ""
    config_map = msgspec.convert(stored, ConfigMap)
    return Journal.of(config_map.data), config_map.metadata.resource_version


class Lock:
    """Takes, renews and releases a project's lock for one command. Methods raise StatusError."""

    def __init__(self, client: ProjectClient, verb: str, report: Report) -> None:
        self._client = client
        self._report = report
        self._name = deploys.name_for(client.project)
        self.holder = Holder(secrets.token_hex(8), "", socket.gethostname(), verb, datetime.now(UTC))
        self.journal = Journal()
        # The API's message, if the lock cannot be written for lack of rights or of room in the store.
        self.refusal = ""
        self._version = ""
        self._writing = asyncio.Lock()
        self._renewing: asyncio.Task[None] | None = None
        self._confirmed = 0.0

    @property
    def is_held(self) -> bool:
        """Whether the journal, as it was last read or written, names this command as the holder."""
        return self.journal.holder is not None and self.journal.holder.id == self.holder.id

    async def acquire_and_read(self, read: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Take the lock as `acquire` does, and return what `read` finds in the cluster under it.

        The reading runs beside the write that takes the lock, which saves a round trip. That is safe because the write
        succeeds only if the journal still has the version in which it was seen to be free: no other command can have
        held the lock in between. If the write fails, or the journal did not exist, the reading is repeated afterwards.
        """
        readings: list[asyncio.Task[T]] = []
        is_valid = False

        def begin_reading() -> None:
            nonlocal is_valid
            if is_valid := bool(self._version):
                readings.append(asyncio.create_task(read()))

        try:
            is_held = await self.acquire(begin_reading)
            return await (readings[-1] if is_held and is_valid else read())
        finally:
            for reading in readings:
                reading.cancel()
            await asyncio.gather(*readings, return_exceptions=True)

    async def acquire(self, before_write: Callable[[], None] = lambda: None) -> bool:
        """Wait for the lock, take it, and return whether it is held.

        It is not held if the namespace does not exist, if the user may not write the journal, or if the store is full.
        """
        # If this command had the lock before, the journal may have been deleted since, together with its namespace.
        await self.release()
        self.refusal = ""
        now = asyncio.get_running_loop().time
        first_seen: dict[str, float] = {}
        announced: set[str] = set()

        async def take() -> bool:
            (self.journal, self._version), _ = await asyncio.gather(read_journal(self._client), self._learn_user())
            other = self.journal.at(datetime.now(UTC), _CLOCK_MARGIN).holder
            has_expired = now() - first_seen.setdefault(self._version, now()) >= deploys.LOCK_SECONDS
            if other is None or other.gives_way or has_expired or self.is_held:
                before_write()
                return await self._write(self._renewed(self.journal.abandoned()))
            if other.id not in announced:
                announced.add(other.id)
                self._report(Notice(f"waiting for {other}, which is changing {self._client.project}"))
            return False

        try:
            await waiting.until(take, self._client.watching(("ConfigMap", self._name)), every=1)
        except StatusError as error:
            # A command must work without the lock in a full store, because `down` is how a user makes room there.
            if error.reason == Reason.FORBIDDEN or is_store_full(error):
                self.refusal = error.message
            elif error.reason != Reason.NOT_FOUND:
                raise
        else:
            self._renewing = asyncio.create_task(self._keep_renewing())
        return self.is_held

    async def confirm(self) -> None:
        """Renew the lock if it may have expired or was preemptible. Raises LostLockError if another command has it."""
        # Either clock can hide an expiry: the event loop's stops while a laptop sleeps, and the wall clock can be set
        # back.
        by_loop = asyncio.get_running_loop().time() - self._confirmed
        renewed = (self.journal.holder or self.holder).renewed
        is_stale = max(by_loop, (datetime.now(UTC) - renewed).total_seconds()) > deploys.LOCK_SECONDS / 2
        if is_stale or self.holder.gives_way or not self.is_held:
            await self.set_preemptible(is_preemptible=False)

    async def set_preemptible(self, *, is_preemptible: bool = True) -> None:
        """Set whether another command may take the lock without waiting. `confirm` resets it. Raises LostLockError."""
        self.holder = replace(self.holder, gives_way=is_preemptible)
        await self.update(lambda journal: journal)

    async def update(self, change: Callable[[Journal], Journal]) -> None:
        """Change the journal, and renew the lock. `change` is called again after a conflict. Raises LostLockError."""
        if self._renewing is not None:
            await self._change(lambda journal: self._renewed(change(journal)))

    async def release(self, change: Callable[[Journal], Journal] = lambda same: same, *, forget: bool = False) -> None:
        """Release the lock, and make a last change to the journal in the same write.

        A deploy that the journal still lists as running is recorded as cut off, or as applied if the lock was
        preemptible. The journal is deleted if it is empty, or with `forget`.
        """
        if self._renewing is None:
            return
        self._renewing.cancel()
        await asyncio.gather(self._renewing, return_exceptions=True)
        with suppress(LostLockError):
            await self._change(lambda journal: change(journal).abandoned())
            if forget or self.journal == Journal():
                options = msgspec.json.encode({"preconditions": {"resourceVersion": self._version}})
                # The next command may have taken the lock already, and the user's role need not allow deletions.
                with suppress(StatusError):
                    await self._client.api.ask("DELETE", self._path(self._name), {}, options)
        # A release that has failed or was cancelled does not get here, so that the next call tries again.
        self._renewing = None
        self.journal = replace(self.journal, holder=None)

    async def _learn_user(self) -> None:
        if not self.holder.user:
            self.holder = replace(self.holder, user=await _user_name(self._client))

    async def _keep_renewing(self) -> None:
        while self.is_held:
            await asyncio.sleep(RENEW_INTERVAL)
            # A failed renewal is not reported here. `confirm` notices it before the next operation.
            with suppress(StatusError, LostLockError):
                await self._change(self._renewed)

    def _renewed(self, journal: Journal) -> Journal:
        return replace(journal, holder=replace(self.holder, renewed=datetime.now(UTC)))

    async def _change(self, change: Callable[[Journal], Journal]) -> None:
        async with self._writing:
            while self.is_held:
                if await self._write(wanted := change(self.journal)):
                    return
                self.journal, self._version = await read_journal(self._client)
                # The write may have arrived although its answer has not.
                if self.journal == wanted:
                    return
        other = self.journal.holder or "another command"
        raise LostLockError(f"{other} has taken {self._client.project} over", "see `kybern compose history`")

    async def _write(self, journal: Journal) -> bool:
        """Store the journal. Return False if another command has written or deleted it since the last read."""
        client, manager = self._client, field_manager(self._client.project)
        metadata = {"name": self._name, "labels": {naming.PROJECT: client.project, ROLE: deploys.ROLE}}
        document = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": journal.data}
        began = asyncio.get_running_loop().time()
        try:
            if self._version:
                metadata["resourceVersion"] = self._version
                stored = await client.api.patch(
                    resources.CONFIG_MAPS, self._name, document, client.namespace, manager=manager
                )
            else:
                body = msgspec.json.encode(document)
                stored = await client.api.ask("POST", self._path(), {"fieldManager": manager}, body)
        except StatusError as error:
            was_deleted = error.reason == Reason.NOT_FOUND and bool(self._version)
            if was_deleted or error.reason in (Reason.CONFLICT, Reason.ALREADY_EXISTS):
                return False
            raise
        self.journal, self._confirmed = journal, began
        self._version = msgspec.json.decode(stored, type=ConfigMap).metadata.resource_version
        return True

    def _path(self, name: str = "") -> str:
        return path(resources.CONFIG_MAPS, self._client.namespace, name)


async def _user_name(client: ProjectClient) -> str:
    review = {"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"}
    try:
        answer = msgspec.json.decode(await client.api.create(RESOURCES["SelfSubjectReview"], review))
    except StatusError as error:
        if error.reason not in (Reason.NOT_FOUND, Reason.FORBIDDEN):
            raise
        return "an unknown user"
    return str(answer["status"]["userInfo"]["username"]).removeprefix("system:serviceaccount:kybern-users:")
