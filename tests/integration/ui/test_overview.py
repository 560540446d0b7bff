"""The overview has the verdict of `kybern why`, also where an object's own status looks fine."""

import asyncio
import re
from urllib.parse import urljoin

import pytest
from playwright.async_api import expect

from kybern import findings
from kybern.api import resources
from kybern.api.kinds.rbac import CLUSTER_ROLES
from kybern.api.records.nodes import node_findings
from kybern.findings import Finding, Next, Severity
from kybern.reasons import DISK_FILLING
from tests.integration.ui.cluster import EVIL, token
from tests.integration.ui.conftest import TIMEOUT_MS
from tests.unit.master.cluster import deployment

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
            # Only this node's agent answers.
            document["spec"]["template"]["spec"]["nodeSelector"] = {"kubernetes.io/hostname": "n1"}
            await create(resources.DEPLOYMENTS, document, namespace)
        await world.until(lambda: len(world.ready(app="rollout")) == len(world.ready(app="closed")) == 1)
        page = await (await browse()).open(f"/?ns={namespace}")
        await expect(page.get_by_role("heading", level=1)).to_have_text("All is well")

        # The old pod stays ready; the agent's double says that no pod listens on any port.
        world.agents.waits["unconfigured"] = {"reason": "CreateContainerConfigError", "message": "it lacks something"}
        broken = deployment("rollout", 1, "unconfigured")["spec"]["template"]
        await world.client.patch(resources.DEPLOYMENTS, "rollout", {"spec": {"template": broken}}, namespace)
        service = {"selector": {"app": "closed"}, "ports": [{"port": 81}]}
        await create(resources.SERVICES, {"metadata": {"name": "port"}, "spec": service}, namespace)
        container = {"name": "c", "image": "i", "resources": {"requests": {"memory": "900Ti"}}}
        await create(resources.PODS, {"metadata": {"name": "huge"}, "spec": {"containers": [container]}}, namespace)

        await expect(page.get_by_role("heading", level=1)).to_have_text("3 things need attention")
        await expect(page.locator(".problems li > span > a")).to_have_text(["rollout", "port", "huge"])
        await expect(page.locator(".problems")).to_contain_text("The pod asks for 900 TiB of memory")
        await expect(page.locator(".tile", has_text="Services")).to_contain_text("1 unhealthy")
    finally:
        await world.client.delete(resources.NAMESPACES, namespace)


async def test_the_control_plane_counts_for_those_who_may_see_it(browse, cluster):
    page = await (await browse()).open("/?ns=kube-public")
    await expect(page.get_by_role("row", name="Masters")).to_contain_text("1 of 1 running; m1 leads.")
    cluster.members.append("m2")
    try:
        await until_findings(cluster, ["MasterDown"])
        window = await browse()
        page = await window.open("/?ns=kube-public")
        await expect(page.get_by_role("heading", level=1)).to_have_text("1 thing needs attention")
        await expect(page.locator(".findings li")).to_contain_text("Master m2 does not answer")
        await expect(page.locator(".findings code")).to_have_text("sudo systemctl start kybern-master")
        assert await window.complaints() == []
        viewer = await (await browse(await token(cluster.world, "onlooker", "view"))).open("/?ns=kube-public")
        await expect(viewer.get_by_role("heading", level=1)).to_have_text("All is well")
        await expect(viewer.get_by_role("row", name="Masters")).to_have_count(0)
    finally:
        cluster.members.remove("m2")
        await until_findings(cluster, [])


async def until_findings(cluster, reasons):
    """The master keeps its findings for some seconds."""
    async with asyncio.timeout(TIMEOUT_MS / 1000), cluster.served.session() as session:
        while True:
            report = await (await session.get(findings.PATH)).json()
            if [one["reason"] for one in report["findings"] if not one["object"]["namespace"]] == reasons:
                return
            await asyncio.sleep(0.2)


async def test_a_warning_of_a_node_is_shown_as_text(browse, cluster):
    async def publish(*published):
        annotations = {node_findings.ANNOTATION: node_findings.encode(published)}
        await cluster.world.client.patch(resources.NODES, "n1", {"metadata": {"annotations": annotations}})
        await until_findings(cluster, [finding.reason for finding in published])

    await publish(Finding(DISK_FILLING, EVIL, Next("Make room", "df -h"), severity=Severity.WARNING))
    try:
        window = await browse()
        page = await window.open("/?ns=kube-public")
        await expect(page.get_by_role("heading", level=1)).to_have_text("1 thing needs attention")
        await expect(page.locator(".findings li")).to_contain_text(EVIL)
        await page.locator(".findings").get_by_role("link", name="Node n1").click()
        await expect(page.get_by_role("region", name="Why")).to_contain_text("df -h")
        assert await window.complaints() == []
    finally:
        await publish()


async def test_all_is_not_well_while_the_findings_cannot_be_read(browse):
    window = await browse()
    window.refusals.add(503)
    failure = {"kind": "Status", "code": 503, "message": "it has lost the store"}
    await window.page.route(f"**{findings.PATH}", lambda route: route.fulfill(status=503, json=failure))
    page = await window.open("/?ns=kube-public")
    await expect(page.locator(".findings li")).to_contain_text("it has lost the store")
    await expect(page.get_by_role("heading", level=1)).to_have_text("1 thing needs attention")


async def test_all_is_not_well_while_a_list_cannot_be_read(browse):
    window = await browse()
    window.refusals.add(500)
    failure = {"kind": "Status", "code": 500, "message": "the store does not answer"}
    await window.page.route(re.compile(r"/services\?"), lambda route: route.fulfill(status=500, json=failure))
    page = await window.open("/?ns=kube-public")
    await expect(page.get_by_role("heading", level=1)).to_have_text("1 thing needs attention")
    await expect(page.get_by_role("row", name="Service objects")).to_contain_text("the store does not answer")


async def test_a_narrow_role_sees_what_it_may_list(browse, cluster):
    rule = {
        "apiGroups": ["", "apps"],
        "resources": ["pods", "services", "deployments"],
        "verbs": ["get", "list", "watch"],
    }
    await cluster.world.client.create(CLUSTER_ROLES, {"metadata": {"name": "narrow"}, "rules": [rule]})
    narrow = await token(cluster.world, "narrow", "narrow", "default")
    window = await browse(token=narrow)
    window.refusals.add(403)
    for place in ("/?ns=default", "/workloads?ns=default", "/application/Deployment/default/web"):
        page = await window.open(place)
        await expect(page.locator("main .unseen")).to_contain_text("StatefulSet, DaemonSet, CronJob, Job")
        await expect(page.get_by_role("link", name="web", exact=True).first).to_be_visible()
    # What the role may not read is not taken for missing.
    for kind, name in (("deployment", "web"), ("service", "kubernetes")):
        why = f"/kybern/v1/why?kind={kind}&namespace=default&name={name}"
        answer = await page.request.get(urljoin(window.url, why), headers={"Authorization": f"Bearer {narrow}"})
        assert not re.search("no ReplicaSet|no endpoints", text := await answer.text())
        assert "you may not read it" in text
