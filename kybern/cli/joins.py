"""`kybern join`: adds this host to a cluster, with a token or a bundle."""

from __future__ import annotations

import asyncio
import contextlib
import io
import socket
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

import typer

from kybern.cli import entering, hosts, machine
from kybern.cli.cluster import KUBELET, LOGS, Layout, NodeOptions
from kybern.cli.errors import CliError, invoke
from kybern.cli.options import DATA, ETC, DataOption, FolderOption, ForceOption
from kybern.cli.services import services_of
from kybern.cli.store import store
from kybern.pb.v1 import joining_pb2
from kybern.pki import utc_now, write_private

join = typer.Typer(help="Add this machine to a cluster, with a token or a bundle.", no_args_is_help=True)

_OPTIONS = NodeOptions()

BundleOption = Annotated[
    Path | None, typer.Option("--bundle", help="File from `kybern certs` for this machine, instead of a token.")
]
MasterOption = Annotated[str, typer.Option("--master", metavar="HOST[:PORT]", help="A running master.")]
TokenOption = Annotated[str, typer.Option("--token", help="The token from `kybern token create`.")]
AuthorityOption = Annotated[
    str,
    typer.Option("--ca", metavar="sha256:...", help="Fingerprint of the cluster's authority; printed with the token."),
]
NameOption = Annotated[str, typer.Option("--name", help="Name of this machine in the cluster. Default: its host name.")]
AddressOption = Annotated[
    str,
    typer.Option(
        "--address", help="Address at which others reach this machine. Default: the one it reaches the master from."
    ),
]
StartOption = Annotated[bool, typer.Option(help="With a token: start the daemons now and at every boot.")]


@dataclass(frozen=True, slots=True)
class Line:
    """What `kybern token create` printed, and who this host is."""

    master: str
    token: str
    ca: str
    name: str
    address: str


@join.command("master")
def join_master(
    bundle: BundleOption = None,
    master: MasterOption = "",
    token: TokenOption = "",
    ca: AuthorityOption = "",
    name: NameOption = "",
    address: AddressOption = "",
    start: StartOption = True,
    folder: FolderOption = ETC,
    data: DataOption = DATA,
    force: ForceOption = False,
) -> None:
    """Make this machine a master, with a member of the store."""
    layout = Layout(folder.absolute(), data.absolute())
    line = Line(master, token, ca, name, address)
    with _bundle(bundle, line, joining_pb2.HOST_KIND_MASTER, layout, force=force) as file:
        manifest = hosts.join_master(file, layout, force=force)
    typer.echo(f"{layout.folder}: this machine is now the master {manifest.name} of {manifest.cluster.cluster.name}.")
    if bundle is not None:
        typer.echo("If the store is already running on other masters, first run: kybern store join")
        typer.echo("Next: systemctl enable --now kybern-store kybern-master")
        return
    hosts.administer(layout.folder, utc_now())
    services = services_of(layout)
    # A running member locks its data directory.
    services.stop(["kybern-master", "kybern-store"])
    # Hide the next steps that it prints: they are done below.
    with contextlib.redirect_stdout(io.StringIO()):
        code = invoke(store, "kybern store", ["--config", str(layout.folder / "store.yaml"), "join", "--yes"])
    if code != 0:
        raise CliError(
            "the store did not accept this member", "see above; then run the same command again with --force"
        )
    if start:
        services.start(["kybern-store", "kybern-master"])
        typer.echo(
            f"The master {manifest.name} is running. For kubectl: export KUBECONFIG={layout.folder}/admin.kubeconfig"
        )


@join.command("node")
def join_node(
    bundle: BundleOption = None,
    master: MasterOption = "",
    token: TokenOption = "",
    ca: AuthorityOption = "",
    name: NameOption = "",
    address: AddressOption = "",
    docker: Annotated[
        str, typer.Option(metavar="unix:///PATH", help=f"Where the Docker engine listens. Default: {_OPTIONS.docker}.")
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
    log_directory: Annotated[Path, typer.Option(help="Folder for containers' logs, or for links to them.")] = LOGS,
    kubelet_dir: Annotated[Path, typer.Option(help="Folder where storage drivers expect a kubelet's.")] = KUBELET,
    label: Annotated[list[str] | None, typer.Option(metavar="KEY=VALUE", help="Label for the Node.")] = None,
    reserve: Annotated[
        list[str] | None,
        typer.Option(metavar="cpu=QUANTITY", help="Resources reserved for the machine itself (cpu, memory)."),
    ] = None,
    start: StartOption = True,
    folder: FolderOption = ETC,
    data: DataOption = DATA,
    force: ForceOption = False,
) -> None:
    """Make this machine a node, which runs pods."""
    layout = Layout(folder.absolute(), data.absolute())
    labels, reserved = hosts.parse_pairs("--label", label or []), hosts.parse_pairs("--reserve", reserve or [])
    cri = cri or ("" if docker else machine.cri_endpoint())
    options = NodeOptions(docker or _OPTIONS.docker, cgroup_parent, log_directory, labels, reserved, cri, kubelet_dir)
    line = Line(master, token, ca, name, address)
    with _bundle(bundle, line, joining_pb2.HOST_KIND_NODE, layout, force=force) as file:
        manifest = hosts.join_node(file, layout, options, force=force)
    typer.echo(f"{layout.folder}: this machine is now the node {manifest.name} of {manifest.cluster.cluster.name}.")
    if bundle is not None or not start:
        typer.echo("Next: systemctl enable --now kybern-node")
        return
    services_of(layout).start(["kybern-node"])
    typer.echo(f"The node {manifest.name} is running.")


def host_name() -> str:
    """This host's default name in a cluster: the first label, in lower case."""
    return socket.gethostname().partition(".")[0].lower()


@contextlib.contextmanager
def _bundle(
    given: Path | None, line: Line, kind: joining_pb2.HostKind.ValueType, layout: Layout, *, force: bool
) -> Iterator[Path]:
    """The bundle that was given, or the one that a master issues for a token."""
    asked = {"--master": line.master, "--token": line.token, "--ca": line.ca}
    if given is not None:
        if wrong := [option for option, value in asked.items() if value]:
            raise CliError(f"--bundle and {wrong[0]} cannot be combined: a bundle has everything that is needed")
        yield given
        return
    if lacking := [option for option, value in asked.items() if not value]:
        raise CliError(
            f"{', '.join(lacking)} {'is' if len(lacking) == 1 else 'are'} missing",
            "`kybern token create` on a master prints the whole command; --bundle takes a file from `kybern certs`",
        )
    daemon = "store.yaml" if kind == joining_pb2.HOST_KIND_MASTER else "node.yaml"
    if not force and (layout.folder / daemon).exists():
        raise CliError(
            f"{layout.folder / daemon} exists: this machine already belongs to a cluster",
            "`kybern reset` takes it out; --force replaces its files, for example after its certificates have expired",
        )
    master = entering.with_port(line.master)
    request = joining_pb2.JoinRequest(
        token=line.token,
        kind=kind,
        name=line.name or host_name(),
        address=line.address or entering.own_address(master),
    )
    answer = asyncio.run(entering.ask(master, entering.authority(master, line.ca), request))
    with tempfile.TemporaryDirectory() as scratch:
        file = Path(scratch) / "bundle.tar"
        write_private(file, answer)
        yield file
