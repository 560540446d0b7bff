"""kubectl's verbs against the API server, with its store in memory."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from random import Random

import aiohttp
import pytest

from kybern.api import resources
from kybern.api.kinds.certificates import CERTIFICATE_REQUESTS
from kybern.client.memory_store import MemoryStore
from master.apiserver.server import ApiServer
from tests.integration.apiserver.api import Api, node, pod
from tests.integration.apiserver.certificate_requests import request
from tests.integration.kubectl import find_kubectl
from tests.integration.rest.serving import Kubectl, serve
from tests.unit.master.usage.readings import reading
from tests.unit.master.usage.readings import running as running_pod

MANIFEST = """
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, labels: {app: web}}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: c, image: "busybox:1"}]}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 80}]}
"""


@dataclass
class Cluster:
    """The API in process, and kubectl at its door."""

    api: Api
    kubectl: Kubectl


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    """An API server with a node and the namespace `default`."""
    program = find_kubectl()
    assert program is not None, "no kubectl: set KYBERN_KUBECTL, or run `make up` once"
    store = MemoryStore()
    async with ApiServer(store, rng=Random(1)) as server:
        api = Api(server)
        await api.prepare()
        await api.create(resources.NODES, node("n1"))
        async with serve(server.handlers, server.authenticator, tmp_path) as served:
            yield Cluster(api, Kubectl(program, served))
    await store.close()


async def running(cluster: Cluster, name: str, phase: str = "Running") -> None:
    """A pod on the node, as its agent reports it."""
    labels = {"app": "web"}
    document = pod(name, nodeName="n1")
    await cluster.api.create(resources.PODS, document | {"metadata": {"name": name, "labels": labels}})
    status = {"phase": phase, "podIP": "10.244.0.9", "podIPs": [{"ip": "10.244.0.9"}]}
    await cluster.api.patch(resources.PODS, name, {"status": status}, sub="status")


async def test_discovery_and_explain(cluster: Cluster) -> None:
    kubectl = cluster.kubectl
    assert "Server Version: v1.37.0" in await kubectl("version")
    listed = await kubectl("api-resources")
    assert "deployments" in listed
    assert "deploy " in listed
    assert "apps/v1" in await kubectl("api-versions")
    assert "containers" in await kubectl("explain", "pod.spec")
    assert await kubectl("get", "--raw", "/readyz") == "ok"


async def test_create_get_delete(cluster: Cluster) -> None:
    kubectl = cluster.kubectl
    assert "created" in await kubectl("create", "configmap", "m", "--from-literal=a=b")
    assert "created" in await kubectl("create", "secret", "generic", "s", "--from-literal=a=b")
    dry = await kubectl("create", "configmap", "dry", "--from-literal=a=b", "--dry-run=server")
    assert "created (server dry run)" in dry
    assert "NotFound" in (await kubectl.run("get", "configmap", "dry")).err
    assert "already exists" in (await kubectl.run("create", "configmap", "m", "--from-literal=a=b")).err
    table = (await kubectl("get", "cm,secret")).split("\n")
    assert table[0].split() == ["NAME", "DATA", "AGE"]
    assert table[1].split()[:2] == ["configmap/m", "1"]
    assert json.loads(await kubectl("get", "cm", "m", "-o", "json"))["data"] == {"a": "b"}
    assert "deleted" in await kubectl("delete", "cm", "m")


async def test_tables_of_pods_and_nodes(cluster: Cluster) -> None:
    kubectl = cluster.kubectl
    await running(cluster, "a")
    await running(cluster, "b", "Succeeded")
    wide = (await kubectl("get", "pods", "-A", "-o", "wide")).split("\n")
    assert wide[0].split()[:6] == ["NAMESPACE", "NAME", "READY", "STATUS", "RESTARTS", "AGE"]
    row = wide[1].split()
    assert row[:5] == ["default", "a", "0/1", "Running", "0"]
    assert row[6:] == ["10.244.0.9", "n1", "<none>", "<none>"]
    chosen = await kubectl("get", "pods", "-l", "app=web", "--field-selector=status.phase=Succeeded", "-o", "name")
    assert chosen == "pod/b\n"
    assert "Node:             n1" in await kubectl("describe", "pod", "a")
    assert "Roles:" in await kubectl("describe", "node", "n1")
    assert (await kubectl("get", "pods", "--sort-by=.metadata.name", "--no-headers")).startswith("a ")
    assert "app=web" in await kubectl("get", "pods", "--show-labels")


async def test_rollout_status_waits_for_the_watch(cluster: Cluster) -> None:
    kubectl = cluster.kubectl
    await kubectl("apply", "-f", "-", stdin=MANIFEST)
    process = await asyncio.create_subprocess_exec(
        *kubectl.command("rollout", "status", "deploy/web", "--timeout=60s"),
        stdout=asyncio.subprocess.PIPE,
        env=kubectl.environment(),
    )
    assert process.stdout is not None
    async with asyncio.timeout(60):
        # What it waits for is the sign that it watches.
        assert b"Waiting for deployment" in await process.stdout.readline()
        counts = dict.fromkeys(("replicas", "updatedReplicas", "readyReplicas", "availableReplicas"), 2)
        generation = (await cluster.api.get(resources.DEPLOYMENTS, "web"))["metadata"]["generation"]
        status = {"status": {"observedGeneration": generation, **counts}}
        await cluster.api.patch(resources.DEPLOYMENTS, "web", status, sub="status")
        assert b"successfully rolled out" in await process.stdout.read()
        assert await process.wait() == 0


async def test_waiting_for_a_deletion(cluster: Cluster) -> None:
    await running(cluster, "a")
    waiting = asyncio.create_task(cluster.kubectl("delete", "pod", "a"))
    async with asyncio.timeout(60):
        while "deletionTimestamp" not in (await cluster.api.get(resources.PODS, "a"))["metadata"]:  # noqa: ASYNC110
            await asyncio.sleep(0.05)
        # The node has ended it.
        await cluster.api.delete(resources.PODS, "a", grace_seconds=0)
        assert "deleted" in await waiting


async def test_a_deployment_and_its_service(cluster: Cluster) -> None:
    kubectl = cluster.kubectl
    assert (await kubectl("apply", "-f", "-", stdin=MANIFEST)).count(" created") == 2
    assert (await kubectl("apply", "-f", "-", stdin=MANIFEST)).count(" unchanged") == 2
    service = (await kubectl("get", "svc", "web", "--no-headers")).split()
    assert service[1] == "NodePort"
    assert service[4].startswith("80:3")
    await kubectl("scale", "deploy/web", "--replicas=5")
    await kubectl("set", "image", "deploy/web", "c=busybox:2")
    await kubectl("rollout", "restart", "deploy/web")
    await kubectl("label", "deploy/web", "a=b")
    await kubectl("edit", "deploy/web", KUBE_EDITOR="sed -i s/busybox:2/busybox:3/")
    stored = await cluster.api.get(resources.DEPLOYMENTS, "web")
    assert stored["spec"]["replicas"] == 5
    assert stored["spec"]["template"]["spec"]["containers"][0]["image"] == "busybox:3"
    managers = {m["manager"] for m in json.loads(
        await kubectl("get", "deploy", "web", "-o", "json", "--show-managed-fields")
    )["metadata"]["managedFields"]}  # fmt: skip
    assert {"kubectl-client-side-apply", "kubectl-edit", "kubectl-rollout", "kubectl"} <= managers
    conflict = await kubectl.run("apply", "--server-side", "-f", "-", stdin=MANIFEST)
    assert "conflict" in conflict.err
    assert "serverside-applied" in await kubectl(
        "apply", "--server-side", "--force-conflicts", "-f", "-", stdin=MANIFEST
    )
    await kubectl("patch", "deploy/web", "-p", '{"spec":{"paused":true}}')
    await kubectl("rollout", "resume", "deploy/web")
    assert "busybox:9" in (await kubectl.run("diff", "-f", "-", stdin=MANIFEST.replace("busybox:1", "busybox:9"))).out
    scale = await kubectl("get", "deploy", "web", "--subresource=scale")
    assert scale.split("\n")[0].split()[:3] == ["NAME", "DESIRED", "AVAILABLE"]
    described = await kubectl("describe", "deploy", "web")
    assert "busybox:1" in described
    assert (await kubectl("delete", "deploy,svc", "--all")).count(" deleted") == 2


async def test_created_by_protobuf(cluster: Cluster) -> None:
    kubectl = cluster.kubectl
    assert "created" in await kubectl("create", "deployment", "d", "--image=i", "--replicas=3", "--port=80")
    assert (await cluster.api.get(resources.DEPLOYMENTS, "d"))["spec"]["replicas"] == 3
    assert "created" in await kubectl("create", "ns", "n")
    assert "created" in await kubectl("create", "sa", "s", "-n", "n")
    assert "created" in await kubectl("create", "service", "clusterip", "d", "--tcp=80:8080")
    assert len((await kubectl("create", "token", "s", "-n", "n")).split(".")) == 3
    assert "exposed" in await kubectl("expose", "deploy", "d", "--name=e")


async def test_errors_name_the_cause(cluster: Cluster) -> None:
    kubectl = cluster.kubectl
    for change, text in [
        (("replicas:", "replicass:"), 'unknown field "spec.replicass"'),
        (("replicas: 2", "replicas: two"), "spec.replicas"),
        (("name: web,", "name: Web_,"), "metadata.name"),
        (("image:", "image: x, imagePullPolicy:"), "imagePullPolicy"),
    ]:
        result = await kubectl.run("apply", "-f", "-", stdin=MANIFEST.split("---", maxsplit=1)[0].replace(*change))
        assert result.code != 0, text
        assert text in result.err
    assert "No resources" in (await kubectl.run("get", "deploy")).err
    stored = json.loads(await kubectl("create", "cm", "m", "--from-literal=a=b", "-o", "json"))
    await kubectl("label", "cm", "m", "x=y")
    stale = await kubectl.run("replace", "-f", "-", stdin=json.dumps(stored))
    assert "the object has been modified" in stale.err


async def test_pods_and_nodes(cluster: Cluster) -> None:
    kubectl = cluster.kubectl
    await kubectl("run", "p", "--image=i")
    row = (await kubectl("get", "pods", "--no-headers")).split()
    assert row[:4] == ["p", "0/1", "Pending", "0"]
    for command, text in [("cordon", "cordoned"), ("drain", "drained"), ("uncordon", "uncordoned")]:
        assert text in await kubectl(command, "n1")
    assert "tainted" in await kubectl("taint", "node", "n1", "a=b:NoSchedule")
    waiting = asyncio.create_task(kubectl("wait", "pod/p", "--for=condition=Ready", "--timeout=30s"))
    status = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}
    await cluster.api.patch(resources.PODS, "p", {"status": status}, sub="status")
    assert "condition met" in await waiting
    assert "Running" in await kubectl("get", "pods")
    refused = await kubectl.run("logs", "p")
    assert refused.code != 0
    assert "deleted" in await kubectl("delete", "pod", "p")
    assert "No resources found" in (await kubectl.run("get", "pods")).err


async def test_get_with_watch(cluster: Cluster) -> None:
    kubectl = cluster.kubectl
    await kubectl("create", "cm", "first")
    process = await asyncio.create_subprocess_exec(
        *kubectl.command("get", "cm", "--watch", "--output-watch-events"),
        stdout=asyncio.subprocess.PIPE,
        env=kubectl.environment(),
    )
    assert process.stdout is not None
    rows = []
    try:
        async with asyncio.timeout(60):
            # With the first row on its screen kubectl has its list, and watches from there.
            rows += [(await process.stdout.readline()).decode().split()[:3] for _ in range(2)]
            await kubectl("create", "cm", "m", "--from-literal=a=b")
            await kubectl("patch", "cm", "m", "-p", '{"data":{"c":"d"}}')
            await kubectl("delete", "cm", "m")
            rows += [(await process.stdout.readline()).decode().split()[:3] for _ in range(3)]
    finally:
        process.kill()
        await process.communicate()
    assert rows[:2] == [["EVENT", "NAME", "DATA"], ["ADDED", "first", "0"]]
    assert rows[2:] == [["ADDED", "m", "1"], ["MODIFIED", "m", "2"], ["DELETED", "m", "2"]]


async def test_unknown_resource_type(cluster: Cluster) -> None:
    manifest = json.dumps({"apiVersion": "example.com/v1", "kind": "Nothing", "metadata": {"name": "x"}})
    result = await cluster.kubectl.run("apply", "-f", "-", stdin=manifest)
    assert result.code == 1
    assert 'no matches for kind "Nothing" in version "example.com/v1"' in result.err


async def test_auth_can_i(cluster: Cluster) -> None:
    kubectl = cluster.kubectl
    await cluster.api.bootstrap()
    assert "kubernetes-admin" in await kubectl("auth", "whoami")
    assert "yes" in await kubectl("auth", "can-i", "create", "pods")
    await kubectl("create", "role", "reader", "--verb=get,list", "--resource=pods")
    await kubectl("create", "rolebinding", "ann", "--role=reader", "--user=ann")
    await kubectl("create", "clusterrole", "all-pods", "--verb=*", "--resource=pods,deployments.apps")
    assert "Role/reader" in await kubectl("get", "rolebinding", "ann")
    ann = ("--as=ann", "--as-group=system:authenticated")
    assert "yes" in await kubectl("auth", "can-i", "list", "pods", *ann)
    refused = await kubectl.run("auth", "can-i", "delete", "pods", *ann)
    assert (refused.code, refused.out.strip()) == (1, "no")
    listed = await kubectl("auth", "can-i", "--list", *ann)
    assert "selfsubjectreviews.authentication.k8s.io" in listed
    assert [line.split()[-2:] for line in listed.splitlines() if line.startswith("pods ")] == [["[get", "list]"]]
    assert "ann" in await kubectl("auth", "whoami", *ann)
    assert (await kubectl.run("get", "secrets", *ann)).code != 0
    await kubectl("get", "pods", *ann)
    reconciled = "apiVersion: rbac.authorization.k8s.io/v1\nkind: Role\nmetadata: {name: r, namespace: default}\n"
    assert "reconciled" in await kubectl("auth", "reconcile", "-f", "-", stdin=reconciled)


async def test_certificate_approve(cluster: Cluster) -> None:
    kubectl = cluster.kubectl
    for name, verb, done in (("ann", "approve", "approved"), ("eve", "deny", "denied")):
        await cluster.api.create(CERTIFICATE_REQUESTS, request(name))
        assert done in await kubectl("certificate", verb, name)
    shown = (await kubectl("get", "csr", "--no-headers")).splitlines()
    assert [line.split()[-1] for line in shown] == ["Approved", "Denied"]


async def test_top_and_use_over_time(cluster: Cluster) -> None:
    kubectl, meter = cluster.kubectl, cluster.api.server.scraper
    await running(cluster, "a")
    await running(cluster, "b")
    assert "metrics not available yet" in (await kubectl.run("top", "nodes")).err
    have = {"cpu": "4", "memory": "8Gi"}
    address = {"type": "InternalIP", "address": "192.0.2.1"}
    status = {"capacity": have, "allocatable": have, "addresses": [address]}
    await cluster.api.patch(resources.NODES, "n1", {"status": status}, "", sub="status")
    # So that the cache has seen it.
    await cluster.api.list(resources.NODES)
    meter.follow()
    began = datetime.now(UTC) - timedelta(minutes=5)
    for seconds in (60, 120, 135):
        pods = running_pod("a", seconds / 2, now=began), running_pod("b", seconds / 4, now=began)
        meter.take("n1", reading(seconds, *pods, cores=1, now=began))
    assert (await kubectl("top", "nodes")).split("\n")[1].split() == ["n1", "1000m", "25%", "512Mi", "6%"]
    listed = (await kubectl("top", "pods", "--sort-by=cpu", "-l", "app=web", "--no-headers")).split()
    assert listed == ["a", "500m", "10Mi", "b", "250m", "10Mi"]
    assert "main" in await kubectl("top", "pods", "-A", "--containers")
    table = (await kubectl("get", "pods.metrics.k8s.io", "--chunk-size=1")).split("\n")
    assert [row.split() for row in table[:2]] == [["NAME", "CPU", "MEMORY", "WINDOW"], ["a", "500m", "10Mi", "15.000s"]]
    assert "window" in await kubectl("explain", "podmetrics")
    assert "MethodNotAllowed" in (await kubectl.run("delete", "pods.metrics.k8s.io", "a")).err
    answer = json.loads(await kubectl("get", "--raw", "/kybern/v1/usage?kind=pods&namespace=default"))
    assert answer["stepSeconds"] == 60


async def test_proxy_serves_the_api(cluster: Cluster, tmp_path: Path) -> None:
    kubectl, path = cluster.kubectl, tmp_path / "proxy.sock"
    for where in ("--port=0", f"--unix-socket={path}"):
        process = await asyncio.create_subprocess_exec(
            *kubectl.command("proxy", where), stdout=asyncio.subprocess.PIPE, env=kubectl.environment()
        )
        assert process.stdout is not None
        try:
            address = (await process.stdout.readline()).decode().split()[-1]
            unix = aiohttp.UnixConnector(str(path)) if where != "--port=0" else None
            base = "http://localhost" if unix else f"http://{address}"
            async with aiohttp.ClientSession(base, connector=unix) as session, session.get("/api") as answer:
                assert (await answer.json())["versions"] == ["v1"]
        finally:
            process.terminate()
            await process.wait()


async def test_requests_of_older_clients(cluster: Cluster) -> None:
    kubectl = cluster.kubectl
    assert "imagePullPolicy\t<string>" in await kubectl("explain", "pod.spec.containers", "-o=plaintext-openapiv2")
    health = await kubectl.run("get", "componentstatuses", "--no-headers")
    assert [line.split()[1] for line in health.out.splitlines()] == ["Unhealthy", "Healthy", "Unhealthy"]
    assert "deprecated" in health.err
    await cluster.api.create(resources.PODS, pod("p"))
    async with kubectl.served.session() as session:
        async with session.get("/openapi/v2") as response:
            assert "io.k8s.api.core.v1.Pod" in (await response.json())["definitions"]
        binding = {"metadata": {"name": "p"}, "target": {"name": "n1"}}
        async with session.post("/api/v1/namespaces/default/bindings", json=binding) as response:
            assert response.status == 201
        async with session.get("/api/v1/watch/namespaces/default/pods/p") as response:
            assert json.loads(await response.content.readline())["object"]["spec"]["nodeName"] == "n1"
        async with session.delete("/api/v1/namespaces/default/pods") as response:
            assert [item["metadata"]["name"] for item in (await response.json())["items"]] == ["p"]
