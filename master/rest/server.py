"""Serves the Kubernetes REST API over TLS, for kubectl, Helm and client libraries."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Awaitable, Callable
from functools import partial

from kybern.api.resources import Registry
from kybern.client.interface import Client
from kybern.clock import Clock, SystemClock
from kybern.config.models import MasterConfig
from kybern.daemon import StartupError
from kybern.rpc.server import check_address
from kybern.tls import server_context
from master.apiserver.audit import AuditLog
from master.interface import Authenticator, Handlers
from master.rest.aggregation.extensions import Extensions
from master.rest.aggregation.passing import Passing
from master.rest.aggregation.reaching import Way
from master.rest.connection import HttpServer, Sessions
from master.rest.documents import ApiDocuments
from master.rest.flows import Flows
from master.rest.forwards import Forwards
from master.rest.health import Health
from master.rest.identity import Identifier
from master.rest.logs import Logs
from master.rest.nodes import NodeAgents
from master.rest.objects import Objects
from master.rest.proxies import Proxies
from master.rest.router import Router
from master.rest.shells import Shells
from master.rest.stories import Stories
from master.rest.watches import Watches
from master.rest.webhooks import WebhookCaller
from master.storage.lookup import Lookup

# Kubernetes' own bound; what is stored must be smaller still (the store's bound).
MOST_BODY = 3 * 1024 * 1024

_HANDSHAKE_SECONDS = 10.0
_KEEPALIVE_SECONDS = 180.0


def computes(registry: Registry, group: str, version: str) -> bool:
    """Whether this server makes the objects of a group-version itself."""
    return any(r.computed and (r.group, r.version) == (group, version) for r in registry)


class RestServer:
    """Serves `handlers` on `config.rest_address`.

    /readyz says whether the server is `ready`, and whether the store answers `ask_store`. With `lookup` and `client`
    (the server's own) it also serves what APIServices name; run `extensions` for that.
    """

    def __init__(
        self,
        handlers: Handlers,
        authenticator: Authenticator,
        config: MasterConfig,
        ready: Callable[[], bool] = lambda: True,
        clock: Clock | None = None,
        ask_store: Callable[[], Awaitable[object]] | None = None,
        lookup: Lookup | None = None,
        client: Client | None = None,
        audit: AuditLog | None = None,
    ) -> None:
        self.address = config.rest_address
        self._config = config
        self._sessions = Sessions()
        clock = clock or SystemClock()
        self.nodes = NodeAgents(config.client_tls)
        shells = Shells(handlers, self.nodes, self._sessions)
        streams = {
            "log": Logs(handlers, self.nodes, self._sessions, clock).log,
            "exec": shells.exec,
            "attach": shells.attach,
            "portforward": Forwards(handlers, self.nodes, self._sessions).forward,
        }
        proxies = Proxies(handlers, self.nodes, self._sessions)
        self.webhooks = WebhookCaller(handlers, proxies)
        passing = None
        # The other API servers behind this one; without a way to stored objects none are known.
        self.extensions: Extensions | None = None
        if lookup is not None and client is not None:
            way = Way(handlers, proxies, self._sessions, config.client_tls)
            self.extensions = Extensions(lookup, way, client, clock, partial(computes, handlers.registry))
            passing = Passing(handlers, self.extensions, way)
        router = Router(
            handlers,
            Identifier(authenticator),
            Objects(handlers, clock),
            Watches(handlers, self._sessions, clock),
            ApiDocuments(lambda: handlers.registry, config.rest_address, clock, self.extensions),
            streams,
            proxies,
            Health(ready, lambda: self._sessions.stopping, ask_store, clock),
            Stories(handlers, self.nodes, clock),
            audit,
            clock,
            passing,
            Flows(lookup),
        )
        self._handle = router.handle
        self._http: HttpServer | None = None
        self._listener: asyncio.Server | None = None

    async def start(self) -> None:
        """Listen and serve.

        Raises:
            StartupError: when the address cannot be listened on, or a file of the certificate cannot be used.
        """
        # A client certificate is optional, but must be valid if present.
        context = server_context(
            self._config.tls, verify=ssl.CERT_OPTIONAL, minimum=ssl.TLSVersion.TLSv1_2, protocols=["http/1.1"]
        )
        check_address(self.address)
        host, _, port = self.address.rpartition(":")
        self._http = HttpServer(self._handle, most_body=MOST_BODY, keepalive=_KEEPALIVE_SECONDS)
        loop = asyncio.get_running_loop()
        try:
            self._listener = await loop.create_server(
                self._http,
                host.strip("[]"),
                int(port),
                ssl=context,
                ssl_handshake_timeout=_HANDSHAKE_SECONDS,
                backlog=1024,
            )
        except OSError as error:
            raise StartupError(f"cannot listen on {self.address}: {error.strerror or error}", retry=True) from error

    async def stop(self, grace: float = 2.0) -> None:
        """Take no more connections, end watches and streams, and close what is open after `grace` seconds."""
        if self._listener is not None:
            self._listener.close()
        # Before the connections: a connection that is being closed takes in nothing more, not even a WebSocket's end.
        await self._sessions.stop(grace)
        if self._http is not None:
            await self._http.stop(grace)
        await self.nodes.close()
        if self._listener is not None:
            await self._listener.wait_closed()
