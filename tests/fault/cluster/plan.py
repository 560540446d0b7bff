"""Which fault strikes which host, when and for how long. Pure: the seed decides all of it."""

from __future__ import annotations

import itertools
import math
import random
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from lab.host.packet_filter import Flow

CUT, PAUSE, KILL, REBOOT, PARTITION = "cut", "pause", "kill", "reboot", "partition"
# A node is cut off, another machine takes its name, and the first returns; a copy of its disk starts beside it.
TWIN, CLONE = "twin", "clone"
RESTORE = "restore"
HOST_KINDS = (CUT, PAUSE, KILL, REBOOT, PARTITION)
KINDS = (*HOST_KINDS, TWIN, CLONE, RESTORE)
# The `host` of a restore.
ALL_MASTERS = "masters"
STORE_PORT, RAFT_PORT, GRPC_PORT, AGENT_PORT = 2379, 2380, 6444, 10250
MIN_DURATION, MAX_DURATION = 5.0, 60.0
# Seconds that a host is left alone after a fault, so that outages do not add up to the five minutes after which a
# node's pods may be evicted.
RECOVERY = 8.0
ROUND_SIZE = 50
# The share of faults on masters that take a second master with them, and so the store's majority.
_MAJORITY_LOSS = 0.2
# These last until their work is done; the plan leaves them so many seconds.
_USUAL_DURATION = {TWIN: 50.0, CLONE: 25.0, RESTORE: 10.0}
# A round has a twin or a clone for each so many faults. Each takes a new host, and a lab has room for 50.
_FAULTS_PER_TWIN, _MAX_TWINS = 25, 20


@dataclass(frozen=True, slots=True)
class Fault:
    """One fault. `start` counts seconds from the beginning of its round. A node's `host` is the name of its Node."""

    start: float
    duration: float
    kind: str
    host: str
    # The victim of a kill, the packets that a partition drops, and the number of the backup that is restored.
    daemon: str = ""
    flow: Flow | None = None
    backup: int = 0

    @property
    def end(self) -> float:
        """When it is undone."""
        return self.start + self.duration

    def __str__(self) -> str:
        if self.kind == RESTORE:
            return f"restore backup {self.backup}"
        length = "" if self.kind in _USUAL_DURATION else f"for {self.duration:.0f} s"
        return " ".join(str(word) for word in (self.kind, self.host, self.daemon, self.flow, length) if word)


@dataclass(frozen=True, slots=True)
class Options:
    """What a plan is made of. `masters` and `nodes` map hosts to their daemons; only the last node gets twins."""

    masters: Mapping[str, Sequence[str]]
    nodes: Mapping[str, Sequence[str]]
    longest: float = MAX_DURATION
    kinds: Collection[str] = KINDS
    round_size: int = ROUND_SIZE


def make_plan(seed: int, count: int, options: Options) -> list[list[Fault]]:
    """`count` faults in rounds, each in the order of their start. The cluster must recover after every round.

    A round ends with a restore, so that no other fault mends what that leaves behind. The last one begins with it
    instead, because a restart of all masters may mend what other faults leave behind.
    """
    chance = random.Random(seed)
    kinds = _deck(chance, [kind for kind in HOST_KINDS if kind in options.kinds])
    twins = itertools.islice(_deck(chance, [kind for kind in (TWIN, CLONE) if kind in options.kinds]), _MAX_TWINS)
    backups = _backups(chance)
    total = math.ceil(count / options.round_size)
    rounds = []
    for number in range(total):
        size = count // total + (number < count % total)
        draft, last = _Round(chance, options), number == total - 1
        restores = RESTORE in options.kinds
        if restores and last:
            draft.add_restore(next(backups), RECOVERY)
        own_twins = list(itertools.islice(twins, min(size - restores, math.ceil(size / _FAULTS_PER_TWIN))))
        draft.fill(size - (restores and not last), kinds, own_twins)
        if restores and not last:
            # While the nodes' last faults go on.
            draft.add_restore(next(backups), max((fault.start for fault in draft.faults), default=RECOVERY))
        rounds.append(sorted(draft.faults, key=lambda fault: fault.start))
    return rounds


def _deck(chance: random.Random, kinds: Sequence[str]) -> Iterator[str]:
    """Shuffled again and again, so that a short plan has every kind too."""
    while kinds:
        yield from chance.sample(kinds, len(kinds))


def _backups(chance: random.Random) -> Iterator[int]:
    """After the first: a new one, the same again, an older one, and so on."""
    yield 0
    for newest in itertools.count(1):
        yield from (newest, newest, chance.randrange(newest))


class _Round:
    """Faults follow each other in lanes that run side by side: one for the masters, and one for every two nodes."""

    def __init__(self, chance: random.Random, options: Options) -> None:
        self._chance, self._options = chance, options
        self._daemons = {**options.masters, **options.nodes}
        self._lanes = [list(options.nodes)] * max(1, len(options.nodes) // 2) + [list(options.masters)]
        self._lane_free = [chance.uniform(0, 3) for _ in self._lanes]
        self._host_free = dict.fromkeys(self._daemons, 0.0)
        self.faults: list[Fault] = []

    def add_restore(self, backup: int, earliest: float) -> None:
        start = max(earliest, self._lane_free[-1])
        self.faults.append(Fault(start, _USUAL_DURATION[RESTORE], RESTORE, ALL_MASTERS, backup=backup))
        self._lane_free[-1] = self.faults[-1].end + RECOVERY

    def fill(self, size: int, kinds: Iterator[str], twins: list[str]) -> None:
        chance, lane_free, last_node = self._chance, self._lane_free, list(self._options.nodes)[-1]
        masters = set(self._options.masters)
        while len(self.faults) < size:
            lane = lane_free.index(min(lane_free))
            hosts = self._lanes[lane]
            due = self._host_free[last_node] <= lane_free[lane] and last_node in hosts
            if twins and (due or size - len(self.faults) == len(twins)):
                lane = lane if due else 0
                fault = self._add(twins.pop(), [last_node], lane_free[lane])
            else:
                fault = self._add(next(kinds), hosts, lane_free[lane])
            # A node that still reaches a master is not away, so the next fault need not wait for it.
            connected = fault.host not in masters and fault.flow is not None and set(fault.flow.peers) < masters
            lane_free[lane] = (fault.start if connected else fault.end) + chance.uniform(0, 3)
            if fault.host in masters:
                if len(self.faults) + len(twins) < size and chance.random() < _MAJORITY_LOSS:
                    second = self._add(next(kinds), hosts, chance.uniform(fault.start, fault.end))
                    lane_free[lane] = max(fault.end, second.end)
                lane_free[lane] += RECOVERY

    def _add(self, kind: str, hosts: Sequence[str], earliest: float) -> Fault:
        chance = self._chance
        start = max(earliest, min(self._host_free[host] for host in hosts))
        host = chance.choice([host for host in hosts if self._host_free[host] <= start])
        duration = math.exp(chance.uniform(math.log(MIN_DURATION), math.log(self._options.longest)))
        fault = Fault(start, _USUAL_DURATION.get(kind, duration), kind, host)
        if kind == KILL:
            fault = replace(fault, daemon=chance.choice(self._daemons[host]))
        elif kind == PARTITION:
            fault = replace(fault, flow=self._flow(host))
        self._host_free[host] = fault.end + RECOVERY
        self.faults.append(fault)
        return fault

    def _flow(self, host: str) -> Flow:
        """Between a node and some masters, a master and all nodes, or masters; all packets, or those of one port."""
        chance, masters = self._chance, self._options.masters
        others = [master for master in masters if master != host]
        peers = tuple(sorted(chance.sample(others, chance.randint(1, len(others)))))
        if host in masters and chance.random() < 1 / 3:
            peers = tuple(self._options.nodes)
        outbound = chance.random() < 1 / 2
        if chance.random() < 1 / 2:
            return Flow(outbound, peers)
        if host in masters and peers[0] in masters:
            port = chance.choice((STORE_PORT, RAFT_PORT, GRPC_PORT))
            return chance.choice((Flow(outbound, peers, port), Flow(outbound, peers, source_port=port)))
        if outbound != (host in masters):
            return Flow(outbound, peers, GRPC_PORT)
        return chance.choice((Flow(outbound, peers, AGENT_PORT), Flow(outbound, peers, source_port=GRPC_PORT)))
