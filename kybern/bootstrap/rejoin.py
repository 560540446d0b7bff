"""What a host keeps of its configuration when it joins again. Pure.

Who it is, where the masters are and its certificates come from the bundle; everything else stays. In each function,
`fresh` is what a new host would get, and `before` is the `cluster.yaml` that the host had. That is None for another
cluster, of which nothing is kept.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from kybern.bootstrap.cluster_file import ClusterFile
from kybern.config import settings
from kybern.config.addresses import split
from kybern.config.models import Cluster, MasterConfig, NodeConfig, StoreConfig
from kybern.struct import replace

_ANY_HOST = ("", "0.0.0.0", "[::]")


def node(own: NodeConfig, fresh: NodeConfig, before: ClusterFile | None) -> NodeConfig:
    """`node.yaml`."""
    agent_address = _moved(own.agent_address, own.address, fresh.address)
    return replace(
        own,
        name=fresh.name,
        address=fresh.address,
        agent_address=agent_address,
        masters=_addresses(own.masters, fresh.masters, before),
        tls=fresh.tls,
        cluster=_settings(own.cluster, fresh.cluster, before),
    )


def store(own: StoreConfig, fresh: StoreConfig) -> StoreConfig:
    """`store.yaml`."""
    return replace(
        own,
        name=fresh.name,
        cluster_name=fresh.cluster_name,
        client_address=fresh.client_address,
        peer_address=fresh.peer_address,
        metrics_address=_moved(own.metrics_address, split(own.peer_address)[0], split(fresh.peer_address)[0]),
        members=fresh.members,
        clients=fresh.clients,
        tls=fresh.tls,
    )


def master(own: MasterConfig, fresh: MasterConfig, before: ClusterFile | None) -> MasterConfig:
    """`master.yaml`."""
    if before is None:
        return replace(
            _identified(own, fresh),
            rest_address=fresh.rest_address,
            grpc_address=fresh.grpc_address,
            join_address=fresh.join_address if own.join_address else "",
            store=fresh.store,
            store_tls=fresh.store_tls,
            cluster=fresh.cluster,
            encryption=fresh.encryption,
        )
    old, new = own.grpc_address.rpartition(":")[0], split(fresh.grpc_address)[0]
    if old in _ANY_HOST:
        old = before.members.get(own.name, new)

    def listener(address: str, default: str, port_before: int) -> str:
        return default if address == f"{old}:{port_before}" else _moved(address, old, new)

    # An etcd elsewhere has its own addresses and certificates.
    external = not {split(address)[0] for address in own.store} & {*before.members.values(), new}
    return replace(
        _identified(own, fresh),
        rest_address=listener(own.rest_address, fresh.rest_address, before.ports.rest),
        grpc_address=listener(own.grpc_address, fresh.grpc_address, before.ports.grpc),
        join_address=listener(own.join_address, fresh.join_address, before.ports.join),
        store=own.store if external else _addresses([_moved(a, old, new) for a in own.store], fresh.store, before),
        cluster=_settings(own.cluster, fresh.cluster, before),
        encryption=own.encryption or fresh.encryption,
    )


def _identified(own: MasterConfig, fresh: MasterConfig) -> MasterConfig:
    return replace(
        own,
        name=fresh.name,
        tls=fresh.tls,
        client_tls=fresh.client_tls,
        service_account_key=fresh.service_account_key,
    )


def _moved(address: str, old_host: str, new_host: str) -> str:
    """An address that follows the host's own, and keeps its port. Any other, such as 0.0.0.0, stays."""
    host, _, port = address.rpartition(":")
    return f"{new_host}:{port}" if address and host == old_host else address


def _addresses(own: Sequence[str], fresh: Sequence[str], before: ClusterFile | None) -> list[str]:
    """The current masters' addresses, and those that the administrator added."""
    if before is None:
        return list(fresh)
    kept = (a for a in own if a in fresh or split(a)[0] not in before.members.values())
    return list(dict.fromkeys([*kept, *fresh]))


def _settings(own: Cluster, fresh: Cluster, before: ClusterFile | None) -> Cluster:
    """A host's own value of a setting stays, unless the cluster's has changed or cannot differ between hosts."""
    if before is None:
        return fresh
    untyped: type[msgspec.Struct] = Cluster  # type: ignore[assignment] # it is a struct
    kept = {
        name: getattr(own, name)
        for name in untyped.__struct_fields__
        if name not in settings.IMMUTABLE and getattr(fresh, name) == getattr(before.cluster, name)
    }
    return replace(fresh, **kept)
