"""Works out how a host's files change when a master is removed. Reads files; writes nothing.

`kybern master remove NAME` must be run on each remaining host. It calls `plan_removal`, takes the master's member out
of the store (Kybern's replacement for etcd), and writes the plan's files into the host's configuration folder.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from cli.cluster.host.masters import current_cluster
from kybern.bootstrap import bundles
from kybern.bootstrap.bundles import CLUSTER_FILE, load_config
from kybern.bootstrap.certificates import Files, kubeconfig_of
from kybern.bootstrap.cluster_file import ClusterFile, with_members
from kybern.config.addresses import split
from kybern.config.models import MasterConfig, NodeConfig, StoreConfig
from kybern.errors import UserError
from kybern.struct import replace


@dataclass(frozen=True, slots=True)
class RemovalPlan:
    """The changes on one host when the master `name` is removed.

    `address` is that master's, and is empty if no file names it. `file` is the host's cluster.yaml before the change,
    and `files` maps changed files to their new content. `store` is this host's store member, if it has one. `others`
    are the remaining masters.
    """

    name: str
    address: str
    file: ClusterFile
    files: Files
    store: StoreConfig | None
    others: Sequence[str]


def plan_removal(folder: Path, name: str) -> RemovalPlan:
    """Plan the removal of a master from this host's files.

    Raises:
        UserError: when this host belongs to no cluster, is that master itself, or would know no master any more.
    """
    file = bundles.read_cluster(folder)
    store = load_config(folder / "store.yaml", StoreConfig)
    master = load_config(folder / "master.yaml", MasterConfig)
    node = load_config(folder / "node.yaml", NodeConfig)
    if name in {c.name for c in (store, master) if c is not None}:
        raise UserError(
            f"this host is the master {name}, which has to be removed on another master",
            "run `kybern master remove` there, then `kybern reset` here",
        )
    others = {n: a for n, a in file.members.items() if n != name}
    if not others and store is None and (current := current_cluster(folder).members).keys() - {name}:
        # This node's files name only the leaving master, but its agent has learned of newer ones, so nothing changes.
        return RemovalPlan(name, "", file, {}, None, [other for other in current if other != name])
    if not others:
        raise UserError(f"{name} is the only master of the cluster; nothing was changed")
    address = file.members.get(name) or (split(store.members[name])[0] if store and name in store.members else "")
    # A remaining master may have taken over the address.
    removed_address = address if address not in others.values() else ""
    files: Files = {}
    if store is not None and name in (store.members | store.clients):
        members, clients = _without(store.members, name), _without(store.clients, name)
        files["store.yaml"] = bundles.edit_config(
            folder / "store.yaml", replace(store, members=members, clients=clients)
        )
    if master is not None and (remaining := _without_host(master.store, removed_address)) != master.store:
        files["master.yaml"] = bundles.edit_config(folder / "master.yaml", replace(master, store=remaining))
    if node is not None and (remaining := _without_host(node.masters, removed_address)) != node.masters:
        if not remaining:
            raise UserError(
                f"{folder / 'node.yaml'} names no other master than {name}; nothing was changed",
                "join the node again: `kybern token create` on a master prints the command; add --force",
            )
        files["node.yaml"] = bundles.edit_config(folder / "node.yaml", replace(node, masters=remaining))
    # cluster.yaml is written last, so that the run after an interruption still finds the master's address in it.
    if name in file.members:
        after = with_members(file, others)
        files |= kubeconfig_of(after, folder, store.name if store is not None else "")
        files[CLUSTER_FILE] = bundles.edit_config(folder / CLUSTER_FILE, after)
    return RemovalPlan(name, address, file, files, store, list(others))


def _without(named: dict[str, str], name: str) -> dict[str, str]:
    return {n: a for n, a in named.items() if n != name}


def _without_host(addresses: Sequence[str], host: str) -> list[str]:
    return [a for a in addresses if split(a)[0] != host]
