"""Answers the health checks of load balancers, as kube-proxy does.

Port 10256 says whether the node routes Services. The `healthCheckNodePort` of a Service with
`externalTrafficPolicy: Local` also says whether the node has one of its endpoints.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import partial
from http import HTTPStatus

from kybern import reasons
from kybern.api.types import Node
from kybern.clock import Clock
from kybern.key import Key
from kybern.problems import problems
from node.findings import on_node, warning
from node.network.informers import NetworkInformers
from node.network.settings import HEALTH_PORT
from node.proxy.proxier import Proxier
from node.proxy.status_port import Answer, StatusPort

log = logging.getLogger(__name__)

# Changes that come together are looked at together.
BATCH = 0.05
# After a port that something else listens on.
RETRY_INTERVAL = 30.0
_TTL = RETRY_INTERVAL + 5
# Seconds for which a change may wait for the packet filter. kube-proxy allows twice its sync period.
MAX_DELAY = 60.0
# The cluster autoscaler's taint on a node that it is about to remove.
_TO_BE_DELETED = "ToBeDeletedByClusterAutoscaler"


@dataclass
class _Check:
    """What a port answers; a change needs no new socket."""

    service: Key
    port: StatusPort
    endpoints: int = 0


class HealthCheckServer:
    """Serves port 10256 and the `healthCheckNodePort` of each Service. Run it in a task."""

    def __init__(
        self,
        node: str,
        informers: NetworkInformers,
        proxiers: Sequence[Proxier],
        clock: Clock,
        has_cloud: Callable[[], bool],
    ) -> None:
        self._node = node
        self._informers = informers
        self._proxiers = proxiers
        self._clock = clock
        self._has_cloud = has_cloud
        self._own = StatusPort(HEALTH_PORT, self._answer_for_node)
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
                    self._update(key)
                    await asyncio.sleep(0)
                await self._listen()
                waits = not (self._own.is_open and all(check.port.is_open for check in self._checks.values()))
                try:
                    async with asyncio.timeout(RETRY_INTERVAL if waits else None):
                        await self._wake.wait()
                except TimeoutError:
                    continue
                await asyncio.sleep(BATCH)
        finally:
            for port in (self._own, *(check.port for check in self._checks.values())):
                port.close()

    def _update(self, key: Key) -> None:
        service = self._informers.services.get(key)
        port = 0
        if service is not None and service.spec.external_traffic_policy == "Local":
            port = service.spec.health_check_node_port
        old = self._ports.pop(key, 0)
        # The port may have passed to another Service already.
        if old and old != port and old in self._checks and self._checks[old].service == key:
            self._checks.pop(old).port.close()
        if service is None or not port:
            return
        self._ports[key] = port
        check = self._checks.setdefault(port, _Check(key, StatusPort(port, partial(self._answer_for_service, port))))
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
        # Without a cloud no balancer is known to ask, and a CNI plugin may serve the port in kube-proxy's place.
        if not self._own.is_open and (error := await _open(self._own)) and self._has_cloud():
            _report(
                HEALTH_PORT, f"Load balancers cannot check the node, and so leave it out: port {HEALTH_PORT}", error
            )
        for number, check in self._checks.items():
            if not check.port.is_open and (error := await _open(check.port)):
                cause = f"Load balancers cannot check the node for Service {check.service}, and so leave it out"
                _report(number, f"{cause}: healthCheckNodePort {number}", error)

    def _delays(self) -> dict[str, float]:
        return {proxier.family: proxier.loop.delay() for proxier in self._proxiers}

    def _answer_for_node(self, path: str) -> Answer:
        return node_answer(path, self._delays(), self._informers.nodes.get(Key("", self._node)), self._clock.now())

    def _answer_for_service(self, port: int, _path: str) -> Answer:
        check, is_healthy = self._checks[port], max(self._delays().values()) < MAX_DELAY
        body = {
            "service": {"namespace": check.service.namespace, "name": check.service.name},
            "localEndpoints": check.endpoints,
            "serviceProxyHealthy": is_healthy,
        }
        status = _status(is_healthy=is_healthy and check.endpoints > 0)
        return Answer(status, body, {"X-Load-Balancing-Endpoint-Weight": check.endpoints})

    def _on_change(self, key: Key) -> None:
        self._changed.add(key)
        self._wake.set()


def node_answer(path: str, delays: Mapping[str, float], node: Node | None, now: datetime) -> Answer:
    """The answer at port 10256. `delays` has the seconds by which each family's rules are behind. Pure.

    Only `/healthz` also fails on a node that is being removed, so that balancers drain it.
    """
    if path not in ("/healthz", "/livez"):
        return Answer(HTTPStatus.NOT_FOUND, {})

    def health(delay: float) -> dict[str, object]:
        return {"lastUpdated": (now - timedelta(seconds=delay)).isoformat(), "healthy": delay < MAX_DELAY}

    worst = max(delays.values())
    body = {**health(worst), "currentTime": now.isoformat(), "status": {f: health(d) for f, d in delays.items()}}
    if path == "/livez":
        return Answer(_status(is_healthy=worst < MAX_DELAY), body)
    stays = node is not None and not node.deleting and all(taint.key != _TO_BE_DELETED for taint in node.spec.taints)
    return Answer(_status(is_healthy=worst < MAX_DELAY and stays), {**body, "nodeEligible": stays})


def _status(*, is_healthy: bool) -> HTTPStatus:
    return HTTPStatus.OK if is_healthy else HTTPStatus.SERVICE_UNAVAILABLE


async def _open(port: StatusPort) -> OSError | None:
    try:
        await port.open()
    except OSError as error:
        return error
    return None


def _report(port: int, subject: str, error: OSError) -> None:
    cause = f"{subject} cannot be opened: {error.strerror}."
    log.warning("%s", cause)
    step = on_node("stop the program that has the port", f"sudo ss -tlpn 'sport = {port}'")
    problems().report(warning(reasons.HEALTH_CHECK_PORT_TAKEN, cause, step), after=_TTL, ttl=_TTL)
