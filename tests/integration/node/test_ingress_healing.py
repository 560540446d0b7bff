"""The Ingress server replaces an HAProxy that hangs, and writes its files again."""

from __future__ import annotations

import asyncio
import os
import shutil
import signal
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from kybern.command import run_async
from tests.integration.node.ingress_proxy import Proxy, proxy_in, until
from tests.waiting import eventually_async

needs_mounts = pytest.mark.skipif(os.geteuid() != 0, reason="only root can mount a small disk")


@pytest.fixture
async def proxy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Proxy]:
    monkeypatch.setattr("node.proxy.ingress.haproxy.watchdog.INTERVAL", 1.0)
    monkeypatch.setattr("node.proxy.ingress.haproxy.counters._ANSWER_TIMEOUT", 3.0)
    monkeypatch.setattr("node.proxy.ingress.server._SAVE_INTERVAL", 1.0)
    monkeypatch.setattr("node.proxy.ingress.server.RESTORE_INTERVAL", 0.0)
    async with proxy_in(tmp_path / "ingress") as made:
        made.certificate("a", "tls", "secure.test")
        made.ingress("a/secure", "secure.test/", tls=[{"hosts": ["secure.test"], "secretName": "tls"}])
        made.ingress("a/web", "a.test/")
        yield made


async def settled_worker(proxy: Proxy) -> int:
    await proxy.settle()
    await eventually_async(lambda: len(proxy.workers()) == 1, "the old workers end")
    return int(proxy.workers()[0])


async def answers_again(proxy: Proxy) -> None:
    async def answers() -> bool:
        try:
            return await asyncio.wait_for(proxy.get("a.test/"), 1) == "a"
        except TimeoutError:
            return False

    await until(answers)


def main_process(proxy: Proxy) -> int:
    return int((proxy.folder / "haproxy.pid").read_text())


def files_of(proxy: Proxy) -> dict[Path, bytes]:
    paths = [
        proxy.folder / "haproxy.cfg",
        *(p for p in proxy.folder.iterdir() if p.suffix in (".pem", ".map", ".list")),
    ]
    return {path: path.read_bytes() for path in paths}


@pytest.mark.parametrize("then", ["nothing", "a reload", "the main process dies", "the main process stops"])
async def test_a_stopped_worker_is_replaced(proxy: Proxy, then: str) -> None:
    async with proxy.agent():
        os.kill(await settled_worker(proxy), signal.SIGSTOP)
        if then == "a reload":
            proxy.ingress("b/web", "b.test/")
        elif then != "nothing":
            os.kill(main_process(proxy), signal.SIGKILL if "dies" in then else signal.SIGSTOP)
        await answers_again(proxy)
        await proxy.settle()


async def test_a_stopped_main_process_takes_the_next_configuration(proxy: Proxy) -> None:
    async with proxy.agent():
        await settled_worker(proxy)
        os.kill(main := main_process(proxy), signal.SIGSTOP)
        await proxy.settle()
        assert main_process(proxy) == main


async def test_damaged_files_are_written_again_without_a_reload(proxy: Proxy) -> None:
    async with proxy.agent():
        worker = await settled_worker(proxy)
        written = files_of(proxy)
        for number, (path, data) in enumerate(written.items()):
            path.write_bytes(b"\xff" * len(data))
            if number % 2:
                path.unlink()
        await eventually_async(lambda: all(p.exists() for p in written) and files_of(proxy) == written, "all is back")
        assert proxy.workers() == [str(worker)]


async def test_a_removed_folder_comes_back_and_takes_changes(proxy: Proxy) -> None:
    async with proxy.agent():
        await settled_worker(proxy)
        proxy.folder.rename(removed := proxy.folder.with_name("removed"))
        shutil.rmtree(removed)
        await eventually_async((proxy.folder / "haproxy.pid").exists, "HAProxy runs in the new folder")
        await proxy.settle()
        assert await proxy.shown("secure.test") == "a"


@pytest.mark.parametrize("name", ["haproxy.pid", "*.sock"])
async def test_what_the_next_agent_needs_to_find_haproxy_comes_back(proxy: Proxy, name: str) -> None:
    async with proxy.agent():
        await settled_worker(proxy)
        main = main_process(proxy)
        next(proxy.folder.glob(name)).unlink()
        await eventually_async(lambda: any(proxy.folder.glob(name)), "the file is back")
        await proxy.settle()
        assert main_process(proxy) == main


@pytest.fixture
async def on_small_disk(tmp_path: Path) -> AsyncIterator[Proxy]:
    await run_async(["mount", "-t", "tmpfs", "-o", "size=4m", "none", tmp_path], timeout=30)
    try:
        async with proxy_in(tmp_path / "ingress") as proxy:
            proxy.ingress("a/web", "a.test/")
            yield proxy
    finally:
        await run_async(["umount", "--lazy", tmp_path], timeout=30)


def fill_disk(proxy: Proxy) -> None:
    with pytest.raises(OSError, match="No space"), (proxy.folder.parent / "filler").open("ab") as filler:
        filler.write(bytes(4 << 20))


@needs_mounts
async def test_a_proxy_that_ends_on_a_full_disk_is_started_again(on_small_disk: Proxy) -> None:
    proxy = on_small_disk
    async with proxy.agent():
        worker = await settled_worker(proxy)
        fill_disk(proxy)
        for pid in (main_process(proxy), worker):
            os.kill(pid, signal.SIGKILL)
        await answers_again(proxy)


@needs_mounts
async def test_a_proxy_takes_changes_on_a_disk_that_stays_full(on_small_disk: Proxy) -> None:
    proxy = on_small_disk
    async with proxy.agent():
        await settled_worker(proxy)
        for _ in range(3):
            fill_disk(proxy)
            await proxy.settle()


@needs_mounts
async def test_an_agent_that_starts_on_a_full_disk_takes_the_running_proxy_over(on_small_disk: Proxy) -> None:
    proxy = on_small_disk
    async with proxy.agent():
        await settled_worker(proxy)
    fill_disk(proxy)
    proxy.ingress("b/web", "b.test/")
    async with proxy.agent():
        await proxy.settle()
        assert await proxy.answers("a.test/", "b.test/") == ["a", "b"]
