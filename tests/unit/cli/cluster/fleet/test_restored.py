"""A restored cluster has the CA of its original, and `kybern cluster` must not take the two for one."""

import base64
from datetime import timedelta
from unittest.mock import AsyncMock, Mock

import pytest

from cli.cluster.fleet import maintenance, up
from cli.cluster.fleet.access import kubeconfig
from cli.cluster.fleet.planning import facts
from cli.cluster.fleet.planning.inventory import Host, Inventory
from cli.cluster.fleet.planning.plan import Machine, RefusedError
from kybern import pki
from kybern.api import errors
from kybern.bootstrap.certificates import admin_files
from kybern.bootstrap.cluster_file import ClusterFile
from kybern.config.models import Cluster
from tests.unit.cli.cluster.fleet.machines import member, refusals

ORIGINAL = "https://127.0.0.11:6443"
DRILL = "https://127.0.0.12:6443"


@pytest.fixture(params=["", "token"])
def cluster_up(request, tmp_path, monkeypatch):
    """Writes the contexts of a cluster with one master; returns all servers of the kubeconfig, by name."""
    now, file = pki.utc_now(), tmp_path / "config"
    ca = pki.new_ca("kybern-ca", now)
    restore_ids: dict[str, str] = {}

    def api(access):
        async def get(path, _query):
            if path != "/version" and not restore_ids[access.server]:
                raise errors.StatusError(404, errors.Reason.NOT_FOUND, "not found")
            record = f'{{"backup": "a", "time": "2026-03-01T00:00:00Z", "restoreId": "{restore_ids[access.server]}"}}'
            return {"data": {"recovery": record}}

        return Mock(get=get)

    async def run(name, address, restore_id):
        restore_ids[f"https://{address}:6443"] = restore_id
        # The drill was given the original's endpoint, for the day when it takes over.
        cluster = ClusterFile(ORIGINAL, {name: address}, Cluster(), restore_id=restore_id)
        text = admin_files(cluster, ca, now, timedelta(days=1), name)["admin.kubeconfig"].decode()
        shell = Mock(hostname=address, ask=AsyncMock(return_value=text))
        machine = Machine(name, Host(f"root@{address}", "master"), facts.Facts(name, (address,)))
        await up.update_kubeconfig([file], "kybern", [machine], {name: address}, {name: shell}, lambda _: None)
        return {entry["name"]: entry["cluster"]["server"] for entry in kubeconfig.read([file])[file]["clusters"]}

    monkeypatch.setattr(kubeconfig, "Api", api)
    monkeypatch.setattr(up, "laptop_token", AsyncMock(return_value=request.param))
    return run


async def test_a_laptops_token_takes_the_place_of_the_shared_key(cluster_up, tmp_path, monkeypatch):
    await cluster_up("m1", "127.0.0.11", "abc")
    monkeypatch.setattr(up, "laptop_token", AsyncMock(return_value="own"))
    await cluster_up("m1", "127.0.0.11", "abc")
    (document,) = kubeconfig.read([tmp_path / "config"]).values()
    assert document["users"] == [{"name": "kybern", "user": {"token": "own"}}]


@pytest.mark.parametrize("original_id", ["", "earlier"])
async def test_a_drill_gets_contexts_of_its_own(cluster_up, original_id):
    for _ in range(2):
        await cluster_up("m1", "127.0.0.11", original_id)
        servers = await cluster_up("r1", "127.0.0.12", "abc")
        assert servers == {"kybern": ORIGINAL, "kybern/m1": ORIGINAL, "kybern-2": DRILL, "kybern-2/r1": DRILL}


async def test_a_cluster_that_is_restored_on_the_same_machines_keeps_its_context(cluster_up):
    assert await cluster_up("m1", "127.0.0.11", "") == await cluster_up("m1", "127.0.0.11", "abc")


def test_a_node_of_the_original_is_no_member_of_the_restored_cluster():
    ((host, problem),) = refusals(member(1, restore_id="abc", masters={"m1": "10.0.0.1"}), member(4))
    assert host == "root@h2"
    assert "restored from a backup" in problem


def test_a_further_ca_does_not_change_the_clusters_id():
    cas = [pki.new_ca("ca", pki.utc_now()) for _ in range(2)]
    for own, further in (cas, cas[::-1]):
        files = {
            "pki/ca.crt": own.cert_pem + further.cert_pem,
            "node.yaml": b"{name: n1, address: 127.0.0.1}",
            "cluster.yaml": b"{members: {}, endpoint: e}",
        }
        found = facts.parse(f"file {name} {base64.b64encode(data).decode()}" for name, data in files.items())
        assert found.membership is not None
        assert found.membership.id == pki.cluster_id(own.cert)


def test_the_facts_of_a_machine_have_its_restore_id():
    files = {
        "pki/ca.crt": b"",
        "node.yaml": b"{name: n1, address: 127.0.0.1}",
        "cluster.yaml": b"{members: {}, endpoint: e, restore_id: abc}",
    }
    membership = facts.parse(
        f"file {name} {base64.b64encode(data).decode()}" for name, data in files.items()
    ).membership
    assert membership is not None
    assert membership.restore_id == "abc"


def test_a_node_of_the_original_is_named_by_the_status_and_not_upgraded():
    wanted = Inventory(hosts={"m1": Host("m1", "master"), "m4": Host("m4", "node")})
    fleet = maintenance.build_fleet(wanted, {"m1": member(1, restore_id="abc"), "m4": member(4)})
    assert [row.problem for row in maintenance.machine_rows(wanted, fleet, {})] == ["", "it is m4 of another cluster"]
    with pytest.raises(RefusedError, match="not in the cluster of m1"):
        maintenance.upgrade_order(fleet, "99")
