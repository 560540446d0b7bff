"""Renewals of leases in a real group: they need a quorum, and no write."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from kybern.clock import SystemClock
from kybern.pb.etcd.lease_pb2 import LeaseGrantRequest
from kybern.pb.v1.store_pipe_pb2 import StoreCommand
from store.mvcc.state_machine import StoreMachine
from store.raft.interface import RaftUnavailableError
from store.raft.node import RaftNode
from store.server.core import Core
from store.server.lease_expiry import LeaseClock
from tests.integration.store.raft.cluster import Group, changed, configurations

LEASE, TTL = 5, 600


class Stores(Group):
    """Members with the store's own state machine."""

    clocks: dict[RaftNode, LeaseClock]

    async def start(self, *names: str) -> None:
        self.clocks = {}
        for name, config in self.configs.items():
            node = self.nodes[name] = RaftNode(config, transport=self._transport)
            machine = StoreMachine()
            machine.lease_observer = self.clocks[node] = LeaseClock(Core(node, machine, "test"), SystemClock())
            await node.start(machine)

    def commands(self) -> float:
        return sum(node.metrics()["proposals"] for node in self.nodes.values())


@pytest.fixture
async def stores(tmp_path: Path) -> AsyncIterator[Stores]:
    # Slow enough that a busy machine causes no election and no late answer: either would be logged.
    slow = {"heartbeat_interval": 0.2, "election_timeout_min": 1.0, "election_timeout_max": 2.0}
    group = Stores([changed(config, **slow) for config in configurations(tmp_path)])
    await group.start()
    grant = StoreCommand(lease_grant=LeaseGrantRequest(ID=LEASE, TTL=TTL))
    await (await group.leader()).propose(grant.SerializeToString())
    for node in group.nodes.values():
        await node.read_barrier()
    yield group
    await group.stop()


async def test_keepalive_through_any_member_writes_nothing_and_needs_a_quorum(stores: Stores) -> None:
    before = stores.commands()
    for clock in [*stores.clocks.values()] * 10:
        assert await clock.renew(LEASE) == TTL
    assert stores.commands() - before < 5
    leader = await stores.leader()
    follower = stores.clocks[(await stores.followers())[0]]
    follower.lease_renewed(LEASE, 0)
    assert await follower.time_to_live(LEASE) > TTL / 2
    stores.transports[stores.name(leader)].cut()
    with pytest.raises(RaftUnavailableError):
        await stores.clocks[leader].renew(LEASE)
    await stores.leader(but=stores.name(leader))
    assert await follower.renew(LEASE) == TTL
