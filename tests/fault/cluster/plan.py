"""Which fault strikes which host, when and for how long. Pure: the seed decides all of it."""

from __future__ import annotations

import itertools
import math
import random
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

CUT, PAUSE, KILL, REBOOT = "cut", "pause", "kill", "reboot"
KINDS = (CUT, PAUSE, KILL, REBOOT)
MIN_DURATION, MAX_DURATION = 5.0, 60.0
# Seconds that a host is left alone after a fault, so that outages do not add up to the five minutes after which a
# node's pods may be evicted.
RECOVERY = 8.0
# The share of faults on masters that take a second master with them, and so the store's majority.
_MAJORITY_LOSS = 0.2


@dataclass(frozen=True, slots=True)
class Fault:
    """One fault. `start` counts seconds from the beginning of the plan; `daemon` is the victim of a kill."""

    start: float
    duration: float
    kind: str
    host: str
    daemon: str = ""

    @property
    def end(self) -> float:
        """When it is undone."""
        return self.start + self.duration

    def __str__(self) -> str:
        return f"{self.kind} {self.host}{f' {self.daemon}' if self.daemon else ''} for {self.duration:.0f} s"


def make_plan(
    seed: int, count: int, masters: Mapping[str, Sequence[str]], nodes: Mapping[str, Sequence[str]], longest: float
) -> list[Fault]:
    """`count` faults in the order of their start. `masters` and `nodes` map hosts to their daemons.

    Faults follow each other in lanes that run side by side: one for the masters, and one for every two nodes.
    """
    chance = random.Random(seed)
    daemons = {**masters, **nodes}
    lanes = [list(nodes)] * max(1, len(nodes) // 2) + [list(masters)]
    lane_free = [chance.uniform(0, 3) for _ in lanes]
    host_free = dict.fromkeys(daemons, 0.0)
    # Dealt from shuffled decks, so that a short plan has every kind too.
    kinds = itertools.chain.from_iterable(chance.sample(KINDS, len(KINDS)) for _ in itertools.count())
    plan: list[Fault] = []

    def add(hosts: Sequence[str], earliest: float) -> Fault:
        start = max(earliest, min(host_free[host] for host in hosts))
        host = chance.choice([host for host in hosts if host_free[host] <= start])
        duration = math.exp(chance.uniform(math.log(MIN_DURATION), math.log(longest)))
        kind = next(kinds)
        fault = Fault(start, duration, kind, host, chance.choice(daemons[host]) if kind == KILL else "")
        host_free[host] = fault.end + RECOVERY
        plan.append(fault)
        return fault

    while len(plan) < count:
        lane = lane_free.index(min(lane_free))
        fault = add(lanes[lane], lane_free[lane])
        lane_free[lane] = fault.end + chance.uniform(0, 3)
        if fault.host in masters:
            if len(plan) < count and chance.random() < _MAJORITY_LOSS:
                second = add(lanes[lane], chance.uniform(fault.start, fault.end))
                lane_free[lane] = max(fault.end, second.end)
            lane_free[lane] += RECOVERY
    return sorted(plan, key=lambda fault: fault.start)
