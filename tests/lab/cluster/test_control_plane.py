"""What the overview learns about the masters and the store."""

import json

import pytest

pytestmark = [pytest.mark.lab, pytest.mark.timeout(600)]


@pytest.mark.failover
def test_a_stopped_master_is_named(cluster):
    def lines():
        page = json.loads(cluster.kubectl("get", "--raw", "/kybern/v1/control-plane"))
        return {part["name"]: f"{part['state']}: {part['summary']}" for part in page["components"]}

    def findings():
        report = json.loads(cluster.kubectl("get", "--raw", "/kybern/v1/health"))
        return [(finding["reason"], finding["object"]["name"]) for finding in report["findings"]]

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
        cluster.until(lambda: lines()["Masters"].startswith("Broken: 2 of 3 running"), "m3 is missed")
        cluster.until(lambda: ("MasterDown", "m3") in findings(), "it is a finding")
        cluster.until(lambda: 'reason="MasterDown"' in cluster.kubectl("get", "--raw", "/metrics"), "a metric")
    finally:
        cluster.repair()
