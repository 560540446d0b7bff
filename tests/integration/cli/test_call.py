"""`kybern call`, and the steps that a master shows, against a real API server."""

from __future__ import annotations

import base64
import io
import sys
from pathlib import Path

import msgspec
import pytest
import yaml

from cli.cluster import call_handler
from cli.cluster.fleet.upgrades.upgrade_conditions import OF_OBJECTS, ApiPath, of_objects
from cli.cluster.host.calls import Listing, Lists
from cli.main import run
from kybern import pki, reasons
from kybern.bootstrap import membership
from kybern.bootstrap.cluster_file import ClusterFile, Layout
from kybern.client.memory_store import MemoryStore
from kybern.config.models import Cluster
from kybern.explain.control_plane import ControlPlane, MasterReport
from master.apiserver.server import ApiServer
from master.health.monitor import HealthMonitor
from tests.integration.rest.serving import serve


@pytest.mark.parametrize(
    ("call", "argument", "code", "printed"),
    [("abilities", '["users"]', 0, '["users"]\n'), ("abilities", "{", 1, ""), ("flying", "null", 2, "")],
)
def test_a_call_answers_in_json_and_an_unknown_one_exits_with_2(call, argument, code, printed, monkeypatch, capsys):
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(argument.encode())))
    assert run(["call", call]) == code
    assert capsys.readouterr().out == printed


def embed_files(kubeconfig: Path) -> None:
    """Give a kubeconfig the form of a master's."""
    document = yaml.safe_load(kubeconfig.read_text())
    for entry in (document["clusters"][0]["cluster"], document["users"][0]["user"]):
        for key in entry.keys() & {"certificate-authority", "client-certificate", "client-key"}:
            entry[f"{key}-data"] = base64.b64encode((kubeconfig.parent / entry.pop(key)).read_bytes()).decode()
    kubeconfig.write_text(yaml.safe_dump(document))


async def test_a_master_lists_objects_page_by_page(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(call_handler, "PAGE_SIZE", 1)
    async with (
        ApiServer(MemoryStore(), cluster=Cluster()) as server,
        serve(server.handlers, server.authenticator, tmp_path) as served,
        served.session() as admin,
    ):
        for name in ("n1", "n2"):
            node = {"metadata": {"name": name}, "spec": {"providerID": name, "unschedulable": True}}
            assert (await admin.post("/api/v1/nodes", json={"apiVersion": "v1", "kind": "Node", **node})).status == 201
        embed_files(kubeconfig := served.kubeconfig())
        listing = msgspec.json.encode(Listing(str(kubeconfig), "x", list(ApiPath), [("spec", "unschedulable")]))
        lists = await call_handler.answer(tmp_path, "list-objects", listing)
    assert isinstance(lists, Lists)
    assert ["unschedulable" in node["spec"] for node in lists.items[ApiPath.NODES]] == [False, False]
    assert of_objects(lists.items.__getitem__).keys() == OF_OBJECTS.keys()


@pytest.mark.parametrize(
    ("record", "command"),
    [
        ('{"id": "OWN", "hosts": {"m1": {}}}', "kybern cluster logs m1 --of master"),
        ('{"id": "of an earlier cluster", "hosts": {"m1": {}}}', "journalctl -u kybern-master"),
        ("damaged", "journalctl -u kybern-master"),
    ],
)
async def test_a_master_shows_the_laptop_s_way_only_if_a_laptop_manages_it(tmp_path, record, command):
    async def not_ready() -> ControlPlane:
        return ControlPlane({"m1": MasterReport("m1", False)}, {})

    layout = Layout(tmp_path, tmp_path / "data")
    membership.init(ClusterFile("https://192.0.2.1:6443", {"m1": "192.0.2.1"}), "m1", layout, pki.utc_now())
    (tmp_path / "record.json").write_text(record.replace("OWN", min(pki.cluster_ids(layout.cert("ca").read_bytes()))))
    async with ApiServer(MemoryStore(), cluster=Cluster()) as server:
        findings = await HealthMonitor(server, not_ready, tmp_path).findings()
    assert [finding.next.command for finding in findings if finding.reason == reasons.MASTER_NOT_READY] == [command]
