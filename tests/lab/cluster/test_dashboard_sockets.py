"""What depends on the browser's own connections to a master: terminals, watches and the login with a certificate."""

import base64
import contextlib

import pytest
from playwright.async_api import expect

from kybern.client.kubeconfig import read_access
from tests.lab.cluster.browser import browsing, import_certificate
from tests.lab.cluster.commands import kybern

pytestmark = [pytest.mark.lab, pytest.mark.timeout(900)]

NAMESPACE = "sockets"


@pytest.fixture
def pod(cluster):
    cluster.kubectl("create", "namespace", NAMESPACE)
    try:
        run = ("run", "box", "-n", NAMESPACE, "--image=kybern/busybox:1", "--env=COLOUR=teal")
        cluster.kubectl(*run, "--command", "--", "sh", "-c", "trap exit TERM; sleep 9999 & wait")
        cluster.until_running(NAMESPACE, "box")
        yield "box"
    finally:
        cluster.kubectl("delete", "namespace", NAMESPACE)


async def use_the_terminal(window, pod):
    page = await window.open(f"/show/pods/{NAMESPACE}/{pod}?tab=shell")
    screen = page.locator(".xterm-rows")
    await expect(screen).to_contain_text("#")
    await page.keyboard.type("echo $COLOUR-$((6 * 7))\n")
    await expect(screen).to_contain_text("teal-42")
    await page.keyboard.type("exit\n")
    await expect(page.locator("main")).to_contain_text("The shell has ended.")


async def see_changes_by_a_watch(cluster, window):
    """Returns the subprotocols of the watches."""
    protocols, frames = [], []
    session = await window.page.context.new_cdp_session(window.page)
    session.on(
        "Network.webSocketWillSendHandshakeRequest",
        lambda sent: protocols.append(sent["request"]["headers"].get("Sec-WebSocket-Protocol", "")),
    )
    session.on("Network.webSocketFrameReceived", lambda frame: frames.append(frame["response"]["payloadData"]))
    await session.send("Network.enable")
    page = await window.open(f"/list/configmaps?ns={NAMESPACE}")
    await expect(page.get_by_role("link", name="kube-root-ca.crt")).to_be_visible()
    cluster.kubectl("create", "configmap", "fresh", "-n", NAMESPACE)
    await expect(page.get_by_role("link", name="fresh")).to_be_visible()
    cluster.kubectl("delete", "configmap", "fresh", "-n", NAMESPACE)
    await expect(page.get_by_role("link", name="fresh")).to_have_count(0)
    assert any('"DELETED"' in frame and '"fresh"' in frame for frame in frames)
    return protocols


async def test_watches_and_a_terminal_use_the_token_of_the_page(cluster, pod, tmp_path):
    with contextlib.chdir(tmp_path):
        kybern(cluster, "user", "add", "typist", "--role", "edit", "--namespace", NAMESPACE)
    token = read_access([tmp_path / "typist.kubeconfig"]).token
    try:
        async with browsing(cluster, tmp_path) as browse:
            window = await browse(None)
            page = await window.open("/workloads")
            await page.get_by_label("Token").fill(token)
            await page.get_by_role("button", name="Log in").click()
            await expect(page.locator(".who")).to_contain_text("typist")
            protocols = await see_changes_by_a_watch(cluster, window)
            encoded = base64.urlsafe_b64encode(token.encode()).decode().rstrip("=")
            assert {encoded in each for each in protocols} == {True}
            await use_the_terminal(window, pod)
    finally:
        cluster.kubectl("delete", "serviceaccount", "typist", "-n", "kybern-users")


async def test_a_certificate_in_the_browser_logs_in_watches_and_opens_a_terminal(cluster, pod, tmp_path):
    import_certificate(tmp_path, read_access([cluster.lab.kubeconfig]))
    name = cluster.kubectl("auth", "whoami", "-o", "jsonpath={.status.userInfo.username}")
    async with browsing(cluster, tmp_path) as browse:
        window = await browse(None)
        page = await window.open("/workloads")
        await page.get_by_role("button", name="certificate").click()
        await expect(page.locator(".who")).to_have_text(name)
        protocols = await see_changes_by_a_watch(cluster, window)
        assert {"bearer" in each for each in protocols} == {False}
        await use_the_terminal(window, pod)
