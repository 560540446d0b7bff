"""Rounds of random faults in a world with fixed members."""

from __future__ import annotations

import itertools
import random

from tests.property.store.raft.world import World

_STEPS = 25


def play(world: World, seed: int, rounds: int) -> None:
    """Begin, and let things happen: for some rounds, and for more until there is a snapshot where some are taken."""
    # With and without compaction, with many crashes and few.
    world.snapshot_every = 15 * ((seed + len(world.names) // 2) % 2)
    world.crashes = (0.2, 0.02)[seed % 2]
    random.seed(seed)
    world.start()
    numbers = itertools.count()
    for number in range(3 * rounds):
        if number >= rounds and bool(world.snapshots) == bool(world.snapshot_every):
            break
        disturb(world)
        for _ in range(_STEPS):
            name = world.rng.choice(world.names)
            if name in world.members:
                world.members[name].propose(b"%d" % next(numbers))
                world.members[world.rng.choice(list(world.members))].read()
            world.step()


def disturb(world: World) -> None:
    rng = world.rng
    world.loss = rng.choice((0.0, 0.0, 0.1, 0.3))
    # A partition lasts for some rounds: longer than an election takes.
    if rng.random() < 0.2:
        world.blocked.clear()
    if rng.random() < 0.15:
        # One member is cut off, in one direction or both.
        leaders = [name for name, member in world.members.items() if member.raft.leads]
        victim = rng.choice([*world.names, *leaders, *leaders])
        for other in world.names:
            if other != victim:
                world.blocked |= set(
                    rng.choice(([(victim, other)], [(other, victim)], [(victim, other), (other, victim)]))
                )
    for name in world.names:
        if name not in world.members:
            if rng.random() < 0.7:
                world.restart(name)
        elif rng.random() < world.crashes:
            world.crash(name)
    for member in world.members.values():
        member.disk_speed = rng.choice((0.02, 0.3, 0.9))
    if rng.random() < 0.05:
        for name in list(world.members):
            world.crash(name)
