"""When a StatefulSet's rollout is complete, and how soon it replaces a pod that a node has rejected."""

from datetime import UTC, datetime, timedelta

import msgspec
import pytest

from kybern.api.types import Pod
from kybern.api.types.workloads import StatefulSet
from master.controllers.workloads import statefulsets

BEGIN = datetime(2027, 1, 1, tzinfo=UTC)


def _pod(**status):
    metadata = {"name": "db-0", "creationTimestamp": BEGIN.isoformat(), "labels": {"controller-revision-hash": "new"}}
    return msgspec.convert({"metadata": metadata, "status": status}, Pod)


@pytest.mark.parametrize(("seconds", "current"), [(30, "old"), (90, "new")])
def test_a_revision_becomes_current_after_min_ready_seconds(seconds, current):
    owner = {"spec": {"replicas": 1, "minReadySeconds": 60}, "status": {"currentRevision": "old"}}
    pod = _pod(
        phase="Running", conditions=[{"type": "Ready", "status": "True", "lastTransitionTime": BEGIN.isoformat()}]
    )
    status = statefulsets.status(msgspec.convert(owner, StatefulSet), [pod], "new", BEGIN + timedelta(seconds=seconds))
    assert status["currentRevision"] == current


@pytest.mark.parametrize(("seconds", "newest", "stays"), [(1, "new", True), (11, "new", False), (1, "fixed", False)])
def test_a_rejected_pod_stays_for_a_while_unless_its_template_has_changed(seconds, newest, stays):
    pod = _pod(phase="Failed", message="Pod was rejected: forbidden sysctl")
    assert bool(statefulsets._time_to_stay(pod, newest, 0, BEGIN + timedelta(seconds=seconds))) is stays
