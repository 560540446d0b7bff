"""Asks containers: commands, HTTP requests, connections, gRPC health checks. Also runs lifecycle hooks.

Requests go from the node to the pod's address, as a client of the pod would send them.
"""

from __future__ import annotations

import asyncio
import contextlib

import grpc
import grpc.aio
from grpc_health.v1 import health_pb2
from typing_extensions import override

from kybern.api.types import Container as ContainerSpec
from kybern.api.types import Pod
from kybern.api.types.pods import GrpcAction, HttpGetAction, LifecycleHandler, Probe, TcpSocketAction
from node.agent.environment import expand
from node.agent.http_probe import HttpProblem, fetch
from node.agent.probes import Answer, Prober
from node.runtime.interface import Runtime, RuntimeFailure

# How much of an answer is shown.
_SHOWN = 1024
# A postStart hook has no time-out of its own.
_LONGEST_HOOK = 3600.0


class NetworkProber(Prober):
    """Implements `Prober`."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime

    @override
    async def probe(self, probe: Probe, pod: Pod, spec: ContainerSpec, container_id: str, address: str) -> Answer:
        timeout = float(max(1, probe.timeout_seconds))
        try:
            async with asyncio.timeout(timeout + 1.0):
                if probe.exec is not None:
                    return await self._exec(container_id, _expanded(probe.exec.command, spec), timeout)
                async with asyncio.timeout(timeout):
                    if probe.http_get is not None:
                        return await self._http(probe.http_get, spec, address)
                    if probe.tcp_socket is not None:
                        return await _tcp(probe.tcp_socket, spec, address)
                    if probe.grpc is not None:
                        return await _grpc(probe.grpc, address)
        except TimeoutError:
            # A command also times out when it is the runtime that hangs.
            unknown = probe.exec is not None and not await self._runtime_answers()
            return Answer(False, f"no answer within {timeout:g} s", unknown=unknown)
        return Answer(False, "the probe has no action that this node knows")

    async def hook(
        self,
        hook: LifecycleHandler,
        spec: ContainerSpec,
        container_id: str,
        address: str,
        seconds: float = _LONGEST_HOOK,
    ) -> Answer:
        """Run a lifecycle hook with a timeout. Never raises."""
        try:
            async with asyncio.timeout(seconds):
                if hook.exec is not None:
                    return await self._exec(container_id, hook.exec.command, seconds)
                if hook.http_get is not None:
                    return await self._http(hook.http_get, spec, address)
                if hook.tcp_socket is not None:
                    return await _tcp(hook.tcp_socket, spec, address)
                if hook.sleep is not None:
                    await asyncio.sleep(hook.sleep.seconds)
        except TimeoutError:
            return Answer(False, f"it took longer than {seconds:g} s")
        return Answer(True)

    async def _runtime_answers(self) -> bool:
        try:
            await self._runtime.version()
        except RuntimeFailure:
            return False
        return True

    async def _exec(self, container_id: str, command: tuple[str, ...], timeout: float) -> Answer:
        try:
            result = await self._runtime.exec_sync(container_id, command, timeout)
        except RuntimeFailure as failure:
            return Answer(False, str(failure), unknown=failure.unavailable)
        output = result.output[:_SHOWN].decode(errors="replace")
        return Answer(result.exit_code == 0, output)

    async def _http(self, action: HttpGetAction, spec: ContainerSpec, address: str) -> Answer:
        port = port_of(action.port, spec)
        if port is None:
            return Answer(False, f"there is no port {action.port!r}")
        host = action.host or address
        shown = f"[{host}]" if ":" in host else host
        path = action.path if action.path.startswith("/") else f"/{action.path}"
        url = f"{action.scheme.lower()}://{shown}:{port}{path}"
        try:
            answer = await fetch(url, [(h.name, h.value) for h in action.http_headers])
        except HttpProblem as problem:
            return Answer(False, f'Get "{url}": {problem}')
        if not 200 <= answer.status < 400:
            return Answer(False, f"HTTP probe failed with statuscode: {answer.status}")
        if answer.status >= 300:
            text = f"Probe terminated redirects, Response body: {answer.body[:_SHOWN]}"
            return Answer(True, text, warning=True)
        return Answer(True, answer.body[:_SHOWN])


def _expanded(command: tuple[str, ...], spec: ContainerSpec) -> tuple[str, ...]:
    """A probe's command may refer to those variables whose values are written in the pod."""
    variables = {each.name: each.value for each in spec.env if each.value_from is None}
    return tuple(expand(word, variables) for word in command)


def port_of(port: int | str, spec: ContainerSpec) -> int | None:
    """The number of a port that is given by number or by name."""
    if isinstance(port, int):
        return port
    if port.isdecimal():
        return int(port)
    return next((p.container_port for p in spec.ports if p.name == port), None)


async def _tcp(action: TcpSocketAction, spec: ContainerSpec, address: str) -> Answer:
    port = port_of(action.port, spec)
    if port is None:
        return Answer(False, f"there is no port {action.port!r}")
    try:
        _, writer = await asyncio.open_connection(action.host or address, port)
    except OSError as error:
        return Answer(False, f"dial tcp {action.host or address}:{port}: {error.strerror or error}")
    writer.close()
    with contextlib.suppress(OSError):
        await writer.wait_closed()
    return Answer(True)


async def _grpc(action: GrpcAction, address: str) -> Answer:
    target = f"[{address}]:{action.port}" if ":" in address else f"{address}:{action.port}"
    async with grpc.aio.insecure_channel(target) as channel:
        check = channel.unary_unary(
            "/grpc.health.v1.Health/Check",
            request_serializer=health_pb2.HealthCheckRequest.SerializeToString,
            response_deserializer=health_pb2.HealthCheckResponse.FromString,
        )
        try:
            answer = await check(health_pb2.HealthCheckRequest(service=action.service))
        except grpc.aio.AioRpcError as error:
            return Answer(False, f"{error.code().name}: {error.details()}")
    ok = answer.status == health_pb2.HealthCheckResponse.SERVING
    return Answer(ok, "" if ok else f"service unhealthy (responded with {answer.status})")
