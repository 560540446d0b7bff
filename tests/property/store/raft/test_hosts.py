"""Raft's promises, of whole members on simulated hosts: faults, and changes of members amid them, by seed."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.property.store.raft.hosted_cluster import check, make, play
from tests.seeds import tiered

_SEEDS = int(os.environ.get("KYBERN_SEEDS", "5"))
_FIRST = int(os.environ.get("KYBERN_FIRST_SEED", "0"))
_ROUNDS = 40


# A process that is killed closes nothing.
@pytest.mark.filterwarnings("ignore:unclosed file:ResourceWarning")
@pytest.mark.parametrize("more", [False, True], ids=["faults", "more-faults"])
@pytest.mark.parametrize("seed", tiered(range(_FIRST, _FIRST + _SEEDS)))
def test_raft_invariants_hold_on_simulated_hosts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int, more: bool
) -> None:
    world = make(tmp_path, seed, monkeypatch, more=more)
    founders = tuple("abcde"[: (3, 2, 4, 5, 1)[seed % 5]])
    play(world, founders, _ROUNDS)
    print(
        f"{seed}: {len(founders)} founders, {len(world.committed)} commands, {world.reads} reads, "
        f"{len(world.configurations)} configurations, well after {world.healed:.1f} s, {dict(world.counts)}"
    )
    check(world)
