"""An unreliable connection between a leader and the API server."""

from __future__ import annotations

import asyncio
import itertools
import json
import random
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from typing import Any

from kybern.api import errors, resources
from master.interface import Handlers, Target, User

_WRITES = ("create", "update", "patch", "delete")


class Link:
    """Stands in for the API's handlers. A share (`loss`) of requests, answers and watches is lost; more are late."""

    def __init__(self, handlers: Handlers, rng: random.Random) -> None:
        self._handlers = handlers
        self._rng = rng
        self.registry = handlers.registry
        self._turns = itertools.count(1)
        self.loss = 0.0
        # Every write that was attempted, including those that changed nothing.
        self.writes: list[str] = []

    def __getattr__(self, verb: str) -> Callable[..., Awaitable[Any]]:
        async def call(user: User, target: Target, *arguments: Any, **options: Any) -> Any:
            if verb in _WRITES and target.resource != resources.LEASES:
                event = verb == "create" and target.resource == resources.EVENTS
                name = json.loads(arguments[0].data)["reason"] if event else target.name
                self.writes.append(f"{verb} {target.resource.plural}/{name}")
            await self._travel(0.5)
            answer = await getattr(self._handlers, verb)(user, target, *arguments, **options)
            await self._travel(0.5)
            return answer

        return call

    async def watch(self, *arguments: Any) -> AsyncGenerator[Any, None]:
        turn = next(self._turns)
        async with aclosing(self._handlers.watch(*arguments)) as batches:
            async for events in batches:
                if self.loss or any(event.object for event in events):
                    # The server wakes its watchers in no fixed order, and a seed should always play out the same.
                    await asyncio.sleep(turn * 1e-6)
                await self._travel(8.0)
                if self.loss and self._rng.random() < self.loss / 4:
                    raise errors.expired("too old")
                yield events

    async def _travel(self, longest: float) -> None:
        if self.loss and self._rng.random() < 2 * self.loss:
            await asyncio.sleep(longest * self._rng.random() ** 3)
        if self.loss and self._rng.random() < self.loss:
            raise errors.timeout("lost on the way")
