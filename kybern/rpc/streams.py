"""Writing to a gRPC stream that the server may end at any moment.

When a write crosses the server's last frame, grpc.aio replaces the server's status with INTERNAL, "Internal error from
Core" (https://github.com/grpc/grpc/issues/36066). A refusal or a clean end would then look like a broken server.
"""

from __future__ import annotations

import asyncio
from typing import Any, TypeVar

import grpc.aio

Request = TypeVar("Request")


async def send(call: grpc.aio.StreamStreamCall[Request, Any], message: Request) -> bool:
    """Write a message. Returns False if the stream has ended; reading it gives the remaining responses and the status.

    Only one task may write at a time. gRPC delivers the status after the last response, so a write that fails
    returns only once the responses have been read.
    """
    keep_status(call)
    try:
        await call.write(message)
    except (grpc.aio.AioRpcError, asyncio.InvalidStateError):
        return False
    return not call.done()


def keep_status(call: object) -> None:
    """Protect a call's status from its failed writes. For calls that write from an iterator; `send` does it itself."""
    # grpcio has no public hook. If a release drops this attribute, writes work as that release has them.
    core = vars(call).get("_cython_call")
    if core is not None and not isinstance(core, _KeepsStatus):
        vars(call)["_cython_call"] = _KeepsStatus(core)


class _KeepsStatus:
    """grpcio's inner call object, except that a failed write leaves the status alone."""

    def __init__(self, core: object) -> None:
        self._core = core

    def __getattr__(self, name: str) -> object:
        return getattr(self._core, name)

    def set_internal_error(self, _reason: str) -> None:
        pass
