"""Finds the masters' addresses for a host's commands, in `cluster.yaml`, `node.yaml` and the agent's saved list.

Commands that run on a master or a node, such as `kybern status`, call this module with the host's configuration folder.
A master keeps its own `cluster.yaml` current, from the members of the store. A node's `cluster.yaml` stays as it was
when the node joined, so there the list of masters that its agent (Kybern's kubelet) has saved comes first.
"""

from __future__ import annotations

from pathlib import Path

from kybern.bootstrap.bundles import load_config, read_cluster
from kybern.bootstrap.cluster_file import ClusterFile
from kybern.config import agent_files
from kybern.config.addresses import split
from kybern.config.models import NodeConfig
from kybern.struct import replace


def current_cluster(folder: Path) -> ClusterFile:
    """Return this host's cluster.yaml with the current masters as its members.

    On a node, a master that joined later than the node has its address for a name.

    Raises:
        UserError: when this host is in no cluster, or one of its files is not valid.
    """
    file = read_cluster(folder)
    node = None if (folder / "store.yaml").exists() else load_config(folder / "node.yaml", NodeConfig)
    if node is None:
        return file
    hosts = [split(address)[0] for address in agent_files.learned_masters(node.data_dir) or node.masters]
    names = {host: name for name, host in file.members.items()}
    return replace(file, members={names.get(host, host): host for host in hosts})


def grpc_addresses(folder: Path) -> list[str]:
    """Return every gRPC address at which this host may find a master, current ones first. Raises UserError."""
    node = load_config(folder / "node.yaml", NodeConfig)
    of_node = agent_files.master_addresses(node) if node is not None else []
    if of_node and not (folder / "store.yaml").exists():
        return of_node
    file = read_cluster(folder)
    return list(dict.fromkeys([*(f"{host}:{file.ports.grpc}" for host in file.members.values()), *of_node]))
