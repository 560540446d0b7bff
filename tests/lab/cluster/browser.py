"""Chromium in the network of a lab's first master, which it reaches without a proxy."""

import contextlib
import json
import shlex
import subprocess
from pathlib import Path

from playwright.async_api import expect

from kybern.client.kubeconfig import Access
from tests.integration.ui.conftest import launched, windows_of
from tests.lab.cluster.commands import kybern

TIMEOUT_MS = 180_000
# Playwright makes the profile's folder, and names it in an argument.
_PROGRAM = """#!/bin/sh
for word; do
    case $word in --user-data-dir=*) install -D {home}/Preferences "${{word#*=}}/Default/Preferences" ;; esac
done
HOME={home} exec {enter} chromium "$@"
"""


def on_first_master(cluster):
    return "ip", "netns", "exec", cluster.lab.names.namespace("m1")


def import_certificate(home: Path, access: Access) -> None:
    """Give the browser a client certificate, as a user does. Playwright's own option would present it from a proxy."""
    database = home / ".pki/nssdb"
    database.mkdir(parents=True)
    export = ["openssl", "pkcs12", "-export", "-in", "user.pem", "-out", "user.p12", "-passout", "pass:"]
    (home / "user.pem").write_bytes(access.certificate + access.key)
    for command in (
        export,
        ["certutil", "-N", "--empty-password", "-d", f"sql:{database}"],
        ["pk12util", "-i", "user.p12", "-W", "", "-d", f"sql:{database}"],
    ):
        subprocess.run(command, cwd=home, check=True, capture_output=True)


@contextlib.asynccontextmanager
async def browsing(cluster, home: Path):
    """Opens windows, by default with an administrator's token."""
    server = cluster.servers()[0]
    # Nobody is there to choose a certificate when the master asks for one.
    choice: dict[str, object] = {"auto_select_certificate": {f"{server},*": {"setting": {"filters": [{}]}}}}
    (home / "Preferences").write_text(json.dumps({"profile": {"content_settings": {"exceptions": choice}}}))
    # Chromium drops its connections whenever a link comes or goes. In a master's network, other labs add none.
    program = home / "chromium"
    program.write_text(_PROGRAM.format(home=shlex.quote(str(home)), enter=shlex.join(on_first_master(cluster))))
    program.chmod(0o755)
    expect.set_options(timeout=TIMEOUT_MS)
    token = kybern(cluster, "dashboard")[2]
    async with launched(str(program)) as browser, windows_of(browser, f"{server}/ui/", token) as browse:
        yield lambda *token, **options: browse(*token, reduced_motion="reduce", **options)
