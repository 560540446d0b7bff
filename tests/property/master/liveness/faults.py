"""Faults, one after the other. A node dies during each, and must be lost in time; no other node may be."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from kybern.clock import run_virtual
from tests.property.master.liveness.cluster import KUBELET_INTERVAL, MAX_WRITE_TIME, STEP, Master, World

Fault = Callable[[World], Awaitable[None]]


def _span(world: World) -> float:
    return world.timing.grace_period + world.timing.reconnect_window


def _leader(world: World) -> Master:
    assert world.leader is not None
    return world.leader


def _follower(world: World) -> Master:
    followers = [master for master in world.masters if master is not world.leader]
    return max(followers, key=lambda master: sum(node.master is master for node in world.nodes.values()))


async def _down(world: World, master: Master, seconds: float) -> None:
    master.up = False
    await asyncio.sleep(seconds)
    master.up = True


async def no_fault(world: World) -> None:
    pass


async def follower_dies(world: World) -> None:
    master = _follower(world)
    await _down(world, master, world.rng.uniform(0.2, 1) * _span(world))
    master.heartbeats = world.new_heartbeats()


async def leader_dies(world: World) -> None:
    master = _leader(world)
    await _down(world, master, world.settings.leader_lease + world.extension + world.rng.uniform(1, 5))
    master.heartbeats = world.new_heartbeats()


async def leader_stalls(world: World) -> None:
    master = _leader(world)
    world.stalled = True
    await _down(world, master, world.rng.uniform(0.5, 1.2) * (0.6 * world.settings.leader_lease + world.extension))
    world.stalled = False


async def leader_stalls_for_long(world: World) -> None:
    """It keeps its term, as with a long `leader_lease`."""
    extension, world.extension = world.extension, 8 * _span(world)
    master = _leader(world)
    world.stalled = True
    await _down(world, master, world.rng.choice([1, 5]) * _span(world))
    world.stalled = False
    await asyncio.sleep(world.settings.leader_lease / 5)
    world.extension = extension


async def masters_are_partitioned(world: World) -> None:
    master = _follower(world)
    master.linked = False
    await asyncio.sleep(world.rng.uniform(1, 2) * _span(world))
    master.linked = True


async def store_fails(world: World) -> None:
    world.store_up = False
    await asyncio.sleep(world.rng.uniform(0.1, 1) * _span(world))
    world.store_up = True


async def store_fails_for_long(world: World) -> None:
    """The leader outlasts an outage during which some nodes depend on their Leases."""
    master, extension = _follower(world), world.extension
    master.linked, world.extension = False, 3 * _span(world)
    await asyncio.sleep(_span(world))
    world.store_up = False
    await asyncio.sleep(1.5 * _span(world))
    world.store_up = True
    await asyncio.sleep(world.timing.heartbeat_interval)
    master.linked, world.extension = True, extension


async def all_are_cut_off(world: World) -> None:
    world.network_up = False
    await asyncio.sleep(world.rng.choice([0.3, 0.7, 0.9, 1.1, 5]) * _span(world))
    world.network_up = True


async def admission_is_slow(world: World) -> None:
    """All nodes come back at once, and the masters need twice the time that a node has."""
    await all_are_cut_off(world)
    world.admission_rate = max(8, len(world.nodes) / (2 * _span(world)))
    await asyncio.sleep(len(world.nodes) / world.admission_rate + world.timing.heartbeat_interval)
    world.admission_rate = float("inf")


async def a_master_flaps(world: World) -> None:
    """For so long that the dead node must be lost meanwhile."""
    master = _follower(world)
    began = world.clock.monotonic()
    while not any(node.dead and world.lost(node) for node in world.nodes.values()):
        if world.clock.monotonic() - began > 5 * _span(world) + 60:
            world.violations.append("repeated outages keep a dead node alive")
            return
        master.linked = False
        await asyncio.sleep(world.timing.heartbeat_interval / 2)
        master.linked = True
        await asyncio.sleep(2 * world.timing.heartbeat_interval)


FAULTS: Sequence[Fault] = (
    no_fault, follower_dies, leader_dies, leader_stalls, leader_stalls_for_long, masters_are_partitioned, store_fails,
    store_fails_for_long, all_are_cut_off, admission_is_slow, a_master_flaps,
)  # fmt: skip


async def _episode(world: World, fault: Fault) -> None:
    timing, clock = world.timing, world.clock
    await asyncio.sleep(world.rng.uniform(0, timing.heartbeat_interval))
    victim = world.rng.choice(list(world.nodes.values()))
    victim.dead, writes = True, world.lease_writes
    await fault(world)
    limit = world.grace(victim) + 3 * STEP + (MAX_WRITE_TIME if victim.kubelet else 0)
    if fault is not no_fault:
        # An election or the first sign after an outage, the window, and the nodes that come back late.
        limit += world.settings.leader_lease + timing.reconnect_window + 2 * timing.heartbeat_interval
        limit += KUBELET_INTERVAL if any(node.kubelet for node in world.nodes.values()) else 0
    began = clock.monotonic()
    while not world.lost(victim) and clock.monotonic() - began <= limit:  # noqa: ASYNC110 - virtual time
        await asyncio.sleep(STEP)
    if not world.lost(victim):
        world.violations.append(f"the dead node {victim.name} was not lost within {limit:.1f} s")
    if fault is no_fault and world.lease_writes > writes:
        world.violations.append("nodes renewed their Leases without a fault")
    victim.dead = False
    await asyncio.sleep(_span(world) + KUBELET_INTERVAL)
    if any(map(world.lost, world.nodes.values())):
        world.violations.append("a node that is back is still lost")


def simulate(size: int, seed: int, faults: Sequence[Fault] = FAULTS) -> list[str]:
    """The violations of the first fault that has any. The faults come in random order."""

    async def main() -> list[str]:
        world = World(size, seed)
        running = asyncio.create_task(world.run())
        try:
            await asyncio.sleep(_span(world) + KUBELET_INTERVAL)
            for fault in world.rng.sample(faults, len(faults)):
                await _episode(world, fault)
                if world.violations:
                    return [f"{fault.__name__}: {violation}" for violation in world.violations[:3]]
            return []
        finally:
            running.cancel()
            await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()}, return_exceptions=True)

    return run_virtual(main())
