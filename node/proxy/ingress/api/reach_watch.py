"""Keeps a `Reach` current. Reads the informers of policies, namespaces, nodes and, while there is a policy, pods."""

from __future__ import annotations

from collections.abc import Callable

from kybern.api.records.nodes.machines import API_SERVICE, master_addresses
from kybern.api.types import Namespace, Node
from kybern.api.types.ingresses import proxy_ports
from kybern.api.types.policies import NetworkPolicy
from kybern.client import kinds
from kybern.client.informer import Informer, Informers
from kybern.config.models import Cluster
from kybern.config.rules.dualstack import ipv6_ranges
from kybern.key import Key
from node.network.informers import NetworkInformers
from node.network.ipam import Address, parse_any
from node.network.policies.parser import ParsedPolicy
from node.network.policies.pods import PEER_PODS, PeerPod, of_peer
from node.proxy.ingress.api.secrets import wait_for_sync
from node.proxy.ingress.backends.reach import Reach


class ReachWatch:
    """`on_change` gets the address whose pod has changed, or None if anything may have."""

    def __init__(
        self, informers: Informers, cluster: Cluster, reach: Reach, on_change: Callable[[Address | None], None]
    ) -> None:
        self._reach = reach
        self._informers = informers
        self._shared = NetworkInformers(informers)
        self._policies = informers.of(kinds.NETWORK_POLICIES)
        self._ipv6 = ipv6_ranges(cluster)
        self._virtual_address = cluster.virtual_address
        self._on_change = on_change
        self._pods: tuple[Informer[PeerPod], Callable[[], None]] | None = None
        self._endings = [
            self._policies.on_change(self._on_policy),
            informers.of(kinds.NAMESPACES).on_change(self._on_namespace),
            self._shared.nodes.on_change(self._on_node),
            *self._shared.on_service_change(lambda key: on_change(None) if key == API_SERVICE else None),
        ]

    def close(self) -> None:
        """Stop following the informers."""
        for end in self._endings:
            end()
        self._follow(None)

    async def synced(self) -> None:
        """Wait until it is known which policies there are."""
        await self._shared.nodes.synced()
        while not self._policies.has_synced:
            await wait_for_sync([self._policies])

    async def refresh(self) -> None:
        """Call this after `on_change(None)`, before the `Reach` is used for a configuration."""
        # Nodes may list pods only while there is a policy. The policies' enforcer drops the informer after the last.
        pods = self._informers.of(PEER_PODS) if self._reach.policies else None
        if pods is not (self._pods[0] if self._pods else None):
            self._follow(pods)
            await wait_for_sync([pods] if pods is not None else [])
        masters = [*master_addresses(self._shared.slices_of(API_SERVICE)), parse_any(self._virtual_address)]
        hosts = {address: frozenset[int]() for address in masters if address is not None}
        for node in self._shared.nodes.all():
            hosts |= _addresses(node)
        if hosts != self._reach.hosts:
            self._reach.hosts = hosts
            self._on_change(None)

    def _follow(self, pods: Informer[PeerPod] | None) -> None:
        if self._pods is not None:
            self._pods[1]()
        self._reach.pods.clear()
        self._pods = None if pods is None else (pods, pods.on_change(self._on_pod))

    def _on_policy(self, old: NetworkPolicy | None, new: NetworkPolicy | None) -> None:
        key = _key(new or old)
        policies = {k: policy for k, policy in self._reach.policies.get(key.namespace, {}).items() if k != key}
        if new is not None:
            policies[key] = ParsedPolicy(new)
        self._reach.policies[key.namespace] = policies
        if not policies:
            del self._reach.policies[key.namespace]
        self._on_change(None)

    def _on_namespace(self, old: Namespace | None, new: Namespace | None) -> None:
        if new is None:
            self._reach.labels.pop(_key(old).name, None)
        elif self._reach.labels.get(new.name) != new.metadata.labels:
            self._reach.labels[new.name] = new.metadata.labels
            if new.name in self._reach.labels_in_use:
                self._on_change(None)

    def _on_node(self, old: Node | None, new: Node | None) -> None:
        if old is None or new is None or _addresses(old) != _addresses(new):
            self._on_change(None)

    def _on_pod(self, old: PeerPod | None, new: PeerPod | None) -> None:
        before, after = (None if pod is None else of_peer(pod) for pod in (old, new))
        if before == after:
            return
        for pod in filter(None, (before, after)):
            second = None if self._ipv6 is None else self._ipv6.address(pod.address)
            addresses: list[Address] = [pod.address] if second is None else [pod.address, second]
            for address in addresses:
                if pod is after:
                    self._reach.pods[address] = pod
                # A newer pod may have the address already.
                elif self._reach.pods.get(address) == pod and (after is None or after.address != pod.address):
                    del self._reach.pods[address]
                self._on_change(address)


def _key(state: NetworkPolicy | Namespace | None) -> Key:
    return Key("", "") if state is None else state.key


def _addresses(node: Node) -> dict[Address, frozenset[int]]:
    ports, addresses = frozenset(proxy_ports(node).values()), (parse_any(e.address) for e in node.status.addresses)
    return {address: ports for address in addresses if address is not None}
