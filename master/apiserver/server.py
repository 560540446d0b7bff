"""An API server without its listeners: cache, handlers, authentication, and the objects that it maintains."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Sequence
from random import Random

from cryptography.hazmat.primitives.asymmetric import ec

from kybern.api import resources
from kybern.api.resources import Registry
from kybern.client.store import StoreClient
from kybern.clock import Clock, SystemClock
from kybern.config.authentication import JwtAuthenticator
from kybern.config.models import Cluster
from master.admission import chain
from master.apiserver import metering
from master.apiserver.allocation import Allocator
from master.apiserver.answering import answers
from master.apiserver.definitions import Definitions
from master.apiserver.event_leases import EventLeases
from master.apiserver.handlers import ApiHandlers
from master.apiserver.machinery import Machinery
from master.auth.authenticator import TokenAuthenticator
from master.auth.authorizer import Authorizer
from master.auth.reviews import Reviewer
from master.auth.tokens import TokenSigner
from master.storage.cache.cacher import Cacher
from master.storage.lookup import Lookup
from master.storage.store import Storage
from master.usage.meter import Meter
from master.webhooks import Webhooks


class ApiServer:
    """Use it as an asynchronous context: inside, its cache is being filled and followed.

    The REST and gRPC servers use `handlers` and `authenticator`; `meter` only has data while it is running. Several
    servers may share one store.
    """

    def __init__(
        self,
        store: StoreClient,
        *,
        cluster: Cluster | None = None,
        signing_key: ec.EllipticCurvePrivateKey | None = None,
        clock: Clock | None = None,
        rng: Random | None = None,
        registry: Registry | None = None,
        issuers: Sequence[JwtAuthenticator] = (),
    ) -> None:
        self.cluster = cluster or Cluster()
        self.clock: Clock = clock or SystemClock()
        rng = rng or Random()  # noqa: S311 - names and free values, no secrets
        registry = registry or resources.built_in()
        self.storage = Storage(store)
        self.cacher = Cacher(self.storage, registry, self.clock)
        self.webhooks = Webhooks()
        self.definitions = Definitions(registry, self.cacher, self.webhooks.convert)
        lookup = self.lookup = Lookup(self.cacher, self.storage)
        issuer = f"https://kubernetes.default.svc.{self.cluster.domain}"
        self.meter = Meter(lambda: metering.agents(lookup), self.clock)
        signer = TokenSigner(signing_key or ec.generate_private_key(ec.SECP256R1()), issuer, self.clock)
        authorizer = Authorizer(lookup)
        self.authenticator = TokenAuthenticator(lookup, signer, authorizer, self.clock, issuers)
        machinery = Machinery(
            registry=registry,
            storage=self.storage,
            cacher=self.cacher,
            lookup=lookup,
            authorizer=authorizer,
            answers=answers(Reviewer(authorizer, self.authenticator, registry)),
            admission=chain.standard(lookup, authorizer, self.storage, registry, self.webhooks, self.cluster, rng),
            allocator=Allocator(self.cluster, rng),
            event_leases=EventLeases(store, self.cluster.event_ttl, self.clock),
            signer=signer,
            meter=self.meter,
            cluster=self.cluster,
            clock=self.clock,
            rng=rng,
        )
        self.handlers = ApiHandlers(machinery)
        self._task: asyncio.Task[None] | None = None

    @property
    def registry(self) -> Registry:
        """The resources currently served."""
        return self.handlers.registry

    def ready(self) -> bool:
        """Whether requests can be answered: the cache has been filled."""
        return self.cacher.ready and self.definitions.ready

    async def run(self) -> None:
        """Fill and follow the cache until cancelled; open watches end then."""
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self.definitions.run(), name="definitions")
                tasks.create_task(self.cacher.run(), name="watch-cache")
        finally:
            self.cacher.stop()

    def synced(self) -> Awaitable[None]:
        """Wait until the cache has been filled, with the objects of custom resources."""
        return self.definitions.complete()

    async def __aenter__(self) -> ApiServer:
        self._task = asyncio.create_task(self.run(), name="api-server")
        await self.synced()
        return self

    async def __aexit__(self, *_: object) -> None:
        if self._task is not None:
            self._task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self._task
