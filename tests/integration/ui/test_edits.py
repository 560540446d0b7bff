"""Nothing that a user has typed is lost, and nothing in the cluster is replaced unasked."""

import asyncio
import itertools

import pytest
import pytest_asyncio
from playwright.async_api import Route, WebSocketRoute, expect

from kybern.api import resources
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.kinds.rbac import ROLE_BINDINGS
from tests.integration.ui.cluster import token
from tests.integration.ui.conftest import TIMEOUT_MS
from tests.unit.master.cluster import deployment

pytestmark = pytest.mark.asyncio(loop_scope="session")
expect.set_options(timeout=TIMEOUT_MS)

_NUMBERS = itertools.count()


@pytest_asyncio.fixture(loop_scope="session")
async def namespace(cluster):
    """A namespace with the ConfigMap `notes` and the Deployment `app`, which has no pods."""
    client, name = cluster.world.client, f"edits-{next(_NUMBERS)}"
    await client.create(resources.NAMESPACES, {"metadata": {"name": name}})
    await client.create(resources.CONFIG_MAPS, {"metadata": {"name": "notes"}, "data": {"a": "one", "b": "two"}}, name)
    document = deployment("app", 0)
    document["metadata"]["namespace"] = name
    await client.create(resources.DEPLOYMENTS, document, name)
    yield name
    await client.delete(resources.NAMESPACES, name)


def button(page, name):
    return page.get_by_role("button", name=name, exact=True)


async def replace(page, old, new):
    area = page.locator("textarea")
    text = await area.input_value()
    assert old in text
    await area.fill(text.replace(old, new))
    return text.replace(old, new)


async def log_in(page, credential):
    await page.get_by_label("Token").fill(credential)
    await button(page, "Log in").click()


async def test_a_save_keeps_what_others_have_changed_elsewhere(browse, cluster, namespace):
    client, window = cluster.world.client, await browse()
    window.refusals.add(409)
    # The page does not hear of the changes, so it has to find them when it saves.
    await window.page.route_web_socket("**/deployments?*", lambda _: None)
    page = await window.open(f"/show/deployments.apps/{namespace}/app?tab=yaml")
    await replace(page, "image: v1", "image: mine")
    await replace(page, "  template:", "  minReadySeconds: 010\n  template:")
    template = client.read(resources.DEPLOYMENTS, "app", namespace)["spec"]["template"]
    template["spec"]["containers"][0]["env"] = [{"name": "ON", "value": "yes"}]
    await client.patch(resources.DEPLOYMENTS, "app", {"spec": {"template": template}}, namespace)
    await client.patch(resources.DEPLOYMENTS, "app", {"status": {"collisionCount": 1}}, namespace, subresource="status")
    await button(page, "Save").click()
    await expect(page.get_by_role("status").last).to_contain_text("is saved")
    spec = client.read(resources.DEPLOYMENTS, "app", namespace)["spec"]
    (container,) = spec["template"]["spec"]["containers"]
    assert (container["image"], container["env"]) == ("mine", [{"name": "ON", "value": "yes"}])
    assert spec["minReadySeconds"] == 0o10, "the server reads the text as it was typed"


async def test_a_conflict_names_the_field_and_keeps_the_text(browse, cluster, namespace):
    client, window = cluster.world.client, await browse()
    window.refusals.add(409)
    page = await window.open(f"/show/configmaps/{namespace}/notes?tab=yaml")
    text = await replace(page, "a: one", "a: mine")
    await client.patch(resources.CONFIG_MAPS, "notes", {"data": {"a": "theirs", "b": None, "c": "new"}}, namespace)
    await button(page, "Save").click()
    line = text.splitlines().index("  a: mine") + 1
    await expect(page.locator(".marks p")).to_have_text([f'Line {line}: data.a is now "theirs"'])
    await expect(page.locator("textarea")).to_have_value(text)
    assert client.read(resources.CONFIG_MAPS, "notes", namespace)["data"]["a"] == "theirs"
    assert await window.complaints() == []
    await button(page, "Overwrite with my values").click()
    await expect(page.get_by_role("status").last).to_contain_text("is saved")
    assert client.read(resources.CONFIG_MAPS, "notes", namespace)["data"] == {"a": "mine", "c": "new"}


async def test_an_edit_outlasts_other_pages_and_its_object(browse, cluster, namespace):
    page = await (await browse()).open(f"/show/configmaps/{namespace}/notes?tab=yaml")
    text = await replace(page, "a: one", "a: unsaved")
    await page.get_by_role("link", name="Summary").click()
    await expect(page.locator("textarea")).to_have_count(0)
    await page.keyboard.press("Escape")
    await expect(page.locator("textarea")).to_have_value(text)
    assert "unsaved" not in await page.evaluate("JSON.stringify([{...localStorage}, {...sessionStorage}])")
    async with page.expect_event("dialog") as asked:
        await page.evaluate("setTimeout(() => location.reload())")
    await (await asked.value).dismiss()
    await cluster.world.client.delete(resources.CONFIG_MAPS, "notes", namespace)
    await expect(page.locator("main")).to_contain_text("There is no ConfigMap notes")
    await expect(page.locator("textarea")).to_have_value(text)
    await button(page, "Log out").click()
    await expect(page.locator("dialog")).to_contain_text(f"notes (configmaps in {namespace})")
    await button(page, "Discard and log out").click()
    await expect(page.get_by_label("Token")).to_be_visible()


async def end_session(window):
    window.refusals.add(401)
    await window.page.route("**/readyz", lambda route: route.fulfill(status=401), times=1)
    await window.page.clock.fast_forward(5000)
    await expect(window.page.get_by_text("Your session has ended")).to_be_visible()


async def test_a_new_manifest_outlasts_escape_and_the_session(browse, cluster, namespace):
    window = await browse(token=None)
    await window.page.clock.install()
    page = await window.open(f"/list/secrets?ns={namespace}")
    await log_in(page, cluster.token)
    await button(page, "New").click()
    text = await replace(page, "NAME", "unsaved")
    await page.keyboard.press("Escape")
    await expect(page.locator("dialog")).to_have_count(0)
    await button(page, "New").click()
    await expect(page.locator("textarea")).to_have_value(text)
    await end_session(window)
    await log_in(page, cluster.token)
    await button(page, "New").click()
    await expect(page.locator("textarea")).to_have_value(text)


async def test_another_user_gets_a_fresh_page(browse, cluster, namespace):
    window = await browse(token=None)
    await window.page.clock.install()
    page = await window.open(place := f"/list/secrets?ns={namespace}")
    await log_in(page, cluster.token)
    await button(page, "New").click()
    await replace(page, "NAME", "unsaved")
    await end_session(window)
    await log_in(page, await token(cluster.world, "successor", "edit", namespace))
    await expect(page.locator(".who")).to_contain_text("successor")
    await expect(page.locator("dialog")).to_have_count(0)
    assert page.url == window.url
    await window.open(place)
    await button(page, "New").click()
    assert "unsaved" not in await page.locator("textarea").input_value()


async def test_buttons_go_with_their_role(browse, cluster, namespace):
    credential = await token(cluster.world, "demoted", "edit", namespace)
    client = cluster.world.client
    binding = client.read(ROLE_BINDINGS, "demoted", namespace)
    viewing = {"subjects": binding["subjects"], "roleRef": binding["roleRef"] | {"name": "view"}}
    await client.create(ROLE_BINDINGS, {"metadata": {"name": "viewing"}, **viewing}, namespace)
    idle, active = await browse(credential), await browse(credential)
    active.refusals.add(403)
    for window in (idle, active):
        await window.page.clock.install()
        await window.open(f"/show/deployments.apps/{namespace}/app")
        await expect(button(window.page, "Restart")).to_be_visible()
    await client.delete(ROLE_BINDINGS, "demoted", namespace)
    await button(active.page, "Restart").click()
    await idle.page.clock.fast_forward(30_000)
    for window in (idle, active):
        await expect(window.page.locator(".actions button")).to_have_count(0)


async def test_new_asks_before_it_changes_an_existing_object(browse, cluster, namespace):
    client, window = cluster.world.client, await browse()
    window.refusals.add(409)
    page = await window.open(f"/list/configmaps?ns={namespace}")
    await button(page, "New").click()
    one = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: %s, namespace: %s}\ndata: {a: new}\n"
    await page.locator("textarea").fill("---\n".join(one % (name, namespace) for name in ("fresh", "notes")))
    await button(page, "Apply").click()
    await expect(page.get_by_role("alert")).to_contain_text(f"ConfigMap notes in {namespace} exists already")
    assert client.read(resources.CONFIG_MAPS, "notes", namespace)["data"]["a"] == "one"
    assert client.read(resources.CONFIG_MAPS, "fresh", namespace) is None
    await button(page, "Replace").click()
    await expect(page.get_by_role("status").last).to_contain_text("2 objects are applied")
    assert client.read(resources.CONFIG_MAPS, "notes", namespace)["data"] == {"a": "new", "b": "two"}


async def test_new_uses_the_chosen_namespace(browse, cluster, namespace):
    page = await (await browse()).open(f"/list/configmaps?ns={namespace}")
    await button(page, "New").click()
    await page.locator("textarea").fill("apiVersion: v1\nkind: ConfigMap\nmetadata: {name: homeless}\n")
    await button(page, "Apply").click()
    await expect(page.get_by_role("status").last).to_contain_text("is applied")
    assert cluster.world.client.read(resources.CONFIG_MAPS, "homeless", namespace) is not None


async def test_deleting_a_node_names_the_only_copy_of_a_volume(browse, cluster, namespace):
    client, size = cluster.world.client, {"storage": "1Gi"}
    wanted = {"accessModes": ["ReadWriteOnce"], "storageClassName": ""}
    term = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["n1"]}]}
    spec = {"capacity": size, "local": {"path": "/data"}, "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}}
    spec["claimRef"] = {"namespace": namespace, "name": "rows"}
    await client.create(PERSISTENT_VOLUMES, {"metadata": {"name": namespace}, "spec": wanted | spec})
    try:
        claim = wanted | {"resources": {"requests": size}, "volumeName": namespace}
        await client.create(PERSISTENT_VOLUME_CLAIMS, {"metadata": {"name": "rows"}, "spec": claim}, namespace)
        window = await browse()
        # No agent tells about the disk of n2.
        window.refusals.add(502)
        for node, count in (("n1", 1), ("n2", 0)):
            page = await window.open(f"/show/nodes/-/{node}")
            await expect(page.locator("main h1")).to_contain_text(node)
            await button(page, "Delete").click()
            await expect(button(page.locator("dialog"), "Delete")).to_be_enabled()
            await expect(page.get_by_text(f"the only copy of {namespace}/rows (1Gi, no backup")).to_have_count(count)
            await button(page, "Cancel").click()
    finally:
        await client.delete(PERSISTENT_VOLUMES, namespace)


async def test_a_double_click_or_a_press_during_the_request_sends_nothing_more(browse, namespace):
    page = await (await browse()).open(f"/show/deployments.apps/{namespace}/app?tab=yaml")
    requests: asyncio.Queue[Route] = asyncio.Queue()
    await page.route("**/deployments/app*", requests.put)
    restart = button(page, "Restart")
    await restart.hover()
    await page.mouse.down()
    await page.mouse.up()
    first = await requests.get()
    await restart.press("Enter")
    await first.continue_()
    await expect(page.get_by_role("status").last).to_contain_text("is restarting")
    # The second half of a double click, after a quick answer.
    await page.mouse.down(click_count=2)
    await page.mouse.up(click_count=2)
    # Requests arrive in order, so the next one shows that there was none between.
    await page.evaluate("void fetch('/deployments/app')")
    following = await requests.get()
    await following.fulfill(status=204)
    assert following.request.method == "GET"
    await expect(restart).to_be_enabled()


async def test_an_edit_can_be_copied_when_its_object_cannot_be_read(browse, cluster, namespace):
    window = await browse(await token(cluster.world, "expelled", "edit", namespace))
    window.refusals.add(403)
    watches: asyncio.Queue[WebSocketRoute] = asyncio.Queue()
    await window.page.route_web_socket("**/configmaps?*", watches.put_nowait)
    page = await window.open(f"/show/configmaps/{namespace}/notes?tab=yaml")
    text = await replace(page, "a: one", "a: unsaved")
    await page.route("**/configmaps?*", lambda route: route.fulfill(status=403, body="no longer"))
    # After a restore of the store, a watch ends like this, and the page lists again.
    (await watches.get()).send('{"type": "ERROR", "object": {"code": 410}}')
    await expect(page.locator("main")).to_contain_text("no longer")
    assert await page.locator("textarea").evaluate_all("(all) => all.map((one) => one.value)") == [text]


async def test_new_keeps_what_is_typed_during_its_request(browse, namespace):
    page = await (await browse()).open(f"/list/configmaps?ns={namespace}")
    await button(page, "New").click()
    await replace(page, "NAME", "first")
    requests: asyncio.Queue[Route] = asyncio.Queue()
    await page.route("**/configmaps?fieldManager=*", requests.put, times=1)
    await button(page, "Apply").click()
    held = await requests.get()
    text = await replace(page, "first", "second")
    await held.continue_()
    await expect(page.get_by_role("status").last).to_contain_text("is applied")
    assert await page.locator("textarea").evaluate_all("(all) => all.map((one) => one.value)") == [text]


async def test_new_says_what_was_applied_before_a_refusal(browse, namespace):
    window = await browse()
    window.refusals.update((404, 422))
    page = await window.open(f"/list/configmaps?ns={namespace}")
    await button(page, "New").click()
    one = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: %s}\n"
    await page.locator("textarea").fill("---\n".join(one % name for name in ("good", "BAD")))
    await button(page, "Apply").click()
    await expect(page.locator(".marks p")).to_contain_text("Line 7")
    assert f"Applied so far: ConfigMap good in {namespace}." in await page.locator("dialog").inner_text()
