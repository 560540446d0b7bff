"""`kybern join`: adds this host to a cluster, with a token or a bundle."""

from __future__ import annotations

import asyncio
import contextlib
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated
from urllib.parse import urlsplit

import typer

from kybern import atomic_file
from kybern.admin.host import discovery
from kybern.admin.host.identity import check_api_address, host_name
from kybern.admin.host.paths import CONFIG_DIR, DATA_DIR
from kybern.admin.host.systemd import service_manager, start_command
from kybern.admin.store import etcd_admin, local_member
from kybern.admin.store.etcd_admin import StoreEndpoints
from kybern.bootstrap import bundles, host_files, membership
from kybern.bootstrap.cluster_file import KUBELET_DIR, POD_LOGS_DIR, ClusterFile, Layout, NodeOptions
from kybern.cli.util.host_setup import complete_installation, host_layout, set_up_master
from kybern.cli.util.options import ApiAddressOption, DataOption, FolderOption, NodeOption, was_given
from kybern.config.addresses import split
from kybern.config.loading import load
from kybern.config.models import DockerRuntime, NodeConfig, StoreConfig
from kybern.errors import UserError
from kybern.host import installer
from kybern.pb.v1 import joining_pb2
from kybern.struct import replace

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
        "--name", help="Name of this machine in the cluster. Default: the one that it has there, or its host name."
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


@dataclass(frozen=True, slots=True)
class JoinParameters:
    """What `kybern token create` printed, and who this host is."""

    master: str
    token: str
    ca: str
    name: str
    address: str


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
) -> None:
    """Make this machine a master, with a member of the store."""
    layout, forced = host_layout(context, folder, data, force=force)
    check_api_address(api_address)
    parameters = JoinParameters(master, _token(token, token_file), ca, name, address)
    with _bundle(bundle, parameters, joining_pb2.HOST_KIND_MASTER, layout, force=force) as file:
        same_cluster = host_files.belongs_to(layout.folder, bundles.unpack(file)[1][bundles.CA_FILE], ())
        manifest = membership.join_master(file, layout, force=forced)
    typer.echo(f"{layout.folder}: this machine is now the master {manifest.name} of {manifest.cluster.cluster.name}.")
    daemons = set_up_master(layout, node=node, api_address=api_address)
    if bundle is not None:
        data_dir = load(layout.folder / "store.yaml", StoreConfig).data_dir
        if not same_cluster and (data_dir / "identity.json").exists():
            typer.echo(f"{data_dir} has another cluster's data. Move it away before you start the store.")
        typer.echo("If the store is already running on other masters, first run: kybern store join")
        typer.echo(f"Next: {start_command(daemons)}")
        return
    # Joining the store empties the member, and takes a majority without it.
    is_member = same_cluster and asyncio.run(_is_working_member(layout.folder))
    services = service_manager(layout)
    # A running member locks its data directory.
    services.stop(daemons[::-1])
    if not is_member:
        _join_store(layout.folder)
    if not start:
        typer.echo(f"Next: {start_command(daemons)}")
        return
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
    kubelet_dir: Annotated[Path, typer.Option(help="Folder where storage drivers expect a kubelet's.")] = KUBELET_DIR,
    label: Annotated[list[str] | None, typer.Option(metavar="KEY=VALUE", help="Label for the Node.")] = None,
    reserve: Annotated[
        list[str] | None,
        typer.Option(metavar="cpu=QUANTITY", help="Resources reserved for the machine itself (cpu, memory)."),
    ] = None,
    start: StartOption = True,
    folder: FolderOption = CONFIG_DIR,
    data: DataOption = DATA_DIR,
    force: RejoinOption = False,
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
    )
    parameters = JoinParameters(master, _token(token, token_file), ca, name, address)
    with _bundle(bundle, parameters, joining_pb2.HOST_KIND_NODE, layout, force=force) as file:
        manifest = membership.join_node(file, layout, options, force=forced)
    if bundle is None:
        _keep_endpoint(layout, manifest.cluster, split(discovery.with_port(master))[0])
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


def _keep_endpoint(layout: Layout, file: ClusterFile, joined_at: str) -> None:
    """A node that came through the cluster's endpoint may have no other way to a master, as from outside a cloud."""
    if joined_at in file.members.values() or joined_at != urlsplit(file.endpoint).hostname:
        return
    path = layout.folder / "node.yaml"
    config = load(path, NodeConfig)
    config = replace(config, masters=list(dict.fromkeys([*config.masters, f"{joined_at}:{file.ports.grpc}"])))
    bundles.write(layout.folder, {path.name: bundles.edit_config(path, config)}, force=True)


async def _is_working_member(folder: Path) -> bool:
    """Whether this host's member of the store runs, with a majority, under the name and address of its files."""
    config = load(folder / "store.yaml", StoreConfig)
    try:
        members = await etcd_admin.members(StoreEndpoints([config.client_address], config.tls), linearizable=True)
    except UserError:
        return False
    # One that was left out of a restore or a recovery may lead a group of its own.
    return {(m.name, m.peer_address) for m in members} == set(config.members.items())


def _join_store(folder: Path) -> None:
    config = load(folder / "store.yaml", StoreConfig)
    endpoints = StoreEndpoints(sorted(config.clients.values()), config.tls)
    try:
        asyncio.run(local_member.join(folder / "store.yaml", endpoints))
    except UserError as error:
        hint = "; ".join(filter(None, (error.hint, "once that is fixed, run the same command again with --force")))
        raise UserError(f"the store did not accept this member: {error}", hint) from error


def _token(token: str, file: Path | None) -> str:
    if token and file is not None:
        raise UserError("--token and --token-file cannot be combined")
    return token if file is None else file.read_text(encoding="utf-8-sig", errors="replace").strip()


@contextlib.contextmanager
def _bundle(
    bundle_file: Path | None,
    parameters: JoinParameters,
    kind: joining_pb2.HostKind.ValueType,
    layout: Layout,
    *,
    force: bool,
) -> Iterator[Path]:
    """The bundle that was given, or the one that a master issues for a token."""
    token_options = {"--master": parameters.master, "--token": parameters.token, "--ca": parameters.ca}
    if bundle_file is not None:
        if conflicting := [option for option, value in token_options.items() if value]:
            raise UserError(f"--bundle and {conflicting[0]} cannot be combined: a bundle has everything that is needed")
        yield bundle_file
        return
    if missing := [option for option, value in token_options.items() if not value]:
        raise UserError(
            f"{', '.join(missing)} {'is' if len(missing) == 1 else 'are'} missing",
            "`kybern token create` on a master prints the whole command; --bundle takes a file from `kybern certs`",
        )
    daemon = "store.yaml" if kind == joining_pb2.HOST_KIND_MASTER else "node.yaml"
    if not force and (layout.folder / daemon).exists():
        raise UserError(
            f"{layout.folder / daemon} exists: this machine already belongs to a cluster",
            "`kybern reset` takes it out; --force joins it again with its settings, as after a certificate has expired",
        )
    master = discovery.with_port(parameters.master)
    own_name, own_address = _identity(layout.folder, kind)
    ca = discovery.fetch_ca(master, parameters.ca)
    if not host_files.belongs_to(layout.folder, ca, [split(master)[0]]):
        own_name = own_address = ""
    if own_address and not discovery.is_local(own_address):
        own_address = ""
    request = joining_pb2.JoinRequest(
        token=parameters.token,
        kind=kind,
        name=parameters.name or own_name or host_name(),
        address=parameters.address or own_address or discovery.local_address(master),
    )
    bundle_data = asyncio.run(discovery.request_bundle(master, ca, request))
    with tempfile.TemporaryDirectory() as scratch:
        file = Path(scratch) / "bundle.tar"
        atomic_file.write(file, bundle_data)
        yield file


def _identity(folder: Path, kind: joining_pb2.HostKind.ValueType) -> tuple[str, str]:
    """The name and the address that this host has in that role; empty if it has none."""
    if kind == joining_pb2.HOST_KIND_NODE:
        node = host_files.existing_config(folder / "node.yaml", NodeConfig)
        return (node.name, node.address) if node is not None else ("", "")
    member = host_files.existing_config(folder / "store.yaml", StoreConfig)
    return (member.name, split(member.peer_address)[0]) if member is not None else ("", "")
