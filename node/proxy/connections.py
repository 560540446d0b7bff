"""Tries whether this node and its Ingress proxy reach the endpoints of a Service, and whether the proxy answers.

The proxy's counters would not do: they say nothing about a site without visitors, nor that a fault is over.
"""

from __future__ import annotations

import asyncio
import ctypes
import errno
import os
import socket
import struct
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from ipaddress import IPv4Network
from itertools import islice

from kybern.api.types import EndpointSlice
from kybern.api.types.ingresses import HEALTH_PATH
from kybern.connections import CONNECT_TIMEOUT, MAX_ENDPOINTS
from kybern.key import Key
from kybern.pb.v1 import node_agent_pb2 as pb
from node.network.ipam import parse_address
from node.network.policies.proxy_identity import PROXY_GROUP
from node.proxy.model import Target

# The ready endpoints of a Service, by the name of its port.
Endpoints = Mapping[str, Collection[Target]]
InTheWay = Callable[[Target], Awaitable[Sequence[Key]]]


def pods_behind(slices: Iterable[EndpointSlice], pods: IPv4Network) -> Endpoints:
    """The ready TCP endpoints in the pod network. A tenant may write other addresses, which are not tried."""
    endpoints: dict[str, set[Target]] = defaultdict(set)
    for each in slices:
        ready = (e.addresses[0] for e in each.endpoints if e.addresses and e.conditions.ready is not False)
        addresses = [address for address in map(parse_address, ready) if address is not None and address in pods]
        for port in each.ports:
            if port.protocol == "TCP" and port.port:
                endpoints[port.name].update(Target(address, port.port) for address in addresses)
    return endpoints


async def try_endpoints(
    endpoints: Callable[[], Endpoints], in_the_way: InTheWay, *, as_proxy: bool
) -> pb.ConnectResponse:
    """Connect to the endpoints at once. Those that have left the Service meanwhile are not reported."""
    chosen = _spread(endpoints())
    errors = await asyncio.gather(*((_ask_backend if as_proxy else connect)(target) for _, target in chosen))
    current = endpoints()
    response = pb.ConnectResponse(ports=list(current))
    for (name, target), error in zip(chosen, errors, strict=True):
        if target in current.get(name, ()):
            add = partial(response.attempts.add, port_name=name, address=str(target.address), port=target.port)
            policies = await in_the_way(target) if error == errno.ETIMEDOUT else ()
            add(error=error, policies=map(str, policies))
    return response


def _spread(endpoints: Endpoints) -> list[tuple[str, Target]]:
    """Neighbouring addresses are on the same node, so each port of a large Service is sampled at even distances."""
    share = max(1, MAX_ENDPOINTS // max(1, len(endpoints)))
    return [
        (name, target)
        for name, targets in islice(endpoints.items(), MAX_ENDPOINTS)
        for target in sorted(targets)[:: 1 + max(0, len(targets) - 1) // share]
    ]


async def visit(proxy: Target) -> int:
    """Send the proxy a request, and return the number of the error, or 0."""
    return await _request(proxy, f"GET {HEALTH_PATH} HTTP/1.0\r\n\r\n".encode(), os.getegid())


async def _ask_backend(target: Target) -> int:
    """Connect to a site's pod as the proxy, and end at once. A server that works then closes its side too.

    Any request would fill its log, and a framework such as Django would mail an error for the unknown host.
    """
    return await _request(target, b"", PROXY_GROUP)


async def _request(target: Target, request: bytes, group: int) -> int:
    """The number of the error, which is ETIME if there is a connection and no answer. Any answer gives 0.

    A connection alone proves nothing, because the kernel accepts it for a program that hangs.
    """
    loop, is_connected = asyncio.get_running_loop(), False
    try:
        with _in_group(group):
            connection = _socket_for(target)
        with connection:
            async with asyncio.timeout(CONNECT_TIMEOUT):
                await loop.sock_connect(connection, (str(target.address), target.port))
                is_connected = True
                if request:
                    await loop.sock_sendall(connection, request)
                else:
                    connection.shutdown(socket.SHUT_WR)
                await loop.sock_recv(connection, 4096)
    except OSError as error:
        if is_connected:
            # A reset is an answer too.
            return errno.ETIME if isinstance(error, TimeoutError) else 0
        return error.errno or errno.ETIMEDOUT
    return 0


def _socket_for(target: Target) -> socket.socket:
    family = socket.AF_INET if target.address.version == 4 else socket.AF_INET6
    return socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)


async def connect(target: Target) -> int:
    """The number of the error, or 0.

    The last packet of the handshake is delayed, and a reset takes its place. So the program usually does not see the
    connection: MySQL would ban a host after a hundred that end without a word, and others would log each.
    """
    try:
        with _socket_for(target) as connection:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 0)
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            async with asyncio.timeout(CONNECT_TIMEOUT):
                await asyncio.get_running_loop().sock_connect(connection, (str(target.address), target.port))
    except OSError as error:
        return error.errno or errno.ETIMEDOUT
    return 0


@contextmanager
def _in_group(group: int) -> Iterator[None]:
    """A socket belongs to the file system group of the thread that makes it. Other threads keep theirs."""
    setfsgid = ctypes.CDLL(None).setfsgid
    before = setfsgid(group)
    try:
        yield
    finally:
        setfsgid(before)
