"""The routes that pass a user's files on to a node, with a real API server and a stand-in for the agent."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from cli.data.volumes.volume_requests import VolumeRequests
from kybern.api import errors
from kybern.api.errors import StatusError
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.records.backups.volume_transfers import Request, new_claim
from kybern.backups import restic
from kybern.formats.tar import PIECE_BYTES
from kybern.pb.v1 import node_agent_pb2 as pb
from master.controllers.backups import agents
from master.interface import User
from master.rest import volume_imports
from master.rest.volume_files import VolumeFileHandler
from tests.integration.control.served import ServedWorld, serving

ADMIN = User("admin", groups=("system:masters",))


@pytest.fixture
async def world() -> AsyncIterator[ServedWorld]:
    async with serving(1) as served:
        yield served


async def test_the_files_of_a_volume_need_rights_and_a_bound_claim(world: ServedWorld) -> None:
    handler = VolumeFileHandler(world.server.handlers, world.client, AsyncMock())
    claim = new_claim("data", "1Gi")
    claim["spec"]["volumeName"] = "of-another-namespace"
    await world.client.create(PERSISTENT_VOLUME_CLAIMS, claim, "default")
    refusals = ((User("stranger"), "GET", "forbidden"), (ADMIN, "GET", "is not bound"), (ADMIN, "PUT", "`path`"))
    for user, method, refusal in refusals:
        with pytest.raises(StatusError, match=refusal):
            await handler.handle(user, method, {"namespace": "default", "claim": "data"}, b"")


async def test_overlapping_pieces_reach_a_node_that_refuses_early_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    received, connections = bytearray(), []

    async def agent(message: bytes, **_: object) -> pb.VolumeResponse:
        step = pb.VolumeRequest.FromString(message)
        await asyncio.sleep(0.05 if step.piece.offset % 2 else 0)
        if step.piece.offset != len(received):
            raise errors.bad_request("the beginning of the archive is gone")
        received.extend(step.piece.data)
        return pb.VolumeResponse()

    async def connect(*_: object) -> object:
        connections.append(AsyncMock(channel=Mock(unary_unary=lambda *_: agent)))
        return volume_imports._Route(connections[-1], pb.VolumeDirectory(), None)

    async def ask(_method: str, _path: str, query: Any, data: bytes, _type: str) -> None:
        await handler.receive(ADMIN, query, data)

    handler = volume_imports.ImportHandler(AsyncMock(), AsyncMock(), AsyncMock())
    monkeypatch.setattr(handler, "_open", connect)
    monkeypatch.setattr(volume_imports, "_IDLE_TIMEOUT", 0.1)
    pieces = (bytes([number]) for number in range(10))
    await VolumeRequests(AsyncMock(ask=ask), "default", print)._upload(
        "data", Request("1", "import", ""), pieces, print
    )
    assert received == bytes(range(10))
    async with asyncio.timeout(60):
        while not all(connection.close.await_count for connection in connections):  # noqa: ASYNC110
            await asyncio.sleep(0.01)


@pytest.mark.parametrize("size", [0, 1, 125, 126, 127, 128, 16383, 16384, PIECE_BYTES])
async def test_a_piece_of_any_size_reaches_the_node_with_the_rest_of_its_request(size: int) -> None:
    data, call = random.randbytes(size), AsyncMock()
    directory = pb.VolumeDirectory(path="/volumes/data", identity="1")
    step = pb.VolumeRequest(
        step=pb.VolumeRequest.RECEIVE, directory=directory, piece=pb.ArchivePiece(offset=7, last=True)
    )
    await agents.ask_over(Mock(channel=Mock(unary_unary=lambda *_: call)), step, data)
    step.piece.data = data
    assert pb.VolumeRequest.FromString(call.call_args.args[0]) == step


@pytest.mark.parametrize("step", ["INIT", "SNAPSHOTS", "FIND_KEY", "ADD_KEY", "REMOVE_KEY", "LOCKS", "UNLOCK"])
async def test_a_master_waits_as_long_as_restic_may_take_on_a_starved_node(step: str) -> None:
    call = AsyncMock()
    request = pb.VolumeRequest(step=getattr(pb.VolumeRequest, step))
    await agents.ask_over(Mock(channel=Mock(unary_unary=lambda *_: call)), request)
    assert call.call_args.kwargs["timeout"] > restic.OPEN_TIMEOUT + restic.MAX_BUSY_TIME
