"""The access log, from a real HAProxy to what a node hands out."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
from pathlib import Path

from kybern.api import resources
from kybern.api.helpers.ingress_annotations import ACCESS_LOG, NGINX
from kybern.sites import Site
from node.proxy.ingress.haproxy import log_files
from node.runtime.interface import LogOptions
from tests.integration.node.ingress_proxy import Proxy, on_the_agents_loop
from tests.waiting import eventually_async

ON = {ACCESS_LOG: "true"}


async def logged(proxy: Proxy, key: str, count: int) -> list[str]:
    """Client, method, URL and status of each line, once there are that many."""
    namespace, name = key.split("/")
    stored = proxy.client.read(resources.INGRESSES, name, namespace)
    assert stored is not None
    site, lines = Site("Ingress", namespace, name, stored["metadata"]["uid"]), list[bytes]()

    async def has_all() -> bool:
        lines[:] = b"".join([data async for data in log_files.read(proxy.folder, site, LogOptions())]).splitlines()
        return len(lines) >= count

    await eventually_async(has_all, lambda: f"{count} lines in {lines}")
    return [" ".join(line.decode().split()[1:5]) for line in lines]


@on_the_agents_loop
async def test_a_line_belongs_to_the_ingress_that_served_it_and_holds_no_secrets(proxy: Proxy) -> None:
    proxy.ingress("a/shop", "shop.test/a", annotations=ON | {f"{NGINX}rewrite-target": "/new"})
    proxy.ingress("a/silent", "silent.test/")
    proxy.ingress("b/shared", "shop.test/b", annotations=ON | {f"{NGINX}denylist-source-range": "127.0.0.1"})
    async with proxy.agent():
        await proxy.settle()
        await proxy.get("shop.test/a?token=secret", "Cookie: secret", "X-Real-IP: 192.0.2.1", "Referer: /?secret")
        await proxy.answers("silent.test/", "shop.test/nobody", "shop.test/b", "shop.test/a/%1B[2J")
        assert await logged(proxy, "a/shop", 2) == [
            "127.0.0.1 GET shop.test/a 200",
            "127.0.0.1 GET shop.test/a/%1B[2J 200",
        ]
        assert await logged(proxy, "b/shared", 1) == ["127.0.0.1 GET shop.test/b 403"]
        folder = proxy.folder / log_files.FOLDER
        assert [b"secret" in path.read_bytes() for path in folder.iterdir()] == [False, False]

        await proxy.client.delete(resources.INGRESSES, "shop", "a")
        proxy.ingress("a/shop", "shop.test/a", annotations=ON)
        await proxy.settle()
        assert await logged(proxy, "a/shop", 0) == []
        await eventually_async(lambda: len(list(folder.iterdir())) == 1, "the deleted Ingress's log is removed")


@on_the_agents_loop
async def test_no_line_is_lost_or_repeated_by_a_reload_or_a_restart_of_the_agent(proxy: Proxy) -> None:
    proxy.ingress("a/shop", "shop.test/", annotations=ON)
    async with proxy.agent():
        await proxy.settle()
        await proxy.get("shop.test/1")
        reader, writer = await asyncio.open_connection("127.0.0.1", proxy.ports[0])
        with contextlib.closing(writer):
            writer.write(b"GET /in-the-old-worker HTTP/1.1\r\nHost: shop.test\r\n")
            await proxy.settle()
            writer.write(b"Connection: close\r\n\r\n")
            await reader.read()
        await logged(proxy, "a/shop", 2)
        await proxy.get("shop.test/3")
        await logged(proxy, "a/shop", 3)
    await proxy.get("shop.test/without-agent")
    async with proxy.agent():
        await proxy.settle()
        await logged(proxy, "a/shop", 4)
        await proxy.get("shop.test/5")
        paths = [line.split()[2].partition("/")[2] for line in await logged(proxy, "a/shop", 5)]
        assert paths == ["1", "in-the-old-worker", "3", "without-agent", "5"]
        await eventually_async(lambda: len(proxy.workers()) == 1, "the old workers end")


def copier_of(proxy: Proxy) -> int:
    """The pid of the child process that writes this proxy's logs."""
    children = (pid for path in Path("/proc/self/task").glob("*/children") for pid in path.read_text().split())
    folder = bytes(proxy.folder / log_files.FOLDER)
    [pid] = (pid for pid in children if folder in Path(f"/proc/{pid}/cmdline").read_bytes())
    return int(pid)


@on_the_agents_loop
async def test_a_copier_that_stalls_delays_no_request_and_one_that_has_crashed_is_replaced(proxy: Proxy) -> None:
    proxy.ingress("a/shop", "shop.test/", annotations=ON)
    async with proxy.agent():
        await proxy.settle()
        await proxy.get("shop.test/first")
        await logged(proxy, "a/shop", 1)
        os.kill(pid := copier_of(proxy), signal.SIGKILL)
        await eventually_async(lambda: not Path(f"/proc/{pid}").exists(), "the copier has ended")
        await proxy.get("shop.test/second")
        assert (await logged(proxy, "a/shop", 2))[-1] == "127.0.0.1 GET shop.test/second 200"

        os.kill(pid := copier_of(proxy), signal.SIGSTOP)
        try:
            # These are more lines than the copier's input holds.
            assert set(await proxy.answers(*[f"shop.test/{'x' * 1000}"] * 400)) == {"a"}
        finally:
            os.kill(pid, signal.SIGKILL)

        async def goes_on() -> bool:
            await proxy.get("shop.test/last")
            return "127.0.0.1 GET shop.test/last 200" in await logged(proxy, "a/shop", 2)

        await eventually_async(goes_on, "another copier writes")
