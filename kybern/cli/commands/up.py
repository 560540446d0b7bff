"""`kybern up`: a whole cluster on one machine. Also tells `kybern init` how machines join."""

from __future__ import annotations

import asyncio
import http.client
import time
from pathlib import Path
from typing import Annotated, Any

import msgspec
import typer
import yaml

from kybern.admin.host.identity import default_address, host_name
from kybern.admin.host.masters import grpc_addresses
from kybern.admin.host.paths import CONFIG_DIR, DATA_DIR
from kybern.admin.host.systemd import service_manager, uses_units
from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.types import Service
from kybern.bootstrap import membership
from kybern.bootstrap.bundles import load_config
from kybern.bootstrap.cluster_file import ClusterFile, Layout, NodeOptions, check_name, parse_settings
from kybern.cli.util.console import run_with_spinner
from kybern.cli.util.host_setup import install_host
from kybern.cli.util.options import DataOption, FolderOption
from kybern.client.grpc import GrpcClient
from kybern.config.models import DockerRuntime, NodeConfig
from kybern.daemon import require_root
from kybern.errors import UserError
from kybern.host import example_images, installer, package_data
from kybern.pki import utc_now

MASTER_DAEMONS = ["kybern-store", "kybern-master"]
_EXAMPLE_TIMEOUT = 120.0
_KINDS = {"Deployment": resources.DEPLOYMENTS, "Service": resources.SERVICES}


def up(
    name: Annotated[str, typer.Option(help="Name of this machine in the cluster. Default: its host name.")] = "",
    address: Annotated[
        str, typer.Option(help="Address at which others will reach it. Default: that of the default route.")
    ] = "",
    docker: Annotated[
        str,
        typer.Option(
            metavar="unix:///PATH",
            help=f"Where the Docker engine listens. Default: {DockerRuntime().endpoint}; "
            "without one, containerd is used.",
        ),
    ] = "",
    cgroup_parent: Annotated[str, typer.Option(help="Parent of the containers' cgroups.")] = "",
    example: Annotated[
        bool, typer.Option(help="Deploy examples/hello.yaml, without its node port, and wait for its answer.")
    ] = True,
    folder: FolderOption = CONFIG_DIR,
    data: DataOption = DATA_DIR,
) -> None:
    """Start a whole cluster on this machine: a store, a master and a node. Run it again to start what has stopped.

    Other machines can join later. `kybern reset` removes it.
    """
    require_root("bringing a cluster up")
    started = time.monotonic()
    layout = Layout(folder.absolute(), data.absolute())
    if uses_units(layout):
        install_host(node=True, runtime="" if docker else installer.runtime_in_use())
    if not (layout.folder / "node.yaml").exists():
        cri = "" if docker else installer.cri_endpoint()
        options = NodeOptions(docker, cgroup_parent, cri=cri)
        _configure(layout, name or host_name(), address, options)
    node = load_config(layout.folder / "node.yaml", NodeConfig)
    assert node is not None  # noqa: S101 - it was written above
    services = service_manager(layout)
    services.start([*MASTER_DAEMONS, "kybern-node"])
    typer.echo(f"The cluster is up ({time.monotonic() - started:.1f} s).")
    if example:
        # They are in no registry.
        example_images.load_into(Path(getattr(node.runtime, "endpoint", "").removeprefix("unix://")))
        service, answer = run_with_spinner("waiting for the example to answer", _deploy_example(layout.folder))
        typer.echo(f"http://{service.spec.cluster_ip}/ answers: {answer} ({time.monotonic() - started:.1f} s)")
        typer.echo(exposure(service, node.address))
    typer.echo(f"For kubectl: export KUBECONFIG={layout.folder}/admin.kubeconfig")
    typer.echo(
        "To add a machine, run `kybern token create` (with --master for a master): it prints the command for it."
    )


def without_node_ports(document: dict[str, Any]) -> dict[str, Any]:
    """An object of the example as `up` creates it: the machine's address may be a public one. Pure."""
    if document["kind"] != "Service":
        return document
    ports = [{key: value for key, value in port.items() if key != "nodePort"} for port in document["spec"]["ports"]]
    return {**document, "spec": {**document["spec"], "type": "ClusterIP", "ports": ports}}


def exposure(service: Service, address: str) -> str:
    """Whether the example is published, and the command that changes this. Pure."""
    patch = """kubectl patch service hello --patch '{{"spec": {{"type": "{}"}}}}'""".format
    if node_port := next((port.node_port for port in service.spec.ports if port.node_port), 0):
        return f"It is open to everybody at http://{address}:{node_port}/. To close it: {patch('ClusterIP')}"
    return f"That address is inside the cluster. To open the example to everybody: {patch('NodePort')}"


def _configure(layout: Layout, name: str, address: str, options: NodeOptions) -> None:
    """Make this machine a master, unless it is one, and a node."""
    now = utc_now()
    if not (layout.folder / "cluster.yaml").exists():
        host_address = address or default_address()
        members = {check_name("--name", name): host_address}
        file = ClusterFile(f"https://{host_address}:6443", members, parse_settings([]))
        membership.init(file, name, layout, now)
    membership.add_local_node(layout, options, now)


async def _deploy_example(folder: Path) -> tuple[Service, str]:
    """Run the example; returns its Service, which an earlier run may have created, and what it answers."""
    client = GrpcClient(grpc_addresses(folder), Layout(folder, folder).tls("admin", "ca"))
    try:
        for document in yaml.safe_load_all(package_data.example().read_text()):
            await _create(client, without_node_ports(document))
        service = msgspec.json.decode(await client.get(resources.SERVICES, "hello", "default"), type=Service)
        deadline = asyncio.get_running_loop().time() + _EXAMPLE_TIMEOUT
        while asyncio.get_running_loop().time() < deadline:
            if (answer := await asyncio.to_thread(_get, service.spec.cluster_ip)).startswith("hello"):
                return service, answer
            await asyncio.sleep(0.2)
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
