"""Plays one fault on a lab: makes it, watches until the verdict is certain, undoes it, and waits for the recovery."""

from __future__ import annotations

import contextlib
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from random import Random

from lab.errors import LabError
from tests.fault.outcomes import configurations, damage
from tests.fault.outcomes.prober import CommandError
from tests.fault.outcomes.verdict import LIMIT, Round, Verdict, judge, judge_recovery, piling_up, unnamed
from tests.fault.outcomes.world import World

KINDS = {
    "process": damage.process_fault,
    "file": damage.file_fault,
    "network": damage.network_fault,
    "workload": configurations.workload_fault,
    "settings": configurations.settings_fault,
}
_CHANCES = ("process",) * 4 + ("file",) * 3 + ("network",) * 3 + ("workload",) * 4 + ("settings",) * 2
_ROUND_INTERVAL = 1.5
# `kybern status` costs ten times what the rest of a round does.
_STATUS_INTERVAL = 6.0
# After an undo, things get this long to work by themselves. Then the daemons and pods restart.
_REPAIR_TIMEOUT = 40.0


@dataclass
class Result:
    seed: int
    fault: str
    verdict: Verdict
    seconds: float
    # What was broken and what was said, when the verdict fell.
    lines: list[str] = field(default_factory=list)
    finding_count: int = 0
    recovered: bool = False


def kind_of(seed: int) -> str:
    return Random(seed).choice(_CHANCES)


def play(world: World, seed: int) -> Result:
    """Raises LabError if the fault cannot be made."""
    random, result = Random(seed), None
    try:
        with KINDS[random.choice(_CHANCES)](world, random) as fault:
            rounds = next(rounds for rounds in _watch(world, fault.host, changing=bool(fault.host)) if judge(rounds))
            result = _result(seed, fault, rounds)
        _recover(world, fault.host, result)
    except (CommandError, LabError, OSError) as error:
        if result is None:
            raise LabError(f"the fault of seed {seed} cannot be made: {error}") from error
        result.lines.append(f"the undo fails: {error}")
    return result


def _result(seed: int, fault: damage.Fault, rounds: list[Round]) -> Result:
    verdict, last = judge(rounds), rounds[-1]
    assert verdict is not None
    lines = [f"broken{', unnamed' * (one in unnamed(last))}: {one.what}: {one.error}" for one in last.outages]
    lines += [f"finding: {finding.text}" for finding in last.findings]
    if last.at >= LIMIT:
        lines += [
            f"{thing} pile up: from {rounds[0].counts.get(thing, 0)} to {last.counts[thing]}"
            for thing in piling_up(rounds)
        ]
    # Each drawn workload is a cause of its own.
    naming = max((sum(finding.names(outage) for finding in last.findings) for outage in last.outages), default=0)
    return Result(seed, fault.text, verdict, last.at, lines, len(last.findings) if fault.host else naming)


def _recover(world: World, host: str, result: Result) -> None:
    verdict, last = settle(world, _REPAIR_TIMEOUT, changing=bool(host) and result.verdict is not Verdict.WORKS)
    if verdict is None:
        result.lines.append(f"after the undo, {last.outages[0].what} needs a restart: {last.outages[0].error}")
        for one in [host] if host else world.lab.file.nodes:
            world.restart(one)
        with contextlib.suppress(CommandError):
            world.kubectl("delete", "pods", "--all", "--wait=false")
        verdict, last = settle(world, _REPAIR_TIMEOUT)
    if verdict is Verdict.FALSE_FINDING:
        result.lines += [f"stays after the undo, though all works: {finding.text}" for finding in last.findings]
        result.verdict = result.verdict if result.verdict.is_wrong else verdict
    result.recovered = verdict is Verdict.WORKS


def settle(world: World, timeout: float = LIMIT, *, changing: bool = True) -> tuple[Verdict | None, Round]:
    """Wait until all works and no finding is left. There is no verdict if something is broken after `timeout`."""
    _tidy(world)
    for rounds in _watch(world, "", changing=changing, recovering=True):
        verdict, last = judge_recovery(rounds), rounds[-1]
        if verdict or (last.at > timeout and all(look.outages for look in rounds[-5:])):
            break
    _tidy(world)
    return verdict, last


def _tidy(world: World) -> None:
    """Delete the prober's new site, from its front to its back, as a careful user would."""
    with contextlib.suppress(CommandError):
        world.kubectl("delete", "ingresses,services,pods", "--selector=passing", "--wait=false")


def _watch(world: World, host: str, *, changing: bool, recovering: bool = False) -> Iterator[list[Round]]:
    """Yields the rounds so far, after each. Findings are read only when the verdict depends on them."""
    prober, began = world.prober(host), time.monotonic()
    rounds: list[Round] = []
    findings, read_at = [], -_STATUS_INTERVAL if recovering else 0.0
    while True:
        at = time.monotonic() - began
        outages = prober.outages(changing=changing)
        if bool(outages) != recovering and (at - read_at >= _STATUS_INTERVAL or at >= LIMIT):
            findings, read_at = world.findings(), at
        counts = Counter(f"processes of {program}" for _, program in damage.lasting_processes(world))
        counts["pods"] = prober.pod_count
        rounds.append(Round(at, outages, findings, counts))
        yield rounds
        world.pause(_ROUND_INTERVAL)
