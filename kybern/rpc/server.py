"""The shared gRPC server setup: mTLS, health, reflection, message limits and an exclusive port."""

from __future__ import annotations

import errno
import socket
from collections.abc import Callable, Sequence
from typing import Any

from google.protobuf import descriptor_pool
from grpc_health.v1 import health, health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection, reflection_pb2_grpc

from kybern.config.models import Tls
from kybern.daemon import StartupError
from kybern.rpc import accepting
from kybern.rpc.connections import PATIENT_OPTIONS
from kybern.rpc.credentials import KEEPALIVE_OPTIONS, server_credentials
from kybern.rpc.disconnects import silence_disconnect_errors
from kybern.rpc.registration import Admit, GenericServices

HANDSHAKE_TIMEOUT = 10
# How the address of an abstract Unix socket begins.
ABSTRACT_SOCKET_PREFIX = "unix-abstract:"


class _Health(health.aio.HealthServicer):
    """Asks `ready` with each check, so that nothing has to follow it meanwhile."""

    def __init__(self) -> None:
        super().__init__()
        self.ready: Callable[[], bool] = lambda: True

    async def Check(self, request: health_pb2.HealthCheckRequest, context: Any) -> health_pb2.HealthCheckResponse:  # noqa: N802
        response = await super().Check(request, context)
        return response if self.ready() else health_pb2.HealthCheckResponse(status=response.NOT_SERVING)


class _Descriptors:
    """Protobuf's pool of descriptors, which by itself does not find the method in `grpcurl describe SERVICE.METHOD`."""

    def __init__(self) -> None:
        self._pool: Any = descriptor_pool.Default()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._pool, name)

    def FindFileContainingSymbol(self, symbol: str) -> Any:  # noqa: N802
        try:
            return self._pool.FindFileContainingSymbol(symbol)
        except KeyError:
            return self._pool.FindMethodByName(symbol).containing_service.file


class RpcServer:
    """A grpc.aio server with health and reflection; add servicers to `services` or handlers to `grpc`, then `start`."""

    def __init__(
        self,
        address: str,
        tls: Tls,
        services: Sequence[str],
        *,
        max_message: int = 4 * 1024 * 1024,
        options: Sequence[tuple[str, Any]] = (),
        admit: Admit | None = None,
        allow_anonymous: bool = False,
        guard: Admit | None = None,
    ) -> None:
        """`admit` guards health and reflection; other services do their own checks, after that of `guard`.

        With `allow_anonymous`, clients need no certificate. `options` win over the usual ones.
        """
        self._allow_anonymous = allow_anonymous
        self.address = address
        self._tls = tls
        self._services = services
        silence_disconnect_errors()
        merged: dict[str, Any] = dict(
            [
                *KEEPALIVE_OPTIONS,
                # A server has nothing to fail over to, and a starved client would lose its calls, such as a backup.
                *PATIENT_OPTIONS,
                ("grpc.max_receive_message_length", max_message),
                # Two servers on one port must be an error, not a lottery.
                ("grpc.so_reuseport", 0),
                # Drop clients that stall the handshake, to free descriptors; gRPC's default is two minutes.
                ("grpc.server_handshake_timeout_ms", HANDSHAKE_TIMEOUT * 1000),
                *options,
            ],
        )
        self.grpc = accepting.server(list(merged.items()))
        self._health = _Health()
        names = (*services, health.SERVICE_NAME, reflection.SERVICE_NAME)
        admitted: Any = GenericServices(self.grpc, admit)
        health_pb2_grpc.add_HealthServicer_to_server(self._health, admitted)
        add_reflection: Any = reflection_pb2_grpc.add_ServerReflectionServicer_to_server
        descriptors: Any = _Descriptors()
        add_reflection(reflection.aio.ReflectionServicer(names, descriptors), admitted)
        # What generated code adds servicers to.
        self.services: Any = GenericServices(self.grpc, guard)

    async def start(self) -> None:
        """Listen and serve.

        Raises:
            StartupError: when the address cannot be listened on, or a file of the certificate cannot be read.
        """
        if not self.address.startswith(ABSTRACT_SOCKET_PREFIX):
            check_address(self.address)
        try:
            port = self.grpc.add_secure_port(
                self.address, server_credentials(self._tls, allow_anonymous=self._allow_anonymous)
            )
        except RuntimeError as error:
            raise StartupError(f"cannot listen on {self.address}: {error}", retry=True) from error
        if port == 0:
            raise StartupError(f"cannot listen on {self.address}", retry=True)
        await self.grpc.start()

    async def serving(self, serving: bool) -> None:
        """Set the health of the server and of every service of it."""
        value = health_pb2.HealthCheckResponse.SERVING if serving else health_pb2.HealthCheckResponse.NOT_SERVING
        for name in ("", *self._services):
            await self._health.set(name, value)

    def serving_only_while(self, ready: Callable[[], bool]) -> None:
        """Answer health checks with NOT_SERVING whenever `ready` is false."""
        self._health.ready = ready

    async def stop(self, grace: float = 1.0) -> None:
        """Refuse new calls, and end the open ones after `grace` seconds."""
        await self._health.enter_graceful_shutdown()
        await self.grpc.stop(grace)


def check_address(address: str) -> None:
    """Say clearly why an address cannot be listened on: gRPC's own error does not name the reason.

    Raises:
        StartupError: when the port is taken, the address is not this host's, or is not an address.
    """
    host, _, port = address.rpartition(":")
    try:
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        with socket.socket(family, socket.SOCK_STREAM) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind((host.strip("[]"), int(port)))
    except OSError as error:
        if error.errno == errno.EADDRINUSE:
            text = f"cannot listen on {address}: the port is taken by another process (ss -ltnp shows which)"
            raise StartupError(text, retry=True) from error
        raise StartupError(f"cannot listen on {address}: {error.strerror or error}", retry=True) from error
    except (ValueError, OverflowError) as error:
        raise StartupError(f"{address!r} is not an address of the form host:port") from error
