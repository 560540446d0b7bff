"""A real API server and the blob stores of three nodes, on loopback. Their clock can be moved forward."""

from __future__ import annotations

import contextlib
import io
from collections.abc import AsyncIterator
from datetime import datetime, timedelta
from pathlib import Path

import pytest

from kybern.api.resources import DEPLOYMENTS, NODES
from kybern.client.grpc import GrpcClient
from kybern.client.interface import PatchType
from kybern.client.kubeconfig import read_access
from kybern.client.memory_store import MemoryStore
from kybern.client.rest import Api
from kybern.clock import SystemClock
from kybern.config.models import Cluster, NodeConfig, Tls
from kybern.images import push as client
from kybern.images.manifests import digest_of
from kybern.rpc.agents import AgentAddress, AgentDialer
from kybern.rpc.connections import Connection, Options
from kybern.rpc.server import RpcServer
from master.apiserver.local_client import LocalClient
from master.apiserver.server import ApiServer
from master.auth import users
from master.images.service import ImageService
from master.rest.server import RestServer
from node.images.service import BLOBS_FOLDER, BlobService
from tests.integration.apiserver.bootstrapping import bootstrap
from tests.integration.control.served import SIGNING_KEY
from tests.integration.rest.serving import Served, make_config, node_tls, tls
from tests.ports import free_port


class MovableClock(SystemClock):
    skipped = 0.0

    def monotonic(self) -> float:
        return self.skipped

    def now(self) -> datetime:
        return super().now() + timedelta(seconds=self.skipped)


class _KeptConnection(Connection):
    async def close(self) -> None:
        pass


class KeepingDialer(AgentDialer):
    """With `keeps`, it connects to each agent only once, which saves a test of many rounds most of its work.

    That is not for tests of failures: closing its connection is what ends an interrupted call.
    """

    def __init__(self, tls: Tls, stack: contextlib.AsyncExitStack) -> None:
        super().__init__(tls)
        self.keeps = False
        self._stack = stack
        self._kept: dict[AgentAddress, Connection] = {}

    async def connect(self, agent: AgentAddress, options: Options = (), **timeouts: float) -> Connection:
        if not self.keeps:
            return await super().connect(agent, options, **timeouts)
        if agent not in self._kept:
            connection = await super().connect(agent, options, **timeouts)
            self._stack.push_async_callback(connection.close)
            self._kept[agent] = _KeptConnection(connection.channel)
        return self._kept[agent]


class World:
    """The nodes n1, n2 and n3 are of this age order."""

    def __init__(self, folder: Path, server: ApiServer, store: MemoryStore, stack: contextlib.AsyncExitStack) -> None:
        self.folder, self.server, self.store, self._stack = folder, server, store, stack
        self.clock = MovableClock()
        self.config = make_config(folder)
        self.client = LocalClient(server.handlers, users.APISERVER)
        self.dialer = KeepingDialer(self.config.client_tls, stack)
        self.images = ImageService(self.config, server.settings, store, server.lookup, self.clock, self.dialer)
        self.agents: dict[str, RpcServer] = {}
        self.blobs: dict[str, BlobService] = {}

    async def start(self) -> None:
        rest = RestServer(self.server.handlers, self.server.authenticator, self.config, images=self.images)
        rpc = RpcServer(self.config.grpc_address, self.config.tls, [])
        self.images.serve(rpc)
        for part in (rest, rpc):
            await part.start()
            self._stack.push_async_callback(part.stop, 0)
        self.served = Served(rest, self.config, self.folder)
        self.access = read_access([self.served.kubeconfig()], "")
        self.api = await self._stack.enter_async_context(Api(self.access))

    def grpc(self, certificate: str) -> GrpcClient:
        made = GrpcClient([self.config.grpc_address], tls(self.folder, certificate))
        self._stack.push_async_callback(made.close)
        return made

    async def join(self, name: str, *, full: bool = False, old: bool = False) -> None:
        port, files = free_port(), node_tls(self.folder, name)
        eviction = {"nodefs.available": "1Pi"} if full else {}
        config = NodeConfig(name, "127.0.0.1", f"127.0.0.1:{port}", [], files, self.folder / name, eviction=eviction)
        self.blobs[name], self.agents[name] = (
            BlobService(config, self.clock),
            RpcServer(config.agent_address, files, []),
        )
        if not old:
            self.blobs[name].serve(self.agents[name])
        await self.agents[name].start()
        self._stack.push_async_callback(self.agents[name].stop, 0)
        addresses = [{"type": "InternalIP", "address": "127.0.0.1"}]
        await self.client.create(NODES, {"metadata": {"name": name}})
        await self._patch(name, addresses=addresses, daemonEndpoints={"kubeletEndpoint": {"Port": port}})
        await self.set_ready(name, ready=True)

    async def set_ready(self, name: str, *, ready: bool) -> None:
        await self._patch(name, conditions=[{"type": "Ready", "status": str(ready)}])

    async def _patch(self, name: str, **status: object) -> None:
        await self.client.patch(NODES, name, {"status": status}, subresource="status", type=PatchType.MERGE)
        await self.server.lookup.catch_up()

    async def push(self, archive: bytes, api: Api | None = None, **options: str) -> client.Pushed:
        file = io.BytesIO(archive)
        (pushed,) = [p async for p in client.push_archive(api or self.api, file, "a.tar", **options)]  # type: ignore[arg-type]
        return pushed

    async def deploy(self, name: str, image: str) -> None:
        labels = {"app": name}
        template = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "main", "image": image}]}}
        spec = {"selector": {"matchLabels": labels}, "template": template}
        await self.client.create(DEPLOYMENTS, {"metadata": {"name": name}, "spec": spec}, "default")

    async def copies(self) -> dict[str, int]:
        return {image.name: image.copies for image in await client.list_images(self.api)}

    async def maintain(self, after: float = 0.0) -> None:
        self.clock.skipped += after
        await self.images.pushed.maintain()

    def path(self, node: str, layer: bytes) -> Path:
        return self.folder / node / BLOBS_FOLDER / digest_of(layer).removeprefix("sha256:")

    def holders(self, layer: bytes) -> list[str]:
        return [name for name in self.agents if self.path(name, layer).exists()]

    def files(self) -> list[Path]:
        return list(self.folder.glob(f"*/{BLOBS_FOLDER}/*"))


@pytest.fixture
async def empty(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[World]:
    """A cluster without nodes. The client does not retry."""
    monkeypatch.setattr(client, "_RETRY_DELAYS", ())
    store, cluster = MemoryStore(), Cluster()
    async with (
        ApiServer(store, cluster=cluster, signing_key=SIGNING_KEY) as server,
        contextlib.AsyncExitStack() as stack,
    ):
        world = World(tmp_path, server, store, stack)
        await bootstrap(server)
        await world.start()
        yield world
    await store.close()


@pytest.fixture
async def world(empty: World) -> World:
    for name in ("n1", "n2", "n3"):
        await empty.join(name)
    return empty
