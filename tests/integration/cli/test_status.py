"""`kybern status` against servers that answer as the daemons do."""

from __future__ import annotations

import asyncio
import contextlib
import json
import socket
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Any

import grpc.aio
import pytest

from cli.cluster.fleet.upgrades.rolling_upgrade import obstacles
from cli.cluster.host.cluster_status import gather_status
from cli.cluster.host.status_report import ClusterStatus, describe_outages
from cli.main import run
from cli.util.findings import table
from kybern import findings, reasons
from kybern.bootstrap.bundles import encode_config, read_cluster
from kybern.bootstrap.cluster_file import ClusterFile, Ports
from kybern.bootstrap.health_checks import health
from kybern.client.memory_store import MemoryStore
from kybern.config.loading import load
from kybern.config.models import Cluster, MasterConfig, NodeConfig, StoreConfig
from kybern.explain.control_plane import ControlPlane, MasterReport
from kybern.findings import Finding, Next, Ref, Severity
from kybern.pb.etcd import kv_pb2, maintenance_pb2, maintenance_pb2_grpc
from kybern.pb.v1 import objects_pb2, objects_pb2_grpc
from kybern.reasons import FindingReason
from kybern.rpc.server import RpcServer
from master.apiserver.server import ApiServer
from master.connected_nodes import ConnectedNodes
from master.health.monitor import HealthMonitor
from master.tunnels import Tunnels
from tests.integration.rest.serving import serve
from tests.integration.store.group import Relay
from tests.ports import free_port

Context = grpc.aio.ServicerContext[Any, Any]


class Maintenance(maintenance_pb2_grpc.MaintenanceServicer):
    """A member that leads, or knows no leader."""

    def __init__(self, leader: int, errors: Sequence[str]) -> None:
        self._leader = leader
        self._errors = errors

    async def Status(  # noqa: N802
        self, request: maintenance_pb2.StatusRequest, context: Context
    ) -> maintenance_pb2.StatusResponse:
        header = kv_pb2.ResponseHeader(member_id=7, revision=42, raft_term=3)
        return maintenance_pb2.StatusResponse(header=header, leader=self._leader, raftTerm=3, errors=self._errors)


class Objects(objects_pb2_grpc.ObjectsServicer):
    """One node, and a Lease that the master m1 holds."""

    def __init__(self, agent_port: int, ready: str, host: str = "127.0.0.1") -> None:
        self._node = {
            "metadata": {"name": "n1"},
            "status": {
                "addresses": [{"type": "Hostname", "address": "n1"}, {"type": "InternalIP", "address": host}],
                "conditions": [{"type": "Ready", "status": ready}],
                "daemonEndpoints": {"kubeletEndpoint": {"Port": agent_port}},
            },
        }

    async def Get(  # noqa: N802
        self, request: objects_pb2.GetRequest, context: Context
    ) -> objects_pb2.Object:
        if (request.namespace, request.name) != ("kube-system", "kybern-controllers"):
            await context.abort(grpc.StatusCode.NOT_FOUND)
        return objects_pb2.Object(json=json.dumps({"spec": {"holderIdentity": "m1"}}).encode())

    async def List(  # noqa: N802
        self, request: objects_pb2.ListRequest, context: Context
    ) -> AsyncIterator[objects_pb2.ListResponse]:
        assert request.resource.resource == "nodes"
        yield objects_pb2.ListResponse(items=[objects_pb2.Object(json=json.dumps(self._node).encode())])


@contextlib.asynccontextmanager
async def cluster(
    first: Path, node: Path, *, leader: int = 7, ready: str = "True", agent: bool = True, errors: Sequence[str] = ()
) -> AsyncIterator[None]:
    """A store member, a master and a node's agent."""
    # Ports of the store are not free to choose with `kybern init`, and tests must not share one.
    file = read_cluster(first)
    ports = Ports(file.ports.rest, file.ports.grpc, free_port())
    moved = ClusterFile(file.endpoint, file.members, file.cluster, ports)
    (first / "cluster.yaml").write_bytes(encode_config(moved))
    port = free_port()
    store = RpcServer(f"127.0.0.1:{moved.ports.store}", load(first / "store.yaml", StoreConfig).tls, [])
    maintenance_pb2_grpc.add_MaintenanceServicer_to_server(Maintenance(leader, errors), store.grpc)  # type: ignore[abstract]
    master = RpcServer(f"127.0.0.1:{file.ports.grpc}", load(first / "master.yaml", MasterConfig).tls, [])
    objects_pb2_grpc.add_ObjectsServicer_to_server(Objects(port, ready), master.grpc)  # type: ignore[abstract]
    servers = [store, master]
    if agent:
        servers.append(RpcServer(f"127.0.0.1:{port}", load(node / "node.yaml", NodeConfig).tls, []))
    for server in servers:
        await server.start()
        await server.serving(True)
    try:
        yield
    finally:
        for server in servers:
            await server.stop(0)


def states(status: ClusterStatus) -> dict[str, tuple[str, bool]]:
    return {f"{r.kind} {r.name}": (r.state, r.leader) for r in status.daemons}


async def test_status_of_a_healthy_cluster(first: Path, node: Path) -> None:
    async with cluster(first, node):
        cluster_status = await gather_status(first)
    assert states(cluster_status) == {
        "store m1": ("Serving", True),
        "master m1": ("Serving", True),
        "node n1": ("Serving", False),
    }
    assert describe_outages(cluster_status) == []
    assert "revision 42, term 3" in table(cluster_status)


async def test_a_node_sees_masters_and_nodes_but_not_the_store(first: Path, node: Path) -> None:
    async with cluster(first, node):
        cluster_status = await gather_status(node)
    assert states(cluster_status) == {"master m1": ("Serving", True), "node n1": ("Serving", False)}
    assert describe_outages(cluster_status) == []


async def test_a_store_without_a_leader_is_a_problem(first: Path, node: Path) -> None:
    async with cluster(first, node, leader=0):
        cluster_status = await gather_status(first)
    assert describe_outages(cluster_status) == ["the store has no leader: nothing can be written"]


async def test_an_alarm_of_the_store_is_a_problem(first: Path, node: Path) -> None:
    async with cluster(first, node, errors=["memberID:7 alarm:NOSPACE "]):
        cluster_status = await gather_status(first)
    assert describe_outages(cluster_status) == [
        "store: the alarm NOSPACE is on: `kybern store status` on a master tells more"
    ]


async def test_a_slow_daemon_is_not_down(first: Path) -> None:
    tls = load(first / "store.yaml", StoreConfig).tls
    server = RpcServer(f"127.0.0.1:{free_port()}", tls, [])
    relay = Relay(server.address)
    await server.start()
    await server.serving(True)
    await relay.listen()
    try:
        relay.pause()
        asking = asyncio.create_task(health(relay.address, tls))
        # Longer than a daemon's own channel waits at first.
        await asyncio.sleep(1)
        relay.resume()
        assert (await asking).serves
    finally:
        await relay.cut()
        await server.stop(0)


async def test_the_ready_condition_of_a_node_is_reported(first: Path, node: Path) -> None:
    async with cluster(first, node, ready="Unknown"):
        cluster_status = await gather_status(first)
    assert states(cluster_status)["node n1"] == ("NotReady", False)


async def test_an_agent_that_is_down_is_reported(first: Path, node: Path) -> None:
    async with cluster(first, node, agent=False):
        cluster_status = await gather_status(first)
    assert states(cluster_status)["node n1"] == ("Down", False)
    assert describe_outages(cluster_status) == ["node n1: connection refused: the daemon does not run"]


def test_status_reports_that_everything_is_down(first: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["status", "--output", "json", "--dir", str(first)]) == 1
    out, err = capsys.readouterr()
    cluster_status = json.loads(out)
    assert {d["state"] for d in cluster_status["daemons"]} == {"Down"}
    assert "no master answers" in err


def test_status_on_a_host_without_a_cluster_gives_a_hint(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["status", "--dir", str(tmp_path)]) == 1
    assert "kybern cluster up" in capsys.readouterr().err
    assert run(["status", "--output", "xml", "--dir", str(tmp_path)]) == 2


def test_status_without_masters_has_findings_of_its_own(first: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["status", "--dir", str(first)]) == 1
    out = capsys.readouterr().out
    assert "Critical: the store (NoQuorum)" in out
    assert "Unknown: the cluster (NotChecked)" in out


async def test_a_master_is_not_serving_while_it_is_not_ready(first: Path) -> None:
    tls, ready = load(first / "store.yaml", StoreConfig).tls, [True]
    server = RpcServer(f"127.0.0.1:{free_port()}", tls, [])
    server.serving_only_while(lambda: ready[0])
    await server.start()
    await server.serving(True)
    try:
        assert (await health(server.address, tls)).serves
        ready[0] = False
        assert (await health(server.address, tls)).state == "NotServing"
    finally:
        await server.stop(0)


async def test_status_with_only_a_kubeconfig(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    reported: list[Finding] = []

    async def gather() -> ControlPlane:
        return ControlPlane({"m1": MasterReport("m1", True, findings=tuple(reported))}, {})

    async def status(*words: str) -> tuple[int, str]:
        return await asyncio.to_thread(run, [*words, "--kubeconfig", str(kubeconfig)]), capsys.readouterr().out

    async with ApiServer(MemoryStore(), cluster=Cluster()) as server:
        for severity, code in ((None, 0), (Severity.WARNING, 0), (Severity.CRITICAL, 1)):
            reported[:] = (
                [Finding(FindingReason("Odd"), "It is \x1b[31modd.", Next("Look", "ls"), severity=severity)]
                if severity
                else []
            )
            monitor = HealthMonitor(server, gather)
            async with serve(server.handlers, server.authenticator, tmp_path, monitor=monitor) as served:
                kubeconfig = served.kubeconfig()
                found = f"{severity}: master/m1 (Odd)\nCause: It is  [31modd.\nNext:  Look:\n         ls\n"
                assert await status("status") == (code, found if severity else "No findings.\n")
                assert await status("why") == (0, found if severity else "No findings.\n")
                async with served.session() as admin, served.session(None) as anonymous:
                    assert ('reason="Odd"' in await (await admin.get("/metrics")).text()) == bool(severity)
                    assert (await anonymous.get(findings.PATH)).status == 401
        reported[:] = [Finding(reasons.CRASHES, "It crashes.", Next("Look"), Ref("Deployment", "web", "shop"))]
        monitor = HealthMonitor(server, gather)
        async with serve(server.handlers, server.authenticator, tmp_path, monitor=monitor) as served:
            kubeconfig = served.kubeconfig()
            code, out = await status("status")
            assert (code, "deployment/web in shop" in out, (await status("status", "--strict"))[0]) == (0, True, 1)
    code, out = await status("status")
    assert (code, out.startswith("Unknown: the cluster (NotChecked)")) == (1, True)


async def test_why_says_in_which_namespace_it_has_looked(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    async def complaint(*words: str) -> str:
        assert await asyncio.to_thread(run, ["why", *words, "--kubeconfig", str(served.kubeconfig())]) == 1
        return capsys.readouterr().err

    async with (
        ApiServer(MemoryStore(), cluster=Cluster()) as server,
        serve(server.handlers, server.authenticator, tmp_path) as served,
    ):
        assert await complaint("deploy/web") == (
            'kybern: deployments.apps "web" not found in the namespace default\n  choose another namespace with -n\n'
        )
        assert "not found in the namespace shop\n" in await complaint("pod", "web", "-n", "shop")
        assert (await complaint("node/n9")).startswith('kybern: nodes "n9" not found\n  check the name')
        assert "namespace" not in await complaint("nonsense/web")


@pytest.mark.parametrize(
    ("reason", "about", "stops"),
    [
        ("Crashes", Ref("Deployment", "web", "shop"), False),
        ("CertificateExpired", Ref("Secret", "tls", "shop"), False),
        ("CertificateExpired", Ref("Master", "m2"), True),
        ("StoreDiskFull", Ref("StoreMember", "m2"), True),
    ],
)
def test_only_the_clusters_own_faults_stop_an_upgrade(reason: str, about: Ref, stops: bool) -> None:
    status = ClusterStatus(
        "kybern", [], findings=[Finding(FindingReason(reason), "It is broken.", Next("Look"), about)]
    )
    assert obstacles(status) == (["It is broken"] if stops else [])


@pytest.mark.parametrize(("is_off", "tunnels_asked"), [(True, 0), (False, 1)])
async def test_no_tunnel_is_awaited_from_the_node_of_a_master_that_is_off(first, is_off, tunnels_asked, monkeypatch):
    monkeypatch.setattr("master.tunnels.CONNECT_TIMEOUT", 0.1)
    file, config, port = read_cluster(first), load(first / "master.yaml", MasterConfig), free_port()
    members, ports = {"m2": "127.0.0.2", **file.members}, Ports(file.ports.rest, file.ports.grpc, free_port())
    (first / "cluster.yaml").write_bytes(encode_config(ClusterFile(file.endpoint, members, file.cluster, ports)))
    master, nodes = RpcServer(f"127.0.0.1:{ports.grpc}", config.tls, []), ConnectedNodes()
    asked: list[str] = []
    objects_pb2_grpc.add_ObjectsServicer_to_server(Objects(port, "True", "127.0.0.2"), master.grpc)  # type: ignore[abstract]
    Tunnels(nodes, config.client_tls, list).serve(master)
    async with contextlib.AsyncExitStack() as stack:
        # With a full backlog, Linux drops each SYN. A firewall does that to the agent's port only.
        for silent in (port, ports.grpc, ports.store) if is_off else (port,):
            stack.enter_context(socket.create_server(("127.0.0.2", silent), backlog=0))
            stack.enter_context(socket.create_connection(("127.0.0.2", silent)))
        stack.enter_context(nodes.attached("n1", asked.append))
        await master.start()
        stack.push_async_callback(master.stop, 0)
        assert states(await gather_status(first))["node n1"] == ("Down", False)
    assert len(asked) == tunnels_asked
