"""Shares the event loop and two worker threads among tenants, by the weight of their work.

A weight is about the number of JSON values that work touches. Light work runs on the loop, a bounded amount per
iteration. Heavy work runs in a worker thread, which helps because it is Python code that gives up the GIL; C code that
holds the GIL for long needs a limit on its input instead. Tenants take turns at both.

Work cannot be moved once it runs, so its weight must be estimated beforehand. All estimates are in this module. Only
the code that reads requests, selects from the caches and sends responses uses them; the rest calls `offload.py`.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import gc
import sys
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import TypeVar
from weakref import WeakKeyDictionary

from kybern.api import errors
from kybern.clock import VirtualTimeLoop

T = TypeVar("T")

# Heavier work goes to a worker. An ordinary pod weighs 200.
MAX_INLINE_WEIGHT = 2_000
HEAVY_WEIGHT = MAX_INLINE_WEIGHT + 1
# A request from this weight on is large: decoded, it may take tens of megabytes.
LARGE_WEIGHT = 30_000
# The objects that one reconcile may build.
MAX_RECONCILE_WEIGHT = 200_000
# Large requests of one tenant that run at once, and that may wait.
MAX_LARGE_RUNNING = 2
MAX_LARGE_WAITING = 100
# The weight that one iteration of the loop takes on, and the weight up to which work never waits (a Lease).
_ITERATION_WEIGHT = 10_000
_TRIVIAL_WEIGHT = 64
# The steps of a write. One turn covers them all, so that they run while the object is in the processor's caches.
_STEPS_PER_TURN = 5
# The weight that a tenant is granted before it is the next one's turn.
_QUANTUM = 1_000
# The loop gives up the GIL at each system call, and gets it back from a worker after this many seconds (default: 5 ms).
_SWITCH_INTERVAL = 0.0005
# Allocations between collections while a large request runs. Its documents hold no cycles and are freed when it ends,
# but walking them would hold the GIL for hundreds of milliseconds.
_GC_THRESHOLD = 3_000_000

# Two, so that one tenant's long job leaves a worker to the others. More would only contend for the GIL.
_workers = ThreadPoolExecutor(2, thread_name_prefix="offload")


# --- Estimates. Sizes are in bytes.

# Looking at one object that is decoded already.
OBJECT_WEIGHT = 10
# One item of a list that takes calls of its own, such as a deletion.
ITEM_WEIGHT = 100
# Sending a batch of a watch, however short.
WATCH_BATCH_WEIGHT = 300


def of_json(data: bytes) -> int:
    """The weight of decoding a JSON text and walking all its values."""
    return to_decode(len(data)) + data.count(b",")


def of_url(size: int) -> int:
    """The weight of parsing a URL's selectors."""
    return size // 2


def to_copy(size: int) -> int:
    """The weight of joining documents without looking into them."""
    return size // 1024


def to_scan(size: int) -> int:
    """The weight of one pass of C code over documents: to decompress them, or to pick a few fields."""
    return size // 512


def to_stream(size: int) -> int:
    """The weight of sending documents as the events of a watch."""
    return size // 256


def to_decode(size: int) -> int:
    """The weight of decoding JSON."""
    return size // 64


def to_convert(size: int) -> int:
    """The weight of converting from or to YAML or Protobuf."""
    return size // 4


def to_compare(count: int) -> int:
    """The weight of so many simple comparisons, as of a label with a selector."""
    return count // 4


# --- Scheduling


@dataclass(frozen=True, slots=True)
class _Request:
    tenant: str = ""
    weight: int = 0


_request = contextvars.ContextVar("offload_request", default=_Request())  # noqa: B039 - it is immutable


@dataclass(slots=True)
class _Gate:
    """A semaphore, and the number of tasks that hold it or wait for it."""

    semaphore: asyncio.Semaphore
    users: int = 0


@dataclass(slots=True)
class _LoopState:
    # The weight that the current iteration has taken on.
    spent: int = 0
    # By tenant; those that wait are in round-robin order.
    waiting: dict[str, deque[tuple[int, asyncio.Future[None]]]] = field(default_factory=dict)
    # The task that is running in its turn, and the weight that is left of that.
    holder: asyncio.Task[object] | None = None
    credit: int = 0
    large: dict[str, _Gate] = field(default_factory=dict)
    working: dict[str, _Gate] = field(default_factory=dict)

    def next_iteration(self, loop: asyncio.AbstractEventLoop) -> None:
        self.spent, self.holder = 0, None
        while self.waiting and self.spent < _ITERATION_WEIGHT:
            tenant = next(iter(self.waiting))
            queue, limit = self.waiting.pop(tenant), min(self.spent + _QUANTUM, _ITERATION_WEIGHT)
            while queue and self.spent < limit:
                weight, turn = queue.popleft()
                if not turn.done():
                    self.spent += weight
                    turn.set_result(None)
            if queue:
                self.waiting[tenant] = queue
        if self.spent:
            loop.call_soon(self.next_iteration, loop)


_states: WeakKeyDictionary[asyncio.AbstractEventLoop, _LoopState] = WeakKeyDictionary()


def _state(loop: asyncio.AbstractEventLoop) -> _LoopState:
    return _states.get(loop) or _states.setdefault(loop, _LoopState())


class _Override:
    """Changes a setting of the process while at least one task needs that."""

    def __init__(self, read: Callable[[], float], write: Callable[[float], object], value: float) -> None:
        self._read, self._write, self._value = read, write, value
        self._users = 0
        self._before = value

    def __enter__(self) -> None:
        if not self._users:
            self._before = self._read()
            self._write(self._value)
        self._users += 1

    def __exit__(self, *_: object) -> None:
        self._users -= 1
        if not self._users:
            self._write(self._before)


_quick_switching = _Override(sys.getswitchinterval, sys.setswitchinterval, _SWITCH_INTERVAL)
_rare_collections = _Override(lambda: gc.get_threshold()[0], lambda count: gc.set_threshold(int(count)), _GC_THRESHOLD)


@contextlib.asynccontextmanager
async def _enter(gates: dict[str, _Gate], tenant: str, size: int) -> AsyncIterator[None]:
    gate = gates.get(tenant) or gates.setdefault(tenant, _Gate(asyncio.Semaphore(size)))
    gate.users += 1
    try:
        async with gate.semaphore:
            yield
    finally:
        gate.users -= 1
        if not gate.users:
            del gates[tenant]


@contextlib.asynccontextmanager
async def request(tenant: str, weight: int) -> AsyncIterator[None]:
    """Declare that a block handles data of this weight for a tenant (a namespace). Nested weights add up.

    Raises:
        StatusError: 429 when too many large requests of the tenant are waiting.
    """
    outer = _request.get()
    token = _request.set(_Request(outer.tenant or tenant, outer.weight + weight))
    try:
        if outer.weight < LARGE_WEIGHT <= outer.weight + weight:
            gates = _state(asyncio.get_running_loop()).large
            if tenant in gates and gates[tenant].users >= MAX_LARGE_RUNNING + MAX_LARGE_WAITING:
                raise errors.too_many_requests(f"more than {MAX_LARGE_WAITING} large requests are waiting")
            async with _enter(gates, tenant, MAX_LARGE_RUNNING):
                collections = contextlib.ExitStack()
                collections.enter_context(_rare_collections)
                try:
                    yield
                finally:
                    # The callers hold the documents until they have returned too.
                    asyncio.get_running_loop().call_soon(collections.close)
        else:
            yield
    finally:
        _request.reset(token)


def set_tenant(tenant: str) -> None:
    """Name whose turn at the workers the rest of the current task uses."""
    _request.set(_Request(tenant))


@contextlib.contextmanager
def weighing(weight: int) -> Iterator[None]:
    """Add to the weight of the current request in a block, which never waits or is refused for it."""
    outer = _request.get()
    token = _request.set(_Request(outer.tenant, outer.weight + weight))
    try:
        yield
    finally:
        _request.reset(token)


def is_heavy() -> bool:
    """Whether the current request's work goes to a worker."""
    return _request.get().weight > MAX_INLINE_WEIGHT


async def pace(weight: int) -> None:
    """Call this before work on the loop: it waits for a later iteration if this one has done enough."""
    if weight <= _TRIVIAL_WEIGHT:
        return
    loop = asyncio.get_running_loop()
    state = _state(loop)
    if state.spent >= _ITERATION_WEIGHT:
        turn = loop.create_future()
        state.waiting.setdefault(_request.get().tenant, deque()).append((weight, turn))
        await turn
        return
    if not state.spent:
        loop.call_soon(state.next_iteration, loop)
    state.spent += weight


async def _step(weight: int) -> None:
    """Like `pace`, for work that the same task's next steps usually follow at once."""
    if weight <= _TRIVIAL_WEIGHT:
        return
    state, task = _state(asyncio.get_running_loop()), asyncio.current_task()
    if state.holder is not task or state.credit <= 0:
        await pace(weight * _STEPS_PER_TURN)
        state.holder, state.credit = task, weight * _STEPS_PER_TURN
    state.credit -= weight


async def run(work: Callable[[], T], weight: int = 0) -> T:
    """The result of a function, whose weight is that of the current request plus `weight`.

    It may run in a worker thread, so it must not touch the loop or anything that other tasks change.
    """
    current = _request.get()
    weight += current.weight
    if weight <= MAX_INLINE_WEIGHT:
        await _step(weight)
        return work()
    loop = asyncio.get_running_loop()
    if isinstance(loop, VirtualTimeLoop):
        # Its clock would jump ahead instead of waiting for the thread.
        return work()
    async with _enter(_state(loop).working, current.tenant, 1):
        with _quick_switching:
            return await loop.run_in_executor(_workers, contextvars.copy_context().run, work)
