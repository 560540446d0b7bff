"""A program that fails its first probes is starting, and is broken only once its time is up."""

from __future__ import annotations

from datetime import timedelta

import pytest

from kybern.api.resources import PODS
from kybern.clock import rfc3339
from tests.unit.master.explain.clusters import THEN
from tests.unit.master.explain.pods import with_pod


def before(seconds):
    return rfc3339(THEN - timedelta(seconds=seconds))


@pytest.mark.parametrize(
    ("running_for", "unready_for", "delay", "state"),
    [
        (5, 6, 0, "Waiting"),
        (44, 46, 0, "Waiting"),
        (46, 48, 0, "Broken"),
        (70, 72, 30, "Waiting"),
        # It has been ready in this run.
        (20, 5, 0, "Broken"),
        # The node's clock is an hour ahead.
        (-3600, -3599, 0, "Broken"),
    ],
)
async def test_a_failing_probe_is_a_fault_once_the_program_has_had_its_time(running_for, unready_for, delay, state):
    status = {
        "phase": "Running",
        "startTime": before(unready_for),
        "conditions": [{"type": "Ready", "status": "False", "lastTransitionTime": before(unready_for)}],
        "containerStatuses": [{"name": "c", "started": True, "state": {"running": {"startedAt": before(running_for)}}}],
    }
    cluster = with_pod(status, ("Unhealthy", "Readiness probe failed: connection refused", {}))
    probe = {"tcpSocket": {"port": 80}, "initialDelaySeconds": delay}
    await cluster.patch(PODS, "p", {"spec": {"containers": [{"name": "c", "readinessProbe": probe}]}}, "default")
    told = await cluster.why("pod", "p")
    assert told.finding is not None
    assert (told.state, told.finding.reason) == (state, "ReadinessProbeFails")
    assert ("still be starting" in told.finding.next.text) == (state == "Waiting")
