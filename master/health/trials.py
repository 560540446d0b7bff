"""Has nodes try their way to the pods of every site and published port, and keeps what they have found."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable
from dataclasses import replace
from functools import partial

from kybern.clock import Clock
from kybern.connections import NODE_TIMEOUT, Evidence
from master.explain.cluster_state import Connections
from master.health.agents import Agents, Answers
from master.health.examination import Doubt

# Seconds between two trials of one Service: while all is well, and otherwise.
_GOOD_INTERVAL = 45.0
_BAD_INTERVAL = 20.0
# So many nodes stand for all while nothing is wrong. At least one of them is not the pod's own, which always gets in.
_SAMPLE = 2
# Seconds in which the nodes learn of a change that the master knows already.
_PROPAGATION = 0.5


class Trials:
    """The latest evidence about each Service that visitors use."""

    def __init__(self, clock: Clock) -> None:
        self._answers: Answers[Doubt, Evidence] = Answers(clock, _lifetime_of, 2 * NODE_TIMEOUT)
        self.evidence: dict[Connections, Evidence] = {}

    def are_asked(self, doubts: Iterable[Doubt]) -> bool:
        """Whether the last `refresh` had the time for all of these."""
        return self._answers.unasked.isdisjoint(doubts)

    async def refresh(self, doubts: Collection[Doubt], agents: Agents) -> set[Connections]:
        """Ask the nodes what is due, and return the questions whose evidence has changed."""
        latest = {doubt.question: doubt for doubt in sorted(doubts, key=lambda doubt: doubt.is_lacking)}
        await self._answers.refresh(list(latest.values()), partial(self._ask, agents))
        answers = {doubt.question: evidence for doubt, evidence in self._answers.known.items()}
        # A finding stays until the nodes have been asked again, which may take several checks.
        before, self.evidence = self.evidence, {q: e for q, e in self.evidence.items() if q in latest} | answers
        return {q for q in before.keys() | self.evidence.keys() if before.get(q) != self.evidence.get(q)}

    async def _ask(self, agents: Agents, doubt: Doubt) -> Evidence:
        """Ask a few nodes, and all of them if there is a reason: the cost then follows the faults, not the nodes."""
        last = self._answers.known.get(doubt)
        # New policies may admit some nodes and not others.
        if last.is_good if last is not None else not doubt.policies:
            sample = await agents.connections(doubt.question, _SAMPLE)
            # A node that does not answer says nothing about the Service, and has a finding of its own.
            heard = replace(sample, silent={})
            if heard.is_good and heard.ports.keys() <= {attempt.node for attempt in heard.attempts}:
                return heard
            await asyncio.sleep(_PROPAGATION)
        return await agents.connections(doubt.question)


def _lifetime_of(evidence: Evidence | None) -> float:
    """Return the seconds for which the nodes' answer is used."""
    return _GOOD_INTERVAL if evidence is not None and evidence.is_good else _BAD_INTERVAL
