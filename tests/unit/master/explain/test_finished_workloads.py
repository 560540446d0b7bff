"""A Compose service that has ended, and whose pods are gone."""

from __future__ import annotations

from datetime import timedelta

import msgspec
import pytest

from kybern.api.records.compose import finished_pods
from kybern.api.types import Pod
from master.controllers.workloads import finished_workloads
from tests.unit.master.explain.clusters import THEN, Cluster
from tests.unit.master.explain.pods import document


async def test_a_service_that_was_killed_for_its_memory_is_said_to_be() -> None:
    killed = {"terminated": {"exitCode": 137, "reason": "OOMKilled", "finishedAt": THEN.isoformat()}}
    pod = msgspec.convert({"status": {"containerStatuses": [{"name": "c", "state": killed}]}}, Pod)
    ending = msgspec.json.encode(finished_workloads.ending_of([pod])).decode()
    cluster = Cluster()
    hog = document("apps/v1", "Deployment", "hog", annotations={finished_pods.ENDING: ending})
    cluster.add(hog | {"spec": {"replicas": 0}})
    finding = (await cluster.why("deployment", "hog")).finding
    assert finding is not None
    assert finding.reason == "OutOfMemory"


@pytest.mark.parametrize(("age", "since"), [(timedelta(0), "1h"), (timedelta(days=5, minutes=59), "122h")])
async def test_a_service_that_has_failed_leads_to_the_log_of_its_last_run(age: timedelta, since: str) -> None:
    ending = msgspec.json.encode(finished_pods.Ending(THEN - age, exit_code=3)).decode()
    cluster = Cluster()
    web = document("apps/v1", "Deployment", "web", annotations={finished_pods.ENDING: ending})
    cluster.add(web | {"spec": {"replicas": 0}})
    finding = (await cluster.why("deployment", "web")).finding
    assert finding is not None
    assert finding.next.command == f"kybern logs deployment/web -n default --since {since}"
