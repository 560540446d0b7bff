"""Connections to node agents, kept while they are used and a little longer."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial

import grpc
import grpc.aio

from kybern.api.errors import Reason, StatusError
from kybern.pb.v1 import node_agent_pb2 as pb
from kybern.pb.v1 import node_agent_pb2_grpc
from kybern.rpc.agents import AgentAddress, AgentDialer
from kybern.rpc.connections import CONNECT_TIMEOUT, PATIENT_OPTIONS, Connection, ConnectionPool
from kybern.rpc.credentials import FIXED_WINDOW_OPTIONS, RARE_KEEPALIVE_OPTIONS
from kybern.rpc.errors import from_rpc
from kybern.timing import MAX_USAGE_INTERVAL
from master.interface import PodLocation

_IDLE_TIMEOUT = 60.0
_RETRY_INTERVAL = 0.5
# A session may copy large files over a slow link. The fixed window bounds the data behind which pings and shells wait.
_SESSION_OPTIONS = (*PATIENT_OPTIONS, *FIXED_WINDOW_OPTIONS)
_STATS = "/kybern.v1.NodeAgent/Stats"
_STATS_REQUEST = pb.StatsRequest().SerializeToString()
_STATS_TIMEOUT = 10.0
# Nobody waits for statistics, and a master that is merely slow must not ask thousands of nodes for tunnels.
_STATS_HEAD_START = 2.0


class NodeAgents:
    """A node has up to two connections: one that users' sessions share, and one for statistics.

    The first is pinged often, so that a shell on a lost node ends. Of the second a master holds one for every node.
    """

    def __init__(self, dialer: AgentDialer) -> None:
        self._dialer = dialer
        self._sessions = ConnectionPool(_IDLE_TIMEOUT)
        self._statistics = ConnectionPool(3 * MAX_USAGE_INTERVAL)

    @asynccontextmanager
    async def stub(self, location: PodLocation) -> AsyncIterator[node_agent_pb2_grpc.NodeAgentAsyncStub]:
        """The agent of a node. Failures of its calls leave the block as the StatusErrors that they stand for.

        Raises:
            StatusError: 502 when the node does not answer.
        """
        agent = AgentAddress(location.node, location.agent_address)
        try:
            async with self._sessions.use(agent, partial(self._insist, agent)) as channel:
                yield node_agent_pb2_grpc.NodeAgentStub(channel)
        except grpc.aio.AioRpcError as error:
            raise as_status(error, location) from None

    async def _insist(self, agent: AgentAddress) -> Connection:
        """The agent may be restarting, or changing its master."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + CONNECT_TIMEOUT
        while True:
            try:
                return await self._dialer.connect(agent, _SESSION_OPTIONS)
            except StatusError as error:
                if loop.time() >= deadline:
                    raise _unreachable(agent, error.message) from None
            await asyncio.sleep(_RETRY_INTERVAL)

    async def stats(self, location: PodLocation) -> pb.StatsResponse:
        """What a node and its pods use.

        Raises:
            StatusError: when the node does not answer in time.
        """
        agent = AgentAddress(location.node, location.agent_address)
        make = partial(self._dialer.connect, agent, RARE_KEEPALIVE_OPTIONS, head_start=_STATS_HEAD_START)
        try:
            async with self._statistics.use(agent, make) as channel:
                # A stub would prepare every method of the service.
                call: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(_STATS)
                return pb.StatsResponse.FromString(await call(_STATS_REQUEST, timeout=_STATS_TIMEOUT))
        except grpc.aio.AioRpcError as error:
            raise as_status(error, location) from None

    async def close(self) -> None:
        """Close every connection."""
        await self._sessions.close()
        await self._statistics.close()


def as_status(error: grpc.aio.AioRpcError, location: PodLocation) -> StatusError:
    """Translate a failed agent call into an API error."""
    if error.code() is not grpc.StatusCode.UNAVAILABLE:
        return from_rpc(error)
    if "grpc-status-details-bin" not in {key for key, _ in error.trailing_metadata() or ()}:
        return _unreachable(AgentAddress(location.node, location.agent_address), error.details() or "")
    # The agent's own answer: what it cannot reach is a pod's port or its runtime.
    return StatusError(502, Reason.INTERNAL, f"node {location.node}: {from_rpc(error).message}")


def _unreachable(agent: AgentAddress, why: str) -> StatusError:
    message = f"the agent of node {agent.node} at {agent.address} does not answer: {why}"
    # Not a 503 with Retry-After, which kubectl would silently retry ten times.
    return StatusError(502, Reason.INTERNAL, message)
