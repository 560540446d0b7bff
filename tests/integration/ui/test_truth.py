"""What the pages say is true: during an outage, about states that somebody has chosen, and on a phone."""

import contextlib

import pytest
from playwright.async_api import expect

from kybern.api import resources
from kybern.api.kinds.batch import CRON_JOBS
from kybern.struct import replace
from master.rest.server import RestServer
from tests.integration.ui.conftest import TIMEOUT_MS, windows_of
from tests.ports import free_port
from tests.unit.master.cluster import deployment

pytestmark = pytest.mark.asyncio(loop_scope="session")
expect.set_options(timeout=TIMEOUT_MS)

PHONE = {"viewport": {"width": 390, "height": 780}, "has_touch": True}
# Whether no part of an element's text is cut off or beyond the screen.
IS_WHOLE = """(it) => it.scrollWidth <= it.clientWidth && it.scrollHeight <= it.clientHeight
    && it.getBoundingClientRect().right <= innerWidth"""


@contextlib.asynccontextmanager
async def own_namespace(cluster, name):
    client = cluster.world.client
    await client.create(resources.NAMESPACES, {"metadata": {"name": name}})
    await client.create(resources.SERVICE_ACCOUNTS, {"metadata": {"name": "default"}}, name)
    try:
        yield name
    finally:
        await client.delete(resources.NAMESPACES, name)


async def run(cluster, namespace, name):
    """Start a Deployment on the node whose agent answers, and return the name of its pod."""
    document = deployment(name, 1)
    document["metadata"]["namespace"] = namespace
    document["spec"]["template"]["spec"]["nodeSelector"] = {"kubernetes.io/hostname": "n1"}
    await cluster.world.client.create(resources.DEPLOYMENTS, document, namespace)
    await cluster.world.until(lambda: cluster.world.ready(app=name))
    return cluster.world.ready(app=name)[0]["metadata"]["name"]


@contextlib.asynccontextmanager
async def window_on_own_master(cluster, chromium):
    """Yield a window on a further server of the cluster, and a context manager within which that server is down."""
    config = replace(cluster.served.config, rest_address=f"127.0.0.1:{free_port()}")
    running = contextlib.AsyncExitStack()

    async def start():
        server = RestServer(cluster.world.server.handlers, cluster.world.server.authenticator, config)
        await server.start()
        running.push_async_callback(server.stop)

    @contextlib.asynccontextmanager
    async def outage():
        await running.aclose()
        yield
        await start()

    await start()
    async with running, windows_of(chromium, f"https://{config.rest_address}/ui/", cluster.token) as browse:
        window = await browse()
        window.loses_server = True
        yield window, outage


async def test_a_log_goes_on_after_a_restart_of_the_master(cluster, chromium):
    async with (
        own_namespace(cluster, "logging") as namespace,
        window_on_own_master(cluster, chromium) as (window, outage),
    ):
        pod = await run(cluster, namespace, "logging")
        cluster.agent.logs[pod] = ["2030-01-01T00:00:01.000000000Z before"]
        page = await window.open(f"/show/pods/{namespace}/{pod}?tab=logs")
        lines = page.get_by_role("log").locator("pre div")
        await expect(lines).to_have_count(1)
        async with outage():
            cluster.agent.logs[pod].append("2030-01-01T00:00:02.000000000Z meanwhile")
            await expect(page.get_by_role("alert")).to_contain_text("This master does not answer")
            await expect(page.locator("main")).not_to_contain_text("The log ends here")
        await expect(lines).to_have_text(["before", "meanwhile"])
        await expect(page.get_by_role("alert")).to_have_count(0)


async def test_a_press_in_an_outage_fails_at_once_and_does_not_act_later(cluster, chromium):
    async with (
        own_namespace(cluster, "belated") as namespace,
        window_on_own_master(cluster, chromium) as (window, outage),
    ):
        await run(cluster, namespace, "belated")
        page = await window.open(f"/show/deployments.apps/{namespace}/belated")
        dialog = page.locator("dialog")
        await page.get_by_role("button", name="Scale").click()
        await page.get_by_label("Replicas").fill("0")
        async with outage():
            await dialog.get_by_role("button", name="Scale").click()
            await expect(dialog).to_contain_text("the server cannot be reached")
            await dialog.get_by_role("button", name="Cancel").click()
        await window.open(f"/list/configmaps?ns={namespace}")
        await page.get_by_role("button", name="New").click()
        async with outage():
            await dialog.get_by_role("button", name="Apply").click()
            await expect(dialog).to_contain_text("the server cannot be reached")
        assert cluster.world.client.read(resources.DEPLOYMENTS, "belated", namespace)["spec"]["replicas"] == 1


async def test_pages_keep_their_state_in_an_outage_and_catch_up_at_once(cluster, chromium):
    async with (
        own_namespace(cluster, "outage") as namespace,
        window_on_own_master(cluster, chromium) as (window, outage),
    ):
        await run(cluster, namespace, "earlier")
        await window.page.clock.install()
        page = await window.open(f"/?ns={namespace}")
        applications = page.locator(".application header")
        await expect(applications).to_contain_text(["Healthy"])
        async with outage():
            # Everything that the page asks for regularly is due.
            await page.clock.fast_forward(60_000)
            await expect(page.locator(".outage")).to_contain_text("This master does not answer")
            await run(cluster, namespace, "later")
            await page.clock.run_for(3000)
            await expect(page.get_by_role("alert")).to_have_count(1)
            await expect(page.get_by_role("alert")).not_to_contain_text("other masters")
            await expect(applications).to_contain_text(["Healthy"])
        # No regular interval is needed: the page asks as soon as it takes the banner away.
        await page.clock.pause_at(await page.evaluate("Date.now() / 1000") + 5)
        while await page.locator(".outage").count():
            await page.clock.run_for(100)
        await page.clock.run_for(100)
        await expect(applications).to_contain_text(["earlier", "later"])
        await expect(page.get_by_role("alert")).to_have_count(0)


async def test_a_rollout_is_progress_and_no_reason_to_roll_back(browse, cluster):
    async with own_namespace(cluster, "rolling") as namespace:
        await run(cluster, namespace, "rolling")
        cluster.world.agents.waits["slow"] = {"reason": "ContainerCreating"}
        template = deployment("rolling", 1, "slow")["spec"]["template"]
        await cluster.world.client.patch(resources.DEPLOYMENTS, "rolling", {"spec": {"template": template}}, namespace)
        await cluster.world.until(lambda: len(cluster.world.pods(app="rolling")) == 2)
        page = await (await browse()).open(f"/?ns={namespace}")
        await expect(page.get_by_role("heading", level=1)).to_have_text("1 thing is in progress")
        await expect(page.locator(".problems")).to_contain_text("rolling-")
        await expect(page.locator(".problems")).not_to_contain_text("roll back")
        # The one ready pod is the old one.
        page = await (await browse()).open(f"/show/deployments.apps/{namespace}/rolling")
        await expect(page.locator("main")).to_contain_text("1 of 1 ready")
        await expect(page.locator("main h1")).to_have_text("rolling Updating")


async def test_a_cordon_a_suspension_and_a_pause_are_no_faults(browse, cluster):
    client = cluster.world.client
    async with own_namespace(cluster, "chosen") as namespace:
        job = {"template": {"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "ends"}]}}}
        spec = {"schedule": "0 3 * * *", "suspend": True, "jobTemplate": {"spec": job}}
        await client.create(CRON_JOBS, {"metadata": {"name": "asleep"}, "spec": spec}, namespace)
        paused = deployment("held", 1, paused=True)
        paused["metadata"]["namespace"] = namespace
        await client.create(resources.DEPLOYMENTS, paused, namespace)
        await client.patch(resources.NODES, "n2", {"spec": {"unschedulable": True}})
        try:
            page = await (await browse()).open(f"/?ns={namespace}")
            await expect(page.locator(".application header .badge")).to_have_text(["Suspended", "Paused"])
            await expect(page.get_by_role("heading", level=1)).to_have_text("All is well")
            await expect(page.locator(".tile", has_text="Nodes")).to_contain_text("healthy, 1 cordoned")
        finally:
            await client.patch(resources.NODES, "n2", {"spec": {"unschedulable": None}})


async def test_a_token_with_curly_quotes_is_not_valid(browse, cluster):
    page = await (await browse(token=None)).open("/")
    await page.get_by_label("Token").fill(f"“{cluster.token}”")
    await page.keyboard.press("Enter")
    await expect(page.get_by_role("alert")).to_contain_text("not valid")


async def test_a_yaml_error_covers_no_text_on_a_phone(browse):
    window = await browse(**PHONE)
    page = await window.open("/show/configmaps/default/settings?tab=yaml")
    await page.locator("textarea").fill("data:\n  key: a value: with a colon in it\n")
    mark = page.locator('.marks [data-line="2"]')
    text, message = await page.locator("textarea").bounding_box(), await mark.bounding_box()
    assert message["y"] >= text["y"] + text["height"]
    assert await mark.evaluate(IS_WHOLE)
    await expect(mark).to_be_in_viewport(ratio=1)
    assert await window.complaints() == []


async def test_events_have_their_whole_message_on_a_phone(browse, cluster):
    async with own_namespace(cluster, "eventful") as namespace:
        message = "0/2 nodes are available: " + "a reason that takes some words to tell, " * 5 + "and the last one."
        about = {"apiVersion": "v1", "kind": "Pod", "name": "waiting", "namespace": namespace}
        event = {"metadata": {"name": "long"}, "type": "Warning", "message": message, "involvedObject": about}
        await cluster.world.client.create(resources.EVENTS, event, namespace)
        page = await (await browse(**PHONE)).open(f"/events?ns={namespace}")
        assert await page.get_by_text(message).evaluate(IS_WHOLE)
        await expect(page.get_by_role("link", name="Pod/waiting")).to_be_visible()
