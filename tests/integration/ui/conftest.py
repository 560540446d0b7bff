"""Chromium before the dashboard of a cluster in this process. All tests share both; each has a window of its own."""

from __future__ import annotations

import contextlib
import shutil
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any

import pytest_asyncio
from axe_playwright_python.async_playwright import Axe
from playwright.async_api import Browser, BrowserContext, ConsoleMessage, Error, Page, async_playwright

from tests.integration.ui.cluster import Shown, fill, shown
from tests.integration.ui.faults import break_things

# The machine may be busy; what is waited for comes much sooner.
TIMEOUT_MS = 60_000

_FLAGS = [
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-gpu",
    "--disable-quic",
    "--disable-sync",
    "--no-first-run",
    "--no-proxy-server",
]
_AXE = Axe().axe_script

# Chromium drops its connections whenever a network interface comes or goes, as those of labs do; the page tries again.
_DROPPED = "ERR_NETWORK_CHANGED"


@pytest_asyncio.fixture(scope="session", loop_scope="session")
async def cluster() -> AsyncIterator[Shown]:
    """A cluster with something of everything, and with what breaks first."""
    async with shown() as cluster:
        await fill(cluster.world)
        await break_things(cluster.world)
        yield cluster


@pytest_asyncio.fixture(scope="session", loop_scope="session")
async def chromium() -> AsyncIterator[Browser]:
    """The browser."""
    async with launched() as browser:
        yield browser


@contextlib.asynccontextmanager
async def launched(program: str = "chromium") -> AsyncIterator[Browser]:
    """A running Chromium, which asks no server by itself."""
    path = shutil.which(program)
    assert path is not None, "no chromium: python3 lab/system.py slow"
    async with async_playwright() as playwright:
        browser = await playwright.chromium.launch(executable_path=path, args=_FLAGS)
        yield browser
        await browser.close()


@dataclass
class Window:
    """A page of the dashboard, and what went wrong in it. `refusals` are answers that a test provokes.

    With `loses_server`, a failed connection is no fault. The browser reports one in its own time, even after the test.
    """

    page: Page
    url: str
    refusals: set[int] = field(default_factory=set)
    loses_server: bool = False
    faults: list[str] = field(default_factory=list)

    async def open(self, place: str) -> Page:
        """Go to a place such as `/list/pods`."""
        await self._load(self.page.goto(f"{self.url}#{place}"))
        while not await self.page.locator("main").count():
            # The page or one of its modules was dropped.
            await self._load(self.page.reload())
        return self.page

    async def _load(self, loading: Awaitable[object]) -> None:
        try:
            await loading
        except Error as error:
            if _DROPPED not in str(error):
                raise

    async def complaints(self) -> list[str]:
        """What axe-core has to say about the page."""
        if not await self.page.evaluate("'axe' in window"):
            await self.page.evaluate(_AXE)
        violations = await self.page.evaluate("axe.run({resultTypes: ['violations']}).then((told) => told.violations)")
        return [
            f"{one['id']}: {node['html'][:200]} {node['failureSummary']}" for one in violations for node in one["nodes"]
        ]

    def take(self, message: ConsoleMessage) -> None:
        """Keep errors and warnings, unless they tell of a refusal that is meant."""
        meant = _DROPPED in message.text or any(f"status of {code}" in message.text for code in self.refusals)
        meant |= self.loses_server and ("net::ERR_" in message.text or "WebSocket" in message.text)
        # The overview asks about every object, also one that is deleted at that moment.
        meant |= "status of 404" in message.text and "/kybern/v1/why?" in message.location.get("url", "")
        if message.type in ("error", "warning") and not meant:
            self.faults.append(f"{message.text} ({message.location.get('url')})")


Opened = Callable[..., Any]


@pytest_asyncio.fixture(loop_scope="session")
async def browse(cluster: Shown, chromium: Browser) -> AsyncIterator[Opened]:
    """Opens windows on the shared cluster."""
    async with windows_of(chromium, cluster.url, cluster.token) as open_window:
        yield open_window


@contextlib.asynccontextmanager
async def windows_of(chromium: Browser, url: str, default_token: str) -> AsyncIterator[Opened]:
    """Opens windows; at the end nothing may have gone wrong in any of them."""
    contexts: list[BrowserContext] = []
    windows: list[Window] = []

    async def open_window(token: str | None = default_token, **options: Any) -> Window:
        context = await chromium.new_context(ignore_https_errors=True, **options)
        context.set_default_timeout(TIMEOUT_MS)
        contexts.append(context)
        if token:
            await context.add_init_script(f"sessionStorage.setItem('kybern.token', '{token}')")
        window = Window(await context.new_page(), url)
        window.page.on("console", window.take)
        window.page.on("pageerror", lambda error: window.faults.append(str(error)))
        windows.append(window)
        return window

    yield open_window
    harmed = [await w.page.evaluate("window.harmed") for w in windows]
    for context in contexts:
        with contextlib.suppress(Exception):
            await context.close()
    assert [w.faults for w in windows] == [[] for _ in windows]
    assert not any(harmed), "text of a user was run"
