"""The charts of an application's requests."""

import pytest
from playwright.async_api import expect

from kybern.api import resources
from kybern.api.types import Object, decode
from kybern.sites import Site
from tests.integration.control.findings import service
from tests.integration.ui.conftest import TIMEOUT_MS
from tests.unit.master.cluster import deployment

pytestmark = pytest.mark.asyncio(loop_scope="session")
expect.set_options(timeout=TIMEOUT_MS)


async def test_an_application_shows_the_sum_of_its_own_sites(browse, cluster):
    world, namespace = cluster.world, "visited"
    create = world.client.create
    await create(resources.NAMESPACES, {"metadata": {"name": namespace}})
    try:
        document = deployment("shop", 0)
        document["metadata"]["namespace"] = namespace
        await create(resources.DEPLOYMENTS, document, namespace)
        await create(resources.SERVICES, service("shop", "shop"), namespace)
        sites = []
        for name, target in (("www", "shop"), ("api", "shop"), ("foreign", "blog")):
            path = {
                "path": "/",
                "pathType": "Prefix",
                "backend": {"service": {"name": target, "port": {"number": 8080}}},
            }
            spec = {"ingressClassName": "none", "rules": [{"host": f"{name}.visited.test", "http": {"paths": [path]}}]}
            created = await create(resources.INGRESSES, {"metadata": {"name": name}, "spec": spec}, namespace)
            sites.append(Site("Ingress", namespace, name, decode(created, Object).uid))
        history, now = world.server.scraper.sites.history, world.clock.now().timestamp()
        for minutes in range(50, -1, -1):
            rate = 1 + minutes // 5 % 3
            history.record([(site, [rate, 0, 0.5 * (minutes < 9), 0.04 * rate]) for site in sites], now - 60 * minutes)
        window = await browse()
        page = await window.open(f"/?ns={namespace}")
        await page.locator("h3").get_by_role("link", name="shop").click()
        await expect(page.locator(".charts figcaption strong")).to_have_text(["120/min", "60/min", "0/min", "40 ms"])
        assert await window.complaints() == []
    finally:
        await world.client.delete(resources.NAMESPACES, namespace)
