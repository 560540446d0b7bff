"""A release counts as failed only on the evidence that a pod of it has done nothing but fail."""

from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from cli.compose import naming
from cli.compose.releases.failed_releases import has_never_worked
from kybern.api.types import Pod

APPLIED = datetime(2027, 1, 1, tzinfo=UTC)
DAY, NIGHT = 86_400, 43_200


def at(seconds):
    return APPLIED + timedelta(seconds=seconds)


def entry(web_image):
    images = {"web": web_image, "worker": web_image, "db": "db"}
    return SimpleNamespace(workloads=[{"metadata": {"name": n}, "spec": {"template": i}} for n, i in images.items()])


HISTORY: Any = SimpleNamespace(previous=entry("web:1"), current=entry("web:2"))


def pod(service="web", created=0, crashed=None, restarts=0, running_since=None, unready_since=None, phase="Running"):
    status = {"name": service, "image": "a", "imageID": "", "ready": False, "restartCount": restarts}
    if crashed is not None:
        status["lastState"] = {"terminated": {"exitCode": 1, "startedAt": at(crashed - 1), "finishedAt": at(crashed)}}
    if running_since is not None:
        status["state"] = {"running": {"startedAt": at(running_since)}}
    unready = {"type": "Ready", "status": "False", "lastTransitionTime": at(unready_since or 0)}
    metadata = {"name": service, "labels": {naming.SERVICE: service}, "creationTimestamp": at(created)}
    conditions = [] if unready_since is None else [unready]
    return msgspec.convert(
        {"metadata": metadata, "status": {"phase": phase, "containerStatuses": [status], "conditions": conditions}}, Pod
    )


@pytest.mark.parametrize(
    ("its_pod", "now", "has_failed"),
    [
        pytest.param(pod(crashed=20, restarts=2), 30, True, id="crashes from the start"),
        pytest.param(pod(crashed=NIGHT, restarts=140), NIGHT + 10, True, id="has crashed all night"),
        pytest.param(pod(crashed=7 * DAY, restarts=2000), 7 * DAY + 10, False, id="was left in place for a week"),
        pytest.param(pod(running_since=1, unready_since=0), 120, True, id="never gets ready"),
        pytest.param(pod(running_since=1, unready_since=0), 30, False, id="is still starting"),
        pytest.param(pod(crashed=20, restarts=2, running_since=40), 100, False, id="waited for its database"),
        pytest.param(pod(crashed=NIGHT, restarts=3, unready_since=NIGHT - 30), NIGHT + 10, False, id="has worked"),
        pytest.param(pod(created=NIGHT, crashed=NIGHT + 5), NIGHT + 10, False, id="replaces another pod"),
        pytest.param(pod("db", crashed=20, restarts=2), 30, False, id="is no part of the release"),
    ],
)
def test_the_verdict(its_pod, now, has_failed):
    assert has_never_worked(HISTORY, [its_pod], APPLIED, at(now)) == has_failed


@pytest.mark.parametrize(
    ("second", "has_failed"),
    [(pod(created=15, phase="Succeeded"), False), (pod(created=15, crashed=18, phase="Failed"), True)],
)
def test_the_last_attempt_of_a_task_decides(second, has_failed):
    assert has_never_worked(HISTORY, [pod(crashed=3, phase="Failed"), second], APPLIED, at(NIGHT)) == has_failed


@pytest.mark.parametrize(("service", "has_failed"), [("worker", False), ("db", True)])
def test_a_release_of_which_another_service_serves_has_rows_worth_keeping(service, has_failed):
    ready = {"conditions": [{"type": "Ready", "status": "True"}]}
    serving = msgspec.convert({"metadata": {"name": "a", "labels": {naming.SERVICE: service}}, "status": ready}, Pod)
    assert has_never_worked(HISTORY, [pod(crashed=20, restarts=2), serving], APPLIED, at(30)) == has_failed
