"""Faults of a master's parts: each is a finding while it lasts, and not after. On virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from kybern.api import errors
from kybern.api.kinds.apiextensions import CUSTOM_RESOURCE_DEFINITIONS
from kybern.api.kinds.certificates import CERTIFICATE_REQUESTS
from kybern.bootstrap import membership
from kybern.client.controller import ControllerContext
from kybern.client.informer import Informers
from kybern.clock import LoopClock, run_virtual
from kybern.errors import UserError
from kybern.images import manifests
from kybern.pb.v1 import node_agent_pb2 as pb
from kybern.problems import PROBLEMS, Problems, problems
from master.apiserver.bootstrap import controller as bootstrap
from master.apiserver.crd_handler import CrdHandler
from master.controllers.auth.certificates import CertificateController
from master.images import placement, store
from master.interface import PodLocation
from master.joining import issuer
from master.rest.aggregation.availability import PASSED, AvailabilityController, ExtensionServer
from master.storage.cache import resource
from master.usage.scraper import Scraper
from master.virtual_address import keeper
from master.workers import pool
from tests.integration.apiserver.certificate_requests import decided, request
from tests.integration.control.custom_kinds import definition
from tests.integration.control.served import serving

ANY: Any = SimpleNamespace


@dataclass
class Fault:
    """What the parts below ask whenever they do their work."""

    patch: pytest.MonkeyPatch
    on: bool = True

    def raising(self, error: Exception, otherwise: Any = None) -> Callable[..., Any]:
        def call(*_: Any) -> Any:
            if self.on:
                raise error
            return otherwise

        return call

    def awaitable(self, error: Exception, otherwise: Any = None) -> AsyncMock:
        return AsyncMock(side_effect=self.raising(error, otherwise))


async def every(seconds: float) -> AsyncIterator[int]:
    for number in range(10_000):
        yield number
        await asyncio.sleep(seconds)


async def api_worker(fault: Fault) -> None:
    await pool.WorkerPool._keep(ANY(_run_once=lambda *_: asyncio.sleep(5 if fault.on else 10_000, "exited")), 0)


async def bootstrap_objects(fault: Fault) -> None:
    await bootstrap._retry(fault.awaitable(errors.internal("a webhook fails")))


async def usage(fault: Fault) -> None:
    scraper = Scraper(lambda: {"n1": PodLocation("n1", "n1:1", "", "")}, LoopClock(), lambda _: True)
    await scraper.run(fault.awaitable(errors.unavailable("no route"), pb.StatsResponse()))


async def list_of_masters(fault: Fault) -> None:
    fault.patch.setattr(membership, "local_master_name", lambda _: "m1")
    fault.patch.setattr(membership, "record_members", fault.raising(UserError("read-only")))
    async for _ in every(10):
        await issuer.BundleIssuer(Path("none"), LoopClock()).acquaint({"m2": "10.0.0.2:2380"})


async def listener(fault: Fault) -> None:
    async for _ in every(10):
        resource._notify(fault.raising(KeyError("bug")), None, None)


async def extension(fault: Fault) -> None:
    server = ExtensionServer("v1.example.org", "uid", {"service": {"namespace": "shop", "name": "api"}})

    async def check(_: ExtensionServer) -> None:
        server.state = ("MissingEndpoints", "no endpoints") if fault.on else PASSED

    await AvailabilityController._keep_checking(ANY(_check=check, _update_condition=AsyncMock()), server)


async def virtual_address_is_silent(fault: Fault) -> None:
    fault.patch.setattr(keeper, "answers_as_master", lambda *_: not fault.on)
    fault.patch.setattr(keeper, "_renew_certificate", AsyncMock())
    parts = ANY(config=ANY(rest_address="10.0.0.1:6443", client_tls=None), record=AsyncMock())
    await keeper._publish("10.0.0.9", parts, ANY(problem=""))


def pushed_image(replicate: Callable[[Fault], AsyncMock]) -> Callable[[Fault], Coroutine[Any, Any, None]]:
    async def part(fault: Fault) -> None:
        fault.patch.setattr(manifests, "blobs_of", lambda _: ["layer"])
        fault.patch.setattr(placement, "garbage", lambda *_, **__: {})
        image = ANY(name="docker.io/library/shop:1", variants=(), digest="", pushed=None, unused=None)
        catalog = ANY(all=AsyncMock(return_value=([image], [])), version=AsyncMock())
        survey = AsyncMock(return_value=placement.Survey())
        replicas = ANY(survey=survey, versions=AsyncMock(), replicate=replicate(fault))
        images = store.ImageStore(catalog, replicas, ANY(), ANY(), ANY(), LoopClock(), AsyncMock())
        images.retention = ANY(check=AsyncMock(), findings=[])
        async for _ in every(10):
            await images.maintain()

    return part


async def certificate_request(fault: Fault) -> None:
    async with serving(nodes=0) as world, asyncio.TaskGroup() as tasks:
        client = world.client
        informers = Informers(client)
        context = ControllerContext(client, informers, clock=world.clock)
        tasks.create_task(CertificateController(context, lambda: None).run())
        tasks.create_task(informers.run())
        await client.create(CERTIFICATE_REQUESTS, request("bob"))
        await client.patch(CERTIFICATE_REQUESTS, "bob", decided(), subresource="approval")
        await world.until(lambda: not fault.on, within=200)
        await client.delete(CERTIFICATE_REQUESTS, "bob")
        await asyncio.sleep(10_000)


async def custom_resource(fault: Fault) -> None:
    fault.patch.setattr(CrdHandler, "_serve", fault.awaitable(KeyError("bug")))
    async with serving(nodes=0) as world:
        document = definition()
        await world.client.create(CUSTOM_RESOURCE_DEFINITIONS, document)
        async for number in every(30):
            patch = {"metadata": {"labels": {"n": str(number)}}}
            await world.client.patch(CUSTOM_RESOURCE_DEFINITIONS, document["metadata"]["name"], patch)


# By reason: the part, and the seconds within which the finding ends after the fault.
PARTS: dict[str, tuple[Callable[[Fault], Coroutine[Any, Any, None]], float]] = {
    "ApiWorkerCrashing": (api_worker, 130),
    "BootstrapFails": (bootstrap_objects, 40),
    "NodeUnreachable": (usage, 40),
    "MasterListStale": (list_of_masters, 20),
    "ChangeMissed": (listener, 610),
    "ExtensionUnavailable": (extension, 20),
    "VirtualAddressUnusable": (virtual_address_is_silent, 20),
    "ImageCopyMissing": (pushed_image(lambda fault: fault.awaitable(errors.internal("no room"), True)), 60),
    "ImageLayersMissing": (pushed_image(lambda fault: AsyncMock(side_effect=lambda *_: not fault.on)), 60),
    "CertificateNotSigned": (certificate_request, 20),
    "DefinitionNotServed": (custom_resource, 40),
}


@pytest.mark.parametrize("reason", PARTS)
def test_a_fault_is_a_finding_while_it_lasts(reason: str, monkeypatch: pytest.MonkeyPatch) -> None:
    async def inline(function: Callable[..., Any], *arguments: Any) -> Any:
        return function(*arguments)

    async def scenario() -> None:
        PROBLEMS.set(Problems(asyncio.get_running_loop().time))
        (part, ends_within), fault = PARTS[reason], Fault(monkeypatch)
        async with asyncio.TaskGroup() as tasks:
            running = tasks.create_task(part(fault))
            await asyncio.sleep(125)
            assert [finding.reason for finding in problems().current()] == [reason]
            fault.on = False
            await asyncio.sleep(ends_within)
            assert problems().current() == []
            running.cancel()

    # Virtual time does not wait for threads.
    monkeypatch.setattr(asyncio, "to_thread", inline)
    run_virtual(scenario())
