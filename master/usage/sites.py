"""The requests of each site, summed over the nodes: those of the last minutes, and their history. Pure."""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Sequence

from kybern.pb.v1 import node_agent_pb2 as pb
from kybern.sites import MAX_SITES, RECENT, Counts, Sample, Site, total
from master.usage.history import History, Measures

# All are per second. Response times are kept as their sum, so that a mean over minutes weighs each request alike.
MEASURES = Measures(
    ("requests", "clientErrors", "serverErrors", "responseSeconds"),
    (1e-5, 1e-5, 1e-5, 1e-8),
    fractional=frozenset({"requests", "clientErrors", "serverErrors", "responseSeconds"}),
)
_MINUTE = 60
# Seconds within which the readings of all nodes make one sample.
_SAMPLE = 15
# What a node has counted over a longer silence cannot be given a time, and would look like a burst.
_MAX_GAP = 3 * _MINUTE


class SiteTraffic:
    """What the nodes' proxies have counted. `now` is Unix time."""

    def __init__(self) -> None:
        self.history: History[Site] = History(MAX_SITES, MEASURES)
        # By node: when it was read last, its epoch, and its counters.
        self._readings: dict[str, tuple[float, str, dict[Site, Counts]]] = {}
        self._recent: dict[Site, deque[Sample]] = defaultdict(deque)
        self._minute = 0
        self._of_minute: dict[Site, Counts] = {}

    def take(self, node: str, stats: pb.ProxyStats, now: float) -> None:
        """Add a node's reading. Its first one only gives the counters to start from."""
        self._advance(now)
        counters = {
            Site(s.kind, s.namespace, s.name, s.uid): Counts(
                s.other, s.successes, s.redirects, s.client_errors, s.server_errors, s.seconds
            )
            for s in stats.sites
        }
        last, self._readings[node] = self._readings.get(node), (now, stats.epoch, counters)
        if last is None or now - last[0] > _MAX_GAP:
            return
        earlier = last[2] if last[1] == stats.epoch else {}
        for site, counts in counters.items():
            added = counts.since(earlier.get(site, Counts()))
            self._of_minute[site] = total([self._of_minute.get(site, Counts()), added])
            if added.requests:
                samples = self._recent[site]
                if samples and 0 <= now - samples[-1].at < _SAMPLE:
                    samples[-1] = Sample(samples[-1].at, total([samples[-1].counts, added]))
                else:
                    samples.append(Sample(now, added))

    def recent(self, site: Site, now: float) -> Sequence[Sample]:
        """The requests of the last `RECENT` seconds, oldest first. It may be called from a thread."""
        return [sample for sample in tuple(self._recent.get(site, ())) if 0 <= now - sample.at <= RECENT]

    def _advance(self, now: float) -> None:
        minute = int(now) // _MINUTE
        if minute == self._minute:
            return
        rates = (
            (site, [number / _MINUTE for number in (c.requests, c.client_errors, c.server_errors, c.seconds)])
            for site, c in self._of_minute.items()
        )
        if self._of_minute:
            self.history.record(rates, self._minute * _MINUTE)
        self.history.advance(now)
        self._minute, self._of_minute = minute, {}
        kept = ((site, deque(self.recent(site, now))) for site in self._recent)
        self._recent = defaultdict(deque, {site: samples for site, samples in kept if samples})
        self._readings = {node: last for node, last in self._readings.items() if now - last[0] <= _MAX_GAP}
