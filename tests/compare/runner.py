"""Plays scenarios on both sides, confirms the differences, shrinks their scenarios, and reports."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from msgspec.structs import replace

from tests.compare.diff import Verdict, judge, signature
from tests.compare.scenario import Record, Result, Scenario, Side, as_yaml

# Of one scenario, in one round of shrinking.
MAX_CANDIDATES = 24
MAX_SHRUNK = 8
# So that neither side waits for the other, nor for the slowest scenario of a batch.
_BATCHES_AT_ONCE = 3


@dataclass
class Outcome:
    """A scenario that both sides have played, `tries` times."""

    scenario: Scenario
    ours: Result
    theirs: Result
    verdict: Verdict
    tries: int = 1

    @property
    def record(self) -> Record:
        return Record(self.scenario, self.theirs)

    @property
    def fault(self) -> str:
        """The signature of the first unexplained difference; empty when there is none."""
        return signature(self.verdict.unexplained[0][1]) if self.verdict.unexplained else ""


async def play(scenarios: Sequence[Scenario], ours: Side, theirs: Side, patient: bool = False) -> list[Outcome]:
    """Play once: Kybern first, then Kubernetes with Kybern's results as its guides."""
    epoch = int(time.time())
    scenarios = [replace(scenario, epoch=epoch) for scenario in scenarios]
    our = await ours(scenarios, None, patient)
    their = await theirs(scenarios, our, patient)
    return [Outcome(s, a, b, judge(a, b)) for s, a, b in zip(scenarios, our, their, strict=True)]


async def compare(
    scenarios: Sequence[Scenario],
    ours: Side,
    theirs: Side,
    retries: int = 2,
    batch: int = 100,
    played: Callable[[Sequence[Outcome]], object] = lambda _: None,
) -> list[Outcome]:
    """Play, and play what differs again with more patience. `played` gets the outcomes of each batch and retry.

    Kubernetes' controllers race with each other and break ties at random, so a scenario may have several right
    results. It agrees if Kubernetes gives Kybern's result in one of the tries.
    """
    room = asyncio.Semaphore(_BATCHES_AT_ONCE)

    async def first(start: int) -> list[Outcome]:
        async with room:
            some = await play(scenarios[start : start + batch], ours, theirs)
        played(some)
        return some

    outcomes = [one for some in await asyncio.gather(*map(first, range(0, len(scenarios), batch))) for one in some]
    for tries in range(2, retries + 2):
        differing = [index for index, outcome in enumerate(outcomes) if outcome.fault]
        if differing:
            again = await play([scenarios[index] for index in differing], ours, theirs, patient=True)
            for index, outcome in zip(differing, again, strict=True):
                outcome.tries = tries
                outcomes[index] = outcome
            played(again)
    return outcomes


def _without_one(value: Any) -> Iterator[Any]:
    """The value without one key or item, outer ones first."""
    if isinstance(value, dict):
        yield from ({k: v for k, v in value.items() if k != key} for key in value)
        yield from ({**value, key: less} for key in value for less in _without_one(value[key]))
    elif isinstance(value, list):
        yield from ([*value[:i], *value[i + 1 :]] for i in range(len(value)))
        yield from ([*value[:i], less, *value[i + 1 :]] for i in range(len(value)) for less in _without_one(value[i]))


def smaller(scenario: Scenario) -> Iterator[Scenario]:
    """The scenario without some of its steps, and then without a part of a step's arguments."""
    steps, size = scenario.steps, len(scenario.steps) // 2
    while size:
        for start in range(0, len(steps), size):
            yield replace(scenario, steps=steps[:start] + steps[start + size :])
        size //= 2
    for index, step in enumerate(steps):
        for key, argument in step.items():
            for less in _without_one(argument):
                yield replace(scenario, steps=[*steps[:index], {**step, key: less}, *steps[index + 1 :]])


async def shrink(outcomes: Sequence[Outcome], ours: Side, theirs: Side, rounds: int = 6) -> list[Outcome]:
    """For each kind of fault, a small scenario that shows it. All candidates of a round are played side by side."""
    best: dict[str, Outcome] = {}
    for outcome in sorted((o for o in outcomes if o.fault), key=lambda o: o.verdict.unexplained[0][0]):
        if len(best) < MAX_SHRUNK:
            best.setdefault(outcome.fault, outcome)
    tried: set[str] = set()
    for _ in range(rounds):
        candidates: list[tuple[str, Scenario]] = []
        for fault, outcome in best.items():
            fresh = (s for s in smaller(_up_to_fault(outcome)) if repr((fault, s.steps)) not in tried)
            candidates += [(fault, s) for s, _ in zip(fresh, range(MAX_CANDIDATES), strict=False)]
        if not candidates:
            break
        tried |= {repr((fault, s.steps)) for fault, s in candidates}
        for (fault, _s), outcome in zip(candidates, await play([s for _, s in candidates], ours, theirs), strict=True):
            if outcome.fault == fault and _size(outcome) < _size(best[fault]):
                best[fault] = outcome
    return [Outcome(_up_to_fault(o), o.ours, o.theirs, o.verdict) for o in best.values()]


def _up_to_fault(outcome: Outcome) -> Scenario:
    return replace(outcome.scenario, steps=outcome.scenario.steps[: outcome.verdict.unexplained[0][0] + 1])


def _size(outcome: Outcome) -> int:
    return len(repr(_up_to_fault(outcome).steps))


def report(outcomes: Sequence[Outcome], shrunk: Sequence[Outcome] = (), say: Callable[[str], object] = print) -> bool:
    """Say each kind of difference once, the shrunk scenarios, and the totals. Returns whether all is explained."""
    examples: dict[str, list[str]] = {}
    for outcome in outcomes:
        # What follows the first differing step is mostly its consequence, unless the steps are independent.
        first = min((number for number, _ in outcome.verdict.unexplained), default=0)
        for number, line in outcome.verdict.unexplained:
            if number == first or outcome.scenario.steps[number].get("settle") is False:
                examples.setdefault(signature(line), []).append(f"{outcome.scenario.name} step {number}: {line[:600]}")
    for lines in sorted(examples.values(), key=len, reverse=True):
        say(f"{len(lines):4} x {lines[0]}")
    for outcome in shrunk:
        say(f"{as_yaml(outcome.scenario)}# {outcome.verdict.unexplained[0][1][:600]}")
    for subject, count in Counter(s for o in outcomes for s in o.verdict.explained).most_common():
        say(f"known, in {count} scenarios: {subject}")
    differing = sum(bool(outcome.fault) for outcome in outcomes)
    retried = sum(outcome.tries > 1 and not outcome.fault for outcome in outcomes)
    steps = sum(len(outcome.scenario.steps) for outcome in outcomes)
    agreeing = [outcome.verdict for outcome in outcomes if not outcome.fault]
    known, cut = sum(bool(v.explained) for v in agreeing), sum(v.diverged for v in agreeing)
    say(f"of those that agree, {known} show a known difference, and {cut} of these are compared only up to it")
    say(f"{len(outcomes)} scenarios, {steps} steps: {differing} differ, {retried} agreed only on a retry")
    return not differing
