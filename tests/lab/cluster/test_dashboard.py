"""The dashboard in Chromium, before a cluster with a Compose project, HTTPS, backups, alerts and a colleague."""

import contextlib
import tempfile

import pytest
from playwright.async_api import expect

from kybern.client.kubeconfig import read_access
from tests.fault.alerts.site import Inbox
from tests.lab.cluster.browser import TIMEOUT_MS, browsing, on_first_master
from tests.lab.cluster.commands import kybern
from tests.pebble import pebble_in

pytestmark = [pytest.mark.lab, pytest.mark.timeout(900)]

APPLICATION = "/application/Compose/wiki/wiki"
CLAIM = "/show/persistentvolumeclaims/wiki/pages"
SITES = "/list/ingresses.networking.k8s.io"
SERVE = "echo serving pages; exec httpd -f -p 8080 -h /data"
FILE = """
services:
  web:
    image: kybern/busybox:1
    command: sh -c '{command}'
    restart: always
    stop_grace_period: 1s
    volumes: ["pages:/data"]
  worker:
    image: kybern/busybox:1
    command: sh -c 'echo waiting for work; exec sleep 9999'
    restart: always
    stop_grace_period: 1s
volumes:
  pages:
"""


def apply(cluster, folder, command, *options):
    (folder / "compose.yaml").write_text(FILE.format(command=command))
    kybern(
        cluster, "compose", "-p", "wiki", "-f", str(folder), "up", "-d", "--https", "web:8080=wiki.example", *options
    )


def in_web(cluster, script):
    return cluster.kubectl("exec", "-n", "wiki", "web-0", "--", "sh", "-c", script)


@contextlib.contextmanager
def with_features(cluster, folder):
    lab = cluster.lab
    master, node = (str(lab.subnet.host(name)) for name in ("m1", "n1"))
    with contextlib.ExitStack() as stack:
        # The lab's hosts share the folder for temporary files.
        destination = stack.enter_context(tempfile.TemporaryDirectory())
        pebble = stack.enter_context(pebble_in(folder, on_first_master(cluster), master, node))
        receiver = f"--from-literal=phone={stack.enter_context(Inbox(lab)).url}"
        cluster.kubectl("create", "secret", "generic", "receivers", "-n", "kube-system", receiver)
        stack.callback(cluster.kubectl, "delete", "secret", "receivers", "-n", "kube-system")
        alerts = ("alerts.secret=receivers", "alerts.delay=3600")
        kybern(cluster, "config", "set", *pebble.pairs, *alerts, f"volume_backup.destination={destination}")
        stack.callback(kybern, cluster, "config", "unset", "acme", "alerts", "volume_backup")
        stack.callback(cluster.kubectl, "delete", "namespace", "wiki", "--ignore-not-found")
        apply(cluster, folder, SERVE, "--wait")
        with contextlib.chdir(folder):
            kybern(cluster, "user", "add", "reader", "--role", "view", "--namespace", "wiki")
        stack.callback(cluster.kubectl, "delete", "serviceaccount", "reader", "-n", "kybern-users")
        yield


async def press(scope, button, confirmation=""):
    """Press a button, confirm, and wait until the command has succeeded."""
    await scope.get_by_role("button", name=button, exact=True).click(timeout=TIMEOUT_MS)
    dialog = scope.page.locator("dialog")
    if confirmation:
        await dialog.get_by_role("button", name=confirmation).click()
    await expect(dialog.get_by_role("button", name="OK")).to_be_visible()
    assert "Done." in (text := await dialog.inner_text()), text
    await dialog.get_by_role("button", name="OK").click()


async def loaded(window, place, *texts):
    main = (await window.open(place)).locator("main")
    for text in texts:
        await expect(main).to_contain_text(text)
    await expect(main.locator(".loading")).to_have_count(0)
    return main


async def open_application(window):
    """This is the first click from the first page."""
    page = await window.open("/")
    await page.get_by_role("region", name="Applications").get_by_role("link", name="wiki", exact=True).click()
    return page.locator("main")


async def find_the_site_and_back_it_up(cluster, window):
    card = (await window.open("/")).locator(".application", has_text="wiki")
    await expect(card.get_by_role("link", name="wiki.example")).to_have_attribute("href", "https://wiki.example")
    in_web(cluster, "echo saved > /data/index.html")
    await press(await open_application(window), "Back up now")


async def nothing_is_red(window):
    places = {
        "/": ("Backed up1 of 1", "wikiHealthy", "CPU"),
        APPLICATION: ("wiki Healthy", "1 copy, on n", "of 10.0 GiB"),
        "/data": ("Every volume with data is in a backup", "Trash"),
        "/cluster": ("free of", "ca.crt", "view in wiki"),
        "/alerts": ("Alerts go to phone",),
        "/checklist": ("points done",),
        SITES: ("Healthy", "https://wiki.example"),
        "/show/nodes/-/n1": ("IngressProxyReady",),
    }
    for place, texts in places.items():
        main = await loaded(window, f"{place}?ns=wiki", *texts)
        await expect(main.locator(".bad")).to_have_text([])
        if place in ("/data", "/cluster", "/alerts"):
            assert await window.complaints() == []


async def a_viewer_is_offered_nothing_else(window):
    """Any refused request would be an error in the console, which fails the test."""
    places = {"/": "https://wiki.example", APPLICATION: "rolled out", "/data": "Volumes in", CLAIM: "Data and backups"}
    for place, text in (places | {"/show/pods/wiki/web-0": "Containers"}).items():
        main = await loaded(window, place, text)
        await expect(main.locator(".actions button, .forbidden, a:text-is('Terminal')")).to_have_count(0)
        await expect(main).not_to_contain_text("in default")
    await expect(window.page.locator(".namespace option")).to_have_text(["wiki"])
    await expect(window.page.locator("#menu .first a")).to_have_text(["Overview", "Data", "Workloads", "Events"])
    await loaded(window, f"{APPLICATION}?tab=logs", "serving pages", "waiting for work")


async def find_the_cause_and_roll_back(cluster, folder, window):
    in_web(cluster, "echo spoiled > /data/index.html")
    apply(cluster, folder, "echo the theme is missing; exit 3")
    main = await open_application(window)
    await expect(main.get_by_role("region", name="Why")).to_contain_text("the theme is missing")
    await press(main, "Roll back", "Roll back to 1")
    assert in_web(cluster, "wget -q -O- 127.0.0.1:8080") == "spoiled\n"


async def restore_and_undo_that_from_the_trash(cluster, window):
    await press(await open_application(window), "Restore", "Replace the files")
    cluster.until(lambda: in_web(cluster, "cat /data/index.html") == "saved\n", "the backup is restored")
    main = await loaded(window, "/data?ns=wiki", "wiki/pages")
    await main.get_by_role("button", name="Bring back").click()
    await window.page.get_by_label("Replace all files").check()
    await press(window.page.locator("dialog"), "Bring back")
    cluster.until(lambda: in_web(cluster, "cat /data/index.html") == "spoiled\n", "the replaced files are back")


async def test_an_application_is_found_mended_and_restored_in_the_dashboard(cluster, tmp_path):
    with with_features(cluster, tmp_path):
        async with browsing(cluster, tmp_path) as browse:
            window = await browse()
            await find_the_site_and_back_it_up(cluster, window)
            await nothing_is_red(window)
            await a_viewer_is_offered_nothing_else(await browse(read_access([tmp_path / "reader.kubeconfig"]).token))
            await find_the_cause_and_roll_back(cluster, tmp_path, window)
            await restore_and_undo_that_from_the_trash(cluster, window)
