"""`kybern up`: a whole cluster on one machine. Also starts the first master for `kybern init`."""

from __future__ import annotations

import asyncio
import http.client
import json
import subprocess
import sys
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any

import msgspec
import typer
import yaml

from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.cli import hosts, machine, packaged, tokens
from kybern.cli.cluster import ClusterFile, Layout, NodeOptions, check_name
from kybern.cli.errors import CliError
from kybern.cli.files import read_cluster
from kybern.cli.installing import install_here
from kybern.cli.joins import host_name
from kybern.cli.machine import SYSTEMD
from kybern.cli.options import DATA, ETC, DataOption, FolderOption
from kybern.cli.services import services_of
from kybern.cli.talking import run
from kybern.client.grpc import GrpcClient
from kybern.config.models import Cluster, NodeConfig
from kybern.daemon import require_root
from kybern.pki import utc_now, write_private

MASTER_DAEMONS = ["kybern-store", "kybern-master"]
_PATIENCE = 120.0
_NODE_PORT = 30080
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
            help=f"Where the Docker engine listens. Default: {NodeOptions().docker}; without one, containerd is used.",
        ),
    ] = "",
    cgroup_parent: Annotated[str, typer.Option(help="Parent of the containers' cgroups.")] = "",
    example: Annotated[bool, typer.Option(help="Deploy examples/hello.yaml and wait for its answer.")] = True,
    folder: FolderOption = ETC,
    data: DataOption = DATA,
) -> None:
    """Start a whole cluster on this machine: a store, a master and a node. Run it again to start what has stopped.

    Other machines can join later. `kybern reset` removes it.
    """
    require_root("bringing a cluster up")
    began = time.monotonic()
    layout = Layout(folder.absolute(), data.absolute())
    if SYSTEMD.is_dir() and layout.folder == ETC:
        install_here(node=True)
    if not (layout.folder / "node.yaml").exists():
        cri = "" if docker else machine.cri_endpoint()
        options = NodeOptions(docker or NodeOptions().docker, cgroup_parent, cri=cri)
        _configure(layout, name or host_name(), address, options)
    node = hosts.configured(layout.folder / "node.yaml", NodeConfig)
    assert node is not None  # noqa: S101 - it was written above
    services = services_of(layout)
    services.start([*MASTER_DAEMONS, "kybern-node"])
    typer.echo(f"The cluster is up ({time.monotonic() - began:.1f} s).")
    if example:
        images(getattr(node.runtime, "endpoint", ""))
        answer = run("waiting for the example to answer", _example(layout.folder, node.address))
        typer.echo(f"http://{node.address}:{_NODE_PORT}/ answers: {answer} ({time.monotonic() - began:.1f} s)")
    typer.echo(f"For kubectl: export KUBECONFIG={layout.folder}/admin.kubeconfig")
    typer.echo(
        "To add a machine, run `kybern token create` (with --master for a master): it prints the command for it."
    )


def starts_here(layout: Layout, members: Mapping[str, str]) -> bool:
    """Whether `kybern init` can start the first master: nobody else is needed, and units are installed."""
    return len(members) == 1 and layout.folder == ETC and SYSTEMD.is_dir()


def begin(layout: Layout) -> list[str]:
    """Start the first master; returns the instructions for adding hosts.

    Raises:
        CliError: when it does not serve.
    """
    services_of(layout).start(MASTER_DAEMONS)
    lines = [f"It is running. For kubectl: export KUBECONFIG={layout.folder}/admin.kubeconfig"]
    for what, master in (("To add another master", True), ("To add a node", False)):
        made = tokens.new_token(master=master)
        run("asking the master", tokens.keep(layout.folder, made))
        lines += [f"{what} ({tokens.described(made)}; `kybern token create` makes a new one):"]
        lines += [f"  {tokens.join_line(layout.folder, made)}"]
    return lines


def images(engine: str) -> None:
    """Load the example's images, which are in no registry, into the engine at this socket."""
    done = subprocess.run(
        [sys.executable, "-P", "-m", "lab.images", engine.removeprefix("unix://")],
        capture_output=True,
        text=True,
        check=False,
    )
    if done.returncode != 0:
        raise CliError(" ".join(done.stderr.split()) or "the example's images cannot be made")


def default_address() -> str:
    """This host's address on the default route.

    Raises:
        CliError: when there is no address, or several candidates.
    """
    routes = json.loads(_ip("route", "show", "default") or "[]")
    for route in routes:
        if "prefsrc" in route:
            return str(route["prefsrc"])
    device = ["dev", routes[0]["dev"]] if routes and "dev" in routes[0] else []
    links = json.loads(_ip("address", "show", "scope", "global", *device) or "[]")
    found = [a["local"] for link in links for a in link.get("addr_info", []) if _is_ours(link.get("ifname", ""))]
    if not found or (len(found) > 1 and not device):
        raise CliError("cannot tell which address of this machine to use", "name it with --address")
    return str(found[0])


def _is_ours(link: str) -> bool:
    """Whether a link belongs to the machine itself rather than to containers."""
    return not link.startswith(("docker", "ky", "br-", "veth"))


def _ip(*words: str) -> str:
    try:
        return subprocess.run(["ip", "-4", "-json", *words], capture_output=True, text=True, check=False).stdout
    except FileNotFoundError as error:
        raise CliError("the program ip is not installed", "apt-get install iproute2, or pass --address") from error


def _configure(layout: Layout, name: str, address: str, options: NodeOptions) -> None:
    """Make this machine a master, unless it is one, and a node."""
    now = utc_now()
    if not (layout.folder / "cluster.yaml").exists():
        where = address or default_address()
        file = ClusterFile(f"https://{where}:6443", {check_name("--name", name): where}, Cluster())
        hosts.init(file, name, layout, now)
    own = hosts.own_master(layout.folder)
    if not own:
        raise CliError(
            f"{layout.folder} belongs to a cluster, but not to a master", "`kybern join node` makes this host a node"
        )
    where = read_cluster(layout.folder).members[own]
    bundle = layout.folder / "pki" / ".node.tar"
    write_private(bundle, hosts.node_bundle(layout.folder, own, where, now))
    try:
        hosts.join_node(bundle, layout, options)
    finally:
        bundle.unlink()


async def _example(folder: Path, address: str) -> str:
    """Run the example, and return what it answers."""
    file = read_cluster(folder)
    client = GrpcClient(
        [f"{a}:{file.ports.grpc}" for a in file.members.values()], Layout(folder, folder).tls("admin", "ca")
    )
    try:
        for document in yaml.safe_load_all(packaged.example().read_text()):
            await _create(client, document)
        deadline = asyncio.get_running_loop().time() + _PATIENCE
        while asyncio.get_running_loop().time() < deadline:
            if (answer := await asyncio.to_thread(_get, address)).startswith("hello"):
                return answer
            await asyncio.sleep(0.2)
        pods = await client.list(resources.PODS, "default", labels="app=hello")
    finally:
        await client.close()
    states = {msgspec.json.decode(pod).get("status", {}).get("phase", "unknown") for pod in pods.items}
    raise CliError(
        f"the example does not answer after {_PATIENCE:.0f} s; its pods are {', '.join(sorted(states)) or 'not there'}",
        "`kubectl describe pods` says what they wait for",
    )


async def _create(client: GrpcClient, document: dict[str, Any]) -> None:
    try:
        await client.create(_KINDS[document["kind"]], document, "default")
    except StatusError as error:
        if error.reason != Reason.ALREADY_EXISTS:
            raise CliError(f"the example is refused: {error}") from error


def _get(address: str) -> str:
    connection = http.client.HTTPConnection(address, _NODE_PORT, timeout=2)
    try:
        connection.request("GET", "/", headers={"Connection": "close"})
        return connection.getresponse().read(1000).decode(errors="replace").strip()
    except (OSError, http.client.HTTPException):
        return ""
    finally:
        connection.close()
