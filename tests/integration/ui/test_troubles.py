"""What the overview says when something is wrong: five broken applications, a lost master, a revoked token."""

from __future__ import annotations

import asyncio
import re

import pytest
from playwright.async_api import Route, expect

from kybern.api import resources
from tests.integration.ui.cluster import Shown, token
from tests.integration.ui.conftest import TIMEOUT_MS, Opened
from tests.integration.ui.faults import FAULTS, NAMESPACE
from tests.waiting import eventually_async

pytestmark = pytest.mark.asyncio(loop_scope="session")
expect.set_options(timeout=TIMEOUT_MS)


async def test_overview_shows_causes_and_next_steps(browse: Opened, cluster: Shown) -> None:
    window = await browse()
    in_flight = most = 0

    async def pass_on(route: Route) -> None:
        nonlocal in_flight, most
        in_flight += 1
        most = max(most, in_flight)
        answer = await route.fetch()
        in_flight -= 1
        await route.fulfill(response=answer)

    await window.page.route("**/kybern/v1/why?*", pass_on)
    page = await window.open(f"/?ns={NAMESPACE}")
    rows = page.locator(".problems li")
    for name, (cause, step) in FAULTS.items():
        row = rows.filter(has=page.get_by_role("link", name=name, exact=True))
        await expect(row).to_contain_text(cause)
        await expect(row).to_contain_text(step)
    # Workloads speak for their pods.
    await expect(rows).to_have_count(len(FAULTS))
    assert await window.complaints() == []
    assert 0 < most <= 3, "answers are asked for a few at a time"
    await window.page.unroute_all(behavior="wait")


async def test_broken_object_page_shows_the_same_cause(browse: Opened, cluster: Shown) -> None:
    window = await browse()
    for name, texts in FAULTS.items():
        page = await window.open(f"/?ns={NAMESPACE}")
        await expect(page.locator(".problems .next")).to_have_count(len(FAULTS))
        await page.locator(".problems").get_by_role("link", name=name, exact=True).click()
        for text in texts:
            await expect(page.get_by_role("region", name="Why")).to_contain_text(text)


async def test_a_lost_master_is_announced_and_the_page_catches_up(browse: Opened, cluster: Shown) -> None:
    window = await browse()
    window.refusals.add(500)
    # Watches stay open and silent, like those to a machine that lost power.
    await window.page.route_web_socket(re.compile("watch=1"), lambda _: None)
    page = await window.open("/list/configmaps?ns=kube-public")
    await expect(page.get_by_role("link", name="kube-root-ca.crt")).to_be_visible()
    await page.route("**/readyz", lambda route: route.fulfill(status=500))
    await expect(page.get_by_role("alert")).to_contain_text("This master is not ready")
    assert await window.complaints() == []
    await cluster.world.client.create(resources.CONFIG_MAPS, {"metadata": {"name": "missed"}}, "kube-public")
    await page.unroute_all(behavior="wait")
    await expect(page.get_by_role("link", name="missed")).to_be_visible()
    await expect(page.get_by_role("alert")).to_have_count(0)


async def test_a_revoked_token_ends_the_session_of_an_idle_page(browse: Opened, cluster: Shown) -> None:
    window = await browse(await token(cluster.world, "leaver", "view"))
    window.refusals.add(401)
    watching: set[str] = set()
    window.page.on("websocket", lambda it: it.on("framereceived", lambda _: watching.add(it.url)))
    page = await window.open("/list/configmaps?ns=kube-public")
    # The list's and the namespace menu's: a watch that begins later is refused, and the browser logs an error.
    await eventually_async(
        lambda: all(any(f"/{plural}?" in url for url in watching) for plural in ("configmaps", "namespaces")),
        "both watches are open",
    )
    await cluster.world.client.delete(resources.SERVICE_ACCOUNTS, "leaver", "kube-system")
    await expect(page.get_by_text("Your session has ended")).to_be_visible()


async def test_healthy_banner_waits_for_the_whole_list_and_ignores_a_long_job(browse: Opened) -> None:
    window = await browse()
    requested, rest = asyncio.Event(), asyncio.Event()
    job = {
        "metadata": {"name": "nightly", "namespace": "kube-public", "creationTimestamp": "2020-01-01T00:00:00Z"},
        "spec": {},
        "status": {"active": 1, "ready": 1},
    }

    async def in_two_pieces(route: Route) -> None:
        if "continue=" not in route.request.url:
            await route.fulfill(json={"metadata": {"continue": "more"}, "items": [job]})
            return
        requested.set()
        await rest.wait()
        await route.fulfill(json={"metadata": {}, "items": []})

    await window.page.route("**/jobs?*", in_two_pieces)
    page = await window.open("/?ns=kube-public")
    await requested.wait()
    await expect(page.locator(".tile", has_text="Nodes")).to_contain_text("2 of 2")
    await expect(page.locator(".tile", has_text="Workloads")).to_contain_text("1 in progress")
    await expect(page.get_by_role("heading", level=1)).to_have_text("Looking…")
    rest.set()
    await expect(page.get_by_role("heading", level=1)).to_have_text("All is well")
