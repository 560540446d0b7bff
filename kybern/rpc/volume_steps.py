"""How an agent's service calls the code that runs the steps of `NodeAgent.Volume` and `NodeAgent.Export`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Protocol

from kybern.pb.v1 import node_agent_pb2 as pb

# Takes a response of an export, and waits while its receiver is behind.
Send = Callable[[pb.VolumeResponse], Awaitable[None]]


class RunStep(Protocol):
    """Runs a step that a master asks for."""

    async def __call__(self, request: pb.VolumeRequest, send: Send | None = None, /) -> pb.VolumeResponse:
        """Return the step's last response. Raises StatusError."""
        ...
