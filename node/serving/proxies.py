"""Both sides of `kybern.v1.Proxies`, with which a node learns that no Ingress proxy sends requests to its pod."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Iterable
from functools import partial

import grpc.aio

from kybern.api.errors import Reason, StatusError
from kybern.api.types import Node
from kybern.api.types.ingresses import proxy_ports
from kybern.pb.v1 import proxies_pb2 as pb
from kybern.pb.v1 import proxies_pb2_grpc
from kybern.pki import GROUP_NODES
from kybern.rpc.agents import AgentAddress, AgentDialer, agent_of
from kybern.rpc.connections import ConnectionPool
from kybern.rpc.credentials import peer_identity
from kybern.rpc.errors import abort
from kybern.rpc.registration import Context
from kybern.rpc.server import RpcServer

log = logging.getLogger(__name__)

SERVICE_NAME = "kybern.v1.Proxies"
_ASK_INTERVAL = 0.05
_IDLE_TIMEOUT = 2.0

# Gets a pod's addresses, and returns whether a proxy is known to send no request there.
HasStopped = Callable[[Collection[str]], Awaitable[bool]]


async def _not_known(_addresses: Collection[str]) -> bool:
    return False


class ProxiesService(proxies_pb2_grpc.ProxiesServicer):
    """Answers other nodes. Set `has_stopped` once this node's network has started."""

    def __init__(self) -> None:
        self.has_stopped: HasStopped = _not_known

    def serve(self, server: RpcServer) -> None:
        """Add the service to a server that has not started."""
        proxies_pb2_grpc.add_ProxiesServicer_to_server(self, server.services)

    async def SendsTo(self, request: pb.SendsToRequest, context: Context) -> pb.SendsToResponse:  # noqa: N802
        """See proxies.proto."""
        if GROUP_NODES not in peer_identity(context).groups:
            await abort(context, StatusError(403, Reason.FORBIDDEN, f"this call is for {GROUP_NODES}"))
        return pb.SendsToResponse(has_stopped=await self.has_stopped(set(request.addresses)))


class ProxiesClient:
    """Asks the proxies of all nodes. Close it at the end."""

    def __init__(self, dialer: AgentDialer, nodes: Callable[[], Iterable[Node]]) -> None:
        self._dialer = dialer
        self._nodes = nodes
        # A drain stops many pods at once. With connections of their own, they would use up this node's tunnels.
        self._connections = ConnectionPool(_IDLE_TIMEOUT)

    async def close(self) -> None:
        """Close the connections to the nodes."""
        await self._connections.close()

    async def have_all_stopped(self, addresses: Collection[str]) -> bool:
        """Wait until the proxy of every node has stopped sending requests to a pod. The caller limits the time.

        Return False if a proxy cannot be asked, such as that of a lost node.
        """
        agents = [agent_of(node) for node in self._nodes() if proxy_ports(node)]
        answers = await asyncio.gather(*(self._wait_for(agent, addresses) for agent in agents))
        return bool(answers) and all(answers)

    async def _wait_for(self, agent: AgentAddress, addresses: Collection[str]) -> bool:
        request = pb.SendsToRequest(addresses=addresses)
        try:
            async with self._connections.use(agent, partial(self._dialer.connect, agent)) as channel:
                stub: proxies_pb2_grpc.ProxiesAsyncStub = proxies_pb2_grpc.ProxiesStub(channel)
                while not (await stub.SendsTo(request)).has_stopped:  # noqa: ASYNC110
                    await asyncio.sleep(_ASK_INTERVAL)
        except (StatusError, grpc.aio.AioRpcError) as error:
            log.debug("the proxy of node %s cannot be asked: %s", agent.node, error)
            return False
        return True
