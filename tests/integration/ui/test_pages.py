"""Every page of the dashboard in a browser: it shows what is there, as text, and axe-core has no complaints."""

from __future__ import annotations

import asyncio

import pytest
from playwright.async_api import Route, expect

from kybern.api import resources
from kybern.api.kinds.rbac import CLUSTER_ROLES
from tests.integration.ui.cluster import EVIL, Shown, token
from tests.integration.ui.conftest import TIMEOUT_MS, Opened

pytestmark = pytest.mark.asyncio(loop_scope="session")
expect.set_options(timeout=TIMEOUT_MS)

PHONE = {"viewport": {"width": 390, "height": 780}, "color_scheme": "dark", "has_touch": True}

# What is to be seen where.
PAGES = {
    "/": ["attention", "Latest warnings", EVIL],
    "/application/Deployment/shop/api": ["Unhealthy", "does not exist in its registry", "First rolled out"],
    "/checklist": ["points done"],
    "/workloads": ["web", "broken", "nightly"],
    "/events": [EVIL],
    "/kinds": ["Deployment"],
    "/list/nodes": ["n1", "n2"],
    "/list/pods": ["web-"],
    "/list/widgets.example.org": ["Colour"],
    "/show/pods/default/POD": ["Containers", "Running"],
    "/show/nodes/-/n1": ["Requested by pods", "Conditions"],
    "/show/deployments.apps/default/web": ["3 of 3 ready", EVIL],
    "/show/cronjobs.batch/default/nightly": ["0 3 * * *"],
    "/show/services/default/web": ["Ready endpoints (3 of 3)"],
    "/show/persistentvolumeclaims/default/data": ["1Gi requested"],
    "/show/configmaps/default/settings": [EVIL],
    "/show/secrets/default/key": ["password"],
    "/show/deployments.apps/default/broken?tab=events": [EVIL],
    "/show/deployments.apps/default/web?tab=timeline": [
        "That took",
        "the scheduler gives it a node",
        "longest",
        "web-",
    ],
    "/show/configmaps/default/settings?tab=yaml": ["Save"],
}


async def pod_name(cluster: Shown) -> str:
    await cluster.world.until(lambda: len(cluster.world.ready(app="web")) == 3)
    name: str = cluster.world.ready(app="web")[0]["metadata"]["name"]
    return name


@pytest.mark.parametrize("look", [{}, PHONE], ids=["light", "dark-phone"])
async def test_every_page(browse: Opened, cluster: Shown, look: dict[str, object]) -> None:
    name = await pod_name(cluster)
    window = await browse(**look)
    complaints = []
    for place, texts in PAGES.items():
        page = await window.open(place.replace("POD", name))
        for text in texts:
            await expect(page.locator("main")).to_contain_text(text)
        complaints += [f"{place} {complaint}" for complaint in await window.complaints()]
        wide = await page.evaluate("document.documentElement.scrollWidth - innerWidth")
        assert wide <= 0, f"{place} is wider than the screen"
    assert complaints == []


async def test_logging_in_and_out(browse: Opened, cluster: Shown) -> None:
    window = await browse(token=None)
    page = await window.open("/list/nodes")
    await expect(page.get_by_role("button", name="Log in")).to_be_visible()
    assert await window.complaints() == []
    window.refusals.add(401)
    await page.get_by_label("Token").fill("wrong")
    await page.keyboard.press("Enter")
    await expect(page.get_by_role("alert")).to_contain_text("not valid here")
    await page.get_by_label("Token").fill(f"  {cluster.token}\n")
    await page.get_by_role("button", name="Log in").click()
    await expect(page.get_by_role("link", name="n1")).to_be_visible()
    assert cluster.token not in page.url
    await page.reload()
    await expect(page.get_by_role("link", name="n1")).to_be_visible()
    await page.get_by_role("button", name="Log out").click()
    await expect(page.get_by_label("Token")).to_be_visible()
    assert await page.evaluate("sessionStorage.length") == 0


async def test_login_with_a_client_certificate(browse: Opened, cluster: Shown) -> None:
    folder = cluster.served.folder
    shown = {"origin": cluster.served.url, "certPath": folder / "admin.crt", "keyPath": folder / "admin.key"}
    window = await browse(token=None, client_certificates=[shown])
    page = await window.open("/")
    await page.get_by_role("button", name="certificate").click()
    await expect(page.locator(".who")).to_have_text("kubernetes-admin")


async def test_read_only_user_is_offered_no_actions(browse: Opened, cluster: Shown) -> None:
    viewer = await token(cluster.world, "viewer", "view", "default")
    window = await browse(token=viewer)
    page = await window.open("/list/deployments.apps?ns=default")
    await page.get_by_role("link", name="web").click()
    await expect(page.locator("main")).to_contain_text("3 of 3 ready")
    await expect(page.locator(".actions button")).to_have_count(0)
    # What is refused says so, and the page goes on.
    window.refusals.add(403)
    await window.open("/list/secrets?ns=default")
    await expect(page.get_by_role("alert")).to_contain_text('cannot list resource "secrets"')


async def test_timeline_is_offered_only_to_authorized_users(browse: Opened, cluster: Shown) -> None:
    rule = {"apiGroups": ["apps"], "resources": ["deployments"], "verbs": ["get", "list", "watch"]}
    await cluster.world.client.create(CLUSTER_ROLES, {"metadata": {"name": "deployments"}, "rules": [rule]})
    for name, role, links in (("looks", "view", 1), ("counts", "deployments", 0)):
        window = await browse(token=await token(cluster.world, name, role, "default"))
        # Neither may list namespaces, and the second no pods.
        window.refusals.add(403)
        page = await window.open("/show/deployments.apps/default/web")
        await expect(page.locator("main")).to_contain_text("3 of 3 ready")
        await page.wait_for_load_state("networkidle")
        await expect(page.get_by_role("link", name="Timeline")).to_have_count(links)


async def test_loading_empty_forbidden_and_failed_look_different(browse: Opened) -> None:
    window = await browse()
    window.refusals |= {403, 500}
    requests: asyncio.Queue[Route] = asyncio.Queue()
    await window.page.route("**/summaries/applications?*", requests.put_nowait)
    notes = window.page.get_by_role("region", name="Applications").locator(".note")
    nothing = {"applications": [], "volumes": [], "unseen": [], "message": EVIL}
    for status, look in ((403, "forbidden"), (200, "empty"), (500, "bad")):
        await window.open(f"/?ns={look}")
        await expect(notes).to_have_class("note loading")
        while not (route := await requests.get()).request.url.endswith(look):
            pass
        await route.fulfill(status=status, json=nothing)
        await expect(notes).to_have_class(f"note {look}")


async def test_a_log_that_is_loading_does_not_look_empty(browse: Opened) -> None:
    window = await browse()
    await window.page.route_web_socket("**/kybern/v1/logs*", lambda socket: None)
    page = await window.open("/application/Deployment/default/web?tab=logs")
    await expect(page.locator(".logs .loading")).to_be_visible()
    await expect(page.locator(".logs")).not_to_contain_text("0 lines")


async def test_pages_update_live(browse: Opened, cluster: Shown) -> None:
    window = await browse()
    page = await window.open("/list/configmaps?ns=default&q=live")
    await expect(page.locator("main")).to_contain_text("Nothing matches the filter")
    client = cluster.world.client
    await client.create(resources.CONFIG_MAPS, {"metadata": {"name": "live-1"}}, "default")
    row = page.get_by_role("link", name="live-1")
    await expect(row).to_be_visible()
    await client.delete(resources.CONFIG_MAPS, "live-1", "default")
    await expect(row).to_have_count(0)


async def test_keyboard_navigation(browse: Opened) -> None:
    window = await browse()
    page = await window.open("/")
    await expect(page.locator("main h1")).to_contain_text("attention")
    await page.keyboard.press(":")
    await expect(page.get_by_label("Kind or page")).to_be_focused()
    await page.keyboard.type("deploy")
    await expect(page.locator(".palette li").first).to_contain_text("deployments")
    await page.keyboard.press("Enter")
    # The overview links to the same objects, so first see that it is gone.
    await expect(page.locator("main h1")).to_contain_text("Deployments")
    await expect(page.locator("dialog[open]")).to_have_count(0)
    await expect(page.get_by_role("link", name="broken", exact=True)).to_be_visible()
    await page.keyboard.press("/")
    await expect(page.locator("#filter")).to_be_focused()
    await page.keyboard.type("web")
    await expect(page.locator(".grid a")).to_have_text(["web"])
    await page.keyboard.press("Escape")
    await expect(page.get_by_role("link", name="web", exact=True)).to_be_focused()
    await page.keyboard.press("Enter")
    await expect(page.locator("main h1")).to_contain_text("web")


async def test_lists_need_no_object_page_and_its_loss_is_reported(browse: Opened) -> None:
    window = await browse()
    window.refusals.add(503)
    await window.page.route("**/pages/show.js", lambda route: route.fulfill(status=503))
    page = await window.open("/list/configmaps?ns=kube-public")
    await page.get_by_role("link", name="kube-root-ca.crt").click()
    await expect(page.get_by_role("alert")).to_contain_text("Reload the page")
