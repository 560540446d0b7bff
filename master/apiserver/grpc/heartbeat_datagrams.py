"""Answers heartbeats over UDP (`kybern.rpc.heartbeat_datagrams`) on the gRPC port, while a stream has a session."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
from collections.abc import Callable
from dataclasses import dataclass, field

from kybern.config.addresses import split
from kybern.rpc.heartbeat_datagrams import ID_BYTES, SIZE, Kind, Session

log = logging.getLogger(__name__)

# Linux gives an unprivileged socket room for about 500 datagrams. This many share the port, so that one from each of
# 5,000 nodes can wait for a busy loop.
_SOCKETS, _BUFFER_BYTES = 16, 1 << 20
# The sockets are emptied on a timer: waking up for each datagram would cost more than answering it, and a transport
# reads only a few in an iteration of the loop, however long those take.
_POLL_INTERVAL, _MAX_READS = 0.1, 600


@dataclass(slots=True)
class Peer:
    """The node at the other end of a stream. Datagrams up to `sequence` count no more."""

    node: str
    session: Session = field(default_factory=Session)
    sequence: int = 0


class DatagramListener:
    """`accept` takes a node's heartbeat, and says whether it counts."""

    def __init__(self, address: str, accept: Callable[[str], bool]) -> None:
        self._address, self._accept = address, accept
        self._peers: dict[bytes, Peer] = {}
        self._sockets: list[socket.socket] = []
        self._timer: asyncio.TimerHandle | None = None
        self._failed = False

    def add(self, node: str) -> Peer | None:
        """A new session, until `remove`; None if the port cannot be opened."""
        if not self._sockets and not self._open():
            return None
        peer = Peer(node)
        self._peers[peer.session.id] = peer
        return peer

    def remove(self, peer: Peer) -> None:
        """End a session. The port closes with the last one."""
        del self._peers[peer.session.id]
        if not self._peers:
            self._close()

    def _open(self) -> bool:
        host, port = split(self._address)
        try:
            for _ in range(_SOCKETS):
                sock = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_DGRAM)
                self._sockets.append(sock)
                sock.setblocking(False)
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _BUFFER_BYTES)
                sock.bind((host, port))
        except OSError as error:
            self._close()
            if not self._failed:
                log.warning("cannot listen on %s (UDP): %s; heartbeats use gRPC", self._address, error)
            self._failed = True
            return False
        self._poll()
        return True

    def _close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        while self._sockets:
            self._sockets.pop().close()

    def _poll(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(_POLL_INTERVAL, self._poll)
        for sock in self._sockets:
            # It is empty, or an answer cannot be sent; that node asks again on its stream.
            with contextlib.suppress(OSError):
                for _ in range(_MAX_READS):
                    datagram, sender = sock.recvfrom(SIZE + 1)
                    if answer := self._answer(datagram):
                        sock.sendto(answer, sender)

    def _answer(self, datagram: bytes) -> bytes:
        peer = self._peers.get(datagram[:ID_BYTES])
        if peer is None or (decoded := peer.session.decode(datagram)) is None:
            return b""
        sequence, kind = decoded
        if kind != Kind.HEARTBEAT:
            return b""
        # A copy, or one that the stream has overtaken, must not keep a dead node alive. The refusal still tells a node
        # that was only slow that the port is open.
        fresh, peer.sequence = sequence > peer.sequence, max(sequence, peer.sequence)
        return peer.session.encode(sequence, Kind.ACCEPTED if fresh and self._accept(peer.node) else Kind.REFUSED)
