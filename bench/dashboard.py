"""What the dashboard costs with many pods: a browser before an API server in this process, the store in memory.

Prints one JSON line per figure: `name`, `value`, `unit`. Besides the time that passed there is the CPU time that page
and server took, which other work on the machine changes less. Run with `python -m bench.dashboard`; needs chromium.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import shutil
import statistics
import tempfile
import time
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any

import msgspec
from cryptography.hazmat.primitives.asymmetric import ec
from playwright.async_api import CDPSession, Page, async_playwright

from bench import plain_errors, require
from bench.machinery import pod
from kybern.api import resources
from kybern.client.memory_store import MemoryStore
from kybern.client.store import Delete, Put
from master.apiserver.bootstrap.controller import BootstrapController
from master.apiserver.local_client import LocalClient
from master.apiserver.server import ApiServer
from master.auth import users
from tests.integration.rest.serving import serve
from tests.integration.ui.cluster import token

# Changes come in bursts, as in a rollout.
_BURST = 20
# Seconds for a new Chromium to finish starting: its own interface takes half a second of CPU after the window opens.
_SETTLE = 3
# Tells the moment at which a row has a word, without asking for it again and again.
_SEEN = """word => new Promise(done => {
  const grid = document.querySelector('.grid');
  const look = () => grid.innerText.includes(word) ? done(Date.now()) : requestAnimationFrame(look);
  look();
})"""
# Resolves once a frame with the element has been painted. Playwright's own waiting polls, in steps of up to 0.5 s.
_PAINTED = """selector => new Promise(done => {
  const look = () => document.querySelector(selector) ? setTimeout(done) : requestAnimationFrame(look);
  requestAnimationFrame(look);
})"""


def _say(name: str, value: float, unit: str) -> None:
    print(json.dumps({"name": name, "value": round(value, 3), "unit": unit}), flush=True)


def _key(number: int) -> bytes:
    return f"/registry/pods/default/web-{number:05}".encode()


async def _put(store: MemoryStore, number: int, uid: str) -> None:
    document: dict[str, Any] = pod()
    document["metadata"] |= {"name": f"web-{number:05}", "namespace": "default", "uid": uid}
    await store.txn([], [Put(_key(number), msgspec.json.encode(document))])


async def _busy(session: CDPSession) -> float:
    """The seconds of CPU that the page has taken."""
    metrics = (await session.send("Performance.getMetrics"))["metrics"]
    return next(float(one["value"]) for one in metrics if one["name"] == "TaskDuration")


async def _heap(session: CDPSession) -> float:
    """The MiB of JavaScript's memory that are in use."""
    await session.send("HeapProfiler.collectGarbage")
    metrics = (await session.send("Performance.getMetrics"))["metrics"]
    return next(float(one["value"]) for one in metrics if one["name"] == "JSHeapUsedSize") / 2**20


async def _measure(page: Page, url: str, client: LocalClient, count: int) -> None:
    session = await page.context.new_cdp_session(page)
    await session.send("Performance.enable", {"timeDomain": "threadTicks"})
    await asyncio.sleep(_SETTLE)
    server, began = time.process_time(), time.monotonic()
    await page.goto(f"{url}/ui/#/list/pods")
    await page.evaluate(_PAINTED, "tbody a")
    _say("first page", time.monotonic() - began, "s")
    _say("first page, CPU of the page", await _busy(session), "s")
    _say("first page, CPU of the server", time.process_time() - server, "s")
    await page.evaluate(_PAINTED, f'[data-count="{count}"]')
    _say("all rows", time.monotonic() - began, "s")
    _say("all rows, CPU of the page", await _busy(session), "s")
    _say("all rows, CPU of the server", time.process_time() - server, "s")
    times = []
    for number in range(15):
        seen = asyncio.create_task(page.evaluate(_SEEN, f"Seen{number}"))
        await asyncio.sleep(0.2)
        began = time.time()
        await _change(client, number % 10, f"Seen{number}")
        times.append(await seen / 1000 - began)
    _say("a change is visible, median", statistics.median(times), "s")
    _say("a change is visible, longest", max(times), "s")


async def _soak(page: Page, store: MemoryStore, client: LocalClient, count: int, changes: int, minutes: float) -> None:
    """Change and replace pods, evenly over `minutes`, and report the page's memory six times on the way."""
    session = await page.context.new_cdp_session(page)
    await session.send("Performance.enable")
    _say("memory before changes", await _heap(session), "MiB")
    random, began = Random(1), time.monotonic()
    for done in range(1, changes + 1):
        number = random.randrange(count)
        if done % 3:
            await _change(client, number, f"Change{done}")
        else:
            await store.txn([], [Delete(_key(number))])
            await _put(store, number, f"replacement-{done}")
        if done % _BURST == 0:
            await asyncio.sleep(max(0, began + minutes * 60 * done / changes - time.monotonic()))
        if done % max(1, changes // 6) == 0:
            # A page that has stopped following would have flat memory too.
            await _change(client, 0, f"Caught{done}")
            await page.evaluate(_SEEN, f"Caught{done}")
            _say(f"memory after {done} changes", await _heap(session), "MiB")


async def _change(client: LocalClient, number: int, reason: str) -> None:
    await client.patch(
        resources.PODS, f"web-{number:05}", {"status": {"reason": reason}}, "default", subresource="status"
    )


async def main(count: int, changes: int, minutes: float) -> None:
    """Measure with `count` pods."""
    store = MemoryStore()
    for number in range(count):
        await _put(store, number, f"uid-{number}")
    key = ec.generate_private_key(ec.SECP256R1())
    with tempfile.TemporaryDirectory() as folder:
        async with ApiServer(store, signing_key=key, rng=Random(1)) as server:
            client = LocalClient(server.handlers, users.APISERVER)
            await BootstrapController(client, store, server.cluster).make()
            text = await token(SimpleNamespace(client=client), "admin", "cluster-admin")  # type: ignore[arg-type]
            async with serve(server.handlers, server.authenticator, Path(folder)) as served, async_playwright() as tool:
                browser = await tool.chromium.launch(executable_path=shutil.which("chromium"))
                context = await browser.new_context(ignore_https_errors=True)
                context.set_default_timeout(300_000)
                await context.add_init_script(f"sessionStorage.setItem('kybern.token', '{text}')")
                page = await context.new_page()
                await _measure(page, served.url, client, count)
                await _soak(page, store, client, count, changes, minutes)
                await browser.close()
    await store.close()


if __name__ == "__main__":
    with plain_errors():
        parser = argparse.ArgumentParser(description=__doc__)
        parser.add_argument("--pods", type=int, default=10_000)
        parser.add_argument("--changes", type=int, default=9_000)
        parser.add_argument("--minutes", type=float, default=0, help="spread the changes over so many minutes")
        given = parser.parse_args()
        require("chromium")
        asyncio.run(main(given.pods, given.changes, given.minutes))
