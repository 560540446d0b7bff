"""Heartbeats and nodes' watches over gRPC."""

from __future__ import annotations

import asyncio
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.client.heartbeats import HeartbeatSender
from kybern.client.interface import EventType, revision_of
from kybern.client.memory_store import MemoryStore
from kybern.rpc.server import RpcServer
from tests.integration.apiserver.api import read
from tests.integration.apiserver.certificates import Certificates, free_address
from tests.integration.apiserver.conftest import api_server
from tests.integration.apiserver.test_grpc import connected, serving


async def test_a_heartbeat_is_accepted_only_within_a_term_and_only_from_a_node(tmp_path: Path) -> None:
    certificates, heard, term = Certificates(tmp_path), list[str](), SimpleNamespace(remaining=1.0)
    async with (
        api_server(MemoryStore()) as api,
        serving(api, certificates) as server,
        connected([server.address], certificates.issue("system:node:n1", "system:nodes")) as node,
        connected([server.address], certificates.issue("system:node:n2")) as user,
    ):
        sender = HeartbeatSender(node.heartbeat_streams, 60)
        assert not await sender.send()
        with api.handlers.heartbeats.receiving(term, lambda name, _: heard.append(name)):
            assert [await sender.send() for _ in range(3)] == [True] * 3
            stream = (await user.heartbeat_streams())[server.address]()
            with pytest.raises(StatusError, match="only a node"):
                await stream.beat(60)
            term.remaining = 0.0
            assert not await sender.send()
        assert heard == ["n1"] * 3
        assert sender.lease_interval == 10


async def test_a_refusal_that_crosses_a_heartbeat_keeps_its_reason(tmp_path: Path) -> None:
    certificates = Certificates(tmp_path)
    async with (
        api_server(MemoryStore()) as api,
        serving(api, certificates) as server,
        connected([server.address], certificates.issue("ann")) as user,
    ):
        # The master refuses without reading. The write comes before, with and after that.
        for steps in range(100):
            stream = (await user.heartbeat_streams())[server.address]()
            for _ in range(steps):
                await asyncio.sleep(0)
            with pytest.raises(StatusError, match="only a node"):
                await stream.beat(60)


async def test_an_old_master_accepts_no_heartbeat(tmp_path: Path) -> None:
    certificates = Certificates(tmp_path)
    server = RpcServer(free_address(), certificates.issue("kube-apiserver", server=True), [])
    await server.start()
    try:
        async with connected([server.address], certificates.issue("system:node:n1", "system:nodes")) as node:
            assert not await HeartbeatSender(node.heartbeat_streams, 60).send()
    finally:
        await server.stop(0)


@pytest.mark.parametrize(("groups", "seconds"), [("system:nodes", [2]), ("system:masters", [1, 2])])
async def test_a_node_is_not_sent_the_heartbeat_times_of_nodes(tmp_path: Path, groups: str, seconds: list[int]) -> None:
    def status(ready: str, second: int) -> dict[str, Any]:
        condition = {"type": "Ready", "status": ready, "lastHeartbeatTime": f"2026-01-01T00:00:0{second}Z"}
        return {"status": {"conditions": [condition]}}

    certificates, seen = Certificates(tmp_path), list[int]()
    async with (
        api_server(MemoryStore()) as api,
        serving(api, certificates) as server,
        connected([server.address], certificates.issue("kubernetes-admin", "system:masters")) as admin,
        connected([server.address], certificates.issue("system:node:n1", groups)) as client,
    ):
        since = revision_of(await admin.create(resources.NODES, {"metadata": {"name": "n2"}, **status("True", 0)}))
        # The watch is told of the first two changes from its history, and of the others as they happen.
        for steps in ([("True", 1), ("False", 2)], [("False", 3), ("True", 4)]):
            for ready, second in steps:
                await admin.patch(resources.NODES, "n2", status(ready, second), subresource="status")
            if not seen:
                watch: Any = client.watch(resources.NODES, since=since)
            while steps[-1][1] not in seen:
                nodes = [read(e.object) for e in await anext(watch) if e.type is not EventType.BOOKMARK]
                seen += [int(node["status"]["conditions"][0]["lastHeartbeatTime"][-2]) for node in nodes]
        await watch.aclose()
    assert seen == [*seconds, *(second + 2 for second in seconds)]
