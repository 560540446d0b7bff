"""Client for the cloud provider (kybern.v1.CloudProvider) on its Unix socket."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import grpc.aio

from kybern.api import errors
from kybern.api.types.base import Object
from kybern.client.events import WARNING, EventRecorder
from kybern.config.cloud import cloud_socket
from kybern.config.models import Cluster
from kybern.pb.v1 import cloud_pb2 as pb
from kybern.pb.v1 import cloud_pb2_grpc

# Cloud operations can be slow; calls that exceed this are retried.
_LIMIT = 60.0


class MachineGoneError(Exception):
    """The machine does not exist any more."""


class CloudProvider:
    """A provider client. Failures record an event and raise StatusError, so that the controller retries."""

    def __init__(self, target: str, events: EventRecorder) -> None:
        self._target = target
        self._events = events
        self._described: pb.DescribeCloudResponse | None = None

    async def does(self) -> pb.DescribeCloudResponse:
        """The provider's features; fetched once.

        Raises:
            StatusError: when it does not answer.
        """
        if self._described is None:
            self._described = await self._call("DescribeCloud", pb.DescribeCloudRequest())
        return self._described

    async def machine(self, node: Object, provider_id: str) -> pb.GetMachineResponse:
        """The machine of a node.

        Raises:
            MachineGoneError: when there is none.
            StatusError: when it does not answer.
        """
        request = pb.GetMachineRequest(node=node.name, provider_id=provider_id)
        response: pb.GetMachineResponse = await self._call("GetMachine", request, node, "CloudMachineUnknown")
        return response

    async def routes(self) -> list[str]:
        """The nodes that have routes."""
        response: pb.ListRoutesResponse = await self._call("ListRoutes", pb.ListRoutesRequest())
        return list(response.nodes)

    async def ensure_route(self, node: Object, request: pb.EnsureRouteRequest) -> None:
        """Make a route."""
        await self._call("EnsureRoute", request, node, "FailedToCreateRoute")

    async def delete_route(self, node: str) -> None:
        """Delete a node's routes."""
        await self._call("DeleteRoute", pb.DeleteRouteRequest(node=node))

    async def balance(self, service: Object, request: pb.EnsureLoadBalancerRequest) -> list[dict[str, str]]:
        """Create or update a load balancer; returns the entries of `status.loadBalancer.ingress`."""
        response: pb.EnsureLoadBalancerResponse = await self._call(
            "EnsureLoadBalancer", request, service, "SyncLoadBalancerFailed"
        )
        self._events.record(service, "EnsuredLoadBalancer", "Ensured load balancer")
        # Packets may arrive with another destination: nodes must not answer for the address themselves.
        addresses = [{"ip": address, "ipMode": "Proxy"} for address in response.addresses]
        return [*addresses, *({"hostname": name} for name in response.hostnames)]

    async def unbalance(self, service: Object) -> None:
        """Delete a load balancer."""
        request = pb.DeleteLoadBalancerRequest(uid=service.uid)
        await self._call("DeleteLoadBalancer", request, service, "DeleteLoadBalancerFailed")

    async def _call(self, method: str, request: Any, involved: Object | None = None, reason: str = "") -> Any:
        # Calls are rare, and a new connection each time copes with provider restarts.
        async with grpc.aio.insecure_channel(self._target) as channel:
            stub = cloud_pb2_grpc.CloudProviderStub(channel)
            call: Callable[..., Any] = getattr(stub, method)
            try:
                return await call(request, timeout=_LIMIT)
            except grpc.aio.AioRpcError as error:
                if error.code() is grpc.StatusCode.NOT_FOUND and method == "GetMachine":
                    raise MachineGoneError from error
                text = f"the cloud provider at {self._target}: {method}: {error.details() or error.code().name}"
                if involved is not None:
                    self._events.record(involved, reason, text, type=WARNING)
                raise errors.unavailable(text) from error


def provider_of(cluster: Cluster, events: EventRecorder) -> CloudProvider | None:
    """The provider that the configuration names; None on bare machines, and for a cloud's own controller."""
    return CloudProvider(cloud_socket(cluster), events) if cloud_socket(cluster) else None
