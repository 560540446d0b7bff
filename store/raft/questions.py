"""Questions that the leader answers from its memory, without the log. Best effort: each is sent once."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable

from store.raft.messages import Answer, Question


class Questions:
    """This member's open questions. `timeout`: seconds to wait for an answer."""

    def __init__(self, send: Callable[[str, Question], bool], timeout: float) -> None:
        self._send = send
        self._timeout = timeout
        self._open: dict[tuple[str, int], asyncio.Future[bytes]] = {}

    async def ask(self, leader: str, body: bytes) -> bytes:
        """The leader's answer; empty if none comes in time."""
        # Random, so that the answer to a question from before a restart is not taken for this one's.
        number = secrets.randbits(62)
        if not self._send(leader, Question(number, body)):
            return b""
        future: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._open[leader, number] = future
        try:
            async with asyncio.timeout(self._timeout):
                return await future
        except TimeoutError:
            return b""
        finally:
            del self._open[leader, number]

    def answered(self, peer: str, answer: Answer) -> None:
        """A peer's answer."""
        future = self._open.get((peer, answer.id))
        if future is not None and not future.done():
            future.set_result(answer.body)
