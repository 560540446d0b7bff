"""The node's Lease is renewed although its masters are slow or its own event loop is blocked."""

from __future__ import annotations

import asyncio
import threading
from pathlib import Path
from typing import Any

import pytest

from kybern.api import resources
from kybern.api.records.nodes import node_leases
from kybern.api.types import Lease, decode
from kybern.client.fake import FakeClient
from kybern.client.memory_store import MemoryStore
from kybern.clock import LoopClock, SystemClock, run_virtual
from kybern.config.models import Cluster, NodeConfig, Tls
from kybern.struct import replace
from node.agent.nodestatus.lease import NAMESPACE, NodeLease
from node.heartbeat import BackupHeartbeat
from node.standby import extension
from tests.integration.apiserver.api import Api, read
from tests.integration.apiserver.certificates import Certificates, free_address
from tests.integration.apiserver.conftest import api_server
from tests.integration.apiserver.grpc_servers import connected, serving


def config_of(tls: Tls, **cluster: Any) -> NodeConfig:
    return NodeConfig("n1", "127.0.0.1", "127.0.0.1:0", [], tls, Path(), cluster=Cluster(**cluster))


def test_lease_renewals_slower_than_their_interval_still_arrive(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        clock, arrivals = LoopClock(), list[float]()
        client = FakeClient(clock)

        async def slow(*_: Any, **__: Any) -> bytes:
            await asyncio.sleep(5)
            arrivals.append(clock.monotonic())
            return b"{}"

        monkeypatch.setattr(client, "patch", slow)
        lease = NodeLease(config_of(Tls(Path(), Path(), Path())), client, clock, lambda: "uid", lambda: True)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(lease.run(), 30)
        assert len(arrivals) >= 12

    run_virtual(main())


async def test_the_lease_is_renewed_while_the_agents_loop_is_blocked(tmp_path: Path) -> None:
    certificates, unblock = Certificates(tmp_path), threading.Event()
    config = config_of(certificates.issue("system:node:n1", "system:nodes"), node_lease_interval=0.5)

    async def blocked_agent(masters: list[str]) -> None:
        standing_by = asyncio.create_task(BackupHeartbeat(config, lambda: masters, str, SystemClock()).run())
        await asyncio.sleep(0)
        unblock.wait(60)
        standing_by.cancel()
        await asyncio.wait([standing_by])

    async def renewed(api: Api) -> None:
        admin = certificates.issue("kubernetes-admin", "system:masters")
        async with serving(api, certificates) as server, connected([server.address], admin) as client:
            await client.create(resources.NAMESPACES, {"metadata": {"name": NAMESPACE}})
            await client.create(resources.LEASES, {"metadata": {"name": "n1"}, "spec": {}}, NAMESPACE)
            agent = asyncio.create_task(asyncio.to_thread(asyncio.run, blocked_agent([free_address(), server.address])))
            try:
                while b"renewTime" not in (lease := await client.get(resources.LEASES, "n1", NAMESPACE)):
                    assert not agent.done()
                    await asyncio.sleep(0.1)
                assert read(lease)["spec"].keys() == {"renewTime"}
                assert node_leases.grace_period(decode(lease, Lease)) == 8
            finally:
                unblock.set()
                await agent

    async with api_server(MemoryStore()) as api:
        await renewed(api)


@pytest.mark.parametrize(("configured", "granted"), [(8, 60), (120, 120)])
async def test_a_stand_in_asks_the_first_master_that_answers_for_time(tmp_path, configured, granted):
    certificates = Certificates(tmp_path)
    config = config_of(certificates.issue("system:node:n1", "system:nodes"), node_grace_period=configured)
    admin = certificates.issue("kubernetes-admin", "system:masters")
    async with (
        api_server(MemoryStore()) as api,
        serving(api, certificates) as server,
        connected([server.address], admin) as client,
    ):
        await client.create(resources.NAMESPACES, {"metadata": {"name": NAMESPACE}})
        await client.create(resources.LEASES, {"metadata": {"name": "n1"}, "spec": {}}, NAMESPACE)
        caller = extension.Caller.of(replace(config, masters=[free_address(), server.address]), "")
        await asyncio.to_thread(extension.ask_for_time, caller, tmp_path, SystemClock(), threading.Event())
        assert node_leases.grace_period(decode(await client.get(resources.LEASES, "n1", NAMESPACE), Lease)) == granted
