"""`/kybern/v1/store/snapshot`: a snapshot of the store, passed on as it arrives."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing

from aiohttp import web

from kybern.api import errors
from kybern.client.store import StoreRefusedError, StoreUnavailableError
from master.auth.attributes import EVERY_RESOURCE
from master.interface import Handlers, Target, User
from master.rest.http.deferred_response import DeferredResponse


class SnapshotHandler:
    """Answers those who may list everything. The right to a path is not enough, since many roles have all paths."""

    def __init__(self, handlers: Handlers, snapshot: Callable[[], AsyncGenerator[bytes, None]]) -> None:
        self._handlers = handlers
        self._snapshot = snapshot

    async def handle(self, request: web.BaseRequest, user: User) -> web.StreamResponse:
        """Send a snapshot.

        Raises:
            StatusError: 403 for other users; 503 when the store gives none.
        """
        await self._handlers.permit(user, "list", Target(EVERY_RESOURCE))
        answer = DeferredResponse(request, web.StreamResponse(headers={"Content-Type": "application/octet-stream"}))
        try:
            async with aclosing(self._snapshot()) as chunks:
                async for chunk in chunks:
                    await answer.write(chunk)
        except (StoreUnavailableError, StoreRefusedError) as error:
            if answer.begun:
                raise ConnectionResetError("the store's snapshot broke off") from error
            raise errors.unavailable(f"the store gives no snapshot: {error}") from error
        return answer.response
