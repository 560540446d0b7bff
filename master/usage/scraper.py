"""Polls every node for its usage, its pods' and its sites' requests. Writes nothing: each API server keeps its own.

Polls are spread over the interval. The last two raw readings and one from a minute ago are kept per node, and rates are
computed on demand.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from itertools import islice

from kybern import reasons
from kybern.api.errors import StatusError
from kybern.api.reporting import brief
from kybern.clock import Clock
from kybern.findings import Finding, Next, Ref, Severity
from kybern.pb.v1 import node_agent_pb2 as pb
from kybern.problems import FindingSet
from kybern.timing import handshake_time, usage_interval
from master.interface import PodLocation
from master.usage.history import History, Subject
from master.usage.rates import PodUsage, Span
from master.usage.sites import SiteTraffic

log = logging.getLogger(__name__)

# Seconds between the first two readings of a node.
_FIRST_INTERVAL = 5.0
# The readings of this many seconds start together, because waking gRPC's threads costs more than a call.
_BURST_INTERVAL = 1.0
# Metrics that are older than so many intervals are not served.
STALE_INTERVALS = 3
_MINUTE = 60
# Seconds for which a Ready node may be out of reach, as while its agent restarts; and how many are looked at.
_SILENCE_TIMEOUT = 30.0
_MAX_SILENT = 50

FetchStats = Callable[[PodLocation], Awaitable[pb.StatsResponse]]


@dataclass(slots=True)
class _Node:
    location: PodLocation
    latest: pb.StatsResponse | None = None
    before: pb.StatsResponse | None = None
    span: Span | None = None
    # When the latest reading came, by this process's clock.
    at: float = 0.0
    # The reading that the last point of its history ends with, and that point's minute.
    recorded: pb.StatsResponse | None = None
    minute: int = 0
    polling: bool = False
    # Why its last reading failed.
    silent: str = ""


class Scraper:
    """One API server's metrics. `nodes` lists the nodes and their agents' addresses.

    `namespace_uid` gives the UID of a pod's namespace, or None if the API does not have that pod.
    """

    def __init__(
        self,
        nodes: Callable[[], Mapping[str, PodLocation]],
        clock: Clock,
        is_ready: Callable[[str], bool] = lambda _: False,
        namespace_uid: Callable[[pb.PodStats], str | None] = lambda _: None,
    ) -> None:
        self._locations = nodes
        self._is_ready = is_ready
        self._namespace_uid = namespace_uid
        self._findings = FindingSet(after=_SILENCE_TIMEOUT)
        self._clock = clock
        self._nodes: dict[str, _Node] = {}
        self.history: History[Subject] = History()
        self.sites = SiteTraffic()

    @property
    def _interval(self) -> float:
        return usage_interval(len(self._nodes))

    def span(self, node: str) -> Span | None:
        """The last two readings of a node; None when there are none, or they are too old."""
        state = self._nodes.get(node)
        if state is None or self._clock.monotonic() - state.at > STALE_INTERVALS * self._interval:
            return None
        return state.span

    def pod(self, node: str, namespace: str, name: str) -> tuple[Span, PodUsage] | None:
        """What a pod on a node uses."""
        span = self.span(node)
        use = span.pod(namespace, name) if span is not None else None
        return (span, use) if span is not None and use is not None else None

    def follow(self) -> None:
        """Sync the set of nodes with the cluster."""
        present = self._locations()
        for name in self._nodes.keys() - present.keys():
            del self._nodes[name]
        for name, location in present.items():
            self._nodes.setdefault(name, _Node(location)).location = location

    async def run(self, fetch_stats: FetchStats) -> None:
        """Poll until cancelled; call it once the nodes are known."""
        # A master that starts takes its nodes back first. Then its first round makes a connection to each.
        first_round = handshake_time(len(self._locations()))
        await asyncio.sleep(first_round)
        async with asyncio.TaskGroup() as tasks:
            while True:
                self.follow()
                self._findings.replace(self._unreachable())
                nodes = list(self._nodes.values())
                seconds, first_round = max(self._interval, first_round), 0.0
                size = max(1, int(len(nodes) * _BURST_INTERVAL / seconds))
                for at in range(0, len(nodes), size):
                    burst = nodes[at : at + size]
                    for node in burst:
                        if not node.polling:
                            node.polling = True
                            tasks.create_task(self._read(node, fetch_stats))
                    await asyncio.sleep(seconds * len(burst) / len(nodes))
                if not nodes:
                    await asyncio.sleep(1.0)

    def _unreachable(self) -> list[Finding]:
        silent = islice((name for name, node in self._nodes.items() if node.silent), _MAX_SILENT)
        names = sorted(filter(self._is_ready, silent))
        if not names:
            return []
        others = f" and {len(names) - 1} more" if len(names) > 1 else ""
        cause = (
            f"This master gets no answer from the Ready node {names[0]}{others}, so usage figures, and perhaps logs "
            f"and exec, are missing: {self._nodes[names[0]].silent}."
        )
        step = Next("Read the agent's log on that node", "sudo journalctl -u kybern-node -n 100", names[0])
        affected = tuple(Ref("Node", name) for name in names)
        return [Finding(reasons.NODE_UNREACHABLE, cause, step, severity=Severity.WARNING, affected=affected)]

    async def _read(self, node: _Node, fetch_stats: FetchStats) -> None:
        try:
            self.take(node.location.node, await fetch_stats(node.location))
            if node.span is None:
                # So that the first figures need not wait for the next round.
                await asyncio.sleep(_FIRST_INTERVAL)
                self.take(node.location.node, await fetch_stats(node.location))
        except StatusError as error:
            level = logging.DEBUG if node.silent else logging.INFO
            log.log(level, "cannot scrape the metrics of node %s: %s", node.location.node, error)
            node.silent = brief(error)
        else:
            node.silent = ""
        finally:
            node.polling = False

    def take(self, name: str, reading: pb.StatsResponse) -> None:
        """Store a node's reading."""
        node = self._nodes.get(name)
        if node is None:
            # It was deleted in the meantime.
            return
        node.before, node.latest = node.latest, reading
        node.at = self._clock.monotonic()
        span = Span(node.before, reading) if node.before is not None else None
        node.span = span if span is not None and span.good else None
        now = self._clock.now().timestamp()
        self.sites.take(name, reading.proxy, now)
        minute = int(now) // _MINUTE
        if minute == node.minute:
            return
        if node.recorded is not None and (whole := Span(node.recorded, reading)).good:
            self.history.record([(Subject("", name), whole.node())], now)
            self.history.record(list(whole.means(lambda pod: self._reserve(pod, now))), now)
        node.recorded, node.minute = reading, minute

    def _reserve(self, pod: pb.PodStats, now: float) -> Subject | None:
        """A pod's place in the history. Most pods of a large cluster find no room."""
        if (uid := self._namespace_uid(pod)) is None:
            return None
        subject = Subject(pod.namespace, pod.pod, uid)
        return subject if self.history.reserve(subject, now) else None
