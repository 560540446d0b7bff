"""`kybern init`, `kybern certs` and `kybern join`: how hosts become part of a cluster.

The first master creates the CAs. Masters issue bundles: a host's certificates and what it must know about the
cluster. A host gets its bundle with a token, or as a file, and writes its configuration from it.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from pathlib import Path

import msgspec

from kybern import atomic_file, linux, pki, presence
from kybern.bootstrap import bundles, ca_replacement, host_files, rejoin
from kybern.bootstrap.bundles import CA_FILE, CLUSTER_FILE, Manifest, load_config
from kybern.bootstrap.certificates import (
    ENCRYPTION_FILE,
    KUBECONFIG_FILE,
    STORE_CA_FILE,
    ClusterCAs,
    Files,
    admin_files,
    ca_in,
    kubeconfig_of,
    master_files,
    new_cluster_cas,
    node_files,
    read_kubeconfig,
)
from kybern.bootstrap.cluster_file import (
    ClusterFile,
    Layout,
    NodeOptions,
    check,
    check_host,
    check_name,
    check_new,
    check_options,
    master_config,
    node_config,
    store_config,
    with_members,
    with_options,
)
from kybern.bootstrap.host_files import Plan
from kybern.config import agent_files
from kybern.config.addresses import split
from kybern.config.loading import parse
from kybern.config.models import MasterConfig, NodeConfig, SchedulerConfig, StoreConfig
from kybern.config.validation import MAX_NODE_NAME_LENGTH
from kybern.errors import UserError
from kybern.struct import replace

log = logging.getLogger(__name__)

CERTIFICATE_LIFETIME = timedelta(days=365)
# What only a master has, and a bundle may lack.
_OPTIONAL_MASTER_FILES = (
    "pki/ca.key", "pki/store-ca.key", "pki/admin.crt", "pki/admin.key", ENCRYPTION_FILE, KUBECONFIG_FILE,
)  # fmt: skip


@dataclass(frozen=True, slots=True)
class Force:
    """`--force`: a folder that has files gets new certificates, and keeps its settings."""

    # Told of each thing that is replaced.
    report: host_files.Report
    # Whether the layout's data folder was given, and so replaces the one in the host's files.
    data_given: bool = False


def init(file: ClusterFile, name: str, layout: Layout, now: datetime, *, force: Force | None = None) -> None:
    """Create a cluster: this host becomes its first master.

    Raises:
        UserError: when the cluster's settings are wrong or the folder has files already.
    """
    check_new(file, linux.gateways())
    if force is not None:
        _refuse_to_split(layout.folder)
    cas = new_cluster_cas(file.cluster.name, now)
    files = cas.files() | master_files(file, name, cas, now, CERTIFICATE_LIFETIME)
    # The store's data stays, so what is needed to read it does too.
    before = predecessor(layout.folder, name, file.cluster.name) if force else None
    if before is not None and _has_encryption(layout.folder):
        del files[ENCRYPTION_FILE]
    _become_master(Manifest("master", name, file.members[name], file), files, layout, before, force)


def _has_encryption(folder: Path) -> bool:
    master = host_files.existing_config(folder / "master.yaml", MasterConfig)
    return presence.exists(folder / ENCRYPTION_FILE) or (master is not None and master.encryption is not None)


def _refuse_to_split(folder: Path) -> None:
    """With new CAs, a member of the store would wait for the other members, which go on as the old cluster."""
    store, file = host_files.existing_config(folder / "store.yaml", StoreConfig), host_files.existing_cluster(folder)
    if store is None or not presence.exists(store.data_dir / "identity.json"):
        return
    if others := sorted((file.members if file is not None else store.members).keys() - {store.name}):
        raise UserError(
            f"the cluster has other masters ({', '.join(others)}), and --force would split it; nothing was changed",
            f"`{ca_replacement.COMMAND}` replaces the CAs on all machines; "
            "if the other masters are lost for good, run `kybern master recover` here first",
        )


def predecessor(folder: Path, name: str, cluster_name: str | None) -> ClusterFile | None:
    """The cluster whose settings and data `kybern init --force` takes over: one of that name, with that master here.

    Raises:
        UserError: when one of the folder's files is not valid.
    """
    store = host_files.existing_config(folder / "store.yaml", StoreConfig)
    if store is None or store.name != name or cluster_name not in (None, store.cluster_name):
        return None
    return host_files.existing_config(folder / CLUSTER_FILE, ClusterFile)


def master_bundle(
    folder: Path, name: str, now: datetime, *, with_ca_keys: bool = False, address: str | None = None
) -> bytes:
    """A bundle for the master `name`; with `with_ca_keys`, it can issue bundles itself.

    With `address`, the master is added to this host's `cluster.yaml` and `store.yaml`, or its address is updated,
    so that later bundles and the local store member know it.

    Raises:
        UserError: when this host cannot issue, the cluster has no such member, or the address is invalid.
    """
    file, cas = bundles.read_cluster(folder), load_cluster_cas(folder)
    if address is not None and file.members.get(name) != address:
        check_host(file, "--address", address)
        file = record_members(folder, {check_name("NAME", name): address})
    if name not in file.members:
        raise UserError(
            f"the cluster has no master {name}; it has {', '.join(file.members)}",
            "--address adds it; then run `kybern store join` there",
        )
    content = master_files(file, name, cas, now, CERTIFICATE_LIFETIME)
    if with_ca_keys:
        content |= cas.files()
    manifest = Manifest("master", name, file.members[name], file)
    return bundles.pack(manifest, content | _scheduler_files(folder))


def _scheduler_files(folder: Path) -> Files:
    """This master's scheduler settings and plugins, unless it has the default ones.

    Any master may come to lead, so one that joined without them would place pods by other rules.
    """
    master = load_config(folder / "master.yaml", MasterConfig)
    if master is None or master.scheduler == SchedulerConfig():
        return {}
    try:
        plugins = {name: path.read_bytes() for name, path in bundles.plugins_in(folder).items()}
    except OSError as error:
        raise UserError(f"cannot read {error.filename}: {error.strerror}") from error
    return plugins | {bundles.SCHEDULER: bundles.encode_config(master.scheduler)}


def record_members(folder: Path, masters: Mapping[str, str]) -> ClusterFile:
    """Record new masters or changed addresses in this host's files; returns the updated cluster.

    Raises:
        UserError: when this host is not in a cluster, or an address is invalid.
    """
    before = bundles.read_cluster(folder)
    file = with_members(before, {**before.members, **masters})
    if file.members == before.members:
        return before
    check(file)
    files = _store_config_with_members(folder, file, masters) | kubeconfig_of(file, folder, local_master_name(folder))
    bundles.write(folder, files | {CLUSTER_FILE: bundles.edit_config(folder / CLUSTER_FILE, file)}, force=True)
    return file


def record_virtual_address(folder: Path, address: str) -> None:
    """Make an address, or none, the virtual one in this host's kubeconfig and in the certificates that it issues.

    Raises:
        UserError: when this host is not in a cluster, or its files cannot be written.
    """
    before = bundles.read_cluster(folder)
    if before.virtual_address == address:
        return
    file = replace(before, virtual_address=address)
    files = kubeconfig_of(file, folder, local_master_name(folder))
    bundles.write(folder, files | {CLUSTER_FILE: bundles.edit_config(folder / CLUSTER_FILE, file)}, force=True)


def _store_config_with_members(folder: Path, file: ClusterFile, names: Iterable[str]) -> Files:
    """This host's `store.yaml` with the other masters added, once its member has started.

    A member reads that list only when it has no data. After losing its disk, a member that knew no others would
    start a second group.
    """
    store = load_config(folder / "store.yaml", StoreConfig)
    if store is None or not presence.exists(store.data_dir / "identity.json"):
        return {}
    others, ports = {name: file.members[name] for name in names if name != store.name}, file.ports
    updated = msgspec.structs.replace(  # type: ignore[type-var] # it is a struct
        store,
        members=store.members | {n: f"{a}:{ports.peers}" for n, a in others.items()},
        clients=store.clients | {n: f"{a}:{ports.store}" for n, a in others.items()},
    )
    return {"store.yaml": bundles.edit_config(folder / "store.yaml", updated)} if updated != store else {}


def enable_joining(folder: Path) -> bool:
    """Stored (0.1.0): enables joining on a master that it configured. Returns whether anything changed.

    Raises:
        UserError: when a file cannot be read or written.
    """
    master = load_config(folder / "master.yaml", MasterConfig)
    if master is None or master.issuing_dir is not None or not presence.exists(Layout(folder, folder).key("ca")):
        return False
    file = bundles.read_cluster(folder)
    address = f"{file.members[master.name]}:{file.ports.join}"
    updated = msgspec.structs.replace(  # type: ignore[type-var] # it is a struct
        master, join_address=address, issuing_dir=folder
    )
    bundles.write(folder, {"master.yaml": bundles.edit_config(folder / "master.yaml", updated)}, force=True)
    # In that version, only the first master had a kubeconfig, and it named no other master.
    issue_admin_kubeconfig(folder, pki.utc_now())
    return True


def issue_admin_kubeconfig(folder: Path, now: datetime) -> None:
    """Give this master an administrator's certificate and kubeconfig of its own.

    Raises:
        UserError: when it cannot issue certificates.
    """
    file, cas = bundles.read_cluster(folder), load_cluster_cas(folder)
    files = admin_files(file, cas.api, now, CERTIFICATE_LIFETIME, local_master_name(folder), read_kubeconfig(folder))
    bundles.write(folder, files, force=True)


def local_master_name(folder: Path) -> str:
    """The name of this host's master; empty when it runs none."""
    store = load_config(folder / "store.yaml", StoreConfig)
    return store.name if store is not None else ""


def node_bundle(folder: Path, name: str, address: str, now: datetime) -> bytes:
    """A bundle for the node `name`.

    Raises:
        UserError: when this host cannot issue, or name or address break a rule.
    """
    file, cas = bundles.read_cluster(folder), load_cluster_cas(folder)
    check_host(file, "--address", address)
    content = node_files(
        file, check_name("NAME", name, MAX_NODE_NAME_LENGTH), address, cas.api, now, CERTIFICATE_LIFETIME
    )
    return bundles.pack(Manifest("node", name, address, file), content)


def join_master(bundle: Path, layout: Layout, *, force: Force | None = None) -> Manifest:
    """Make this host the master that the bundle was issued for. With the CA keys, it gets a kubeconfig too.

    Raises:
        UserError: when it is not a master's bundle, or the folder has files already or some that are not valid.
    """
    manifest, files = _open_bundle(bundle, "master")
    before = _own_cluster(layout.folder, manifest, files)
    _become_master(manifest, files, layout, before, force)
    return manifest


def join_node(bundle: Path, layout: Layout, options: NodeOptions, *, force: Force | None = None) -> Manifest:
    """Make this host the node that the bundle was issued for. A master of the same cluster may be a node too.

    Raises:
        UserError: when it is not a node's bundle, or the folder has other files already or some that are not valid.
    """
    check_options(options)
    manifest, files = _open_bundle(bundle, "node")
    folder, plan = layout.folder, Plan(files)
    before = _own_cluster(folder, manifest, files)
    if not presence.exists(folder / "store.yaml"):
        plan.configs[CLUSTER_FILE] = manifest.cluster
    elif before is None:
        raise UserError(
            f"this machine is a master of another cluster than the node {manifest.name}; nothing was written",
            "`kybern reset` takes it out of that cluster",
        )
    if before is not None and _has_content(folder / CA_FILE, files[CA_FILE]):
        del files[CA_FILE]
    if force is None:
        bundles.refuse_existing(folder, [*files, "node.yaml", *(plan.configs if before is None else ())])
    config = node_config(manifest.cluster, manifest.name, manifest.address, layout, options)
    if force is not None and (own := host_files.existing_config(folder / "node.yaml", NodeConfig)) is not None:
        data_dir = config.data_dir if force.data_given else own.data_dir
        config = with_options(replace(rejoin.node(own, config, before), data_dir=data_dir), options)
        before = before if own.name == config.name else None
    _add_node(plan, config, same_member=before is not None)
    _apply(folder, plan, force)
    return manifest


def set_master_address(layout: Layout, address: str, force: Force) -> None:
    """Give the master of this host, and its node, another address in their files and certificates.

    Raises:
        UserError: when this host cannot issue certificates, or the address breaks a rule.
    """
    before, cas = bundles.read_cluster(layout.folder), load_cluster_cas(layout.folder)
    name = local_master_name(layout.folder)
    file = with_members(before, {**before.members, name: check_host(before, "ADDRESS", address)})
    check(file)
    files = cas.files() | master_files(
        file, name, cas, pki.utc_now(), CERTIFICATE_LIFETIME, api_addresses(layout.folder)
    )
    files.pop(ENCRYPTION_FILE, None)
    _become_master(Manifest("master", name, address, file), files, layout, before, force)


def _own_cluster(folder: Path, manifest: Manifest, files: Files) -> ClusterFile | None:
    """The host's `cluster.yaml` if a bundle is of its cluster, and the bundle's if it has lost that; otherwise None."""
    if not host_files.belongs_to(folder, files[CA_FILE], manifest.cluster.members.values()):
        return None
    return host_files.existing_cluster(folder) or manifest.cluster


def _become_master(
    manifest: Manifest, files: Files, layout: Layout, before: ClusterFile | None, force: Force | None
) -> None:
    """Write a master's files. `before` is the host's `cluster.yaml` if it stays in its cluster."""
    folder, file, name, now = layout.folder, manifest.cluster, manifest.name, pki.utc_now()
    store, master = store_config(file, name, layout), master_config(file, name, layout)
    if ENCRYPTION_FILE in files:
        master = replace(master, encryption=folder / ENCRYPTION_FILE)
    certificates = {name: data for name, data in files.items() if bundles.is_pki(name)}
    if force is None:
        bundles.refuse_existing(folder, [*certificates, CLUSTER_FILE, "store.yaml", "master.yaml", KUBECONFIG_FILE])
    own_store = host_files.existing_config(folder / "store.yaml", StoreConfig)
    own_master = host_files.existing_config(folder / "master.yaml", MasterConfig)
    plan = Plan(certificates)
    if (ca := ca_in(files)) is not None:
        previous = read_kubeconfig(folder) if before is not None else b""
        plan.files |= admin_files(file, ca, now, CERTIFICATE_LIFETIME, name, previous)
        if (node := host_files.existing_config(folder / "node.yaml", NodeConfig)) is not None:
            _move_node_along(plan, node, own_store, manifest, layout, before)
    if own_store is not None:
        kept = rejoin.store(own_store, store)
        if force is not None and force.data_given and own_store.data_dir != store.data_dir:
            kept = replace(kept, data_dir=store.data_dir)
        store = kept
    master = rejoin.master(own_master, master, before) if own_master is not None else master
    master = _with_scheduler(plan, master, files, folder)
    plan.configs |= {"store.yaml": store, "master.yaml": master, CLUSTER_FILE: file}
    # The record of an earlier replacement would overrule the new keys.
    if not _has_content(folder / "pki/ca.key", files.get("pki/ca.key", b"")):
        plan.obsolete.append(folder / "pki" / ca_replacement.FILE_NAME)
    if before is None and force is not None:
        plan.obsolete += [folder / other for other in _OPTIONAL_MASTER_FILES if other not in plan.files]
    _apply(folder, plan, force)


def _with_scheduler(plan: Plan, master: MasterConfig, files: Files, folder: Path) -> MasterConfig:
    """Give a master the scheduler settings of its bundle and plan their plugins, unless it has others of its own."""
    if bundles.SCHEDULER not in files:
        return master
    try:
        scheduler = parse(files[bundles.SCHEDULER], SchedulerConfig, folder)
    except ValueError as error:
        raise UserError(f"the bundle's scheduler settings cannot be used: {error}; nothing was written") from error
    # An interrupted join may have written the settings without their plugins.
    if master.scheduler not in (SchedulerConfig(), scheduler):
        return master
    plan.files |= {name: data for name, data in files.items() if name.startswith(f"{bundles.PLUGINS}/")}
    return replace(master, scheduler=scheduler)


def _move_node_along(
    plan: Plan, own: NodeConfig, store: StoreConfig | None, master: Manifest, layout: Layout, before: ClusterFile | None
) -> None:
    """Plan the files of a master's own node. A name or an address that it shared with the master stays shared."""
    name = master.name if store is not None and store.name == own.name else own.name
    address = master.address if store is not None and split(store.peer_address)[0] == own.address else own.address
    ca = ca_in(plan.files)
    assert ca is not None  # noqa: S101 - the caller has checked
    plan.files |= node_files(master.cluster, name, address, ca, pki.utc_now(), CERTIFICATE_LIFETIME)
    config = rejoin.node(own, node_config(master.cluster, name, address, layout, NodeOptions()), before)
    _add_node(plan, config, same_member=before is not None and name == own.name)


def _add_node(plan: Plan, config: NodeConfig, *, same_member: bool) -> None:
    plan.configs["node.yaml"] = config
    names = [agent_files.CLAIM, *(() if same_member else agent_files.OF_MEMBERSHIP)]
    plan.obsolete += [config.data_dir / name for name in names]


def _apply(folder: Path, plan: Plan, force: Force | None) -> None:
    host_files.apply(folder, plan, pki.utc_now(), force.report if force is not None else log.info)


def renew(folder: Path, now: datetime) -> list[str]:
    """Reissue this host's certificates; returns the files that were written. Running daemons pick them up.

    Raises:
        UserError: when this host cannot issue, or is not in a cluster.
    """
    files = own_certificates(folder, load_cluster_cas(folder), now)
    # The host's own CA files stay as they are, since they may hold further CAs.
    return _replace_certificates(folder, {n: data for n, data in files.items() if n not in (CA_FILE, STORE_CA_FILE)})


def own_certificates(folder: Path, cas: ClusterCAs, now: datetime) -> Files:
    """New certificates from these CAs for this host's daemons and its administrator. Nothing is written.

    Raises:
        UserError: when this host is not in a cluster.
    """
    file = bundles.read_cluster(folder)
    files: Files = {}
    if (store := load_config(folder / "store.yaml", StoreConfig)) is not None:
        files |= master_files(file, store.name, cas, now, CERTIFICATE_LIFETIME, api_addresses(folder))
    if (node := load_config(folder / "node.yaml", NodeConfig)) is not None:
        files |= node_files(file, node.name, node.address, cas.api, now, CERTIFICATE_LIFETIME)
    if presence.exists(folder / KUBECONFIG_FILE):
        previous = read_kubeconfig(folder)
        files |= admin_files(file, cas.api, now, CERTIFICATE_LIFETIME, local_master_name(folder), previous)
    return files


def api_addresses(folder: Path) -> list[str]:
    """The further addresses at which this host's master serves the API."""
    master = load_config(folder / "master.yaml", MasterConfig)
    return list(master.extra_rest_addresses) if master is not None else []


def renew_from(folder: Path, bundle: Path, *, with_ca_keys: bool = True) -> list[str]:
    """Take this host's certificates from a new bundle; returns the files that were written.

    The CA keys, if the bundle has them, are taken only with `with_ca_keys`.

    Raises:
        UserError: when the bundle is another host's or another cluster's.
    """
    manifest, files = bundles.unpack(bundle)
    config = (
        load_config(folder / "store.yaml", StoreConfig)
        if manifest.kind == "master"
        else load_config(folder / "node.yaml", NodeConfig)
    )
    if config is None or config.name != manifest.name:
        actual = f"the {manifest.kind} {config.name}" if config is not None else f"no {manifest.kind}"
        raise UserError(f"{bundle} was issued for the {manifest.kind} {manifest.name}; this host is {actual}")
    unwanted = () if with_ca_keys else ("pki/ca.key", "pki/store-ca.key")
    files = {name: data for name, data in files.items() if bundles.is_pki(name) and name not in unwanted}
    return _replace_certificates(folder, files)


def load_cluster_cas(folder: Path) -> ClusterCAs:
    """The keys that certificates are issued with.

    Raises:
        UserError: when this host does not have them, or they are being replaced.
    """
    layout = Layout(folder, folder)
    if (replacement := ca_replacement.read(folder / "pki")) is not None and replacement.blocks_issuing:
        raise UserError(
            "no certificates are issued while the cluster's CAs are being replaced",
            f"`{ca_replacement.COMMAND}` finishes a replacement that was interrupted",
        )
    if not presence.exists(layout.key("ca")):
        raise UserError(
            f"this host cannot issue certificates: {layout.key('ca')} is not here",
            "run this on the first master; on another master, `kybern certs renew --authority` fetches the keys",
        )
    master = load_config(folder / "master.yaml", MasterConfig)
    encryption = master.encryption if master is not None else None
    try:
        return ClusterCAs(
            pki.load_key_pair(layout.cert("ca"), layout.key("ca")),
            pki.load_key_pair(layout.cert("store-ca"), layout.key("store-ca")),
            layout.key("service-account").read_bytes(),
            encryption.read_bytes() if encryption is not None else b"",
        )
    except OSError as error:
        raise UserError(f"cannot read {error.filename}: {error.strerror}") from error


def parse_pairs(option: str, pairs: Sequence[str]) -> dict[str, str]:
    """`key=value` texts as a mapping.

    Raises:
        UserError: when one is not of that form, or a key comes twice.
    """
    values: dict[str, str] = {}
    for pair in pairs:
        key, sign, value = pair.partition("=")
        if not (sign and key and value):
            raise UserError(f"{option} {pair}: must be of the form NAME=VALUE")
        if key in values:
            raise UserError(f"{option}: {key} is given twice")
        values[key] = value
    return values


def _open_bundle(bundle: Path, kind: str) -> tuple[Manifest, Files]:
    manifest, files = bundles.unpack(bundle)
    if manifest.kind != kind:
        other = f"`kybern join {manifest.kind} --bundle {bundle}`"
        raise UserError(f"{bundle} is the bundle of a {manifest.kind}, not of a {kind}", f"you may mean {other}")
    return manifest, files


def _replace_certificates(folder: Path, files: Files) -> list[str]:
    """Write new certificates. The CAs and the service account key must match the existing ones."""
    for name in ("pki/ca.crt", "pki/store-ca.crt", "pki/service-account.key"):
        if name in files and not _has_content(folder / name, files[name]):
            raise UserError(
                f"{folder / name} is not that of whoever issued these certificates; nothing was written",
                "to move this host to another cluster, use `kybern join --force`",
            )
        files.pop(name, None)
    # Keys are rotated one master at a time, so this one may have newer ones.
    files.pop(ENCRYPTION_FILE, None)
    bundles.write(folder, files, force=True)
    return sorted(files)


def _has_content(path: Path, data: bytes) -> bool:
    try:
        return path.read_bytes() == data
    except OSError:
        return False


def add_local_node(layout: Layout, options: NodeOptions, now: datetime) -> None:
    """Make this master a node too, with the same name and address.

    Raises:
        UserError: when this host is not a master.
    """
    local_master = local_master_name(layout.folder)
    if not local_master:
        raise UserError(
            f"{layout.folder} belongs to a cluster, but not to a master", "`kybern join node` makes this host a node"
        )
    host_address = bundles.read_cluster(layout.folder).members[local_master]
    bundle = layout.folder / "pki" / ".node.tar"
    atomic_file.write(bundle, node_bundle(layout.folder, local_master, host_address, now))
    try:
        join_node(bundle, layout, options)
    finally:
        bundle.unlink()
