"""One answer: the past of all containers in the order of time, and then whatever they write."""

from __future__ import annotations

import asyncio
import contextlib
import heapq
from collections import defaultdict, deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from kybern.api import resources, selectors
from kybern.api.errors import Reason, StatusError
from kybern.api.kinds.batch import JOBS
from kybern.api.records.routes.log_records import MARK_INTERVAL, End, Line, Mark, Notice, Record
from kybern.api.types import Pod
from kybern.backoff import Backoff
from kybern.client import kinds
from kybern.client.informer import Informer
from kybern.client.interface import Client
from kybern.clock import Clock, rfc3339
from kybern.key import Key
from master.rest.logs.cursor import Cursor
from master.rest.logs.sources import Source, Workload, sources_of
from master.rest.streaming.node_client import NodeAgents

# How many logs one request has open.
MAX_CONTAINERS = 200
_MAX_BATCH = 500
_FINISHING = (resources.PODS, JOBS)
# Seconds between two looks at whether a pod or Job has finished.
_FINISH_INTERVAL = 1.0
# A run that has ended this recently is shown without `since`: whoever has just started it wants to see why it ended.
_RECENT = timedelta(minutes=1)


@dataclass(frozen=True, slots=True)
class Choice:
    """Which lines are wanted. With `since`, also those of earlier runs and deleted pods."""

    follow: bool = False
    since: datetime | None = None
    tail: int | None = None
    container: str = ""
    node: str = ""


class Session:
    """`send` writes records to the client; `authorize` raises a StatusError once the user has lost the right."""

    # What a node that does not answer has.
    _MISSING = "logs of its pods"

    def __init__(
        self,
        workload: Workload,
        choice: Choice,
        client: Client,
        nodes: NodeAgents,
        clock: Clock,
        send: Callable[[Sequence[Record]], Awaitable[None]],
        authorize: Callable[[], Awaitable[None]],
    ) -> None:
        self._workload = workload
        self._choice = choice
        self._client = client
        self._nodes = nodes
        self._clock = clock
        self._send = send
        self._authorize = authorize
        # The states of pods that have not been looked at yet, by the containers in them.
        self._changed: dict[tuple[Source, ...], Pod] = {}
        self._wake = asyncio.Event()
        # The containers that have been taken up, by pod.
        self._known: dict[str, set[str]] = {}
        # Of each container, the number of the last run that its status has named.
        self._attempts: dict[tuple[str, str], int] = {}
        self._earliest = choice.since or clock.now() - _RECENT
        self._silent_nodes: set[str] = set()
        self._followers: set[asyncio.Task[None]] = set()

    async def run(self) -> None:
        """Send everything, to the last record.

        Raises:
            StatusError: 404 when nothing is known of the workload.
        """
        document = await self._workload.document()
        if document is None and self._choice.since is None:
            if namesake := await self._workload.namesake():
                raise self._unknown(f"did you mean {namesake}?")
            raise self._unknown("the logs of deleted pods need a time to begin at, such as `--since 1h`")
        pods = Informer(self._client, kinds.PODS, namespace=self._workload.namespace, **self._narrowing(document))
        pods.on_change(self._pod_changed)
        try:
            async with asyncio.TaskGroup() as tasks:
                watching = tasks.create_task(pods.run(), name="log-pods")
                await pods.synced()
                cursors = await self._first_cursors(document)
                await self._send_past(cursors)
                if self._choice.follow:
                    await self._follow_all(pods, [cursor for cursor in cursors if cursor.source.running], tasks)
                watching.cancel()
        except ExceptionGroup as errors:
            if all(isinstance(error, StatusError | ConnectionError) for error in errors.exceptions):
                raise errors.exceptions[0] from None
            raise
        await self._send([End()])

    def _narrowing(self, document: Mapping[str, Any] | None) -> dict[str, Any]:
        """Selectors that spare reading all pods of the namespace."""
        resource = self._workload.resource
        if resource == resources.PODS:
            return {"fields": f"metadata.name={self._workload.name}"}
        if document is not None and (resource.group == "apps" or resource == JOBS):
            selector = selectors.from_label_selector((document.get("spec") or {}).get("selector"))
            return {} if selector is None else {"labels": selectors.to_text(selector)}
        return {}

    def _unknown(self, remark: str) -> StatusError:
        text = f"there is no {self._workload} in the namespace {self._workload.namespace}; {remark}"
        return StatusError(404, Reason.NOT_FOUND, text)

    def _pod_changed(self, old: Pod | None, new: Pod | None) -> None:
        if new is not None:
            self._changed[tuple(sources_of(new))] = new
        self._wake.set()

    async def _named(self) -> list[Source]:
        """The runs in the statuses that have changed."""
        changed, self._changed = self._changed, {}
        sources: list[Source] = []
        for number, (runs, pod) in enumerate(changed.items(), 1):
            if await self._workload.includes(pod.name, pod.controller):
                sources += runs
            if number % _MAX_BATCH == 0:
                await asyncio.sleep(0)
        return sources

    def _advance(self, named: Sequence[Source]) -> tuple[list[Source], list[Source]]:
        """The new ones among these runs; and of those, the ones before which a run may have come and gone unnamed."""
        new, skipping = [], []
        for source in named:
            last = self._attempts.get(source.slot, -1)
            if source.attempt >= last and self._take_up(source):
                new.append(source)
                if source.attempt > last + 1 and (source.started or self._earliest) >= self._earliest:
                    skipping.append(source)
            self._attempts[source.slot] = max(last, source.attempt)
        return new, skipping

    async def _with_unnamed(self, named: Sequence[Source]) -> list[Source]:
        """The new runs, the earliest first. A status names at most two, so nodes are asked for those in between."""
        new, skipping = self._advance(named)
        slots = {source.slot for source in skipping}

        async def ask(node: str) -> None:
            ended, _ = await self._workload.kept(self._earliest, node)
            new.extend(source for source in reversed(ended) if source.slot in slots and self._take_up(source))

        await _together([ask(node) for node in {source.node for source in skipping}])
        # A status has only whole seconds, and a node's answer is about the earlier runs.
        return sorted(new, key=lambda s: ((s.started or self._earliest).replace(microsecond=0), s.attempt))

    def _take_up(self, source: Source) -> bool:
        """Whether a container is wanted, and seen for the first time."""
        known, choice = self._known.setdefault(source.pod_uid, set()), self._choice
        is_new = source.container_id not in known
        known.add(source.container_id)
        return is_new and choice.container in ("", source.container) and choice.node in ("", source.node)

    # --- the past

    async def _first_cursors(self, document: Mapping[str, Any] | None) -> list[Cursor]:
        choice, workload, named = self._choice, self._workload, await self._named()
        since, exists = choice.since, document is not None
        if (
            document is not None
            and since is None
            and not named
            and workload.resource == JOBS
            and _is_finished(document)
        ):
            # Its pods are deleted, and no others will come.
            since = datetime.fromisoformat(document["metadata"]["creationTimestamp"])
        gaps: Mapping[str, str] = {}
        if since is None:
            sources = await self._with_unnamed([source for source in named if not source.previous])
        else:
            kept, gaps = await workload.kept(since, choice.node)
            sources = self._advance(named)[0] + [source for source in kept if self._take_up(source)]
        if not exists and not sources and not gaps:
            raise self._unknown("no node has logs of it from that time")
        notices = [Notice(gaps[node], incomplete=True) for node in sorted(gaps)]
        if since is not None and choice.tail is None:
            notices += _cut_short(sources, since)
        if not sources:
            which = f" named {choice.container}" if choice.container else ""
            text = f"{workload} has no container{which} with a log"
            if choice.follow and not (workload.resource in _FINISHING and _is_finished(document)):
                text += " yet"
            notices.append(Notice(text if since else f"{text}; `--since 1h` shows those of deleted pods"))
        await self._send(notices)
        return [Cursor(workload.namespace, source, choice.since, choice.tail) for source in sources]

    async def _send_past(self, cursors: Sequence[Cursor]) -> None:
        """Merge by time. With `since` there may be thousands, so each is opened when the merge reaches its start."""

        def start(cursor: Cursor) -> str:
            started = cursor.source.started
            return rfc3339(started).removesuffix("Z") if started and self._choice.since else ""

        waiting = deque(sorted(cursors, key=start))
        heads: list[tuple[str, int, deque[Line], AsyncGenerator[list[Line], None]]] = []
        batch: list[Line] = []

        async def refill(reading: AsyncGenerator[list[Line], None]) -> None:
            if lines := await anext(reading, None):
                heapq.heappush(heads, (lines[0].at, id(reading), deque(lines), reading))

        async with contextlib.AsyncExitStack() as opened:
            while waiting or heads:
                front = heads[0][0] if heads else start(waiting[0])
                due: list[AsyncGenerator[list[Line], None]] = []
                while waiting and start(waiting[0]) <= front and len(heads) + len(due) < MAX_CONTAINERS:
                    due.append(self._past_of(waiting.popleft()))
                    opened.push_async_callback(due[-1].aclose)
                if due:
                    await _together([refill(reading) for reading in due])
                    continue
                _, number, pending, reading = heapq.heappop(heads)
                batch.append(pending.popleft())
                if not pending or len(batch) >= _MAX_BATCH:
                    await self._send(batch)
                    batch = []
                    await asyncio.sleep(0)
                if pending:
                    heapq.heappush(heads, (pending[0].at, number, pending, reading))
                else:
                    await refill(reading)

    async def _past_of(self, cursor: Cursor) -> AsyncGenerator[list[Line], None]:
        if cursor.source.node not in self._silent_nodes:
            with contextlib.suppress(StatusError):
                async with contextlib.aclosing(self._read(cursor, follow=False)) as batches:
                    async for lines in batches:
                        yield lines

    async def _read(self, cursor: Cursor, *, follow: bool) -> AsyncGenerator[list[Line], None]:
        """As `Cursor.read`; a node that fails is named, once until it answers again."""
        node = cursor.source.node
        try:
            location = await self._workload.locate(node)
            async with contextlib.aclosing(cursor.read(self._nodes, location, follow=follow)) as batches:
                async for lines in batches:
                    if follow:
                        self._silent_nodes.discard(node)
                    yield lines
        except StatusError as error:
            if node not in self._silent_nodes:
                self._silent_nodes.add(node)
                text = f"node {node} does not answer, so {self._MISSING} are missing ({error})"
                await self._send([Notice(text, incomplete=True)])
            raise

    # --- the future

    async def _follow_all(self, pods: Informer[Pod], running: Sequence[Cursor], tasks: asyncio.TaskGroup) -> None:
        """Follow every container, until a pod or a Job has finished; other workloads never do."""
        waiting, marked_at, told = deque([cursor] for cursor in running), -MARK_INTERVAL, False
        finishes = self._workload.resource in _FINISHING
        while True:
            self._wake.clear()
            await self._authorize()
            # Asked first: what a workload did before it finished is then among the changes.
            finished = finishes and not self._followers and _is_finished(await self._workload.document())
            runs = defaultdict[tuple[str, str], list[Cursor]](list)
            for source in await self._with_unnamed(await self._named()):
                runs[source.slot].append(Cursor(self._workload.namespace, source))
            waiting += runs.values()
            while waiting and len(self._followers) < MAX_CONTAINERS:
                follower = tasks.create_task(self._follow_runs(waiting.popleft(), pods), name="log-follower")
                self._followers.add(follower)
                follower.add_done_callback(self._followers.discard)
            if waiting and not told:
                text = f"only {MAX_CONTAINERS} containers are followed at once; choose a container or a node"
                await self._send([Notice(text, incomplete=True)])
                told = True
            if finished and not self._followers:
                return
            if self._clock.monotonic() - marked_at >= MARK_INTERVAL:
                marked_at = self._clock.monotonic()
                await self._send([Mark(rfc3339(self._clock.now()))])
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_FINISH_INTERVAL if finishes or waiting else MARK_INTERVAL):
                    await self._wake.wait()

    async def _follow_runs(self, runs: Sequence[Cursor], pods: Informer[Pod]) -> None:
        for cursor in runs:
            await self._follow(cursor, pods)

    async def _follow(self, cursor: Cursor, pods: Informer[Pod]) -> None:
        """A stream also ends when its agent or runtime restarts, so only the pod's status says that it is over."""
        source, backoff = cursor.source, Backoff(base=1.0, cap=10.0)
        while True:
            complete = False
            with contextlib.suppress(StatusError):
                async with contextlib.aclosing(self._read(cursor, follow=True)) as batches:
                    async for lines in batches:
                        backoff.reset()
                        await self._send(lines)
                complete = True
            if complete and not source.running:
                return
            await asyncio.sleep(backoff.next())
            pod = pods.get(Key(self._workload.namespace, source.pod))
            if pod is None or pod.uid_on_node != source.pod_uid:
                return
            if complete and not any(s.running and s.container_id == source.container_id for s in sources_of(pod)):
                return


def _cut_short(sources: Sequence[Source], since: datetime) -> Iterator[Notice]:
    for source in sources:
        if source.cut_at is not None and source.cut_at > since:
            text = f"node {source.node} has kept only the end of a log of {source.pod} {source.container}"
            yield Notice(f"{text}, so its lines before {rfc3339(source.cut_at)} are missing", incomplete=True)


async def _together(works: Sequence[Awaitable[None]]) -> None:
    """As `gather`, but none is still running when it raises."""
    for outcome in await asyncio.gather(*works, return_exceptions=True):
        if isinstance(outcome, BaseException):
            raise outcome


def _is_finished(document: Mapping[str, Any] | None) -> bool:
    """Whether a pod or Job will run no more containers."""
    if document is None:
        return True
    status = document.get("status") or {}
    conditions = {c.get("type") for c in status.get("conditions") or () if c.get("status") == "True"}
    return status.get("phase") in ("Succeeded", "Failed") or bool(conditions & {"Complete", "Failed"})
