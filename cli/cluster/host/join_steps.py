"""The steps of `kybern join` that ask the cluster: getting a bundle for a token, and joining the store.

The command runs on the joining host, and begins with `obtain_bundle`. A join bundle is a tar file with the certificates
and the cluster description that the host needs. A new master then calls `join_store`, to become a member of the store,
which is Kybern's replacement for etcd. A new node calls `keep_endpoint`.
"""

from __future__ import annotations

import asyncio
import contextlib
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

from cli.cluster.host import discovery
from cli.cluster.host.identity import host_name
from cli.cluster.store import etcd_admin, local_member
from cli.cluster.store.etcd_admin import StoreEndpoints
from kybern import atomic_file
from kybern.bootstrap import bundles, host_files
from kybern.bootstrap.cluster_file import ClusterFile, Layout
from kybern.config.addresses import split
from kybern.config.loading import load
from kybern.config.models import NodeConfig, StoreConfig
from kybern.errors import UserError
from kybern.pb.v1 import joining_pb2
from kybern.struct import replace


@dataclass(frozen=True, slots=True)
class JoinParameters:
    """The options of `kybern join`: those that `kybern token create` has printed, and this host's name and address."""

    master: str
    token: str
    ca: str
    name: str
    address: str


def keep_endpoint(layout: Layout, file: ClusterFile, joined_at: str) -> None:
    """Add the cluster's endpoint to the node's list of masters, if the node has joined through that endpoint.

    Such a node may have no other route to a master, for example if it is outside the masters' cloud network.
    """
    if joined_at in file.members.values() or joined_at != urlsplit(file.endpoint).hostname:
        return
    path = layout.folder / "node.yaml"
    config = load(path, NodeConfig)
    config = replace(config, masters=list(dict.fromkeys([*config.masters, f"{joined_at}:{file.ports.grpc}"])))
    bundles.write(layout.folder, {path.name: bundles.edit_config(path, config)}, force=True)


async def is_working_member(folder: Path) -> bool:
    """Return whether this host's store has a majority, and exactly the members that its store.yaml lists."""
    config = load(folder / "store.yaml", StoreConfig)
    try:
        members = await etcd_admin.members(StoreEndpoints([config.client_address], config.tls), linearizable=True)
    except UserError:
        return False
    # The members are compared, because one that was left out of a restore or a recovery may lead a group of its own.
    return {(m.name, m.peer_address) for m in members} == set(config.members.items())


def join_store(folder: Path) -> None:
    """Add this host's member to the running store."""
    config = load(folder / "store.yaml", StoreConfig)
    endpoints = StoreEndpoints(sorted(config.clients.values()), config.tls)
    try:
        asyncio.run(local_member.join(folder / "store.yaml", endpoints))
    except UserError as error:
        hint = "; ".join(filter(None, (error.hint, "once that is fixed, run the same command again with --force")))
        raise UserError(f"the store did not accept this member: {error}", hint) from error


@contextlib.contextmanager
def obtain_bundle(
    bundle_file: Path | None,
    parameters: JoinParameters,
    kind: joining_pb2.HostKind.ValueType,
    layout: Layout,
    *,
    force: bool,
) -> Iterator[Path]:
    """Yield the path of a join bundle: `bundle_file`, or a temporary file with one that a master issues for a token."""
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
    """Return the name and address in this host's configuration as a node or master, or empty strings without one."""
    if kind == joining_pb2.HOST_KIND_NODE:
        node = host_files.existing_config(folder / "node.yaml", NodeConfig)
        return (node.name, node.address) if node is not None else ("", "")
    member = host_files.existing_config(folder / "store.yaml", StoreConfig)
    return (member.name, split(member.peer_address)[0]) if member is not None else ("", "")
