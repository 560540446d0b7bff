"""Tells load balancers whether this node has endpoints of a Service (`healthCheckNodePort`).

One HTTP server per Service with `externalTrafficPolicy: Local`: 200 with endpoints here, 503 without.
"""

from __future__ import annotations

import asyncio
import logging
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from kybern import reasons
from kybern.key import Key
from kybern.problems import problems
from node.findings import on_node, warning
from node.network.informers import NetworkInformers

if TYPE_CHECKING:
    from aiohttp import web

log = logging.getLogger(__name__)

# Changes that come together are looked at together.
BATCH = 0.05
# After a port that something else listens on.
RETRY_INTERVAL = 30.0
_TTL = RETRY_INTERVAL + 5


@dataclass
class _Check:
    """What a server answers; a change needs no new server."""

    service: Key
    endpoints: int = 0
    runner: web.AppRunner | None = field(default=None, compare=False)


class HealthCheckServer:
    """Serves the `healthCheckNodePort` of each Service. Run it in a task."""

    def __init__(self, node: str, informers: NetworkInformers) -> None:
        self._node = node
        self._informers = informers
        self._checks: dict[int, _Check] = {}
        self._ports: dict[Key, int] = {}
        self._changed: set[Key] = set()
        self._wake = asyncio.Event()
        informers.on_service_change(self._on_change)

    async def run(self) -> None:
        """Serve until cancelled."""
        await self._informers.synced()
        try:
            while True:
                self._wake.clear()
                changed, self._changed = self._changed, set()
                for key in changed:
                    await self._update(key)
                    await asyncio.sleep(0)
                await self._listen()
                waits = any(check.runner is None for check in self._checks.values())
                try:
                    async with asyncio.timeout(RETRY_INTERVAL if waits else None):
                        await self._wake.wait()
                except TimeoutError:
                    continue
                await asyncio.sleep(BATCH)
        finally:
            for port in list(self._checks):
                await self._close(port)

    async def _update(self, key: Key) -> None:
        service = self._informers.services.get(key)
        port = 0
        if service is not None and service.spec.external_traffic_policy == "Local":
            port = service.spec.health_check_node_port
        old = self._ports.pop(key, 0)
        # The port may have passed to another Service already.
        if old and old != port and old in self._checks and self._checks[old].service == key:
            await self._close(old)
        if service is None or not port:
            return
        self._ports[key] = port
        check = self._checks.setdefault(port, _Check(key))
        family = "IPv6" if ":" in service.spec.cluster_ip else "IPv4"
        slices = (
            endpoint_slice for endpoint_slice in self._informers.slices_of(key) if endpoint_slice.address_type == family
        )
        local = (
            endpoint
            for endpoint_slice in slices
            for endpoint in endpoint_slice.endpoints
            if endpoint.node_name == self._node
        )
        check.service = key
        # A terminating endpoint may still serve, but should get no new clients.
        check.endpoints = len(
            {e.addresses[:1] for e in local if e.conditions.ready is not False and not e.conditions.terminating}
        )

    async def _listen(self) -> None:
        for port, check in self._checks.items():
            if check.runner is None:
                await self._start(port, check)

    async def _start(self, port: int, check: _Check) -> None:
        from aiohttp import web  # noqa: PLC0415 - loaded at the first use

        async def answer(_: web.Request) -> web.Response:
            return health_response(check.service, check.endpoints)

        application = web.Application()
        application.router.add_get("/{path:.*}", answer)
        runner = web.AppRunner(application, access_log=None)
        await runner.setup()
        try:
            await web.TCPSite(runner, None, port).start()
        except OSError as error:
            log.warning("service %s: healthCheckNodePort %d cannot be served: %s", check.service, port, error.strerror)
            cause = (
                f"Load balancers cannot check the node for Service {check.service}, and so leave it out: "
                f"healthCheckNodePort {port} cannot be opened: {error.strerror}."
            )
            step = on_node("stop the program that has the port", f"sudo ss -tlpn 'sport = {port}'")
            problems().report(warning(reasons.HEALTH_CHECK_PORT_TAKEN, cause, step), after=_TTL, ttl=_TTL)
            await runner.cleanup()
            return
        check.runner = runner

    async def _close(self, port: int) -> None:
        check = self._checks.pop(port, None)
        if check is not None and check.runner is not None:
            await check.runner.cleanup()

    def _on_change(self, key: Key) -> None:
        self._changed.add(key)
        self._wake.set()


def health_response(service: Key, endpoints: int) -> web.Response:
    """What load balancers read: the status; and people: the rest."""
    from aiohttp import web  # noqa: PLC0415 - loaded at the first use

    body = {
        "service": {"namespace": service.namespace, "name": service.name},
        "localEndpoints": endpoints,
        "serviceProxyHealthy": True,
    }
    headers = {"X-Content-Type-Options": "nosniff", "X-Load-Balancing-Endpoint-Weight": str(endpoints)}
    return web.json_response(body, status=200 if endpoints else 503, headers=headers)
