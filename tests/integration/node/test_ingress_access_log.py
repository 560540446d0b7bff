"""The access log, from a real HAProxy to what a node hands out."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from kybern.api import resources
from kybern.api.records.ingress.ingress_annotations import ACCESS_LOG, NGINX
from kybern.command import run
from kybern.sites import Site
from node.proxy.ingress.haproxy import log_copier, log_files
from node.runtime.interface import LogOptions
from tests.integration.node.ingress_proxy import Proxy, on_the_agents_loop
from tests.integration.node.ingress_scene import add_route
from tests.waiting import eventually_async

ON = {ACCESS_LOG: "true"}
MOVED = {f"{NGINX}permanent-redirect": "http://new.test/"}
WRITE_TIMEOUT = "node.proxy.ingress.haproxy.log_pump._WRITE_TIMEOUT"
GAP = " ".join(log_copier.GAP.decode().split()[:4])


async def logged(proxy: Proxy, key: str, count: int) -> list[str]:
    """Client, method, URL and status of each line, once there are that many."""
    namespace, name = key.split("/")
    stored = proxy.client.read(resources.INGRESSES, name, namespace)
    assert stored is not None
    return await lines_of(proxy, Site("Ingress", namespace, name, stored["metadata"]["uid"]), count)


async def lines_of(proxy: Proxy, site: Site, count: int) -> list[str]:
    lines: list[bytes] = []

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
async def test_a_copier_that_has_crashed_is_replaced_and_leaves_a_remark(proxy: Proxy) -> None:
    proxy.ingress("a/shop", "shop.test/", annotations=ON)
    async with proxy.agent():
        await proxy.settle()
        await proxy.get("shop.test/first")
        await logged(proxy, "a/shop", 1)
        os.kill(pid := copier_of(proxy), signal.SIGKILL)
        await eventually_async(lambda: not Path(f"/proc/{pid}").exists(), "the copier has ended")
        await proxy.get("shop.test/second")
        # Nobody knows what the copier had read and not written.
        assert (await logged(proxy, "a/shop", 2))[1:] == [GAP, "127.0.0.1 GET shop.test/second 200"]


async def overflow(proxy: Proxy) -> None:
    """Make more lines than HAProxy's ring and the buffers behind it hold. A request that waits for them never ends."""
    request = f"GET /{'x' * 1000} HTTP/1.1\r\nHost: shop.test\r\n\r\n".encode()
    reader, writer = await asyncio.open_connection("127.0.0.1", proxy.ports[0])
    with contextlib.closing(writer):
        async with asyncio.timeout(90):
            writer.write(request * 7000)
            for _ in range(7000):
                assert (await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 301")


async def until_logged(proxy: Proxy, path: str) -> list[str]:
    """The lines, once a request for this path is among them."""

    async def lines() -> list[str]:
        await proxy.get(f"shop.test{path}")
        found = await logged(proxy, "a/shop", 0)
        return found if any(f"shop.test{path} " in line for line in found) else []

    return await eventually_async(lines, "the log goes on")


@patch(WRITE_TIMEOUT, 3600.0)
@on_the_agents_loop
async def test_a_copier_that_stalls_delays_no_request(proxy: Proxy) -> None:
    proxy.ingress("a/shop", "shop.test/", annotations=ON | MOVED)
    async with proxy.agent():
        await proxy.settle()
        await until_logged(proxy, "/first")
        os.kill(pid := copier_of(proxy), signal.SIGSTOP)
        try:
            await overflow(proxy)
        finally:
            os.kill(pid, signal.SIGCONT)
        assert GAP in await until_logged(proxy, "/last")


@pytest.mark.needs("root")
@on_the_agents_loop
async def test_a_full_disk_delays_no_request(proxy: Proxy) -> None:
    proxy.ingress("a/shop", "shop.test/", annotations=ON | MOVED)
    (disk := proxy.folder / log_files.FOLDER).mkdir()
    run(["mount", "-t", "tmpfs", "-o", "size=64k", "tmpfs", disk])
    try:
        async with proxy.agent():
            await proxy.settle()
            (disk / "filler").write_bytes(bytes(64 * 1024))
            await proxy.get("shop.test/lost")
            await eventually_async(lambda: any(disk.glob("*.log")), "the copier has tried to write")
            run(["rm", disk / "filler"])
            assert GAP in await until_logged(proxy, "/last")
            # This comes last, because its lines would push the remark out of the log.
            await overflow(proxy)
    finally:
        run(["umount", "--lazy", disk])


@on_the_agents_loop
async def test_a_route_has_a_log_if_it_asks_for_one(proxy: Proxy) -> None:
    table: dict[str, Any] = {}
    for name, value in (("logged", "true"), ("silent", ""), ("wrong", "yes")):
        add_route(proxy, table, f"a/{name}", f"{name}.test", f"{name}.test/")
        table["origins"][f"a/{name}"]["accessLog"] = value
    proxy.table(table)
    async with proxy.agent():
        await proxy.settle()
        assert await proxy.answers("silent.test/", "wrong.test/", "logged.test/page?secret") == ["a"] * 3
        lines = await lines_of(proxy, Site("HTTPRoute", "a", "logged", "a/logged"), 1)
        assert lines == ["127.0.0.1 GET logged.test/page 200"]
        assert len(list((proxy.folder / log_files.FOLDER).iterdir())) == 1
        await proxy.event("wrong", "InvalidAnnotation")


@patch(WRITE_TIMEOUT, 2.0, create=True)
@on_the_agents_loop
async def test_a_copier_that_was_stopped_goes_on(proxy: Proxy) -> None:
    proxy.ingress("a/shop", "shop.test/", annotations=ON)
    async with proxy.agent():
        await proxy.settle()
        await proxy.get("shop.test/first")
        await logged(proxy, "a/shop", 1)
        os.kill(copier_of(proxy), signal.SIGSTOP)
        await proxy.get("shop.test/second")
        assert (await logged(proxy, "a/shop", 2))[1:] == ["127.0.0.1 GET shop.test/second 200"]
