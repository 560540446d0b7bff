"""The overview has the verdict of `kybern why`, also where an object's own status looks fine."""

import re

import pytest
from playwright.async_api import expect

from kybern.api import resources
from tests.integration.ui.cluster import token
from tests.integration.ui.conftest import TIMEOUT_MS
from tests.unit.master.cluster import IMAGE_THAT_FAILS, deployment

pytestmark = pytest.mark.asyncio(loop_scope="session")
expect.set_options(timeout=TIMEOUT_MS)


async def test_faults_that_only_the_server_can_see(browse, cluster):
    world, namespace = cluster.world, "quiet"
    create = world.client.create
    await create(resources.NAMESPACES, {"metadata": {"name": namespace}})
    await create(resources.SERVICE_ACCOUNTS, {"metadata": {"name": "default"}}, namespace)
    try:
        for name in ("rollout", "closed"):
            document = deployment(name, 1)
            document["metadata"]["namespace"] = namespace
            await create(resources.DEPLOYMENTS, document, namespace)
        await world.until(lambda: len(world.ready(app="rollout")) == len(world.ready(app="closed")) == 1)
        page = await (await browse()).open(f"/?ns={namespace}")
        await expect(page.get_by_role("heading", level=1)).to_have_text("All is well")

        # The old pod stays ready; the agent's double says that no pod listens on any port.
        broken = deployment("rollout", 1, IMAGE_THAT_FAILS)["spec"]["template"]
        await world.client.patch(resources.DEPLOYMENTS, "rollout", {"spec": {"template": broken}}, namespace)
        service = {"selector": {"app": "closed"}, "ports": [{"port": 81}]}
        await create(resources.SERVICES, {"metadata": {"name": "port"}, "spec": service}, namespace)
        container = {"name": "c", "image": "i", "resources": {"requests": {"memory": "900Ti"}}}
        await create(resources.PODS, {"metadata": {"name": "huge"}, "spec": {"containers": [container]}}, namespace)

        await expect(page.get_by_role("heading", level=1)).to_have_text("3 things need attention")
        await expect(page.locator(".problems li > span > a")).to_have_text(["rollout", "port", "huge"])
        await expect(page.locator(".problems")).to_contain_text("It asks for 900 TiB of memory")
        await expect(page.locator(".tile", has_text="Services")).to_contain_text("1 unhealthy")
    finally:
        await world.client.delete(resources.NAMESPACES, namespace)


async def test_the_control_plane_counts_for_those_who_may_see_it(browse, cluster):
    page = await (await browse()).open("/?ns=kube-public")
    await expect(page.get_by_role("row", name="Masters")).to_contain_text("1 of 1 running; m1 leads.")
    cluster.members.append("m2")
    try:
        window = await browse()
        page = await window.open("/?ns=kube-public")
        await expect(page.get_by_role("heading", level=1)).to_have_text("1 thing needs attention")
        await expect(page.get_by_role("row", name="Masters")).to_contain_text("kybern status")
        assert await window.complaints() == []
        viewer = await (await browse(await token(cluster.world, "onlooker", "view"))).open("/?ns=kube-public")
        await expect(viewer.get_by_role("heading", level=1)).to_have_text("All is well")
        await expect(viewer.get_by_role("row", name="Masters")).to_have_count(0)
    finally:
        cluster.members.remove("m2")


async def test_all_is_not_well_while_a_list_cannot_be_read(browse):
    window = await browse()
    window.refusals.add(500)
    failure = {"kind": "Status", "code": 500, "message": "the store does not answer"}
    await window.page.route(re.compile(r"/services\?"), lambda route: route.fulfill(status=500, json=failure))
    page = await window.open("/?ns=kube-public")
    await expect(page.get_by_role("heading", level=1)).to_have_text("1 thing needs attention")
    await expect(page.get_by_role("row", name="Service objects")).to_contain_text("the store does not answer")
