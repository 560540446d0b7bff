"""The controller runtime: informers, a work queue, workers and backoff.

A controller declares what it watches, maps changes to keys, and reconciles one key at a time. The runtime gives each
key to only one worker, waits until the caches have seen the controller's own writes, and retries on errors.
Namespaces take turns and have their own workers, so a slow key holds up only its namespace.
"""

from __future__ import annotations

import asyncio
import logging
import math
import random
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, ClassVar, TypeVar

from typing_extensions import override

from kybern import clock_jumps, reasons
from kybern.api import offload
from kybern.api.errors import Reason, StatusError
from kybern.api.types.base import Object
from kybern.client._findings import ReconcileFailures, is_explained
from kybern.client.events import NORMAL, WARNING, EventRecorder
from kybern.client.fenced import FencedClient, LeadershipLostError
from kybern.client.informer import Informer, Informers
from kybern.client.interface import Client, Fence
from kybern.client.kinds import Kind
from kybern.client.metrics import QueueMetrics
from kybern.client.queue import WorkQueue
from kybern.clock import Clock, SystemClock
from kybern.config.live import LiveSettings
from kybern.config.models import Cluster
from kybern.key import Key
from kybern.problems import problems

log = logging.getLogger(__name__)

T = TypeVar("T", bound=Object)
R = TypeVar("R")

# Maximum wait for a cache to see the controller's own writes. It may never do so: the written object can be outside
# what the informer watches.
CACHE_WAIT = 5.0
# Minimum requeue delay; a rounding remainder would otherwise cause a busy loop.
MIN_REQUEUE_DELAY = 0.01
# The most keys that one controller reconciles at once, over all namespaces.
MAX_WORKERS = 64
# The longest backoff of a key that keeps asking to be requeued at once, in seconds.
_MAX_IMMEDIATE_BACKOFF = 5.0
# The longest backoff after a refusal that has become a warning event, while there are few enough for this rate.
_MAX_REFUSED_BACKOFF = 10.0
_REFUSALS_PER_SECOND = 1.0
# A worker hands the event loop on after this many seconds or keys.
_TIME_SLICE = 0.005
_KEYS_PER_SLICE = 64
# Seconds between two checks of a key whose objects cannot be decoded.
_UNDECODABLE_RETRY = 30.0
# A key with more objects than this is large. Each reconciliation reads them all, so its changes are batched for a
# second longer for each so many, up to a limit.
_LARGE_KEY = 1000
_OBJECTS_PER_SECOND = 10_000
_MAX_BATCH_PERIOD = 5.0


@dataclass
class ControllerContext:
    """State shared by a process's controllers during one leadership term."""

    client: Client
    informers: Informers
    cluster: Cluster = field(default_factory=Cluster)
    clock: Clock = field(default_factory=SystemClock)
    rng: random.Random = field(default_factory=random.Random)
    fence: Callable[[], Fence] | None = None
    live: LiveSettings | None = None

    @cached_property
    def settings(self) -> LiveSettings:
        """The settings in force. `cluster` is what they were when the term began."""
        return self.live or LiveSettings(self.cluster)

    def acting(self, name: str) -> FencedClient:
        """A client whose writes carry the component's name and the leader's fence."""
        return FencedClient(self.client, name, self.fence)


class _Recorder(EventRecorder):
    """Notes which of the keys in progress got a warning: that explains their failure better than the runtime can."""

    def __init__(self, client: Client, component: str, clock: Clock) -> None:
        super().__init__(client, component, clock)
        self.warned: dict[Key, bool] = {}

    @override
    def record(
        self,
        about: Object,
        reason: str,
        message: str,
        *,
        type: str = NORMAL,
        field_path: str = "",
        annotations: Mapping[str, str] | None = None,
    ) -> None:
        if type == WARNING and about.key in self.warned:
            self.warned[about.key] = True
        super().record(about, reason, message, type=type, field_path=field_path, annotations=annotations)


class Controller(ABC):
    """Subclasses set `name`, call `watch` in their `__init__`, and implement `reconcile`."""

    name: ClassVar[str]
    # Keys of one namespace that are reconciled at once. With 1, all keys are reconciled one after the other.
    workers: ClassVar[int] = 4
    cache_wait: ClassVar[float] = CACHE_WAIT

    def __init__(self, context: ControllerContext) -> None:
        self.context = context
        self.clock = context.clock
        self.client = context.acting(self.name)
        self._recorder = _Recorder(self.client, self.name, context.clock)
        self.events: EventRecorder = self._recorder
        self._reconcile_failures = ReconcileFailures(self.name)
        self.queue: WorkQueue[Key] = WorkQueue(
            rng=context.rng,
            # A cluster-scoped object is a group of its own.
            group=lambda key: key.namespace or key.name,
            max_per_group=self.workers,
            max_active=1 if self.workers == 1 else max(MAX_WORKERS, 2 * self.workers),
            metrics=QueueMetrics(self.name),
        )
        self._informers: list[Informer[Any]] = []
        self._endings: list[Callable[[], None]] = []
        # The extra seconds for which changes of large keys are batched.
        self._batch_periods: dict[Key, float] = {}
        # Reconciled whenever the cluster's settings change.
        self.settings_key: Key | None = None

    def watch(
        self,
        kind: Kind[T],
        keys: Callable[[T], Iterable[Key]] | None = None,
        *,
        facts: Callable[[T], object] | None = None,
        delay: float = 0.0,
        required: bool = True,
    ) -> Informer[T]:
        """Watch a kind, and reconcile the keys that `keys` returns for each changed object.

        The default is the object's own key. `keys` is called for both the old and the new state. If `facts` is given,
        changes that do not affect its result are ignored. Changes are batched for `delay` seconds. The controller
        does not wait for a kind that is not `required`, so its cache may be empty or stale.
        """
        informer = self.context.informers.of(kind)
        concerned = keys or (lambda changed: (changed.key,))
        if keys is None and not self._reconcile_failures.kind:
            self._reconcile_failures.kind = kind.resource.kind

        def on_change(old: T | None, new: T | None) -> None:
            if facts is not None and old is not None and new is not None and facts(old) == facts(new):
                return
            for state in (old, new):
                if state is not None:
                    for key in concerned(state):
                        self.queue.add_after(key, delay + self._batch_periods.get(key, 0.0))

        self._endings.append(informer.on_change(on_change))
        if required:
            self._informers.append(informer)
        return informer

    def read(self, kind: Kind[T]) -> Informer[T]:
        """Read a kind without reconciling anything when it changes."""
        informer = self.context.informers.of(kind)
        self._informers.append(informer)
        return informer

    async def decide(self, key: Key, count: int, work: Callable[[], R]) -> R:
        """The result of a pure function over `count` objects of a key, which must not read a cache's live views.

        For a large key it runs in a worker thread, and the key's next changes are batched.
        """
        if count <= _LARGE_KEY:
            return work()
        self._batch_periods[key] = min(count / _OBJECTS_PER_SECOND, _MAX_BATCH_PERIOD)
        async with offload.request(key.namespace):
            return await offload.run_in_worker(work)

    @abstractmethod
    async def reconcile(self, key: Key) -> float | None:
        """Move the object one step towards its desired state. Must be idempotent.

        Returns the seconds after which to requeue the key, or None; zero or less requeues it with backoff. Raises
        StatusError if a write is rejected; the runtime then retries.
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
            # Any delay that `reconcile` has returned may have been computed from the wall clock.
            with problems().scope(), clock_jumps.waking(self.queue.end_delays):
                async with asyncio.TaskGroup() as tasks:
                    tasks.create_task(self.events.run(), name=f"{self.name}-events")
                    if self.settings_key is not None:
                        tasks.create_task(self._follow_settings(self.settings_key), name=f"{self.name}-settings")
                    while True:
                        tasks.create_task(self._work(await self.queue.get()), name=f"{self.name}-worker")
        finally:
            self.queue.close()

    async def _follow_settings(self, key: Key) -> None:
        seen = self.context.settings.current
        while True:
            self.queue.add(key)
            seen = await self.context.settings.changed(seen)

    async def _work(self, first: Key) -> None:
        """Process keys for one time slice. Most need no write, and would otherwise never yield."""
        deadline = self.clock.monotonic() + _TIME_SLICE
        await self._process(first)
        for _ in range(_KEYS_PER_SLICE):
            if self.clock.monotonic() > deadline or (key := self.queue.get_nowait()) is None:
                return
            await self._process(key)

    async def _process(self, key: Key) -> None:
        failure: Exception | None = None
        self._recorder.warned[key] = False
        try:
            await self._caught_up(key)
            self._batch_periods.pop(key, None)
            self._requeue(key, _UNDECODABLE_RETRY if self._has_undecodable(key) else await self.reconcile(key))
        except LeadershipLostError:
            # Leadership is lost; this task is about to be cancelled.
            log.info("%s: %s not reconciled, this process no longer leads", self.name, key)
        except StatusError as error:
            # Nothing tells a controller that a quota was raised or a webhook is back, and a user waits for it.
            told = self._recorder.warned[key] and error.reason != Reason.TOO_MANY_REQUESTS
            cap = max(_MAX_REFUSED_BACKOFF, self.queue.retrying / _REFUSALS_PER_SECOND) if told else math.inf
            failure, wait = error, self.queue.retry(key, cap=cap)
            # Conflicts are normal with optimistic concurrency.
            level = logging.DEBUG if error.reason in (Reason.CONFLICT, Reason.ALREADY_EXISTS) else logging.WARNING
            log.log(level, "%s: %s: %s; trying again in %.2f s", self.name, key, error, wait)
        except Exception as error:
            failure, wait = error, self.queue.retry(key)
            log.exception("%s: %s failed; trying again in %.2f s", self.name, key, wait)
        finally:
            warned = self._recorder.warned.pop(key, False)
            self.queue.done(key)
        if failure is None or is_explained(failure) or (warned and isinstance(failure, StatusError)):
            self._reconcile_failures.passed(key)
        else:
            self._reconcile_failures.failed(key, failure, self.clock.monotonic())

    def _requeue(self, key: Key, delay: float | None) -> None:
        if delay is not None and (delay <= 0 or math.isnan(delay)):
            self.queue.retry(key, cap=_MAX_IMMEDIATE_BACKOFF)
            return
        self.queue.forget(key)
        if delay is not None:
            self.queue.add_after(key, max(delay, MIN_REQUEUE_DELAY))

    def _has_undecodable(self, key: Key) -> bool:
        """Whether the key's object, or one that it controls, is missing from a cache because it cannot be decoded.

        Reconciling would take it for deleted: a ReplicaSet would replace such pods without end.
        """
        for informer in self._informers:
            for item in informer.undecodable.values():
                owner = item.controller
                if item.namespace == key.namespace and key.name in (item.name, owner and owner.name):
                    text = f"{key} is not reconciled, because this object cannot be decoded; the log names the field"
                    self.events.record(item, reasons.FAILED_DECODE, text, type=WARNING)
                    return True
        return False

    async def _caught_up(self, key: Key) -> None:
        for informer in self._informers:
            await self.client.resolve(informer.kind.resource, key.namespace)
            revision = self.client.written.get(informer.kind.resource, 0)
            if informer.revision < revision:
                try:
                    async with asyncio.timeout(self.cache_wait):
                        await informer.reached(revision)
                except TimeoutError:
                    log.info("%s: the cache of %s has not reached %d", self.name, informer.kind, revision)
