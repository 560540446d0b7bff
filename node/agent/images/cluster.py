"""What the cluster adds to pulls: pushed images, and mirrors, CAs and logins for registries. Asks the masters."""

from __future__ import annotations

import asyncio
import dataclasses
import logging
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import suppress
from itertools import product
from typing import TYPE_CHECKING, NamedTuple, TypeVar

import grpc.aio

from kybern import reasons
from kybern.api import errors
from kybern.api.errors import StatusError
from kybern.api.records.nodes.pull_faults import PullFault
from kybern.api.types import Secret
from kybern.api.types.base import decode
from kybern.client.grpc import GrpcClient
from kybern.findings import REGISTRY, Finding, Next, Ref
from kybern.formatting import sentence
from kybern.images.manifests import digest_of
from kybern.pb.v1 import images_pb2 as pb
from kybern.pb.v1 import images_pb2_grpc
from kybern.rpc.agents import AgentAddress
from kybern.struct import replace
from node.agent.api_sources import registry_logins
from node.agent.images.pull_secrets import Login, matching_logins
from node.findings import warning
from node.images.failures import PullError, classified, joined
from node.images.names import relayed_name
from node.images.service import BlobService
from node.runtime.interface import ContainerRuntimeError, Image, Runtime
from node.runtime.layers.contents import Source
from node.runtime.references import Reference, parse

if TYPE_CHECKING:
    from node.images.pushed import PushedSource

log = logging.getLogger(__name__)

T = TypeVar("T")

# Seconds to wait for a master: if a container cannot start without the answer, and if it can.
_TIMEOUT = 10.0
_OPTIONAL_TIMEOUT = 2.0
_MAX_REMEMBERED = 256


class _Attempt(NamedTuple):
    """A login to try at an endpoint. `secret` is the cluster's Secret in which it was looked for."""

    login: Login | None
    note: str = ""
    secret: str = ""


class ClusterImages:
    """One for each node."""

    def __init__(self, client: GrpcClient, runtime: Runtime, blobs: BlobService) -> None:
        self._client = client
        self._runtime = runtime
        self._blobs = blobs
        self._endpoints: dict[str, pb.RegistryEndpointsResponse] = {}
        # By URL, the endpoints that failed in a pull which another one served, and the image of that pull.
        self._bypassed: dict[str, Reference] = {}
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
        self.may_be_pushed = answer.ever_pushed
        if not answer.image:
            return None
        from node.images.pushed import PushedSource  # noqa: PLC0415 - loaded at the first use

        agents = [AgentAddress(*pair) for pair in zip(answer.nodes, answer.agents, strict=True)]
        return PushedSource(answer.image, agents, self._blobs)

    async def pull(self, text: str, login: Login | None) -> Image:
        """Pull from a registry's mirrors, then from itself with a pod's login, then with the cluster's.

        Raises:
            ContainerRuntimeError: naming what each of them said.
        """
        reference = parse(text)
        endpoints = await self._endpoints_of(reference.domain)
        failures: list[tuple[str, PullError]] = []
        for endpoint, is_mirror in _in_order(endpoints):
            if endpoint.problem:
                failures.append((endpoint.url, _setting_wrong(endpoint)))
            # A pod's login is for the registry, and no mirror's business.
            for attempt in _attempts(endpoint, reference, None if is_mirror else login):
                try:
                    if is_mirror or endpoint.ca:
                        image = await self._relay(endpoint, attempt.login, reference)
                    else:
                        image = await self._pull_with_runtime(endpoint, attempt.login, text)
                except ContainerRuntimeError as failure:
                    if failure.unavailable or not (failures or is_mirror or attempt.note or endpoint.pull_secret):
                        raise
                    failures.append((endpoint.url, _at(endpoint, attempt, failure, is_mirror=is_mirror)))
                    if is_mirror:
                        log.info("%s is not pulled from the %s", text, failures[-1][1])
                else:
                    # A mirror cannot get an image that needs a pod's login, and may answer anything.
                    if login is None or is_mirror:
                        self._bypassed |= {url: reference for url, error in failures if error.fault.reason != "Missing"}
                    return image
        raise joined([failure for _, failure in failures])

    async def sources(self, reference: Reference, digest: str, logins: Sequence[Login]) -> AsyncGenerator[Source, None]:
        """The places that may have an image's layers, in the order of a pull. `digest` is its registry's, if any."""
        from node.images import registry  # noqa: PLC0415 - loaded at the first use

        with suppress(StatusError, ContainerRuntimeError):
            if (pushed := await self.find_pushed(reference, optional=True)) is not None:
                yield pushed
                return
        if not digest:
            return
        exact = Reference(reference.domain, reference.path, digest=digest)
        for endpoint, is_mirror in _in_order(await self._endpoints_of(reference.domain)):
            own: Sequence[Login | None] = logins if logins and not is_mirror else [None]
            attempts = [attempt for login in own for attempt in _attempts(endpoint, reference, login)]
            # Runtimes do without TLS on loopback.
            is_local = not is_mirror and reference.domain.partition(":")[0] in ("localhost", "127.0.0.1")
            for url, attempt in product(
                [endpoint.url, *([f"http://{reference.domain}"] if is_local else [])], attempts
            ):
                async with registry.connect(url, endpoint.ca, attempt.login, exact) as source:
                    yield source

    async def findings(self) -> list[Finding]:
        """The mirrors and settings that pulls have had to do without, and that still fail when tried again."""
        bypassed = list(self._bypassed.items())
        failures = await asyncio.gather(*(self._try_again(url, reference) for url, reference in bypassed))
        found = []
        for (url, reference), failure in zip(bypassed, failures, strict=True):
            if failure is None:
                del self._bypassed[url]
                continue
            about, why = Ref(REGISTRY, _host_of(url)), sentence(failure.public)
            cause = f"Images of {reference.domain} are pulled, but not as the settings say: {why}."
            step = Next("Repair the mirror, or correct the setting", "kybern config get registries")
            if failure.fault.reason == "SettingWrong":
                found.append(warning(reasons.REGISTRY_SETTING_WRONG, cause, step, about))
            else:
                found.append(warning(reasons.MIRROR_FAILS, cause, step, about))
        return found

    async def _try_again(self, url: str, reference: Reference) -> PullError | None:
        from node.images import registry  # noqa: PLC0415 - loaded at the first use

        for endpoint, is_mirror in _in_order(await self._endpoints_of(reference.domain)):
            if endpoint.url == url and endpoint.problem:
                return _setting_wrong(endpoint)
            if endpoint.url == url and is_mirror:
                (attempt,) = _attempts(endpoint, reference, None)
                try:
                    async with registry.connect(url, endpoint.ca, attempt.login, reference) as source:
                        await source.manifest("")
                except PullError as failure:
                    return (
                        _at(endpoint, attempt, failure, is_mirror=True) if failure.fault.reason != "Missing" else None
                    )
        return None

    async def _pull_with_runtime(self, endpoint: pb.RegistryEndpoint, login: Login | None, text: str) -> Image:
        """Let the runtime pull. It does not know the machine's proxy, so the agent fetches what it cannot reach."""
        try:
            return await self._runtime.pull_image(text, login)
        except ContainerRuntimeError as failure:
            from kybern.client.host_proxy import proxy_for  # noqa: PLC0415 - loaded at the first use

            direct = classified(failure)
            if failure.unavailable or direct.fault.reason != "Unreachable" or not proxy_for(endpoint.url):
                raise
        try:
            return await self._relay(endpoint, login, parse(text))
        except ContainerRuntimeError as failure:
            if failure.unavailable:
                raise
            proxied = classified(failure)
            raise joined([direct, proxied.noted("through the proxy: ", "", proxied.fault)]) from failure

    async def _relay(self, endpoint: pb.RegistryEndpoint, login: Login | None, reference: Reference) -> Image:
        from node.images import registry, relay  # noqa: PLC0415 - loaded at the first use

        async with registry.connect(endpoint.url, endpoint.ca, login, reference) as source:
            image = await relay.pull(self._runtime, source, relayed_name(reference))
            if reference.digest:
                return image
            # The runtime cannot note the registry's digest, so the image gets a second name that says it.
            exact = Reference(reference.domain, reference.path, digest=digest_of((await source.manifest(""))[1]))
            await relay.pull(self._runtime, source, relayed_name(exact))
            return dataclasses.replace(image, digests=(str(exact),))

    async def _endpoints_of(self, registry: str) -> pb.RegistryEndpointsResponse:
        """Without masters, the last answer holds."""
        request = pb.RegistryEndpointsRequest(registry=registry)
        seconds = _OPTIONAL_TIMEOUT if registry in self._endpoints else _TIMEOUT
        try:
            answer = await self._ask(lambda stub: stub.Endpoints(request), seconds)
        except StatusError as error:
            log.info("the settings for %s cannot be read now: %s", registry, error)
            return self._endpoints.get(registry, pb.RegistryEndpointsResponse())
        if len(self._endpoints) >= _MAX_REMEMBERED:
            del self._endpoints[next(iter(self._endpoints))]
        self._endpoints[registry] = answer
        return answer

    async def _ask(self, call: Callable[[images_pb2_grpc.ImagesAsyncStub], Awaitable[T]], seconds: float) -> T:
        def on(channel: grpc.aio.Channel) -> Awaitable[T]:
            return call(images_pb2_grpc.ImagesStub(channel))

        try:
            async with asyncio.timeout(seconds):
                return await self._client.read_from(on)
        except TimeoutError:
            raise errors.unavailable(f"no master answers within {seconds:.0f} s") from None


def _in_order(endpoints: pb.RegistryEndpointsResponse) -> list[tuple[pb.RegistryEndpoint, bool]]:
    """Each with whether it is a mirror."""
    return [*((mirror, True) for mirror in endpoints.mirrors), (endpoints.registry, False)]


def _host_of(url: str) -> str:
    host = url.partition("://")[2].partition("/")[0]
    return "docker.io" if host == "registry-1.docker.io" else host


def _setting_wrong(endpoint: pb.RegistryEndpoint) -> PullError:
    fault = PullFault("SettingWrong", _host_of(endpoint.url))
    return PullError(f"the setting registries is wrong: {endpoint.problem}", fault)


def _at(
    endpoint: pb.RegistryEndpoint, attempt: _Attempt, failure: ContainerRuntimeError, *, is_mirror: bool
) -> PullError:
    """A failure with where it was, and with whose login."""
    error = classified(failure)
    fault = replace(error.fault, host=error.fault.host or (_host_of(endpoint.url) if is_mirror else ""))
    if fault.reason == "Denied" and attempt.secret:
        fault = PullFault("Denied" if attempt.login else "SecretUnrelated", fault.host, attempt.secret, of_cluster=True)
    return error.noted("mirror " if is_mirror else "", attempt.note, fault)


def _attempts(endpoint: pb.RegistryEndpoint, reference: Reference, own: Login | None) -> list[_Attempt]:
    """What to try at an endpoint."""
    attempts = [_Attempt(own)] if own is not None else []
    if endpoint.pull_secret:
        secret = decode(endpoint.pull_secret, Secret)
        host, prefix = _host_of(endpoint.url), endpoint.url.partition("://")[2].partition("/")[2]
        path = f"{prefix}/{reference.path}".removeprefix("v2/").lstrip("/")
        matching = matching_logins(registry_logins(secret), Reference(host, path))
        if matching:
            attempts.append(_Attempt(matching[0], f" (with the cluster's login in Secret {secret.key})", secret.name))
        elif own is None:
            return [_Attempt(None, f" (the cluster's Secret {secret.key} has no login for {host})", secret.name)]
    return attempts or [_Attempt(None)]
