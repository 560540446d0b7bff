"""Asks a snapshot a question, and checks that it stays the same."""

from __future__ import annotations

import random
from typing import Any

from master.scheduler.plugins.base import Handle
from master.scheduler.profile import standard
from master.scheduler.snapshot import Snapshot
from master.scheduler.whatif import Outcome, Question, what_if


def state(of: Snapshot) -> Any:
    """Everything that decisions go by, by name."""
    return {
        name: (
            of.allocatable[row].tolist(),
            of.requested[row].tolist(),
            of.usual[row].tolist(),
            of.taint_sets[of.taints[row]],
            sorted(p.uid for p in of.on(name)),
        )
        for name, row in of.rows.items()
    }


def ask(on: Snapshot, **question: Any) -> Outcome:
    before = state(on)
    result = what_if(Question(**question), on, standard(Handle(rng=random.Random(0))))
    assert state(on) == before
    return result
