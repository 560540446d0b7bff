"""For each built-in role, `crawler.js` follows every link and presses every button, and meets no refusal."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio
from playwright.async_api import Browser

from kybern.api import resources
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.host import drain
from tests.integration.ui.cluster import Shown, fill, shown, token
from tests.integration.ui.conftest import windows_of
from tests.integration.ui.projects import compose_up

# A crawl opens every page, which takes over ten minutes on a slow machine beside other parts.
pytestmark = [pytest.mark.asyncio(loop_scope="session"), pytest.mark.timeout(1500)]

CRAWLER = Path(__file__).with_name("crawler.js").read_text()
# What shows that the crawler has come far enough, for each role.
VIEWED = {"kinds", "show pods logs", "show persistentvolumeclaims", "show services events", "application Compose"}
EDITED = VIEWED | {
    *("show pods shell", "show secrets: Delete > Delete", "show configmaps yaml: Save", "list configmaps: New"),
    *("show deployments.apps: Scale > Scale", "show cronjobs.batch: Run once"),
}
ADMINISTERED = EDITED | {"list rolebindings.rbac.authorization.k8s.io"}
EVERYTHING = ADMINISTERED | {"cluster", "show persistentvolumes", "show nodes: Drain > Drain"}


@pytest_asyncio.fixture(scope="module", loop_scope="session")
async def crawled(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Shown]:
    """A cluster of its own, since commands have no dry run. Its objects refer to what tenants may not see."""
    async with shown() as cluster:
        world, create = cluster.world, cluster.world.client.create
        # Only n1 has an agent.
        await drain.cordon(world.client, "n2")
        await fill(world)
        access = {"accessModes": ["ReadWriteOnce"], "storageClassName": "none"}
        volume = access | {"capacity": {"storage": "1Gi"}, "hostPath": {"path": "/srv/data"}}
        await create(PERSISTENT_VOLUMES, {"metadata": {"name": "disk"}, "spec": volume})
        about = {"apiVersion": "v1", "kind": "Node", "name": "n1"}
        event = {"metadata": {"name": "n1.1"}, "type": "Warning", "reason": "Rebooted", "involvedObject": about}
        await create(resources.EVENTS, event, "default")
        site = {"defaultBackend": {"service": {"name": "web", "port": {"number": 80}}}}
        await create(resources.INGRESSES, {"metadata": {"name": "site"}, "spec": site}, "default")
        # A rollback between these replaces no pod, so the links that the crawler has collected stay valid.
        folder = tmp_path_factory.mktemp("project")
        for names in (["api"], ["api", "worker"]):
            await compose_up(cluster, folder, "default", **{name: {"image": "a:1"} for name in names})
        await world.until(lambda: "disk" in str(world.client.read(PERSISTENT_VOLUME_CLAIMS, "data", "default")))
        yield cluster


@pytest.mark.parametrize(
    ("role", "namespace", "reached"),
    [
        ("view", "default", VIEWED),
        ("edit", "default", EDITED),
        ("admin", "default", ADMINISTERED),
        ("cluster-admin", "", EVERYTHING),
    ],
    ids=["view", "edit", "admin", "cluster-admin"],
)
async def test_no_link_or_button_is_forbidden(
    crawled: Shown, chromium: Browser, role: str, namespace: str, reached: set[str]
) -> None:
    credential = await token(crawled.world, f"crawling-{role}", role, namespace)
    async with windows_of(chromium, crawled.url, credential) as browse:
        window = await browse(permissions=["clipboard-read", "clipboard-write"])
        # The template of New is not always valid as it is, and the agent is a double.
        window.refusals |= {400, 404, 409, 422, 502}
        page = await window.open("/")
        await page.locator("#menu").wait_for()
        crawl = await page.evaluate(CRAWLER)
        assert crawl["refusals"] == []
        assert reached - {*crawl["visited"], *crawl["pressed"]} == set()
