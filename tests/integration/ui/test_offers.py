"""Links and buttons work for who sees them, and say beforehand what they will do."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from playwright.async_api import Browser, Locator, Page, expect

from kybern.api import resources
from kybern.api.kinds.batch import CRON_JOBS, JOBS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.kinds.rbac import CLUSTER_ROLES
from master.rest.route_table import ACTIONS
from tests.integration.control.evictions import BUDGETS
from tests.integration.ui.cluster import EVIL, Shown, shown, token
from tests.integration.ui.conftest import TIMEOUT_MS, Opened, windows_of
from tests.integration.ui.projects import compose_up, own_namespace
from tests.unit.master.cluster import deployment

pytestmark = pytest.mark.asyncio(loop_scope="session")
expect.set_options(timeout=TIMEOUT_MS)


async def press(scope: Page | Locator, name: str) -> None:
    await scope.get_by_role("button", name=name, exact=True).click()


def workload(name: str, namespace: str, replicas: int) -> dict[str, Any]:
    document: dict[str, Any] = deployment(name, replicas)
    document["metadata"]["namespace"] = namespace
    return document


async def test_a_viewer_gets_only_links_that_she_may_follow(chromium: Browser, cluster: Shown) -> None:
    world, create = cluster.world, cluster.world.client.create
    # The windows close first, because the role goes with the namespace.
    async with own_namespace(cluster, "links") as namespace, windows_of(chromium, cluster.url, cluster.token) as browse:
        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}, "volumeName": "pv-1"}
        await create(PERSISTENT_VOLUME_CLAIMS, {"metadata": {"name": "rows"}, "spec": claim}, namespace)
        pod = {"nodeName": "n1", "containers": [{"name": "c", "image": "v1"}]}
        await create(resources.PODS, {"metadata": {"name": "one"}, "spec": pod}, namespace)
        viewer, administrator = await browse(await token(world, "links", "view", namespace)), await browse()
        for place, name in (("pods/links/one", "n1"), ("persistentvolumeclaims/links/rows", "pv-1")):
            for window, links in ((administrator, 1), (viewer, 0)):
                page = await window.open(f"/show/{place}")
                fact = page.locator(".facts dd").filter(has_text=name)
                await expect(fact).to_be_visible()
                await expect(page.locator(".crumbs a")).to_have_count(2)
                await expect(fact.get_by_role("link")).to_have_count(links)
        page = await viewer.open("/kinds")
        await expect(page.locator("main").get_by_role("link", name="Pod", exact=True)).to_be_visible()
        await expect(page.locator("main").get_by_role("link", name="Secret", exact=True)).to_have_count(0)
        await page.keyboard.press(":")
        await page.get_by_label("Kind or page").fill("persistentvolume")
        await expect(page.locator(".palette li")).to_have_text(["persistentvolumeclaims pvc"])


async def test_run_once_makes_a_job_each_time(browse: Opened, cluster: Shown) -> None:
    async with own_namespace(cluster, "twice") as namespace:
        job = {"template": {"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "ends"}]}}}
        # `kubectl create cronjob` gives the template a name.
        spec = {"schedule": "0 3 1 1 *", "jobTemplate": {"metadata": {"name": "report"}, "spec": job}}
        await cluster.world.client.create(CRON_JOBS, {"metadata": {"name": "report"}, "spec": spec}, namespace)
        page = await (await browse()).open("/show/cronjobs.batch/twice/report")
        for count in (1, 2):
            await press(page, "Run once")
            await expect(page.locator("main")).to_contain_text(f"Jobs ({count})")
        jobs = [each["metadata"] for each in cluster.world.client.all(JOBS) if each["metadata"]["namespace"] == "twice"]
        assert all("kybern-dashboard" in {entry["manager"] for entry in each["managedFields"]} for each in jobs)


async def test_the_revisions_of_a_deployment_say_how_they_differ(browse: Opened, cluster: Shown) -> None:
    world = cluster.world
    async with own_namespace(cluster, "differs") as namespace:

        async def change(template: dict[str, Any]) -> None:
            await world.client.patch(resources.DEPLOYMENTS, "site", {"spec": {"template": template}}, namespace)

        document = workload("site", namespace, 0)
        (container,) = document["spec"]["template"]["spec"]["containers"]
        await world.client.create(resources.DEPLOYMENTS, document, namespace)
        window = await browse()
        page = await window.open("/application/Deployment/differs/site")
        changes = page.locator("section", has=page.get_by_role("heading", name="Recent changes")).locator("tbody tr")
        await expect(changes).to_have_count(1)
        await press(page, "Roll back")
        await expect(page.locator("dialog")).to_contain_text("nothing earlier")
        await press(page, "Close")
        await change({"spec": {"containers": [container | {"env": [{"name": "MODE", "value": EVIL}]}]}})
        await expect(changes.filter(has_text="Current")).to_contain_text(f"env[MODE]: none → {EVIL}")
        await press(page, "Restart")
        await expect(changes.filter(has_text="Current")).to_contain_text("restartedAt: none → 20")
        await press(page, "Roll back")
        rows = page.locator("dialog tbody tr")
        await expect(rows).to_contain_text(["Current", "restartedAt", f"env[MODE]: {EVIL} → none"])
        await expect(rows.nth(1)).not_to_contain_text("MODE")
        assert await window.complaints() == []


async def test_a_scaled_compose_project_rolls_back_to_the_chosen_deploy(
    chromium: Browser, cluster: Shown, tmp_path: Path
) -> None:
    async with own_namespace(cluster, "blog") as project, windows_of(chromium, cluster.url, cluster.token) as browse:

        def stored() -> dict[str, Any]:
            return cluster.world.client.read(resources.DEPLOYMENTS, "web", project) or {}

        await compose_up(cluster, tmp_path, project, web={"image": "a:1"})
        window = await browse(await token(cluster.world, "blogger", "edit", project))
        page = await window.open("/application/Compose/blog/blog")
        dialog = page.locator("dialog")
        await press(page, "Roll back")
        await expect(dialog).to_contain_text("nothing earlier")
        await expect(dialog.get_by_role("button", name="Roll back")).to_have_count(0)
        await press(dialog, "Close")
        for version in (2, 3):
            await compose_up(cluster, tmp_path, project, web={"image": f"a:{version}"})
        await press(page, "Scale")
        await page.get_by_label("Replicas").fill("2")
        await press(dialog, "Scale")
        await expect(page.locator("main")).to_contain_text("2/2")
        scalers = [
            each["manager"] for each in stored()["metadata"]["managedFields"] if each.get("subresource") == "scale"
        ]
        assert scalers == ["kybern-dashboard"]
        await press(page, "Roll back")
        await expect(dialog.locator("tbody tr")).to_contain_text(["a:2 -> a:3", "a:1 -> a:2", "web: a:1"])
        await expect(dialog.locator("tbody td:last-child")).to_have_text(
            ["Current", "Roll back to 2", "Roll back to 1"]
        )
        assert await window.complaints() == []
        await press(dialog, "Roll back to 1")
        await expect(dialog.get_by_role("button", name="OK")).to_be_visible()
        assert "Done." in (text := await dialog.inner_text()), text
        spec = stored()["spec"]
        assert (spec["replicas"], spec["template"]["spec"]["containers"][0]["image"]) == (2, "a:1")


async def test_a_drain_shows_what_is_in_the_way_and_empties_the_node(chromium: Browser) -> None:
    # A drain would move the pods of other tests.
    async with shown() as cluster, windows_of(chromium, cluster.url, cluster.token) as browse:
        client = cluster.world.client
        spec = {"nodeName": "n1", "containers": [{"name": "c", "image": "v1"}]}
        pod = {"metadata": {"name": "lone", "labels": {"app": "lone"}}, "spec": spec}
        await client.create(resources.PODS, pod, "default")
        budget = {"minAvailable": 1, "selector": {"matchLabels": {"app": "lone"}}}
        await client.create(BUDGETS, {"metadata": {"name": "guard"}, "spec": budget}, "default")
        await cluster.world.until(lambda: bool(cluster.world.ready(app="lone")))
        window = await browse()
        page = await window.open("/show/nodes/-/n1?tab=events")
        dialog = page.locator("dialog")

        async def start(expected: str) -> None:
            await press(page, "Drain")
            await press(dialog, "Drain")
            await expect(dialog.get_by_role("log")).to_contain_text(expected)

        await press(page, "Drain")
        await expect(dialog).to_contain_text("nothing will replace them: default/lone")
        assert await window.complaints() == []
        await press(dialog, "Cancel")
        await start("pod default/lone cannot be evicted: The disruption budget guard")
        await press(dialog, "Continue in the background")
        await press(page, "Uncordon")
        await expect(page.get_by_role("status").last).to_contain_text("uncordoned, so the drain has stopped")
        assert cluster.world.ready(app="lone")

        await start("cannot be evicted")
        await client.delete(BUDGETS, "guard", "default")
        await expect(dialog).to_contain_text("Done.")
        assert not cluster.world.pods(app="lone")
        await press(dialog, "OK")
        await window.open("/show/nodes/-/n2?tab=events")
        await expect(page.locator("main h1")).to_contain_text("n2")
        await start("no other node can take its pods")
        assert not (client.read(resources.NODES, "n2", "") or {})["spec"].get("unschedulable")


async def test_who_may_cordon_but_not_evict_cannot_drain(browse: Opened, cluster: Shown) -> None:
    client = cluster.world.client
    rules = [
        {"apiGroups": [""], "resources": ["nodes"], "verbs": ["get", "list", "watch", "patch"]},
        {"apiGroups": [""], "resources": ["pods"], "verbs": ["list", "watch"]},
    ]
    await client.create(CLUSTER_ROLES, {"metadata": {"name": "cordoner"}, "rules": rules})
    credential = await token(cluster.world, "cordoner", "cordoner")
    page = await (await browse(credential)).open("/show/nodes/-/n2?tab=yaml")
    await expect(page.locator(".object-bar .actions button")).to_have_text(["Cordon"])
    headers, body = {"Authorization": f"Bearer {credential}"}, {"action": "drain", "node": "n2"}
    answer = await page.request.post(cluster.served.url + ACTIONS, headers=headers, data=body)
    assert (answer.status, "pods/eviction" in await answer.text()) == (403, True)
    assert not (client.read(resources.NODES, "n2", "") or {})["spec"].get("unschedulable")
