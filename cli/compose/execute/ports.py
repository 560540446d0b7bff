"""The operations that keep a site answering while its routes and pods change.

A *site* is a host name that the nodes' Ingress proxies serve. `plan/routes.py` decides which of the operations a
deploy needs.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass

import msgspec

from cli.compose.cluster.objects import ProjectClient
from cli.compose.convert.service.networks import service_port
from cli.compose.execute.base import Context, Effect, Operation
from cli.shared.waiting import until
from kybern.api.errors import Reason, StatusError
from kybern.api.records.compose.docker_network import MOVED_PORTS
from kybern.api.records.compose.like_docker import DRAIN_SECONDS
from kybern.api.types import EndpointPort, EndpointSlice
from kybern.api.wellknown import LABEL_SERVICE_NAME
from kybern.formatting import several

# The project's own field manager would remove the old ports with the same apply, while the proxies still use them.
# Under this one they stay until the next change of a port, so a command that is killed or does not wait leaves nothing
# to clean up. They open nothing, because a service's name leads to all of its ports anyway.
_MANAGER = "kybern-moved-ports"
_SLICES_TIMEOUT = 10.0


@dataclass(frozen=True)
class BridgePorts(Operation):
    """Keeps a site reachable while its service moves to another port.

    It lists `ports` in the service's headless Service, and sets the annotation `MOVED_PORTS` to `groups`. The masters
    then also list a running pod under a port of its group that the pod lacks.
    """

    service: str
    ports: Sequence[int]
    groups: Sequence[Sequence[int]]
    # Whether the running pods lack one of the ports.
    needs_mapping: bool
    effect = Effect.RECORD

    def describe(self) -> str:
        return f"{self.service} would stay reachable on port {several([str(port) for port in self.ports])}"

    async def run(self, context: Context) -> None:
        annotations = {MOVED_PORTS: ",".join("=".join(map(str, group)) for group in self.groups)} if self.groups else {}
        metadata = {"name": self.service, "annotations": annotations}
        spec = {"ports": [service_port(port, "TCP") for port in self.ports]}
        document = {"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec}
        await context.client.apply(document, force=True, manager=_MANAGER)
        if not self.needs_mapping:
            return
        # A route to the new port would find no endpoint until the masters have listed the old pods under that port.
        await until(lambda: self._are_listed(context.client), timeout=_SLICES_TIMEOUT)

    async def _are_listed(self, client: ProjectClient) -> bool:
        names = {port.name for port in await self._endpoint_ports(client)}
        return not names or all(service_port(port, "TCP")["name"] in names for port in self.ports)

    async def _endpoint_ports(self, client: ProjectClient) -> list[EndpointPort]:
        """Return the ports of the service's pods. There are none if the user's role does not cover EndpointSlices."""
        try:
            documents = await client.all("EndpointSlice", f"{LABEL_SERVICE_NAME}={self.service}")
        except StatusError as error:
            if error.reason != Reason.FORBIDDEN:
                raise
            return []
        return [
            port for each in msgspec.convert(documents, list[EndpointSlice]) if each.endpoints for port in each.ports
        ]


@dataclass(frozen=True)
class AwaitProxies(Operation):
    """Waits for the nodes' Ingress proxies to pick up a change.

    They report no progress, so this waits as long as a terminating pod does.
    """

    effect = Effect.WAIT

    def describe(self) -> str:
        return f"the Ingress proxies would get {DRAIN_SECONDS} s to follow"

    async def run(self, _context: Context) -> None:
        await asyncio.sleep(DRAIN_SECONDS)
