"""`kybern init`, `kybern certs` and `kybern join`: how hosts become part of a cluster.

The first master creates the authorities. Masters issue bundles: a host's certificates and what it must know about the
cluster. A host gets its bundle with a token, or as a file, and writes its configuration from it.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from pathlib import Path
from typing import TypeVar

import msgspec

from kybern import pki
from kybern.cli import files as on_disk
from kybern.cli.cluster import (
    ClusterFile,
    Layout,
    NodeOptions,
    check,
    check_host,
    check_name,
    check_options,
    master_config,
    node_config,
    store_config,
)
from kybern.cli.errors import CliError
from kybern.cli.files import CLUSTER, Manifest
from kybern.cli.issuing import (
    ENCRYPTION,
    Authorities,
    Files,
    admin_files,
    kubeconfig_of,
    master_files,
    new_authorities,
    node_files,
)
from kybern.config.checking import LONGEST_NODE_NAME
from kybern.config.loading import load
from kybern.config.models import MasterConfig, NodeConfig, StoreConfig
from kybern.daemon import StartupError

LIFETIME = timedelta(days=365)
# The agent keeps this file in its data directory.
LEARNED_MASTERS = "masters.json"


def init(file: ClusterFile, name: str, layout: Layout, now: datetime, *, force: bool = False) -> None:
    """Create a cluster: this host becomes its first master.

    Raises:
        CliError: when the cluster's settings are wrong or the folder has files already.
    """
    check(file)
    authorities = new_authorities(file.cluster.name, now)
    files = {
        **authorities.files(),
        **master_files(file, name, authorities, now, LIFETIME),
        **admin_files(file, authorities.api, now, LIFETIME, name),
        **_master_configuration(file, name, layout),
    }
    on_disk.write(layout.folder, files, force=force)


def master_bundle(
    folder: Path, name: str, now: datetime, *, authority: bool = False, address: str | None = None
) -> bytes:
    """A bundle for the master `name`; with `authority`, it can issue bundles itself.

    With `address`, the master is added to this host's `cluster.yaml` and `store.yaml`, or its address is updated,
    so that later bundles and the local store member know it.

    Raises:
        CliError: when this host cannot issue, the cluster has no such member, or the address is invalid.
    """
    file, authorities = on_disk.read_cluster(folder), load_authorities(folder)
    if address is not None and file.members.get(name) != address:
        check_host(file, "--address", address)
        file = acquaint(folder, {check_name("NAME", name): address})
    if name not in file.members:
        raise CliError(
            f"the cluster has no master {name}; it has {', '.join(file.members)}",
            "--address adds it; then run `kybern store join` there",
        )
    content = master_files(file, name, authorities, now, LIFETIME)
    if authority:
        content |= authorities.files()
    manifest = Manifest("master", name, file.members[name], file)
    return on_disk.pack(manifest, content)


def acquaint(folder: Path, masters: Mapping[str, str]) -> ClusterFile:
    """Record new masters or changed addresses in this host's files; returns the updated cluster.

    Raises:
        CliError: when this host is not in a cluster, or an address is invalid.
    """
    before = on_disk.read_cluster(folder)
    file = ClusterFile(before.endpoint, {**before.members, **masters}, before.cluster, before.ports)
    if file.members == before.members:
        return before
    check(file)
    files = {CLUSTER: on_disk.configuration(file)} | _acquainted(folder, file, masters)
    if (folder / "admin.kubeconfig").exists():
        files |= kubeconfig_of(file, folder, own_master(folder))
    on_disk.write(folder, files, force=True)
    return file


def _acquainted(folder: Path, file: ClusterFile, names: Iterable[str]) -> Files:
    """This host's `store.yaml` with the other masters added, once its member has started.

    A member reads that list only when it has no data. After losing its disk, a member that knew no others would
    start a second group.
    """
    store = configured(folder / "store.yaml", StoreConfig)
    if store is None or not (store.data_dir / "identity.json").exists():
        return {}
    others, ports = {name: file.members[name] for name in names if name != store.name}, file.ports
    known = msgspec.structs.replace(  # type: ignore[type-var] # it is a struct
        store,
        members=store.members | {n: f"{a}:{ports.peers}" for n, a in others.items()},
        clients=store.clients | {n: f"{a}:{ports.store}" for n, a in others.items()},
    )
    return {"store.yaml": on_disk.configuration(known)} if known != store else {}


def complete(folder: Path) -> bool:
    """Enable joining on a master that an earlier version configured; returns whether anything changed.

    Raises:
        CliError: when a file cannot be read or written.
    """
    master = configured(folder / "master.yaml", MasterConfig)
    if master is None or master.issuing_dir is not None or not Layout(folder, folder).key("ca").exists():
        return False
    file = on_disk.read_cluster(folder)
    address = f"{file.members[master.name]}:{file.ports.join}"
    known = msgspec.structs.replace(  # type: ignore[type-var] # it is a struct
        master, join_address=address, issuing_dir=folder
    )
    on_disk.write(folder, {"master.yaml": on_disk.configuration(known)}, force=True)
    # In those versions, only the first master had a kubeconfig, and it named no other master.
    administer(folder, pki.utc_now())
    return True


def administer(folder: Path, now: datetime) -> None:
    """Give this master an administrator's certificate and kubeconfig of its own.

    Raises:
        CliError: when it cannot issue certificates.
    """
    file, authorities = on_disk.read_cluster(folder), load_authorities(folder)
    on_disk.write(folder, admin_files(file, authorities.api, now, LIFETIME, own_master(folder)), force=True)


def own_master(folder: Path) -> str:
    """The name of this host's master; empty when it runs none."""
    store = configured(folder / "store.yaml", StoreConfig)
    return store.name if store is not None else ""


def masters_of(node: NodeConfig) -> list[str]:
    """The gRPC addresses of all masters that a node knows: those it joined with may all have been replaced since."""
    try:
        learned = msgspec.json.decode((node.data_dir / LEARNED_MASTERS).read_bytes(), type=list[str])
    except (OSError, msgspec.MsgspecError):
        learned = []
    return list(dict.fromkeys([*node.masters, *learned]))


def node_bundle(folder: Path, name: str, address: str, now: datetime) -> bytes:
    """A bundle for the node `name`.

    Raises:
        CliError: when this host cannot issue, or name or address break a rule.
    """
    file, authorities = on_disk.read_cluster(folder), load_authorities(folder)
    check_host(file, "--address", address)
    content = node_files(file, check_name("NAME", name, LONGEST_NODE_NAME), address, authorities.api, now, LIFETIME)
    return on_disk.pack(Manifest("node", name, address, file), content)


def join_master(bundle: Path, layout: Layout, *, force: bool = False) -> Manifest:
    """Make this host the master that the bundle was issued for.

    Raises:
        CliError: when it is not a master's bundle or the folder has files already.
    """
    manifest, files = _open(bundle, "master")
    files |= _master_configuration(manifest.cluster, manifest.name, layout, encrypted=ENCRYPTION in files)
    on_disk.write(layout.folder, files, force=force)
    return manifest


def join_node(bundle: Path, layout: Layout, options: NodeOptions, *, force: bool = False) -> Manifest:
    """Make this host the node that the bundle was issued for.

    A master may be a node too: what both have (the authority's certificate, the cluster) must be the same.

    Raises:
        CliError: when it is not a node's bundle, or the folder has other files already.
    """
    check_options(options)
    manifest, files = _open(bundle, "node")
    config = node_config(manifest.cluster, manifest.name, manifest.address, layout, options)
    files[CLUSTER] = on_disk.configuration(manifest.cluster)
    files["node.yaml"] = on_disk.configuration(config)
    same = [n for n in ("pki/ca.crt", CLUSTER) if _reads_as(layout.folder / n, files[n])]
    on_disk.write(layout.folder, {n: data for n, data in files.items() if n not in same}, force=force)
    return manifest


def renew(folder: Path, now: datetime) -> list[str]:
    """Reissue this host's certificates; returns the files that were written. Running daemons pick them up.

    Raises:
        CliError: when this host cannot issue, or is not in a cluster.
    """
    file, authorities = on_disk.read_cluster(folder), load_authorities(folder)
    files: Files = {}
    if (store := configured(folder / "store.yaml", StoreConfig)) is not None:
        files |= master_files(file, store.name, authorities, now, LIFETIME)
    if (node := configured(folder / "node.yaml", NodeConfig)) is not None:
        files |= node_files(file, node.name, node.address, authorities.api, now, LIFETIME)
    if (folder / "admin.kubeconfig").exists():
        files |= admin_files(file, authorities.api, now, LIFETIME, own_master(folder))
    return _replace_certificates(folder, files)


def renew_from(folder: Path, bundle: Path, *, authority: bool = True) -> list[str]:
    """Take this host's certificates from a new bundle; returns the files that were written.

    The authorities' keys, if the bundle has them, are taken only with `authority`.

    Raises:
        CliError: when the bundle is another host's or another cluster's.
    """
    manifest, files = on_disk.unpack(bundle)
    config = (
        configured(folder / "store.yaml", StoreConfig)
        if manifest.kind == "master"
        else configured(folder / "node.yaml", NodeConfig)
    )
    if config is None or config.name != manifest.name:
        is_one = f"the {manifest.kind} {config.name}" if config is not None else f"no {manifest.kind}"
        raise CliError(f"{bundle} was issued for the {manifest.kind} {manifest.name}; this host is {is_one}")
    if not authority:
        files = {name: data for name, data in files.items() if name not in ("pki/ca.key", "pki/store-ca.key")}
    return _replace_certificates(folder, files)


def load_authorities(folder: Path) -> Authorities:
    """The keys that certificates are issued with.

    Raises:
        CliError: when this host does not have them.
    """
    layout = Layout(folder, folder)
    if not layout.key("ca").exists():
        raise CliError(
            f"this host cannot issue certificates: {layout.key('ca')} is not here",
            "run this on the first master; on another master, `kybern certs renew --authority` fetches the keys",
        )
    master = configured(folder / "master.yaml", MasterConfig)
    encryption = master.encryption if master is not None else None
    try:
        return Authorities(
            pki.load_pair(layout.cert("ca"), layout.key("ca")),
            pki.load_pair(layout.cert("store-ca"), layout.key("store-ca")),
            layout.key("service-account").read_bytes(),
            encryption.read_bytes() if encryption is not None else b"",
        )
    except OSError as error:
        raise CliError(f"cannot read {error.filename}: {error.strerror}") from error


def parse_pairs(option: str, pairs: Sequence[str]) -> dict[str, str]:
    """`key=value` texts as a mapping.

    Raises:
        CliError: when one is not of that form, or a key comes twice.
    """
    found: dict[str, str] = {}
    for pair in pairs:
        key, sign, value = pair.partition("=")
        if not (sign and key and value):
            raise CliError(f"{option} {pair}: must be of the form NAME=VALUE")
        if key in found:
            raise CliError(f"{option}: {key} is given twice")
        found[key] = value
    return found


def _open(bundle: Path, kind: str) -> tuple[Manifest, Files]:
    manifest, files = on_disk.unpack(bundle)
    if manifest.kind != kind:
        other = f"`kybern join {manifest.kind} --bundle {bundle}`"
        raise CliError(f"{bundle} is the bundle of a {manifest.kind}, not of a {kind}", f"you may mean {other}")
    return manifest, files


def _master_configuration(file: ClusterFile, name: str, layout: Layout, *, encrypted: bool = False) -> Files:
    master = master_config(file, name, layout)
    if encrypted:
        master = msgspec.structs.replace(  # type: ignore[type-var] # it is a struct
            master, encryption=layout.folder / ENCRYPTION
        )
    configs: dict[str, object] = {
        CLUSTER: file,
        "store.yaml": store_config(file, name, layout),
        "master.yaml": master,
    }
    return {path: on_disk.configuration(config) for path, config in configs.items()}


_Config = TypeVar("_Config", StoreConfig, MasterConfig, NodeConfig)


def configured(path: Path, kind: type[_Config]) -> _Config | None:
    """A daemon's configuration; None when this host does not run it.

    Raises:
        CliError: when it cannot be read or is not valid.
    """
    if not path.exists():
        return None
    try:
        return load(path, kind)
    except StartupError as error:
        raise CliError(str(error)) from error


def _replace_certificates(folder: Path, files: Files) -> list[str]:
    """Write new certificates. The authorities and the service account key must match the existing ones."""
    for name in ("pki/ca.crt", "pki/store-ca.crt", "pki/service-account.key"):
        if name in files and not _reads_as(folder / name, files[name]):
            raise CliError(
                f"{folder / name} is not that of whoever issued these certificates; nothing was written",
                "to move this host to another cluster, use `kybern join --force`",
            )
        files.pop(name, None)
    # Keys are rotated one master at a time, so this one may have newer ones.
    files.pop(ENCRYPTION, None)
    on_disk.write(folder, files, force=True)
    return sorted(files)


def _reads_as(path: Path, data: bytes) -> bool:
    try:
        return path.read_bytes() == data
    except OSError:
        return False
