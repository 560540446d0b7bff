"""The ACME controller and a real HAProxy, in a network namespace that has only loopback."""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import os
import ssl
import subprocess
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import msgspec
import pytest

from kybern.api import resources
from kybern.api.types import acme
from kybern.api.types.ingresses import PORT_LABELS, SERVING
from kybern.client.controller import ControllerContext
from kybern.client.informer import Informers
from kybern.clock import SystemClock
from kybern.config.live import LiveSettings
from kybern.config.models import Acme, Cluster
from master.controllers.network.acme.controller import AcmeController
from tests.integration.node.ingress_proxy import Proxy, proxy_in, until
from tests.jumping_clock import LaterClock
from tests.pebble import Pebble
from tests.unit.master.cluster import node

_CLONE_NEWNET = 0x40000000


@pytest.fixture
def isolated(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """This thread, and the threads and processes that it starts, have a network namespace of their own."""
    libc = ctypes.CDLL(None, use_errno=True)
    monkeypatch.setenv("no_proxy", "*")
    with Path("/proc/thread-self/ns/net").open("rb") as own:
        assert libc.unshare(_CLONE_NEWNET) == 0, os.strerror(ctypes.get_errno())
        try:
            subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
            yield
        finally:
            assert libc.setns(own.fileno(), _CLONE_NEWNET) == 0


@pytest.fixture
async def proxy(isolated: None, tmp_path: Path) -> AsyncIterator[Proxy]:
    async with proxy_in(tmp_path / "proxy") as running:
        document = node("n1", SystemClock().now(), labels={SERVING: "true", PORT_LABELS["HTTP"]: str(running.ports[0])})
        document["status"]["addresses"] = [{"type": "InternalIP", "address": "127.0.0.1"}]
        running.client.put(resources.NODES, document)
        running.client.put(resources.NAMESPACES, {"metadata": {"name": "kube-system"}})
        yield running


@contextlib.asynccontextmanager
async def leading(proxy: Proxy, settings: Acme, **ahead: float) -> AsyncIterator[LiveSettings]:
    live, informers = LiveSettings(Cluster(acme=settings)), Informers(proxy.client)
    controller = AcmeController(ControllerContext(proxy.client, informers, clock=LaterClock(**ahead), live=live))
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(run()) for run in (informers.run, controller.run)]
        yield live
        for task in tasks:
            task.cancel()


async def verified(proxy: Proxy, pebble: Pebble, host: str) -> str:
    """The serial number of the host's certificate; empty unless pebble has issued it."""
    context = ssl.create_default_context(cafile=pebble.root)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    try:
        _, writer = await asyncio.open_connection("127.0.0.1", proxy.ports[1], ssl=context, server_hostname=host)
    except OSError:
        return ""
    serial = writer.get_extra_info("peercert")["serialNumber"]
    writer.transport.abort()
    return str(serial)


async def new_serial(proxy: Proxy, pebble: Pebble, host: str, old: str = "") -> str:
    seen = ""

    async def changed() -> bool:
        nonlocal seen
        seen = await verified(proxy, pebble, host)
        return seen not in ("", old)

    await until(changed)
    return seen


async def reported(proxy: Proxy, name: str, text: str) -> None:
    async def recorded() -> bool:
        events = (e for e in proxy.client.all(resources.EVENTS) if e["involvedObject"]["name"] == name)
        return any(e["reason"] == "CertificateNotIssued" and text in e["message"] for e in events)

    await until(recorded)


def table(proxy: Proxy) -> acme.AcmeTable:
    stored = proxy.client.read(resources.CONFIG_MAPS, acme.TABLE.name, acme.TABLE.namespace)
    assert stored is not None
    return msgspec.json.decode(stored["data"][acme.ENTRY], type=acme.AcmeTable)
