"""The one way to connect to a node's agent: at its address if that works, else through a tunnel.

Either way the TLS connection ends at the agent, so callers and the agent need not know which it was.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import secrets
import socket
import struct
from functools import partial
from typing import NamedTuple

from kybern import pki
from kybern.api import errors
from kybern.api.errors import StatusError
from kybern.api.types import Node
from kybern.config.addresses import split
from kybern.config.models import Tls
from kybern.daemon import StartupError
from kybern.rpc.connections import CONNECT_TIMEOUT, Connection, Options, connect, first_of
from kybern.rpc.tunnels import OpenTunnel, Pipe, SocketPipe, splice
from kybern.tasks import spawn
from kybern.tls import client_context

# Seconds for which only the address is tried. It is the cheaper way, but a firewall may drop the attempt in silence.
HEAD_START = 0.25
_DEFAULT_PORT = 10250
_EXPECTED_NAME = "grpc.ssl_target_name_override"
# struct ucred
_CREDENTIALS = struct.Struct("3i")


class AgentAddress(NamedTuple):
    """A node, and the `host:port` of its agent."""

    node: str
    address: str


def agent_of(node: Node) -> AgentAddress:
    """Return where a node's agent listens, as its Node reports it."""
    host = f"[{node.internal_ip}]" if ":" in node.internal_ip else node.internal_ip
    return AgentAddress(node.name, f"{host}:{node.status.daemon_endpoints.kubelet_endpoint.port or _DEFAULT_PORT}")


class AgentDialer:
    """Connects with the client certificate `tls`; without `open_tunnel`, only to addresses."""

    def __init__(self, tls: Tls, open_tunnel: OpenTunnel | None = None) -> None:
        self._tls = tls
        self._open_tunnel = open_tunnel
        # The nodes that were last reached through a tunnel; their address gets no head start.
        self._tunnelled: set[str] = set()

    async def connect(
        self,
        agent: AgentAddress,
        options: Options = (),
        *,
        connect_timeout: float = CONNECT_TIMEOUT,
        head_start: float = HEAD_START,
    ) -> Connection:
        """A new connection, which the caller closes. `connect_timeout` is the seconds for a handshake.

        Raises:
            StatusError: 503, with the reason for each way.
        """
        ways = [partial(self._direct, agent, options, connect_timeout)]
        if self._open_tunnel is not None and agent.node:
            ways.append(partial(through_tunnel, self._open_tunnel, agent, self._tls, options, connect_timeout))
        outcome = await first_of(ways, 0 if agent.node in self._tunnelled else head_start)
        self._tunnelled.discard(agent.node)
        if isinstance(outcome, list):
            raise errors.unavailable("; no tunnel either: ".join(failure.message for failure in outcome))
        if outcome.relay is not None:
            self._tunnelled.add(agent.node)
        return outcome

    async def _direct(self, agent: AgentAddress, options: Options, connect_timeout: float) -> Connection:
        """Nodes in different private networks may have certificates for the same address, so the name must match."""
        if not agent.node:
            return await connect(agent.address, self._tls, options, connect_timeout)
        deadline = asyncio.get_running_loop().time() + connect_timeout
        try:
            return await connect(agent.address, self._tls, [*options, (_EXPECTED_NAME, agent.node)], connect_timeout)
        except StatusError:
            # gRPC checks only host names, and a node that is called like the API has just its address among them.
            if not (user := await self._user_at(agent.address, deadline)):
                raise
        if user != pki.NODE_USER_PREFIX + agent.node:
            raise errors.unavailable(f"the address leads to {user}")
        return await connect(agent.address, self._tls, options, connect_timeout)

    async def _user_at(self, address: str, deadline: float) -> str:
        """Whose certificate a server shows; empty if none of this cluster."""
        if asyncio.get_running_loop().time() >= deadline:
            return ""
        with contextlib.suppress(OSError, ValueError, StartupError):
            async with asyncio.timeout_at(deadline):
                _, writer = await asyncio.open_connection(*split(address))
                try:
                    await writer.start_tls(client_context(self._tls))
                    return pki.identity_of_der(writer.get_extra_info("ssl_object").getpeercert(True)).name
                finally:
                    writer.transport.abort()
        return ""


async def through_tunnel(
    open_tunnel: OpenTunnel,
    agent: AgentAddress,
    tls: Tls,
    options: Options = (),
    connect_timeout: float = CONNECT_TIMEOUT,
) -> Connection:
    """A new connection that does not try the agent's address. The caller closes it.

    Raises:
        StatusError: when there is no tunnel, or the handshake in it fails.
    """
    # A gRPC channel cannot be given a socket, so it connects to an abstract one that leads into the tunnel.
    name = f"kybern-tunnel-{secrets.token_hex(16)}"
    tunnel = await open_tunnel(agent.node)
    try:
        listener = socket.create_server(f"\0{name}", family=socket.AF_UNIX)
    except OSError as error:
        await tunnel.close()
        raise errors.unavailable(f"cannot open a socket: {error.strerror}") from error
    listener.setblocking(False)
    relay = spawn(_relay(listener, tunnel), name="tunnel", expected=(OSError,))
    try:
        # A task that is cancelled before its start would close nothing.
        await asyncio.sleep(0)
        # The master has checked that the other end is this node.
        expected = (_EXPECTED_NAME, agent.address)
        connection = await connect(f"unix-abstract:{name}", tls, [*options, expected], connect_timeout)
    except BaseException:
        relay.cancel()
        raise
    return Connection(connection.channel, relay)


async def _relay(listener: socket.socket, tunnel: Pipe) -> None:
    """Carry one connection of this process; any process of the host can connect to an abstract socket."""
    try:
        with listener:
            while True:
                connection, _ = await asyncio.get_running_loop().sock_accept(listener)
                peer = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
                if _CREDENTIALS.unpack(peer)[0] == os.getpid():
                    break
                connection.close()
        with connection:
            await splice(SocketPipe(connection), tunnel)
    finally:
        await tunnel.close()
