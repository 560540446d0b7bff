"""The steps of `kybern up`: configures a cluster on one machine, and runs the example on it.

The command calls `configure_machine`, starts the daemons, and calls `deploy_example`. The example is the Deployment and
the Service "hello" that Kybern ships. `kybern init` uses `adapt_to_docker` too.
"""

from __future__ import annotations

import asyncio
import http.client
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgspec
import yaml

from cli.cluster.host.identity import default_address
from cli.cluster.host.masters import grpc_addresses
from cli.cluster.host.systemd import uses_units
from cli.shared.reporting import Report
from cli.shared.waiting import until
from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.types import Service
from kybern.bootstrap import membership
from kybern.bootstrap.cluster_file import ClusterFile, Layout, NodeOptions, check_name, parse_settings
from kybern.client.grpc import GrpcClient
from kybern.config.models import Cluster
from kybern.errors import UserError
from kybern.host import installer, neighbours, package_data
from kybern.pki import utc_now
from kybern.struct import replace

_EXAMPLE_TIMEOUT = 120.0
_KINDS = {"Deployment": resources.DEPLOYMENTS, "Service": resources.SERVICES}


def without_node_ports(document: dict[str, Any]) -> dict[str, Any]:
    """Turn a Service of the example into a ClusterIP Service, as the machine's address may be public. Pure."""
    if document["kind"] != "Service":
        return document
    ports = [{key: value for key, value in port.items() if key != "nodePort"} for port in document["spec"]["ports"]]
    return {**document, "spec": {**document["spec"], "type": "ClusterIP", "ports": ports}}


def adapt_to_docker(layout: Layout, cluster: Cluster, given: Sequence[str], report: Report) -> Cluster:
    """Adapt a new cluster's settings to the Docker on this machine, so that its containers keep working.

    A Swarm uses the default VXLAN port, so the cluster gets another one, unless the user has chosen one in the
    `NAME=VALUE` pairs `given`.

    Raises:
        UserError: when a range of the cluster would cut a network of Docker off.
    """
    if not uses_units(layout):
        return cluster
    if problem := neighbours.overlap(neighbours.docker_networks(), (cluster.pod_cidr, cluster.service_cidr)):
        remedy = "give that network another subnet, or choose ranges: `kybern init --node --pod-cidr --service-cidr`"
        raise UserError(f"{problem}, so its containers would be cut off; no cluster was made", remedy)
    port = neighbours.PORT_BESIDE_SWARM
    is_chosen = any(pair.partition("=")[0] == "vxlan_port" for pair in given) or cluster.wireguard_port == port
    if is_chosen or not installer.in_swarm():
        return cluster
    report(f"note: the Swarm keeps UDP port {cluster.vxlan_port}, so nodes use {port} for VXLAN (`vxlan_port`)")
    return replace(cluster, vxlan_port=port)


def configure_machine(layout: Layout, name: str, address: str, options: NodeOptions, report: Report) -> None:
    """Write this machine's configuration as a master, unless it has one, and as a node."""
    now = utc_now()
    if not (layout.folder / "cluster.yaml").exists():
        host_address = address or default_address()
        members = {check_name("--name", name): host_address}
        cluster = adapt_to_docker(layout, parse_settings([]), (), report)
        file = ClusterFile(f"https://{host_address}:6443", members, cluster)
        membership.init(file, name, layout, now)
    membership.add_local_node(layout, options, now)


async def deploy_example(folder: Path) -> tuple[Service, str]:
    """Deploy the example unless it exists, wait until it answers, and return its Service and its answer."""
    client = GrpcClient(grpc_addresses(folder), Layout(folder, folder).tls("admin", "ca"))
    try:
        for document in yaml.safe_load_all(package_data.example().read_text()):
            await _create(client, without_node_ports(document))
        service = msgspec.json.decode(await client.get(resources.SERVICES, "hello", "default"), type=Service)

        async def greeting() -> str | None:
            answer = await asyncio.to_thread(_get, service.spec.cluster_ip)
            return answer if answer.startswith("hello") else None

        if answer := await until(greeting, timeout=_EXAMPLE_TIMEOUT):
            return service, answer
        pods = await client.list(resources.PODS, "default", labels="app=hello")
    finally:
        await client.close()
    states = {msgspec.json.decode(pod).get("status", {}).get("phase", "unknown") for pod in pods.items}
    raise UserError(
        f"the example does not answer after {_EXAMPLE_TIMEOUT:.0f} s; "
        f"its pods are {', '.join(sorted(states)) or 'not there'}",
        "`kubectl describe pods` says what they wait for",
    )


async def _create(client: GrpcClient, document: dict[str, Any]) -> None:
    try:
        await client.create(_KINDS[document["kind"]], document, "default")
    except StatusError as error:
        if error.reason != Reason.ALREADY_EXISTS:
            raise UserError(f"the example is refused: {error}") from error


def _get(address: str) -> str:
    connection = http.client.HTTPConnection(address, timeout=2)
    try:
        connection.request("GET", "/", headers={"Connection": "close"})
        return connection.getresponse().read(1000).decode(errors="replace").strip()
    except (OSError, http.client.HTTPException):
        return ""
    finally:
        connection.close()
