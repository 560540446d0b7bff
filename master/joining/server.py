"""Runs a master's join and certificate renewal services, if it is configured to issue certificates."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from datetime import datetime

from kybern.client.interface import Client
from kybern.clock import Clock
from kybern.config.live import LiveSettings
from kybern.config.models import MasterConfig
from kybern.errors import UserError
from kybern.pb.v1 import joining_pb2_grpc
from kybern.rpc.server import RpcServer
from master.auth.ledger import Ledgers
from master.auth.standing import Standing
from master.joining.issuer import BundleIssuer
from master.joining.service import CERTIFICATES, JOINING, CertificatesService, JoiningService


class JoinServer:
    """Both services; neither when the configuration names no `issuing_dir`."""

    def __init__(
        self,
        config: MasterConfig,
        client: Client,
        clock: Clock,
        settings: LiveSettings | None = None,
        standing: Standing | None = None,
        ledgers: Ledgers | None = None,
    ) -> None:
        issuer = BundleIssuer(config.issuing_dir, clock) if config.issuing_dir is not None else None
        self._issuer = issuer
        self._certificates = CertificatesService(client, issuer) if issuer is not None else None
        self._joining: JoiningService | None = None
        self._server: RpcServer | None = None
        if issuer is not None and config.join_address:
            self._joining = JoiningService(
                client, issuer, clock, settings or LiveSettings(config.cluster), standing, ledgers
            )
            # A request is a token, a name and an address.
            self._server = RpcServer(config.join_address, config.tls, [JOINING], max_message=4096, allow_anonymous=True)
            joining_pb2_grpc.add_JoiningServicer_to_server(self._joining, self._server.services)

    async def acquaint(self, members: Mapping[str, str]) -> None:
        """Record masters that joined through another one in this host's files."""
        if self._issuer is not None:
            await self._issuer.acquaint(members)

    async def record_virtual_address(self, address: str, *, unless: str = "") -> None:
        """Record the API's virtual address in this host's files, unless they have the one in `unless`.

        Raises:
            UserError: when they cannot be read or written.
        """
        if self._issuer is not None:
            await self._issuer.record_virtual_address(address, unless)

    async def issue_admin(self, now: datetime) -> None:
        """Replace the administrator's certificate and kubeconfig in this host's files.

        Raises:
            UserError: when this master cannot issue certificates, or cannot write them.
        """
        if self._issuer is None:
            raise UserError("this master issues no certificates", "run `sudo kybern certs renew --authority` on it")
        await self._issuer.admin(now)

    @property
    def services(self) -> list[str]:
        """The names of the services for existing hosts, which run on the master's main gRPC server."""
        return [CERTIFICATES] if self._certificates is not None else []

    def serve_members(self, server: RpcServer) -> None:
        """Register those services with the server."""
        if self._certificates is not None:
            joining_pb2_grpc.add_CertificatesServicer_to_server(self._certificates, server.services)

    async def start(self) -> None:
        """Listen for hosts that have only a token.

        Raises:
            StartupError: when the address cannot be listened on.
        """
        if self._server is not None:
            await self._server.start()

    async def serving(self) -> None:
        """Report the service as healthy. Call it once the API answers, since tokens are stored there."""
        if self._server is not None:
            await self._server.serving(True)

    async def run(self) -> None:
        """Delete expired tokens until cancelled."""
        await (self._joining.run() if self._joining is not None else asyncio.Event().wait())

    async def stop(self) -> None:
        """Refuse new hosts."""
        if self._server is not None:
            await self._server.stop()
