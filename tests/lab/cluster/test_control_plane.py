"""What the overview learns about the masters and the store."""

import json

import pytest

pytestmark = [pytest.mark.lab, pytest.mark.timeout(600)]


def test_a_stopped_master_is_named(cluster):
    def lines():
        page = json.loads(cluster.kubectl("get", "--raw", "/kybern/v1/control-plane"))
        return {part["name"]: f"{part['state']}: {part['summary']}" for part in page["components"]}

    def healthy():
        # One answer for all of it: the next may come from another master.
        parts = lines()
        assert all(line.startswith("Fine") for line in parts.values()), parts
        assert parts["Store"].startswith("Fine: 3 of 3 members answering"), parts
        assert parts["Certificates"].endswith("days."), parts
        return True

    cluster.until(healthy, "all parts are healthy")
    try:
        cluster.command("kill", "m3", "master")
        cluster.until(lambda: lines()["Masters"] == "Broken: 2 of 3 running; m3 not.", "m3 is missed")
    finally:
        cluster.repair()
