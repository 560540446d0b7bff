"""Stops and removals that race with a container's own exit."""

from __future__ import annotations

from contextlib import nullcontext
from unittest.mock import AsyncMock

import grpc
import pytest
from grpc.aio import AioRpcError, Metadata

from node.runtime.cri.client import CriClient
from node.runtime.interface import ContainerRuntimeError

# As containerd 1.6 words it.
RACE = 'failed to forcibly stop container "a": failed to kill container "a": ttrpc: closed: unknown'


@pytest.mark.parametrize(
    ("errors", "calls", "outcome"),
    [
        ([RACE], 2, nullcontext()),
        ([RACE] * 10, 4, pytest.raises(ContainerRuntimeError, match="ttrpc: closed")),
        (["device or resource busy"], 1, pytest.raises(ContainerRuntimeError, match="busy")),
    ],
    ids=["the race", "a shim that stays away", "another error"],
)
async def test_only_the_race_with_an_exit_is_retried(tmp_path, errors, calls, outcome):
    failures = [AioRpcError(grpc.StatusCode.UNKNOWN, Metadata(), Metadata(), text) for text in errors]
    method = AsyncMock(side_effect=[*failures, "removed"])
    client = CriClient(f"unix://{tmp_path}/cri.sock")
    with outcome:
        assert await client.end(method, "request", seconds=1) == "removed"
    await client.close()
    assert method.await_count == calls
