"""What the cluster adds to pulls: pushed images, and mirrors, CAs and logins for registries. Asks the masters."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from itertools import zip_longest
from typing import TYPE_CHECKING, TypeVar

import grpc.aio

from kybern.api import errors
from kybern.api.errors import Reason, StatusError
from kybern.api.types import Secret
from kybern.api.types.base import decode
from kybern.client.grpc import GrpcClient
from kybern.pb.v1 import images_pb2 as pb
from kybern.pb.v1 import images_pb2_grpc
from kybern.rpc.agents import AgentAddress
from node.agent.api_sources import registry_logins
from node.agent.images.pull_secrets import Login, matching_logins
from node.images import relay
from node.images.failures import joined
from node.images.names import relayed_name
from node.images.relay import pull_error
from node.images.service import BlobService
from node.runtime.interface import ContainerRuntimeError, Image, Runtime
from node.runtime.references import Reference, parse

if TYPE_CHECKING:
    from node.images.pushed import PushedSource

log = logging.getLogger(__name__)

T = TypeVar("T")

# Seconds to wait for a master: if a container cannot start without the answer, and if it can.
_TIMEOUT = 10.0
_OPTIONAL_TIMEOUT = 2.0
_MAX_REMEMBERED = 256


class ClusterImages:
    """One for each node."""

    def __init__(self, client: GrpcClient, runtime: Runtime, blobs: BlobService) -> None:
        self._client = client
        self._runtime = runtime
        self._blobs = blobs
        self._endpoints: dict[str, pb.RegistryEndpointsResponse] = {}
        # False while the masters' last word was that no image has ever been pushed.
        self.may_be_pushed = True

    async def find_pushed(self, reference: Reference, *, optional: bool) -> PushedSource | None:
        """The pushed image of this name, as of now. With `optional`, the masters get little time.

        Raises:
            StatusError: when no master can tell.
            ContainerRuntimeError: when the image is for other machines.
        """
        request = pb.ResolveImageRequest(reference=str(reference))
        seconds = _OPTIONAL_TIMEOUT if optional else _TIMEOUT
        answer = await self._ask(lambda stub: stub.Resolve(request), seconds)
        self.may_be_pushed = answer is not None and answer.ever_pushed
        if answer is None or not answer.image:
            return None
        from node.images.pushed import PushedSource  # noqa: PLC0415 - loaded at the first use

        agents = [AgentAddress(*pair) for pair in zip_longest(answer.nodes, answer.agents, fillvalue="")]
        return PushedSource(answer.image, agents, self._blobs)

    async def pull(self, text: str, login: Login | None) -> Image:
        """Pull from a registry's mirrors, then from itself with a pod's login, then with the cluster's.

        Raises:
            ContainerRuntimeError: naming what each of them said.
        """
        reference = parse(text)
        endpoints = await self._endpoints_of(reference.domain)
        failures: list[tuple[str, ContainerRuntimeError, str]] = []
        for endpoint, is_mirror in (*((mirror, True) for mirror in endpoints.mirrors), (endpoints.registry, False)):
            if endpoint.problem:
                failures.append(("the setting registries is wrong: ", pull_error(endpoint.problem), ""))
            # A pod's login is for the registry, and no mirror's business.
            for whose, attempt in _logins(endpoint, reference, None if is_mirror else login):
                try:
                    if is_mirror or endpoint.ca:
                        return await self._relay(endpoint, attempt, reference)
                    return await self._runtime.pull_image(text, attempt)
                except ContainerRuntimeError as failure:
                    if failure.unavailable or not (failures or is_mirror or whose or endpoint.pull_secret):
                        raise
                    failures.append(("mirror " if is_mirror else "", failure, whose))
                    if is_mirror:
                        log.info("%s is not pulled from the mirror %s%s", text, failure, whose)
        raise joined(failures)

    async def _relay(self, endpoint: pb.RegistryEndpoint, login: Login | None, reference: Reference) -> Image:
        from node.images import registry  # noqa: PLC0415 - loaded at the first use

        async with registry.connect(endpoint.url, endpoint.ca, login, reference) as source:
            return await relay.pull(self._runtime, source, relayed_name(reference))

    async def _endpoints_of(self, registry: str) -> pb.RegistryEndpointsResponse:
        """Without masters, the last answer holds."""
        request = pb.RegistryEndpointsRequest(registry=registry)
        seconds = _OPTIONAL_TIMEOUT if registry in self._endpoints else _TIMEOUT
        try:
            answer = await self._ask(lambda stub: stub.Endpoints(request), seconds)
        except StatusError as error:
            log.info("the settings for %s cannot be read now: %s", registry, error)
            answer = self._endpoints.get(registry)
        if answer is None:
            return pb.RegistryEndpointsResponse()
        if len(self._endpoints) >= _MAX_REMEMBERED:
            del self._endpoints[next(iter(self._endpoints))]
        self._endpoints[registry] = answer
        return answer

    async def _ask(self, call: Callable[[images_pb2_grpc.ImagesAsyncStub], Awaitable[T]], seconds: float) -> T | None:
        """None from a master that is too old to have the service."""

        def on(channel: grpc.aio.Channel) -> Awaitable[T]:
            return call(images_pb2_grpc.ImagesStub(channel))

        try:
            async with asyncio.timeout(seconds):
                return await self._client.read_from(on)
        except TimeoutError:
            raise errors.unavailable(f"no master answers within {seconds:.0f} s") from None
        except StatusError as error:
            if error.reason != Reason.METHOD_NOT_ALLOWED:
                raise
            return None


def _logins(endpoint: pb.RegistryEndpoint, reference: Reference, own: Login | None) -> list[tuple[str, Login | None]]:
    """What to try at an endpoint, each with a note for its failure."""
    logins: list[tuple[str, Login | None]] = [("", own)] if own is not None else []
    if endpoint.pull_secret:
        secret = decode(endpoint.pull_secret, Secret)
        host, _, prefix = endpoint.url.partition("://")[2].partition("/")
        host = "docker.io" if host == "registry-1.docker.io" else host
        path = f"{prefix}/{reference.path}".removeprefix("v2/").lstrip("/")
        matching = matching_logins(registry_logins(secret), Reference(host, path))
        if matching:
            logins.append((f" (with the cluster's login in Secret {secret.key})", matching[0]))
        elif own is None:
            return [(f" (the cluster's Secret {secret.key} has no login for {host})", None)]
    return logins or [("", None)]
