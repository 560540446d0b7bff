"""`kybern join`: adds this host to a cluster, with a token or a bundle."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Annotated

import typer

from cli.cluster.host import discovery
from cli.cluster.host.identity import check_api_address
from cli.cluster.host.join_steps import (
    JoinParameters,
    is_working_member,
    join_store,
    keep_endpoint,
    obtain_bundle,
)
from cli.cluster.host.paths import CONFIG_DIR, DATA_DIR
from cli.cluster.host.systemd import service_manager, start_command
from cli.util.host_setup import complete_installation, host_layout, set_up_master
from cli.util.options import ApiAddressOption, DataOption, FolderOption, NodeOption, was_given
from kybern.bootstrap import bundles, host_files, membership
from kybern.bootstrap.cluster_file import KUBELET_DIR, POD_LOGS_DIR, NodeOptions
from kybern.config.addresses import split
from kybern.config.loading import load
from kybern.config.models import DockerRuntime, NodeConfig, StoreConfig
from kybern.errors import UserError
from kybern.formats import utf8
from kybern.host import installer
from kybern.pb.v1 import joining_pb2

join = typer.Typer(help="Add this machine to a cluster, with a token or a bundle.", no_args_is_help=True)

BundleOption = Annotated[
    Path | None, typer.Option("--bundle", help="File from `kybern certs` for this machine, instead of a token.")
]
MasterOption = Annotated[str, typer.Option("--master", metavar="HOST[:PORT]", help="A running master.")]
TokenOption = Annotated[str, typer.Option("--token", help="The token from `kybern token create`.")]
TokenFileOption = Annotated[
    Path | None, typer.Option("--token-file", help="A file with the token, which keeps it out of the process list.")
]
CaFingerprintOption = Annotated[
    str,
    typer.Option("--ca", metavar="sha256:...", help="Fingerprint of the cluster's CA; printed with the token."),
]
NameOption = Annotated[
    str,
    typer.Option(
        "--name", help="Name of this machine in the cluster. Default: its current name there, or its host name."
    ),
]
AddressOption = Annotated[
    str,
    typer.Option(
        "--address",
        help="Address at which others reach this machine. Default: the one that it joined with, if it still has it; "
        "otherwise the one it reaches the master from.",
    ),
]
StartOption = Annotated[bool, typer.Option(help="With a token: start the daemons now and at every boot.")]
RejoinOption = Annotated[
    bool, typer.Option("--force", help="Join again: replace this machine's certificates, and keep its own settings.")
]
# `kybern cluster up` passes these from the cluster file, so that they hold before the node gets its first pod.
MaxPodsOption = Annotated[int | None, typer.Option(hidden=True, min=1)]
SysctlOption = Annotated[list[str] | None, typer.Option(hidden=True)]


@join.command("master")
def join_master(
    context: typer.Context,
    bundle: BundleOption = None,
    master: MasterOption = "",
    token: TokenOption = "",
    token_file: TokenFileOption = None,
    ca: CaFingerprintOption = "",
    name: NameOption = "",
    address: AddressOption = "",
    api_address: ApiAddressOption = "",
    start: StartOption = True,
    folder: FolderOption = CONFIG_DIR,
    data: DataOption = DATA_DIR,
    force: RejoinOption = False,
    node: NodeOption = False,
    max_pods: MaxPodsOption = None,
    sysctl: SysctlOption = None,
) -> None:
    """Make this machine a master, with a member of the store."""
    layout, forced = host_layout(context, folder, data, force=force)
    check_api_address(api_address)
    parameters = JoinParameters(master, _token(token, token_file), ca, name, address)
    with obtain_bundle(bundle, parameters, joining_pb2.HOST_KIND_MASTER, layout, force=force) as file:
        same_cluster = host_files.belongs_to(layout.folder, bundles.unpack(file)[1][bundles.CA_FILE], ())
        manifest = membership.join_master(file, layout, force=forced)
    typer.echo(f"{layout.folder}: this machine is now the master {manifest.name} of {manifest.cluster.cluster.name}.")
    options = NodeOptions(max_pods=max_pods, allowed_unsafe_sysctls=sysctl or ())
    daemons = set_up_master(layout, node=node, api_address=api_address, options=options)
    if bundle is not None:
        data_dir = load(layout.folder / "store.yaml", StoreConfig).data_dir
        if not same_cluster and (data_dir / "identity.json").exists():
            typer.echo(f"{data_dir} has another cluster's data. Move it away before you start the store.")
        typer.echo("If the store is already running on other masters, first run: kybern store join")
        typer.echo(f"Next: {start_command(daemons)}")
        return
    # Joining the store empties the member, and takes a majority without it.
    is_member = same_cluster and asyncio.run(is_working_member(layout.folder))
    services = service_manager(layout)
    # A node that becomes a master keeps its agent meanwhile: a join may take longer than its pods are left in place.
    agent = [name for name in daemons if name == "kybern-node" and same_cluster and start]
    others = [name for name in daemons if name not in agent]
    # A running member locks its data directory.
    services.stop(others[::-1])
    if not is_member:
        join_store(layout.folder)
    if not start:
        typer.echo(f"Next: {start_command(daemons)}")
        return
    if agent:
        services.start(others)
        services.stop(agent)
    services.start(daemons)
    typer.echo(
        f"The master {manifest.name} is running. For kubectl: export KUBECONFIG={layout.folder}/admin.kubeconfig"
    )


@join.command("node")
def join_node(
    context: typer.Context,
    bundle: BundleOption = None,
    master: MasterOption = "",
    token: TokenOption = "",
    token_file: TokenFileOption = None,
    ca: CaFingerprintOption = "",
    name: NameOption = "",
    address: AddressOption = "",
    docker: Annotated[
        str,
        typer.Option(
            metavar="unix:///PATH", help=f"Where the Docker engine listens. Default: {DockerRuntime().endpoint}."
        ),
    ] = "",
    cri: Annotated[
        str,
        typer.Option(
            metavar="unix:///PATH",
            help="Run pods through this CRI runtime (containerd, CRI-O) instead. "
            "Default, without Docker: the runtime found at its usual socket.",
        ),
    ] = "",
    cgroup_parent: Annotated[str, typer.Option(help="Parent of the containers' cgroups.")] = "",
    log_directory: Annotated[
        Path, typer.Option(help="Folder for containers' logs, or for links to them.")
    ] = POD_LOGS_DIR,
    kubelet_dir: Annotated[
        Path, typer.Option(help="Folder where storage drivers expect the kubelet's files.")
    ] = KUBELET_DIR,
    label: Annotated[list[str] | None, typer.Option(metavar="KEY=VALUE", help="Label for the Node.")] = None,
    reserve: Annotated[
        list[str] | None,
        typer.Option(metavar="cpu=QUANTITY", help="Resources reserved for the machine itself (cpu, memory)."),
    ] = None,
    start: StartOption = True,
    folder: FolderOption = CONFIG_DIR,
    data: DataOption = DATA_DIR,
    force: RejoinOption = False,
    max_pods: MaxPodsOption = None,
    sysctl: SysctlOption = None,
) -> None:
    """Make this machine a node, which runs pods."""
    layout, forced = host_layout(context, folder, data, force=force)
    own = host_files.existing_config(layout.folder / "node.yaml", NodeConfig) if force else None
    if own is None and not (docker or cri):
        cri = installer.cri_endpoint()
    options = NodeOptions(
        docker=docker,
        cri=cri,
        cgroup_parent=cgroup_parent if was_given(context, "cgroup_parent") else None,
        log_directory=log_directory if was_given(context, "log_directory") else None,
        kubelet_dir=kubelet_dir if was_given(context, "kubelet_dir") else None,
        labels=membership.parse_pairs("--label", label or []),
        reserved=membership.parse_pairs("--reserve", reserve or []),
        max_pods=max_pods,
        allowed_unsafe_sysctls=sysctl or (),
    )
    parameters = JoinParameters(master, _token(token, token_file), ca, name, address)
    with obtain_bundle(bundle, parameters, joining_pb2.HOST_KIND_NODE, layout, force=force) as file:
        manifest = membership.join_node(file, layout, options, force=forced)
    if bundle is None:
        keep_endpoint(layout, manifest.cluster, split(discovery.with_port(master))[0])
    typer.echo(f"{layout.folder}: this machine is now the node {manifest.name} of {manifest.cluster.cluster.name}.")
    complete_installation(layout)
    if bundle is not None or not start:
        typer.echo(f"Next: {start_command(['kybern-node'])}")
        if force:
            typer.echo("If it is running already: systemctl restart kybern-node")
        return
    services = service_manager(layout)
    if force:
        # An agent that runs would go on with the files that were replaced.
        services.stop(["kybern-node"])
    services.start(["kybern-node"])
    typer.echo(f"The node {manifest.name} is running.")


def _token(token: str, file: Path | None) -> str:
    if token and file is not None:
        raise UserError("--token and --token-file cannot be combined")
    return token if file is None else utf8.decode(file.read_bytes(), f"--token-file {file}").strip()
