"""Which pods a Job stops when its parallelism is lowered."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from kybern.api.types import Pod
from kybern.api.types.workloads import Job, Uncounted
from master.controllers.workloads.jobs import plan

EARLY, LATE = "2026-01-01T00:00:00Z", "2026-01-01T01:00:00Z"


def pod(
    index: int, created: str = EARLY, node: str = "n1", phase: str = "Running", ready: str = "", restarts: int = 0
) -> Pod:
    """`ready` is the time since which it is."""
    annotations = {"batch.kubernetes.io/job-completion-index": str(index)}
    metadata = {"name": f"job-{index}", "creationTimestamp": created, "annotations": annotations}
    conditions = [{"type": "Ready", "status": "True", "lastTransitionTime": ready}] if ready else []
    status = {"phase": phase, "conditions": conditions, "containerStatuses": [{"name": "c", "restartCount": restarts}]}
    return msgspec.convert({"metadata": metadata, "spec": {"nodeName": node}, "status": status}, Pod)


def stopped(mode: str, *pods: Pod) -> list[str]:
    job = msgspec.convert({"spec": {"completionMode": mode, "completions": 4, "parallelism": 1}}, Job)
    return sorted(p.name for p in plan.surplus(job, plan.Tally(0, 0, Uncounted()), pods))


@pytest.mark.parametrize("mode", ["Indexed", "NonIndexed"])
@pytest.mark.parametrize(
    ("behind", "ahead"),
    [
        ({"node": "", "phase": "Pending"}, {"phase": "Pending", "created": LATE}),
        ({"phase": "Pending"}, {"created": LATE}),
        ({}, {"ready": LATE, "created": LATE}),
        ({"ready": LATE}, {"ready": EARLY, "created": LATE}),
        ({"restarts": 2}, {"created": LATE}),
        ({"created": LATE}, {}),
    ],
)
def test_the_pod_that_is_furthest_along_stays(mode: str, behind: dict[str, Any], ahead: dict[str, Any]) -> None:
    assert stopped(mode, pod(0, **behind), pod(1, **ahead)) == ["job-0"]
    assert stopped(mode, pod(0, **ahead), pod(1, **behind)) == ["job-1"]


def test_of_equal_pods_the_lowest_indexes_stop() -> None:
    assert stopped("Indexed", pod(1), pod(2), pod(0)) == ["job-0", "job-1"]
