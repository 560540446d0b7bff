"""Heartbeats and nodes' watches over gRPC."""

from __future__ import annotations

import asyncio
import contextlib
from pathlib import Path
from typing import Any

import grpc.aio
import pytest

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.records.nodes import node_findings
from kybern.client.interface import EventType, revision_of
from kybern.client.memory_store import MemoryStore
from kybern.config.models import Cluster
from kybern.pb.v1 import heartbeats_pb2 as pb
from kybern.pb.v1 import heartbeats_pb2_grpc
from kybern.pki import GROUP_MASTERS
from kybern.rpc.credentials import open_channel
from kybern.rpc.server import RpcServer
from kybern.rpc.streams import send
from kybern.timing import timing
from master.controllers.nodes.relay import Relay
from tests.integration.apiserver.api import read
from tests.integration.apiserver.certificates import Certificates, free_address
from tests.integration.apiserver.conftest import api_server
from tests.integration.apiserver.grpc_servers import connected, serving


async def test_the_leader_collects_the_heartbeats_from_another_master(tmp_path: Path) -> None:
    certificates = Certificates(tmp_path)
    relay = Relay(certificates.issue("kybern:master:m2", GROUP_MASTERS), [])
    async with (
        api_server(MemoryStore()) as api,
        serving(api, certificates) as server,
        contextlib.aclosing(relay.reports(server.address)) as reports,
    ):
        # However busy the machine is, a collected report counts until the end of the test.
        api.handlers.heartbeats.timing = lambda: timing(Cluster(node_grace_period=600), 1)
        assert not api.handlers.heartbeats.receive("n1")
        assert list(await anext(reports)) == ["n1"]
        assert not await anext(reports)
        assert api.handlers.heartbeats.receive("n1")
        assert (await anext(reports))["n1"] > 0
        await server.stop(0)
        with pytest.raises(StatusError):
            await anext(reports)


@pytest.mark.parametrize("group", ["system:nodes", "system:masters"])
async def test_only_a_master_collects_heartbeats(tmp_path: Path, group: str) -> None:
    certificates = Certificates(tmp_path)
    async with api_server(MemoryStore()) as api, serving(api, certificates) as server:
        with pytest.raises(StatusError, match="only a master"):
            await anext(Relay(certificates.issue("system:node:n1", group), []).reports(server.address))


async def test_a_refusal_that_crosses_a_request_keeps_its_reason(tmp_path: Path) -> None:
    certificates = Certificates(tmp_path)
    async with (
        api_server(MemoryStore()) as api,
        serving(api, certificates) as server,
        open_channel(server.address, certificates.issue("ann")) as user,
    ):
        # The master refuses without reading. The write comes before, with and after that.
        for steps in range(100):
            call: Any = heartbeats_pb2_grpc.HeartbeatRelayStub(user).Collect()
            for _ in range(steps):
                await asyncio.sleep(0)
            await send(call, pb.CollectRequest())
            with pytest.raises(grpc.aio.AioRpcError, match="only a master"):
                await call.read()


async def test_an_old_master_has_no_heartbeats_to_collect(tmp_path: Path) -> None:
    certificates = Certificates(tmp_path)
    server = RpcServer(free_address(), certificates.issue("kube-apiserver", server=True), [])
    await server.start()
    try:
        with pytest.raises(StatusError):
            await anext(Relay(certificates.issue("kybern:master:m2", GROUP_MASTERS), []).reports(server.address))
    finally:
        await server.stop(0)


@pytest.mark.parametrize(("groups", "seconds"), [("system:nodes", [2]), ("system:masters", [1, 2])])
async def test_a_node_is_not_sent_the_heartbeat_times_and_findings_of_nodes(
    tmp_path: Path, groups: str, seconds: list[int]
) -> None:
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
        for metadata in ({"annotations": {node_findings.ANNOTATION: "[]"}}, {"labels": {"a": "b"}}):
            await admin.patch(resources.NODES, "n2", {"metadata": metadata})
        while not (nodes := [read(e.object) for e in await anext(watch) if e.type is not EventType.BOOKMARK]):
            pass
        assert ("labels" in nodes[0]["metadata"]) is (groups == "system:nodes")
        await watch.aclose()
    assert seen == [*seconds, *(second + 2 for second in seconds)]
