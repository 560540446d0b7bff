"""Lets many tasks write to one gRPC stream. What they add while a message is being sent goes into the next one."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Generic, TypeVar

Message = TypeVar("Message")

# Bytes that may wait before `room` does. On a slow link, an urgent part waits for about two such messages.
MESSAGE_BYTES = 64 << 10


class Outbox(Generic[Message]):
    """`empty` makes a message."""

    def __init__(self, empty: Callable[[], Message]) -> None:
        self._empty = empty
        self._next, self._size = empty(), 0
        self._filled, self._taken = asyncio.Event(), asyncio.Event()

    def next(self, size: int = 0) -> Message:
        """The message that goes out next, to which the caller adds so many bytes before it awaits anything."""
        self._size += size
        self._filled.set()
        return self._next

    async def room(self) -> None:
        """Wait while the next message is full."""
        while self._size >= MESSAGE_BYTES:
            self._taken.clear()
            await self._taken.wait()

    async def run(self, write: Callable[[Message], Awaitable[object]]) -> None:
        """Send until cancelled, or until `write` raises."""
        while True:
            await self._filled.wait()
            self._filled.clear()
            self._taken.set()
            await write(self._take())

    def _take(self) -> Message:
        message, self._next, self._size = self._next, self._empty(), 0
        return message
