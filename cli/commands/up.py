"""`kybern up`: a whole cluster on one machine. Also tells `kybern init` how machines join."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Annotated

import typer

from cli.cluster.host.identity import host_name
from cli.cluster.host.paths import CONFIG_DIR, DATA_DIR
from cli.cluster.host.single_machine import (
    configure_machine,
    deploy_example,
)
from cli.cluster.host.systemd import service_manager, uses_units
from cli.util.console import run_with_spinner
from cli.util.host_setup import install_host
from cli.util.options import DataOption, FolderOption
from kybern.api.types import Service
from kybern.bootstrap.bundles import load_config
from kybern.bootstrap.cluster_file import Layout, NodeOptions
from kybern.config.models import DockerRuntime, NodeConfig
from kybern.daemon import require_root
from kybern.host import example_images, installer

MASTER_DAEMONS = ["kybern-store", "kybern-master"]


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
    is_new = uses_units(layout) and not (layout.folder / "cluster.yaml").exists()
    if uses_units(layout):
        install_host(node=True, runtime="" if docker else installer.runtime_in_use(new_cluster=is_new))
    if not (layout.folder / "node.yaml").exists():
        cri = "" if docker else installer.cri_endpoint(new_cluster=is_new)
        options = NodeOptions(docker, cgroup_parent, cri=cri)
        configure_machine(layout, name or host_name(), address, options, typer.echo)
    node = load_config(layout.folder / "node.yaml", NodeConfig)
    assert node is not None  # noqa: S101 - it was written above
    services = service_manager(layout)
    services.start([*MASTER_DAEMONS, "kybern-node"])
    typer.echo(f"The cluster is up ({time.monotonic() - started:.1f} s).")
    if example:
        # They are in no registry.
        example_images.load_into(Path(getattr(node.runtime, "endpoint", "").removeprefix("unix://")))
        service, answer = run_with_spinner("waiting for the example to answer", deploy_example(layout.folder))
        typer.echo(f"http://{service.spec.cluster_ip}/ answers: {answer} ({time.monotonic() - started:.1f} s)")
        typer.echo(exposure(service, node.address))
    typer.echo(f"For kubectl: export KUBECONFIG={layout.folder}/admin.kubeconfig")
    typer.echo(
        "To add a machine, run `kybern token create` (with --master for a master): it prints the command for it."
    )


def exposure(service: Service, address: str) -> str:
    """Whether the example is published, and the command that changes this. Pure."""
    patch = """kubectl patch service hello --patch '{{"spec": {{"type": "{}"}}}}'""".format
    if node_port := next((port.node_port for port in service.spec.ports if port.node_port), 0):
        return f"It is open to everybody at http://{address}:{node_port}/. To close it: {patch('ClusterIP')}"
    return f"That address is inside the cluster. To open the example to everybody: {patch('NodePort')}"
