"""The controller runtime: informers, a work queue, workers and backoff.

A controller declares what it watches, maps changes to keys, and reconciles one key at a time. The runtime gives each
key to only one worker, waits until the caches have seen the controller's own writes, and retries on errors.
"""

from __future__ import annotations

import asyncio
import logging
import random
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any, ClassVar, TypeVar

from kybern.api.errors import Reason, StatusError
from kybern.api.types.base import Object
from kybern.client.acting import ActingClient, LeadershipLost
from kybern.client.events import EventRecorder
from kybern.client.informer import Informer, Informers
from kybern.client.interface import Client, Fence
from kybern.client.kinds import Kind
from kybern.client.queue import WorkQueue
from kybern.clock import Clock, SystemClock
from kybern.config.models import Cluster
from kybern.key import Key

log = logging.getLogger(__name__)

T = TypeVar("T", bound=Object)

# Maximum wait for a cache to see the controller's own writes. It may never do so: the written object can be outside
# what the informer watches.
CACHE_WAIT = 5.0
# Minimum requeue delay; a rounding remainder would otherwise cause a busy loop.
SHORTEST = 0.01


@dataclass
class ControllerContext:
    """State shared by a process's controllers during one leadership term."""

    client: Client
    informers: Informers
    cluster: Cluster = field(default_factory=Cluster)
    clock: Clock = field(default_factory=SystemClock)
    rng: random.Random = field(default_factory=random.Random)
    fence: Callable[[], Fence] | None = None

    def acting(self, name: str) -> ActingClient:
        """A client whose writes carry the component's name and the leader's fence."""
        return ActingClient(self.client, name, self.fence)


class Controller(ABC):
    """Subclasses set `name`, call `watch` in their `__init__`, and implement `reconcile`."""

    name: ClassVar[str]
    workers: ClassVar[int] = 4
    cache_wait: ClassVar[float] = CACHE_WAIT

    def __init__(self, context: ControllerContext) -> None:
        self.context = context
        self.clock = context.clock
        self.client = context.acting(self.name)
        self.events = EventRecorder(self.client, self.name, context.clock)
        self.queue: WorkQueue[Key] = WorkQueue(rng=context.rng)
        self._informers: list[Informer[Any]] = []
        self._endings: list[Callable[[], None]] = []

    def watch(
        self,
        kind: Kind[T],
        keys: Callable[[T], Iterable[Key]] | None = None,
        *,
        facts: Callable[[T], object] | None = None,
        delay: float = 0.0,
    ) -> Informer[T]:
        """Watch a kind, and reconcile the keys that `keys` returns for each changed object.

        The default is the object's own key. `keys` is called for both the old and the new state. If `facts` is given,
        changes that do not affect its result are ignored. Changes are batched for `delay` seconds.
        """
        informer = self.context.informers.of(kind)
        concerned = keys or (lambda changed: (changed.key,))

        def on_change(old: T | None, new: T | None) -> None:
            if facts is not None and old is not None and new is not None and facts(old) == facts(new):
                return
            for state in (old, new):
                if state is not None:
                    for key in concerned(state):
                        self.queue.add_after(key, delay)

        self._endings.append(informer.on_change(on_change))
        self._informers.append(informer)
        return informer

    def read(self, kind: Kind[T]) -> Informer[T]:
        """Read a kind without reconciling anything when it changes."""
        informer = self.context.informers.of(kind)
        self._informers.append(informer)
        return informer

    @abstractmethod
    async def reconcile(self, key: Key) -> float | None:
        """Move the object one step towards its desired state. Must be idempotent.

        Returns the seconds after which to requeue the key, or None. Raises StatusError if a write is rejected; the
        runtime then retries.
        """

    def close(self) -> None:
        """Stop queueing keys. The shared informers keep running."""
        for end in self._endings:
            end()
        self._endings.clear()
        self.queue.close()

    async def run(self) -> None:
        """Reconcile until cancelled."""
        for informer in self._informers:
            await informer.synced()
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self.events.run(), name=f"{self.name}-events")
                for number in range(self.workers):
                    tasks.create_task(self._work(), name=f"{self.name}-{number}")
        finally:
            self.queue.close()

    async def _work(self) -> None:
        while True:
            key = await self.queue.get()
            try:
                await self._caught_up()
                again = await self.reconcile(key)
            except LeadershipLost:
                # Leadership is lost; this task is about to be cancelled.
                log.info("%s: %s not reconciled, this process no longer leads", self.name, key)
            except StatusError as error:
                wait = self.queue.retry(key)
                # Conflicts are normal with optimistic concurrency.
                level = logging.DEBUG if error.reason in (Reason.CONFLICT, Reason.ALREADY_EXISTS) else logging.WARNING
                log.log(level, "%s: %s: %s; trying again in %.2f s", self.name, key, error, wait)
            except Exception:
                wait = self.queue.retry(key)
                log.exception("%s: %s failed; trying again in %.2f s", self.name, key, wait)
            else:
                self.queue.forget(key)
                if again is not None:
                    self.queue.add_after(key, max(again, SHORTEST) if again > 0 else 0.0)
            finally:
                self.queue.done(key)

    async def _caught_up(self) -> None:
        for informer in self._informers:
            await self.client.resolve(informer.kind.resource)
            revision = self.client.written.get(informer.kind.resource, 0)
            if informer.revision < revision:
                try:
                    async with asyncio.timeout(self.cache_wait):
                        await informer.reached(revision)
                except TimeoutError:
                    log.info("%s: the cache of %s has not reached %d", self.name, informer.kind, revision)
