"""Sends the heartbeats of one stream over UDP (`kybern.rpc.heartbeat_datagrams`), for as long as that works."""

from __future__ import annotations

import asyncio
import contextlib
import logging

from typing_extensions import override

from kybern.config.addresses import split
from kybern.rpc.heartbeat_datagrams import Kind, Session

log = logging.getLogger(__name__)

# One heartbeat in this many takes the stream, whose answer has the current intervals. Where a firewall drops datagrams,
# it is the other way round.
ROUND = 150
# Without any answer to this many, the port counts as blocked.
_PROBES = 3


class DatagramSender(asyncio.DatagramProtocol):
    """`sequence` is the number of the last datagram."""

    def __init__(self, address: str, session: Session) -> None:
        self._address, self._session = address, session
        self._transport: asyncio.DatagramTransport | None = None
        self._answer: asyncio.Future[bool] | None = None
        self._answered = False
        self._turns = self.sequence = 0

    async def beat(self, patience: float) -> bool:
        """Whether the master has accepted a datagram within so many seconds. If not, the stream has to ask."""
        self._turns += 1
        blocked = not self._answered and self.sequence >= _PROBES
        if (self._turns % ROUND == 0) != blocked:
            return False
        loop = asyncio.get_running_loop()
        self.sequence += 1
        self._answer = loop.create_future()
        with contextlib.suppress(OSError):
            async with asyncio.timeout(patience):
                if self._transport is None:
                    self._transport, _ = await loop.create_datagram_endpoint(
                        lambda: self, remote_addr=split(self._address)
                    )
                self._transport.sendto(self._session.encode(self.sequence, Kind.HEARTBEAT))
                if await self._answer:
                    return True
        if not self._answered and self.sequence == _PROBES:
            log.warning("%s does not answer over UDP; heartbeats use gRPC, which costs it more CPU", self._address)
        return False

    @override
    def datagram_received(self, data: bytes, addr: object) -> None:
        sequence, kind = self._session.decode(data) or (0, Kind.HEARTBEAT)
        if kind != Kind.HEARTBEAT:
            # A late answer too shows that the port is open.
            self._answered = True
            if sequence == self.sequence:
                self._settle(kind == Kind.ACCEPTED)

    @override
    def error_received(self, exc: Exception) -> None:
        self._settle(False)

    def _settle(self, accepted: bool) -> None:
        if self._answer is not None and not self._answer.done():
            self._answer.set_result(accepted)

    def close(self) -> None:
        """Close the socket."""
        if self._transport is not None:
            self._transport.close()
