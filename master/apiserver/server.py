"""An API server without its listeners: cache, handlers, authentication, and the objects that it maintains."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Sequence
from random import Random

from cryptography.hazmat.primitives.asymmetric import ec

from kybern.api import resources
from kybern.api.resources import Registry
from kybern.client.store import StoreClient
from kybern.clock import Clock, SystemClock
from kybern.config.authentication import JwtAuthenticator
from kybern.config.live import LiveSettings
from kybern.config.models import Cluster
from kybern.tasks import spawn, stop
from master.admission import chain
from master.apiserver.crd_handler import CrdHandler
from master.apiserver.handlers import ApiHandlers
from master.apiserver.registry import resource_metrics
from master.apiserver.registry.allocator import Allocator
from master.apiserver.registry.context import ServerContext
from master.apiserver.registry.event_leases import EventLeases
from master.apiserver.reviews import review_handlers
from master.auth.authenticator import TokenAuthenticator
from master.auth.authorizer import Authorizer
from master.auth.ledger import Ledgers
from master.auth.reviews import Reviewer
from master.auth.service_account_tokens import KeySource, TokenSigner
from master.auth.standing import Revocations, Standing
from master.storage.cache.cacher import Cacher
from master.storage.lookup import Lookup
from master.storage.store import Storage
from master.usage.scraper import Scraper
from master.webhooks import Webhooks


class ApiServer:
    """Use it as an asynchronous context: inside, its cache is being filled and followed.

    The REST and gRPC servers use `handlers` and `authenticator`; `scraper` only has data while it is running. Several
    servers may share one store.
    """

    def __init__(
        self,
        store: StoreClient,
        *,
        cluster: Cluster | None = None,
        signing_key: KeySource | None = None,
        clock: Clock | None = None,
        rng: Random | None = None,
        registry: Registry | None = None,
        issuers: Sequence[JwtAuthenticator] = (),
        revocations: Revocations = dict,
    ) -> None:
        self.cluster = cluster or Cluster()
        # `cluster` with the stored settings, if a `SettingsFollower` keeps it.
        self.settings = LiveSettings(self.cluster)
        self.clock: Clock = clock or SystemClock()
        rng = rng or Random()  # noqa: S311 - names and free values, no secrets
        registry = registry or resources.built_in()
        self.storage = Storage(store)
        self.cacher = Cacher(self.storage, registry, self.clock)
        self.webhooks = Webhooks()
        self.definitions = CrdHandler(registry, self.cacher, self.webhooks.convert)
        lookup = self.lookup = Lookup(self.cacher, self.storage)
        issuer = f"https://kubernetes.default.svc.{self.cluster.domain}"
        self.scraper = Scraper(
            lambda: resource_metrics.agents(lookup),
            self.clock,
            lambda name: resource_metrics.is_ready(lookup, name),
            lambda pod: resource_metrics.namespace_uid_of(lookup, pod),
        )
        signer = TokenSigner(signing_key or ec.generate_private_key(ec.SECP256R1()), issuer, self.clock)
        authorizer = self.authorizer = Authorizer(lookup)
        self.revocations = revocations
        self.standing = Standing(lookup, revocations, self.clock)
        self.ledgers = Ledgers(self.storage, self.clock)
        self.authenticator = TokenAuthenticator(lookup, signer, authorizer, self.standing, self.clock, issuers)
        admission = chain.default_chain(
            lookup, authorizer, self.storage, registry, self.webhooks, self.settings, rng, self.clock
        )
        admission.wait_for_cache = self.definitions.admissible
        context = ServerContext(
            registry=registry,
            storage=self.storage,
            cacher=self.cacher,
            definitions=self.definitions,
            lookup=lookup,
            authorizer=authorizer,
            reviews=review_handlers(Reviewer(authorizer, self.authenticator, registry)),
            admission=admission,
            allocator=Allocator(self.settings, rng),
            event_leases=EventLeases(store, self.settings, self.clock),
            signer=signer,
            standing=self.standing,
            ledgers=self.ledgers,
            scraper=self.scraper,
            cluster=self.cluster,
            settings=self.settings,
            clock=self.clock,
            rng=rng,
        )
        self.handlers = ApiHandlers(context)
        self._task: asyncio.Task[None] | None = None

    @property
    def registry(self) -> Registry:
        """The resources currently served."""
        return self.handlers.registry

    def ready(self) -> bool:
        """Whether requests can be answered: the cache has been filled, and follows the store."""
        return self.cacher.ready and self.definitions.ready and not self.cacher.stale

    async def run(self) -> None:
        """Fill and follow the cache until cancelled; open watches end then."""
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self.definitions.run(), name="definitions")
                tasks.create_task(self.cacher.run(), name="watch-cache")
        finally:
            self.cacher.stop()
            await self.authenticator.close()

    def synced(self) -> Awaitable[None]:
        """Wait until the cache has been filled, with the objects of custom resources."""
        return self.definitions.complete()

    async def __aenter__(self) -> ApiServer:
        self._task = spawn(self.run(), name="api-server")
        await self.synced()
        return self

    async def __aexit__(self, *_: object) -> None:
        if self._task is not None:
            await stop(self._task)
