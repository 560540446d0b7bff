"""A master's part in images: `kybern.v1.Images` for nodes, and the loop that looks after pushed images."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import cached_property, partial
from typing import TYPE_CHECKING

import msgspec

from kybern.api import errors, resources
from kybern.api.errors import StatusError
from kybern.api.types import Node
from kybern.api.types.base import decode
from kybern.client.store import StoreClient, StoreRefusedError, StoreUnavailableError, prefix_end
from kybern.clock import Clock
from kybern.config.live import LiveSettings
from kybern.config.models import MasterConfig
from kybern.images import references
from kybern.pb.v1 import images_pb2 as pb
from kybern.pb.v1 import images_pb2_grpc
from kybern.pki import GROUP_NODES
from kybern.rpc.agents import AgentDialer
from kybern.rpc.credentials import peer_identity
from kybern.rpc.errors import abort
from kybern.rpc.registration import Context
from kybern.rpc.server import RpcServer
from master.images.keys import EVER_PUSHED
from master.images.registries import endpoints_of
from master.storage.keys import MASTERS
from master.storage.lookup import Lookup

if TYPE_CHECKING:
    from master.images.store import ImageStore

log = logging.getLogger(__name__)

SERVICE_NAME = "kybern.v1.Images"
# Seconds between two rounds of maintenance; a round asks every node, so large clusters get fewer.
_INTERVAL = 15.0
_INTERVAL_PER_NODE = 0.5


class ImageService(images_pb2_grpc.ImagesServicer):
    """One for each API server."""

    def __init__(
        self,
        config: MasterConfig,
        settings: LiveSettings,
        store: StoreClient,
        lookup: Lookup,
        clock: Clock,
        dialer: AgentDialer,
    ) -> None:
        self._dialer = dialer
        self._config = config
        self._settings = settings
        self._store = store
        self._lookup = lookup
        self._clock = clock

    @cached_property
    def pushed(self) -> ImageStore:
        """The pushed images. Their code is loaded at the first use."""
        from kybern.images.blob_client import BlobClient  # noqa: PLC0415
        from master.controllers.backups.agents import over_grpc  # noqa: PLC0415
        from master.controllers.backups.gate import PurgeGate  # noqa: PLC0415
        from master.images.catalog import Catalog  # noqa: PLC0415
        from master.images.mentions import mentioned  # noqa: PLC0415
        from master.images.placement import Agent, agents_of  # noqa: PLC0415
        from master.images.replicas import Replicas  # noqa: PLC0415
        from master.images.store import ImageStore  # noqa: PLC0415
        from master.images.users import uses_of  # noqa: PLC0415

        def agents() -> list[Agent]:
            return agents_of(decode(entry.raw, Node) for entry in self._lookup.all(resources.NODES))

        async def nodes() -> list[Node]:
            await self._lookup.catch_up()
            return [decode(entry.raw, Node) for entry in self._lookup.all(resources.NODES)]

        gate = PurgeGate(self._settings, self._clock, over_grpc(self._dialer), self._lookup.revision, nodes)
        replicas = Replicas(BlobClient(self._dialer), agents)
        uses, mentions = partial(uses_of, self._lookup), partial(mentioned, self._lookup)
        return ImageStore(Catalog(self._store), replicas, uses, mentions, self._settings, self._clock, gate.is_open)

    def serve(self, server: RpcServer) -> None:
        """Add the service to a server that has not started."""
        images_pb2_grpc.add_ImagesServicer_to_server(self, server.services)

    async def run(self) -> None:
        """Repair and collect until cancelled, once an image has been pushed."""
        interval, maintained = _INTERVAL, False
        while True:
            await asyncio.sleep(interval)
            try:
                if not await self._ever_pushed():
                    continue
                if await self._is_first_master():
                    await self.pushed.maintain()
                    interval, maintained = max(_INTERVAL, _INTERVAL_PER_NODE * len(self.pushed.replicas.agents())), True
                elif maintained:
                    self.pushed.findings.replace(())
            except (StatusError, StoreUnavailableError, StoreRefusedError) as error:
                log.debug("pushed images are not looked after now: %s", error)

    async def Resolve(self, request: pb.ResolveImageRequest, context: Context) -> pb.ResolveImageResponse:  # noqa: N802
        """See images.proto."""
        async with _for_nodes(context):
            if not await self._ever_pushed():
                return pb.ResolveImageResponse()
            image = await self.pushed.catalog.find(references.parse(request.reference))
            if image is None:
                return pb.ResolveImageResponse(ever_pushed=True)
            agents = self.pushed.replicas.agents()
            return pb.ResolveImageResponse(
                image=msgspec.json.encode(image),
                agents=[agent.address for agent in agents],
                nodes=[agent.node for agent in agents],
                ever_pushed=True,
            )

    async def Endpoints(  # noqa: N802
        self, request: pb.RegistryEndpointsRequest, context: Context
    ) -> pb.RegistryEndpointsResponse:
        """See images.proto."""
        async with _for_nodes(context):
            return await endpoints_of(request.registry, self._settings.current.registries, self._lookup)

    async def _ever_pushed(self) -> bool:
        return bool((await self._store.range(EVER_PUSHED)).items)

    async def _is_first_master(self) -> bool:
        """One master is enough. It needs no election, because two would do no harm."""
        registered = await self._store.range(MASTERS, prefix_end(MASTERS), limit=1)
        return all(pair.key == MASTERS + self._config.name.encode() for pair in registered.items)


@asynccontextmanager
async def _for_nodes(context: Context) -> AsyncIterator[None]:
    if GROUP_NODES not in peer_identity(context).groups:
        await abort(context, StatusError(403, errors.Reason.FORBIDDEN, f"only nodes may call {SERVICE_NAME}"))
    try:
        yield
    except StatusError as error:
        await abort(context, error)
    except ValueError as error:
        await abort(context, errors.bad_request(str(error)))
    except (StoreUnavailableError, StoreRefusedError) as error:
        await abort(context, errors.unavailable(f"the store does not answer: {error}"))
