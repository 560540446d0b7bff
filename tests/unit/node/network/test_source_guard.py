"""The rules against forged source addresses."""

from __future__ import annotations

from node.network import source_guard
from node.network.linux.links import PORT_PREFIX


def test_frames_on_other_bridges_are_not_filtered() -> None:
    rules = source_guard._BASE_RULES.chains
    assert rules["prerouting"][0] == f'iifname != "{PORT_PREFIX}*" accept'
    assert all(rule.startswith(f'iifname "{PORT_PREFIX}*" ') for rule in rules["input"])
