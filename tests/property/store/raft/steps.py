"""Steps for scenarios that are made on purpose on simulated hosts."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from tests.property.store.raft.hosted_cluster import Cluster, end

# Seconds of virtual time.
_LONG = 60


async def until(condition: Callable[[], bool], what: str) -> None:
    """Wait for a condition, or fail saying what did not happen."""
    for _ in range(_LONG * 10):
        if condition():
            return
        await asyncio.sleep(0.1)
    pytest.fail(f"not within {_LONG} s: {what}")


async def found(world: Cluster, *founders: str) -> None:
    """A group that has a leader."""
    for name in founders:
        world.configs[name] = world.configure(name, founders)
    for name in founders:
        world.start(name)
    await until(lambda: leader(world) != "", "a leader")


def leader(world: Cluster) -> str:
    """Who leads."""
    return next((name for name, life in world.lives.items() if life.node.is_leader), "")


def run(world: Cluster, scenario: Callable[[], Coroutine[Any, Any, None]]) -> None:
    """Run it to its end, and end everybody."""
    end(world, scenario())
    assert not world.wrong
