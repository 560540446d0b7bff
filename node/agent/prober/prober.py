"""Asks containers: commands, HTTP requests, connections, gRPC health checks. Also runs lifecycle hooks.

Requests go from the node to the pod's address, as a client of the pod would send them. One that names a `host` starts
inside the pod if its namespace is confined, so it reaches only what the pod can.
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import shlex
from dataclasses import replace
from pathlib import Path

import grpc
import grpc.aio
from grpc_health.v1 import health_pb2
from typing_extensions import override

from kybern import struct
from kybern.api.errors import StatusError
from kybern.api.records.compose import hidden_commands
from kybern.api.types import Container as ContainerSpec
from kybern.api.types import Pod
from kybern.api.types.pods import ExecAction, GrpcAction, HttpGetAction, LifecycleHandler, Probe, TcpSocketAction
from kybern.rpc.credentials import DIRECT_OPTIONS
from node.agent.confinement import IsConfined, nowhere
from node.agent.containers.env import SizeBudget, expand
from node.agent.prober.http import HttpProbeError, connect, fetch
from node.agent.prober.worker import Prober, ProbeResult
from node.agent.state.failures import ActionError
from node.agent.staticpods.file_source import is_static
from node.runtime.interface import ContainerRuntimeError, Runtime
from node.volumes.interface import Sources

# How much of an answer is shown.
_MAX_OUTPUT = 1024
_MAX_REVEALED = 1000
# A postStart hook has no timeout of its own.
HOOK_TIMEOUT = 3600.0
# An empty host would mean the node's own loopback.
_NO_ADDRESS = ProbeResult(False, "the pod has no address")


class NetworkProber(Prober):
    """Implements `Prober`."""

    def __init__(self, runtime: Runtime, confined: IsConfined = nowhere, sources: Sources | None = None) -> None:
        self._runtime = runtime
        self._confined = confined
        self._sources = sources
        # By container, the real command of a hidden health check, if the image has no shell to run it.
        self._revealed: dict[str, tuple[str, ...]] = {}

    @override
    async def probe(self, probe: Probe, pod: Pod, spec: ContainerSpec, container_id: str, address: str) -> ProbeResult:
        if probe.exec is not None and (variable := hidden_commands.variable_of(probe.exec.command)):
            return await self._probe_hidden(probe, variable, pod, spec, container_id)
        plain = not _names_host(probe) or pod.spec.host_network or is_static(pod)
        if plain or await self._confined(pod.namespace) is False:
            return await self._probe(probe, spec, container_id, address, None)
        try:
            origin, certain = await self._origin(container_id, pod.uid)
        except ContainerRuntimeError as failure:
            return ProbeResult(False, str(failure), unknown=True)
        result = await self._probe(probe, spec, container_id, address, origin)
        # An outage of the masters must not restart a container whose probe is meant to come from the node.
        return result if result.ok or certain else replace(result, unknown=True)

    async def _probe_hidden(
        self, probe: Probe, variable: str, pod: Pod, spec: ContainerSpec, container_id: str
    ) -> ProbeResult:
        """Run a health check whose command is in a variable: through the shell, or else as read from its Secret."""
        if container_id not in self._revealed:
            result = await self._probe(probe, spec, container_id, "", None)
            # Runtimes word it differently, but each names the program that it cannot find.
            if result.ok or hidden_commands.SHELL not in result.message or self._sources is None:
                return result
            try:
                words = await _hidden_words(self._sources, pod, spec, variable)
            except StatusError as error:
                return ProbeResult(False, str(error), unknown=True)
            if not words:
                return result
            if len(self._revealed) >= _MAX_REVEALED:
                self._revealed.clear()
            self._revealed[container_id] = tuple(word.replace("$", "$$") for word in words)
        direct = struct.replace(probe, exec=ExecAction(self._revealed[container_id]))
        return await self._probe(direct, spec, container_id, "", None)

    async def _origin(self, container_id: str, uid: str = "") -> tuple[Path | None, bool]:
        """The network namespace for a request that names a host (None: the node's), and whether that is certain."""
        container = next((c for c in await self._runtime.containers(uid) if c.id == container_id), None)
        if container is None:
            raise ContainerRuntimeError("the container is gone")
        confined = await self._confined(container.pod.namespace)
        if confined is False:
            return None, True
        for sandbox in await self._runtime.sandboxes(container.pod.uid):
            if sandbox.id == container.sandbox_id and sandbox.ready:
                return sandbox.network_namespace, confined is not None
        raise ContainerRuntimeError("the pod's sandbox is not running")

    async def _probe(
        self, probe: Probe, spec: ContainerSpec, container_id: str, address: str, origin: Path | None
    ) -> ProbeResult:
        timeout = float(max(1, probe.timeout_seconds))
        try:
            async with asyncio.timeout(timeout + 1.0):
                if probe.exec is not None:
                    return await self._exec(container_id, _expanded(probe.exec.command, spec), timeout)
                async with asyncio.timeout(timeout):
                    if probe.http_get is not None:
                        return await self._http(probe.http_get, spec, address, origin)
                    if probe.tcp_socket is not None:
                        return await _tcp(probe.tcp_socket, spec, address, origin)
                    if probe.grpc is not None:
                        return await _grpc(probe.grpc, address)
        except TimeoutError:
            # A command also times out when it is the runtime that hangs.
            unknown = probe.exec is not None and not await self._runtime_answers()
            return ProbeResult(False, f"no answer within {timeout:g} s", unknown=unknown)
        except ActionError as error:
            return ProbeResult(False, str(error))
        return ProbeResult(False, "the probe has no action that this node knows")

    async def hook(
        self,
        hook: LifecycleHandler,
        spec: ContainerSpec,
        container_id: str,
        address: str,
        seconds: float = HOOK_TIMEOUT,
    ) -> ProbeResult:
        """Run a lifecycle hook with a timeout. Never raises."""
        try:
            async with asyncio.timeout(seconds):
                if hook.exec is not None:
                    return await self._exec(container_id, hook.exec.command, seconds, is_hook=True)
                origin = (await self._origin(container_id))[0] if _names_host(hook) else None
                if hook.http_get is not None:
                    return await self._http(hook.http_get, spec, address, origin)
                if hook.tcp_socket is not None:
                    return await _tcp(hook.tcp_socket, spec, address, origin)
                if hook.sleep is not None:
                    await asyncio.sleep(hook.sleep.seconds)
        except TimeoutError:
            return ProbeResult(False, f"it took longer than {seconds:g} s")
        except ContainerRuntimeError as failure:
            return ProbeResult(False, str(failure))
        return ProbeResult(True)

    async def _runtime_answers(self) -> bool:
        try:
            await self._runtime.version()
        except ContainerRuntimeError:
            return False
        return True

    async def _exec(
        self, container_id: str, command: tuple[str, ...], timeout: float, *, is_hook: bool = False
    ) -> ProbeResult:
        try:
            result = await self._runtime.exec_sync(container_id, command, timeout, is_hook=is_hook)
        except ContainerRuntimeError as failure:
            return ProbeResult(False, str(failure), unknown=failure.unavailable)
        output = result.output[:_MAX_OUTPUT].decode(errors="replace")
        return ProbeResult(result.exit_code == 0, output)

    async def _http(self, action: HttpGetAction, spec: ContainerSpec, address: str, origin: Path | None) -> ProbeResult:
        port = port_of(action.port, spec)
        if port is None:
            return ProbeResult(False, f"there is no port {action.port!r}")
        if not (host := action.host or address):
            return _NO_ADDRESS
        url_host = f"[{host}]" if ":" in host else host
        path = action.path if action.path.startswith("/") else f"/{action.path}"
        url = f"{action.scheme.lower()}://{url_host}:{port}{path}"
        try:
            response = await fetch(url, [(h.name, h.value) for h in action.http_headers], origin)
        except HttpProbeError as error:
            return ProbeResult(False, f'Get "{url}": {error}')
        if not 200 <= response.status < 400:
            return ProbeResult(False, f"HTTP probe failed with statuscode: {response.status}")
        if response.status >= 300:
            text = f"Probe terminated redirects, Response body: {response.body[:_MAX_OUTPUT]}"
            return ProbeResult(True, text, warning=True)
        return ProbeResult(True, response.body[:_MAX_OUTPUT])


def _names_host(handler: Probe | LifecycleHandler) -> bool:
    return any(action is not None and action.host for action in (handler.http_get, handler.tcp_socket))


async def _hidden_words(sources: Sources, pod: Pod, spec: ContainerSpec, variable: str) -> list[str]:
    """The words in a container's variable from a Secret, or none if they cannot be had. Raises StatusError."""
    source = next((each.value_from for each in spec.env if each.name == variable), None)
    if source is not None and (selector := source.secret_key_ref) is not None:
        secret = await sources.secret(pod.namespace, selector.name)
        with contextlib.suppress(KeyError, ValueError):
            return shlex.split(base64.b64decode(secret.data[selector.key]).decode()) if secret else []
    return []


def _expanded(command: tuple[str, ...], spec: ContainerSpec) -> tuple[str, ...]:
    """A probe's command may refer to those variables whose values are written in the pod."""
    variables = {variable.name: variable.value for variable in spec.env if variable.value_from is None}
    budget = SizeBudget()
    return tuple(expand(word, variables, budget) for word in command)


def port_of(port: int | str, spec: ContainerSpec) -> int | None:
    """The number of a port that is given by number or by name."""
    if isinstance(port, int):
        return port
    if port.isdecimal() and len(port) <= 5:
        return int(port)
    return next((p.container_port for p in spec.ports if p.name == port), None)


async def _tcp(action: TcpSocketAction, spec: ContainerSpec, address: str, origin: Path | None) -> ProbeResult:
    port = port_of(action.port, spec)
    if port is None:
        return ProbeResult(False, f"there is no port {action.port!r}")
    if not (action.host or address):
        return _NO_ADDRESS
    try:
        _, writer = await connect(action.host or address, port, origin)
    except (ValueError, OverflowError) as error:
        return ProbeResult(False, f"dial tcp: {error}")
    except OSError as error:
        return ProbeResult(False, f"dial tcp {action.host or address}:{port}: {error.strerror or error}")
    writer.close()
    with contextlib.suppress(OSError):
        await writer.wait_closed()
    return ProbeResult(True)


async def _grpc(action: GrpcAction, address: str) -> ProbeResult:
    if not address:
        return _NO_ADDRESS
    target = f"[{address}]:{action.port}" if ":" in address else f"{address}:{action.port}"
    async with grpc.aio.insecure_channel(target, DIRECT_OPTIONS) as channel:
        check = channel.unary_unary(
            "/grpc.health.v1.Health/Check",
            request_serializer=health_pb2.HealthCheckRequest.SerializeToString,
            response_deserializer=health_pb2.HealthCheckResponse.FromString,
        )
        try:
            response = await check(health_pb2.HealthCheckRequest(service=action.service))
        except grpc.aio.AioRpcError as error:
            return ProbeResult(False, f"{error.code().name}: {(error.details() or '')[:_MAX_OUTPUT]}")
    ok = response.status == health_pb2.HealthCheckResponse.SERVING
    return ProbeResult(ok, "" if ok else f"service unhealthy (responded with {response.status})")
