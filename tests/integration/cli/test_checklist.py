"""`kybern status --checklist` and its route, against a real API server."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import pytest

from cli.main import run
from kybern.api.records.routes.checklist import CHECKLIST_PATH
from kybern.client.memory_store import MemoryStore
from kybern.config.models import Cluster
from kybern.explain.control_plane import ControlPlane, MasterReport
from master.apiserver.server import ApiServer
from master.health.monitor import HealthMonitor
from tests.integration.rest.serving import Served, serve
from tests.manual import ROOT

NAMESPACE = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "default"}}
LABELS = {"app": "payroll"}
TEMPLATE = {"metadata": {"labels": LABELS}, "spec": {"containers": [{"name": "c", "image": "i"}]}}
DEPLOYMENT = {
    "apiVersion": "apps/v1",
    "kind": "Deployment",
    "metadata": {"name": "payroll"},
    "spec": {"selector": {"matchLabels": LABELS}, "template": TEMPLATE},
}


async def one_master() -> ControlPlane:
    return ControlPlane({"m1": MasterReport("m1", True)}, {})


async def checklist(served: Served, *options: str) -> int:
    return await asyncio.to_thread(run, ["status", "--checklist", *options, "--kubeconfig", str(served.kubeconfig())])


async def test_the_checklist_shows_what_the_viewer_may_read(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    async with (
        ApiServer(MemoryStore(), cluster=Cluster()) as server,
        serve(server.handlers, server.authenticator, tmp_path, monitor=HealthMonitor(server, one_master)) as served,
        served.session() as admin,
        served.session(None) as anonymous,
    ):
        assert (await admin.post("/api/v1/namespaces", json=NAMESPACE)).status == 201
        assert (await admin.post("/apis/apps/v1/namespaces/default/deployments", json=DEPLOYMENT)).status == 201
        assert await checklist(served) == 0
        printed = capsys.readouterr().out
        assert printed.startswith((ROOT / "docs/production.md").read_text().split("```text\n")[1].split("...")[0])
        assert "kubectl -n default scale deployment/payroll --replicas=2\n" in printed
        assert printed.endswith("3 done, 7 open, 4 unchecked.\n")

        assert await checklist(served, "-o", "json") == 0
        assert json.loads(capsys.readouterr().out) == await (await admin.get(CHECKLIST_PATH)).json()
        assert await checklist(served, "--strict") == 2

        tenants = await (await admin.get(CHECKLIST_PATH, headers={"Impersonate-User": "tenant"})).json()
        assert {point["state"] for point in tenants["points"]} == {"unchecked"}
        assert "payroll" not in str(tenants)
        assert (await anonymous.get(CHECKLIST_PATH)).status == 401
