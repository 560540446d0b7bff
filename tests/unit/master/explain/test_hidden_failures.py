"""Objects that look fine at the moment, and advice that depends on whose fault it is."""

from __future__ import annotations

from base64 import b64encode
from datetime import timedelta
from typing import Any

import pytest

from kybern import pki
from kybern.clock import rfc3339
from tests.unit.master.explain.clusters import THEN, Cluster
from tests.unit.master.explain.pods import document, with_pod


@pytest.mark.parametrize(
    ("names", "host", "refused"),
    [
        (["other.example"], "shop.example", True),
        (["*.shop.example"], "shop.example", True),
        (["*.example"], "a.shop.example", True),
        ([], "shop.example", True),
        ([], "common.example", False),
        (["other.example", "SHOP.example"], "shop.example", False),
        (["*.shop.example"], "a.shop.example", False),
        (["a.shop.example"], "*.shop.example", False),
    ],
)
async def test_a_certificate_for_another_host(names: list[str], host: str, refused: bool) -> None:
    cluster = Cluster()
    pair = pki.issue(pki.new_ca("ca", THEN), pki.Identity("common.example"), THEN, hosts=names, server=bool(names))
    cluster.add(document("v1", "Secret", "tls") | {"data": {"tls.crt": b64encode(pair.cert_pem).decode()}})
    spec = {"tls": [{"secretName": "tls", "hosts": [host]}]}
    cluster.add(document("networking.k8s.io/v1", "Ingress", "shop") | {"spec": spec})
    explanation = await cluster.why("ingress", "shop")
    causes = [f.cause for f in (explanation.finding, *explanation.others) if f and f.reason == "CertificateUnusable"]
    assert [f"not for {host}" in cause for cause in causes] == ([True] if refused else [])


@pytest.mark.parametrize(
    ("runs", "state"), [(["Failed", ""], "Broken"), (["Failed", "Complete", ""], "Fine"), (["Complete", ""], "Fine")]
)
async def test_a_cron_job_whose_last_finished_run_failed_while_the_next_is_at_work(runs: list[str], state: str) -> None:
    cluster = Cluster()
    cluster.add(
        document("batch/v1", "CronJob", "cj", creationTimestamp=rfc3339(THEN)) | {"spec": {"schedule": "* * * * *"}}
    )
    owners = [{"apiVersion": "batch/v1", "kind": "CronJob", "name": "cj", "uid": "cj", "controller": True}]
    for number, outcome in enumerate(runs):
        created = rfc3339(THEN - timedelta(minutes=len(runs) - number))
        job = document("batch/v1", "Job", f"cj-{number}", ownerReferences=owners, creationTimestamp=created)
        conditions = [{"type": outcome, "status": "True", "reason": "BackoffLimitExceeded"}] if outcome else []
        cluster.add(job | {"status": {"conditions": conditions}})
    cluster.logs[""] = []
    assert (await cluster.why("cronjob", "cj")).state == state


@pytest.mark.parametrize(
    ("conditions", "advice"),
    [([], "Raise the limit"), ([{"type": "DisruptionTarget", "status": "True"}], "Give the node more room")],
)
async def test_an_eviction_is_for_the_pods_own_limit_or_for_the_nodes_sake(conditions: Any, advice: str) -> None:
    status = {"phase": "Failed", "reason": "Evicted", "message": "low on resource: memory.", "conditions": conditions}
    finding = (await with_pod(status).why("pod", "p")).finding
    assert finding is not None
    assert advice in finding.next.text
    assert finding.has_detail("memory")
