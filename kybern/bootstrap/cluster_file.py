"""The cluster description that all hosts share, and the daemon configurations derived from it.

`kybern init` writes it to `cluster.yaml`; bundles carry it to the other hosts. Pure: nothing is read or written here.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from typing import Annotated, Any
from urllib.parse import urlsplit

import msgspec

from kybern.api.syntax import ip
from kybern.config import changes, paths, validation, yaml_file
from kybern.config.loading import to_builtins
from kybern.config.models import (
    OMIT_DEFAULT,
    Cluster,
    CriRuntime,
    DockerRuntime,
    FakeRuntime,
    MasterConfig,
    NodeConfig,
    NodePortNumber,
    StoreConfig,
    Tls,
)
from kybern.config.validation import MAX_MASTER_NAME_LENGTH
from kybern.errors import UserError
from kybern.formats import manifest_yaml
from kybern.struct import Frozen, replace


class Ports(Frozen, forbid_unknown_fields=True):
    """Where the daemons listen, the same on every host."""

    # Masters: the Kubernetes REST API.
    rest: NodePortNumber = 6443
    # Masters: the gRPC API.
    grpc: NodePortNumber = 6444
    # The store, for its clients.
    store: NodePortNumber = 2379
    # The store, for its other members.
    peers: NodePortNumber = 2380
    # Nodes: logs, exec and metrics.
    agent: NodePortNumber = 10250
    # Masters: for machines that join with a token.
    join: NodePortNumber = 6445


class ClusterFile(Frozen, forbid_unknown_fields=True):
    """`cluster.yaml`: what all hosts share, and what the daemons' files are made from."""

    # The server in kubeconfigs: `https://host:port`, which must reach a master.
    endpoint: str
    # Masters, each with a member of the store: name and address.
    members: dict[str, str]
    # Copied into the files of machines that join. A daemon reads only the copy in its own file.
    cluster: Cluster = msgspec.field(default_factory=Cluster)
    # The ports that `kybern init` and `kybern join` write into the daemons' files.
    ports: Ports = msgspec.field(default_factory=Ports)
    # The virtual address in kubeconfigs and certificates. A master copies it from the settings once it works.
    virtual_address: Annotated[str, OMIT_DEFAULT] = ""

    # Set by `kybern backup restore`. It is in the machines' certificates, and tells them from the original's.
    restore_id: Annotated[str, OMIT_DEFAULT] = ""

    def url_of(self, address: str) -> str:
        """The server in kubeconfigs for a master's address."""
        return f"https://{address}:{self.ports.rest}"


@dataclass(frozen=True, slots=True)
class Layout:
    """A host's configuration and data folders."""

    folder: Path
    data: Path

    def cert(self, name: str) -> Path:
        """A certificate's file."""
        return self.folder / "pki" / f"{name}.crt"

    def key(self, name: str) -> Path:
        """A private key's file."""
        return self.folder / "pki" / f"{name}.key"

    def tls(self, name: str, ca: str) -> Tls:
        """A certificate of the CA `ca`."""
        return Tls(cert=self.cert(name), key=self.key(name), ca=self.cert(ca))


def store_config(file: ClusterFile, name: str, layout: Layout) -> StoreConfig:
    """`store.yaml` of the member `name`."""
    address = file.members[name]
    return StoreConfig(
        name=name,
        data_dir=layout.data / "store",
        client_address=f"{address}:{file.ports.store}",
        peer_address=f"{address}:{file.ports.peers}",
        members={n: f"{a}:{file.ports.peers}" for n, a in file.members.items()},
        clients={n: f"{a}:{file.ports.store}" for n, a in file.members.items()},
        tls=layout.tls("store", "store-ca"),
        cluster_name=file.cluster.name,
        backup_directory=layout.data / "store-copies",
    )


def master_config(file: ClusterFile, name: str, layout: Layout) -> MasterConfig:
    """`master.yaml` of the master `name`; its own host's store member comes first."""
    address = file.members[name]
    others = [a for n, a in file.members.items() if n != name]
    return MasterConfig(
        name=name,
        rest_address=f"{address}:{file.ports.rest}",
        grpc_address=f"{address}:{file.ports.grpc}",
        store=[f"{a}:{file.ports.store}" for a in (address, *others)],
        tls=layout.tls("master", "ca"),
        store_tls=layout.tls("store-client", "store-ca"),
        client_tls=layout.tls("master-client", "ca"),
        service_account_key=layout.key("service-account"),
        join_address=f"{address}:{file.ports.join}",
        issuing_dir=layout.folder,
        cluster=file.cluster,
    )


# Where log collectors look for containers' logs.
POD_LOGS_DIR = Path("/var/log/pods")


# Where storage drivers look for a kubelet's folders.
KUBELET_DIR = Path("/var/lib/kubelet")


@dataclass(frozen=True, slots=True)
class NodeOptions:
    """Settings that are specific to one node. Those that are None or empty were not given."""

    docker: str = ""
    cgroup_parent: str | None = None
    log_directory: Path | None = None
    labels: Mapping[str, str] | None = None
    reserved: Mapping[str, str] | None = None
    # The socket of a CRI runtime that takes Docker's place.
    cri: str = ""
    kubelet_dir: Path | None = None
    max_pods: int | None = None
    allowed_unsafe_sysctls: Sequence[str] = ()


def node_config(file: ClusterFile, name: str, address: str, layout: Layout, options: NodeOptions) -> NodeConfig:
    """`node.yaml` of the node `name`."""
    config = NodeConfig(
        name=name,
        address=address,
        agent_address=f"{address}:{file.ports.agent}",
        masters=[f"{a}:{file.ports.grpc}" for a in file.members.values()],
        tls=layout.tls("node", "ca"),
        data_dir=layout.data / "node",
        cluster=file.cluster,
    )
    return with_options(config, options)


def with_options(config: NodeConfig, options: NodeOptions) -> NodeConfig:
    """A node's configuration with the options that were given. Labels and reserved resources are added to its own."""
    runtime = config.runtime
    if endpoint := options.cri or options.docker:
        kind = CriRuntime if options.cri else DockerRuntime
        if not isinstance(runtime, kind):
            runtime = kind(log_directory=getattr(runtime, "log_directory", POD_LOGS_DIR))
        runtime = replace(runtime, endpoint=endpoint)
    given = {"cgroup_parent": options.cgroup_parent, "log_directory": options.log_directory}
    if not isinstance(runtime, FakeRuntime):
        runtime = replace(runtime, **{name: value for name, value in given.items() if value is not None})
    return replace(
        config,
        runtime=runtime,
        labels={**config.labels, **(options.labels or {})},
        reserved={**config.reserved, **(options.reserved or {})},
        max_pods=options.max_pods or config.max_pods,
        allowed_unsafe_sysctls=list(dict.fromkeys((*config.allowed_unsafe_sysctls, *options.allowed_unsafe_sysctls))),
        kubelet_dir=options.kubelet_dir or config.kubelet_dir,
    )


def with_members(file: ClusterFile, members: Mapping[str, str]) -> ClusterFile:
    """The cluster with these masters. An endpoint that was a master's address follows it, or passes to another one."""
    owner = next((name for name, at in file.members.items() if file.endpoint == file.url_of(at)), None)
    if owner is None or file.members[owner] in members.values():
        return replace(file, members=dict(members))
    endpoint = file.url_of(members.get(owner) or next(iter(members.values())))
    return replace(file, members=dict(members), endpoint=endpoint)


def kubeconfig(
    file: ClusterFile, *, user: str, ca: str, cert: str, key: str, local_master: str = "", previous: bytes = b""
) -> str:
    """A kubeconfig with embedded certificates (`ca`, `cert`, `key`: PEM in base64).

    The default context uses the cluster's endpoint. If that is just a master's address, it uses the virtual address, or
    else the master `local_master`. Each master also gets its own context, for use when the default one is down.
    What the administrator has added to the `previous` file stays.
    """
    masters = {name: file.url_of(address) for name, address in file.members.items()}
    virtual = file.url_of(file.virtual_address) if file.virtual_address else ""
    default_server = file.endpoint
    if file.endpoint in masters.values():
        default_server = virtual or masters.get(local_master, file.endpoint)
    name = file.cluster.name
    servers = {name: default_server, **{f"{name}-{master}": server for master, server in masters.items()}}
    if virtual and virtual != default_server:
        # No master can have this name.
        servers[f"{name}-virtual.address"] = virtual
    document = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [
            {
                "name": cluster,
                # Whatever address leads to a master, its certificate is valid for this name.
                "cluster": {"server": server, "certificate-authority-data": ca, "tls-server-name": "kubernetes"},
            }
            for cluster, server in servers.items()
        ],
        "users": [{"name": user, "user": {"client-certificate-data": cert, "client-key-data": key}}],
        "contexts": [{"name": f"{user}@{c}", "context": {"cluster": c, "user": user}} for c in servers],
        "current-context": f"{user}@{name}",
    }
    # A file that kubectl cannot read either has nothing to keep.
    with contextlib.suppress(ValueError, TypeError, KeyError, AttributeError):
        document = _with_additions(document, yaml_file.parse(previous))
    return manifest_yaml.dump([document])


def _with_additions(ours: dict[str, Any], previous: dict[str, Any]) -> dict[str, Any]:
    """Our kubeconfig with the other entries of the previous one, its contexts' namespaces and its current context."""
    prefix, user = ours["clusters"][0]["name"], ours["users"][0]["name"]
    old: dict[str, dict[str, Any]] = {
        kind: {entry["name"]: entry for entry in previous.get(kind) or ()} for kind in ("clusters", "users", "contexts")
    }
    # Those of masters that have left.
    gone = {
        name for name in old["clusters"] if name.startswith(f"{prefix}-") and f"{user}@{name}" in old["contexts"]
    } - {entry["name"] for entry in ours["clusters"]}
    old["clusters"] = {name: entry for name, entry in old["clusters"].items() if name not in gone}
    old["contexts"] = {n: entry for n, entry in old["contexts"].items() if entry["context"]["cluster"] not in gone}
    merged = {kind: entries | {entry["name"]: entry for entry in ours[kind]} for kind, entries in old.items()}
    merged["contexts"] |= old["contexts"]
    current = previous.get("current-context")
    return {
        **previous,
        **ours,
        **{kind: list(entries.values()) for kind, entries in merged.items()},
        "current-context": current if current in merged["contexts"] else ours["current-context"],
    }


def server_names(file: ClusterFile, name: str) -> list[str]:
    """Names and addresses that the API server certificate of the master `name` is valid for."""
    service = str(IPv4Network(file.cluster.service_cidr)[1])
    kubernetes = ["kubernetes", "kubernetes.default", "kubernetes.default.svc"]
    names = [*kubernetes, f"kubernetes.default.svc.{file.cluster.domain}", "localhost", "127.0.0.1", service]
    shared = (urlsplit(file.endpoint).hostname or name, file.virtual_address or name)
    return list(dict.fromkeys([*names, name, file.members[name], *shared]))


def api_names(file: ClusterFile) -> set[str]:
    """Every name and address by which clients recognize the API. A certificate for one can pose as a master."""
    return {host for name in file.members for host in server_names(file, name)}


def parse_settings(pairs: Sequence[str], base: Cluster | None = None, **overrides: object) -> Cluster:
    """A new cluster's settings: `base`, then the keyword arguments that are not None, then `field=value` strings.

    Raises:
        UserError: for an unknown field or a value that breaks its rule.
    """
    values: dict[str, Any] = {} if base is None else to_builtins(base)
    values |= {k: v for k, v in overrides.items() if v is not None}
    for pair in pairs:
        field, sign, value = pair.partition("=")
        if not sign:
            raise UserError(f"--set {pair}: the value is missing", "write NAME=VALUE")
        try:
            path, kind = paths.resolve(field)
            values = paths.with_value(values, path, paths.parse_value(kind, value))
        except ValueError as error:
            raise UserError(f"--set {pair}: {error}") from error
    try:
        return msgspec.convert(values, Cluster, strict=False)
    except msgspec.ValidationError as error:
        raise UserError(f"cluster setting: {error}") from error


# Settings that `kybern init` has an option for; all others are given with --set.
_OPTIONS = ("pod_cidr", "service_cidr", "dns_address", "domain", "virtual_address")

_PORT_OPTIONS = ("rest", "grpc", "join")


def _option(field: str) -> str:
    return f"--{field.replace('_', '-')}" if field in _OPTIONS else f"--set {field}"


def check(file: ClusterFile) -> None:
    """Reject settings that the daemons would refuse.

    Raises:
        UserError: naming the option and the rule.
    """
    with _as_user_error():
        ranges = validation.check_cluster(file.cluster, _option)
        for name, address in file.members.items():
            validation.check_name("--member", name, MAX_MASTER_NAME_LENGTH)
            validation.check_host(f"--member {name}", address, ranges)
    if len(set(file.members.values())) != len(file.members):
        raise UserError("two members have the same address")
    if file.virtual_address in file.members.values():
        raise UserError(f"{file.virtual_address} cannot be both the virtual address and the address of a master")
    parts = urlsplit(file.endpoint)
    if parts.scheme != "https" or not parts.hostname or parts.path not in ("", "/"):
        raise UserError(f"--endpoint {file.endpoint}: must be of the form https://host:port")


def check_new(file: ClusterFile, routers: Sequence[IPv4Address]) -> None:
    """The same for a cluster that is being created, with the rules for new values; `routers` are this host's.

    Raises:
        UserError: naming the option and the rule.
    """
    check(file)
    users: dict[int, str] = {22: "SSH"}
    for name, port in reversed(msgspec.to_builtins(file.ports).items()):
        own = f"--{name}-port" if name in _PORT_OPTIONS else f"the {name} port"
        if users.setdefault(port, own) != own:
            raise UserError(f"{own} and {users[port]} are both {port}; each needs its own port")
    owners: dict[ip.Address, str] = dict.fromkeys(routers, "a router of this host")
    owners |= {IPv4Address(address): f"master {name}" for name, address in file.members.items()}
    with _as_user_error():
        changes.check_values(Cluster(), file.cluster, _option)
        changes.check_addresses(None, file.cluster, owners, _option)


def check_name(option: str, name: str, max_length: int = MAX_MASTER_NAME_LENGTH) -> str:
    """Return the name if it is a DNS label that fits in a certificate.

    Raises:
        UserError: when it is not.
    """
    with _as_user_error():
        validation.check_name(option, name, max_length)
    return name


def check_host(file: ClusterFile, option: str, address: str) -> str:
    """The address of a host, which must not lie in the cluster's own ranges.

    Raises:
        UserError: when it does, or is not an IPv4 address.
    """
    with _as_user_error():
        validation.check_host(option, address, validation.ranges(file.cluster))
    if address == file.virtual_address:
        raise UserError(f"{option} {address} is the API's virtual address; give the host's own")
    return address


def check_options(options: NodeOptions) -> None:
    """Validate a node's labels and reserved resources.

    Raises:
        UserError: naming the option and the rule.
    """
    with _as_user_error():
        validation.check_labels("--label", options.labels or {})
        validation.check_own_labels("--label", options.labels or {})
        validation.check_reserved("--reserve", options.reserved or {})


@contextlib.contextmanager
def _as_user_error() -> Iterator[None]:
    try:
        yield
    except ValueError as error:
        raise UserError(str(error)) from error
