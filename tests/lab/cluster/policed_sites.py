"""Sites behind NetworkPolicies on three nodes, side by side in a namespace each."""

from __future__ import annotations

import asyncio
import http.client
import json
import os
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from typing import Any

from kybern.client.kubeconfig import read_access
from kybern.client.rest import Api
from lab.cluster import state
from lab.host.names import Names
from lab.kubectl import ensure_kubectl
from tests.closing_loop import run_and_close
from tests.lab.cluster.clusters import Cluster
from tests.lab.labs import PATIENT, LabCommand
from tests.unit.node.network.policies.generated import PORT

NODES = ("n1", "n2", "n3")
IMAGE = "kybern/busybox:1"
_SERVE = f"mkdir -p /tmp/www; echo hi >/tmp/www/index.html; exec busybox httpd -f -p {PORT} -h /tmp/www"
# Less than the 5 s after which the proxy gives up on one pod and tries another.
_REQUEST_TIMEOUT = 4


@contextmanager
def three_nodes(*settings: str) -> Iterator[Cluster]:
    """A cluster whose last node routes Services with nftables, and the others with iptables."""
    command = LabCommand(f"p{os.getpid()}")
    try:
        command("up", "--masters", "1", "--nodes", "3", *PATIENT, *(f"--set={each}" for each in settings), timeout=300)
        cluster = Cluster(command, state.open_lab(Names(command.name)), ensure_kubectl())
        (config,) = (cluster.lab.folder / "hosts" / NODES[-1]).glob("*/node.yaml")
        lines = [line for line in config.read_text().splitlines() if not line.startswith("service_routing:")]
        config.write_text("\n".join([*lines, "service_routing: nftables", ""]))
        command("kill", NODES[-1], "node")
        cluster.repair()
        cluster.until(
            lambda: "kybern" in command("exec", NODES[-1], "--", "nft", "list", "table", "ip", "kybern"), "nft"
        )
        yield cluster
    finally:
        command("down")


def apply(cluster: Cluster, documents: Iterable[dict[str, Any]]) -> None:
    listed = {"apiVersion": "v1", "kind": "List", "items": list(documents)}
    cluster.kubectl("apply", "--server-side", "--validate=false", "-f", "-", stdin=json.dumps(listed))


def document(kind: str, namespace: str, name: str, spec: dict[str, Any], **labels: str) -> dict[str, Any]:
    version = "networking.k8s.io/v1" if kind in ("Ingress", "NetworkPolicy") else "v1"
    metadata = {"namespace": namespace, "name": name, "labels": labels}
    return {"apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec}


def pod(namespace: str, name: str, node: str, app: str = "web", **spec: Any) -> dict[str, Any]:
    ports = [] if spec.get("hostNetwork") else [{"name": "http", "containerPort": PORT}]
    container = {"name": "web", "image": IMAGE, "command": ["sh", "-c", _SERVE], "ports": ports}
    spec |= {"nodeName": node, "terminationGracePeriodSeconds": 1, "containers": [container]}
    return document("Pod", namespace, name, spec, app=app)


def site(namespace: str, *nodes: str, kind: str = "ClusterIP") -> Iterator[dict[str, Any]]:
    """The Ingress `web` for NAMESPACE.example, with a pod on each of these nodes."""
    yield {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}}
    yield {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default", "namespace": namespace}}
    yield from (pod(namespace, f"web-{node}", node) for node in nodes)
    ports = [{"port": 80, "targetPort": PORT}]
    yield document("Service", namespace, "web", {"type": kind, "selector": {"app": "web"}, "ports": ports})
    path = {"path": "/", "pathType": "Prefix", "backend": {"service": {"name": "web", "port": {"number": 80}}}}
    yield document(
        "Ingress", namespace, "web", {"rules": [{"host": f"{namespace}.example", "http": {"paths": [path]}}]}
    )


def served(cluster: Cluster, namespaces: Iterable[str]) -> dict[str, bool]:
    """Whether requests for each site succeed on every node. Two in a row get to both pods of a site."""

    def answers(namespace: str, node: str) -> bool:
        address = str(cluster.lab.subnet.host(node))
        try:
            with closing(http.client.HTTPConnection(address, timeout=_REQUEST_TIMEOUT)) as connection:
                connection.request("GET", "/", headers={"Host": f"{namespace}.example"})
                return connection.getresponse().status == 200
        except OSError:
            return False

    def on_all_nodes(namespace: str) -> bool:
        return all(answers(namespace, node) for node in NODES for _ in range(2))

    names = list(namespaces)
    with ThreadPoolExecutor(len(names)) as pool:
        return dict(zip(names, pool.map(on_all_nodes, names), strict=True))


def explained(cluster: Cluster, namespaces: Iterable[str], kind: str = "ingress") -> dict[str, Any]:
    """What `kybern why` gets from the API for each site."""

    async def ask() -> dict[str, Any]:
        api, names, turns = Api(read_access([cluster.lab.kubeconfig])), list(namespaces), asyncio.Semaphore(8)

        async def why(namespace: str) -> Any:
            async with turns:
                return await api.get("/kybern/v1/why", {"kind": kind, "name": "web", "namespace": namespace})

        return dict(zip(names, await asyncio.gather(*map(why, names)), strict=True))

    return run_and_close(ask())
