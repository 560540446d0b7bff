"""A cloud in a process of its own: `python -m tests.integration.cloud_provider SOCKET STATE`.

STATE is a file of JSON that tests write (`machines`: by node, the zone) and read (`routes`, `balancers`).
Once it runs, only this process writes it; a file NODE.gone beside it removes a machine.
"""

from __future__ import annotations

import asyncio
import json
import sys
from pathlib import Path
from typing import Any

import grpc.aio

from kybern.pb.v1 import cloud_pb2 as pb
from kybern.pb.v1 import cloud_pb2_grpc


class Cloud(cloud_pb2_grpc.CloudProviderServicer):
    """Its first load balancer fails once."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._failed = False

    def _read(self) -> dict[str, Any]:
        state: dict[str, Any] = json.loads(self._path.read_text())
        return state

    def _write(self, kind: str, name: str, value: Any) -> None:
        state = self._read()
        state[kind].pop(name, None)
        if value is not None:
            state[kind][name] = value
        new = self._path.with_suffix(".new")
        new.write_text(json.dumps(state))
        new.replace(self._path)

    async def DescribeCloud(self, request: pb.DescribeCloudRequest, context: Any) -> pb.DescribeCloudResponse:  # noqa: N802
        return pb.DescribeCloudResponse(name="test", machines=True, routes=True, load_balancers=True)

    async def GetMachine(self, request: pb.GetMachineRequest, context: Any) -> pb.GetMachineResponse:  # noqa: N802
        zone = self._read()["machines"].get(request.node)
        if zone is None or self._path.with_name(f"{request.node}.gone").exists():
            await context.abort(grpc.StatusCode.NOT_FOUND, "no such machine")
        address = pb.MachineAddress(type="ExternalIP", address="203.0.113.1")
        return pb.GetMachineResponse(provider_id=f"test://{request.node}", addresses=[address], zone=zone)

    async def ListRoutes(self, request: pb.ListRoutesRequest, context: Any) -> pb.ListRoutesResponse:  # noqa: N802
        return pb.ListRoutesResponse(nodes=list(self._read()["routes"]))

    async def EnsureRoute(self, request: pb.EnsureRouteRequest, context: Any) -> pb.EnsureRouteResponse:  # noqa: N802
        self._write("routes", request.node, [request.address, *request.ranges])
        return pb.EnsureRouteResponse()

    async def DeleteRoute(self, request: pb.DeleteRouteRequest, context: Any) -> pb.DeleteRouteResponse:  # noqa: N802
        self._write("routes", request.node, None)
        return pb.DeleteRouteResponse()

    async def EnsureLoadBalancer(  # noqa: N802
        self, request: pb.EnsureLoadBalancerRequest, context: Any
    ) -> pb.EnsureLoadBalancerResponse:
        if not self._failed:
            self._failed = True
            await context.abort(grpc.StatusCode.RESOURCE_EXHAUSTED, "no quota left")
        ports = [[port.port, port.node_port] for port in request.ports]
        self._write("balancers", request.uid, {"ports": ports, "nodes": [node.provider_id for node in request.nodes]})
        return pb.EnsureLoadBalancerResponse(addresses=["203.0.113.9"])

    async def DeleteLoadBalancer(  # noqa: N802
        self, request: pb.DeleteLoadBalancerRequest, context: Any
    ) -> pb.DeleteLoadBalancerResponse:
        self._write("balancers", request.uid, None)
        return pb.DeleteLoadBalancerResponse()


async def main(socket: str, state: str) -> None:
    """Serve until killed."""
    server = grpc.aio.server()
    cloud_pb2_grpc.add_CloudProviderServicer_to_server(Cloud(Path(state)), server)
    server.add_insecure_port(f"unix://{socket}")
    await server.start()
    await server.wait_for_termination()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
