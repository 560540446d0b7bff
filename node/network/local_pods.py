"""This node's pods with their addresses: what port mappings and network policies start from.

The API tells what a pod asks for. Its address is known from the agent as soon as its sandbox is wired, and from the
pod's status after a restart of the agent.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from ipaddress import IPv4Address

from kybern.api.types import Pod
from kybern.client.informer import Informer
from kybern.key import Key
from node.network.ipam import parse_address


@dataclass(frozen=True)
class PlacedPod:
    """A pod that has an address of its own."""

    pod: Pod
    address: IPv4Address


class LocalPods:
    """Follows an informer of this node's pods; without one there are none."""

    def __init__(self) -> None:
        self._informer: Informer[Pod] | None = None
        # By key: the pod's uid and what the agent said.
        self._assigned: dict[Key, tuple[str, IPv4Address]] = {}
        # The pod that was given each address last. A pod whose sandbox died keeps its old one in its status.
        self._holders: dict[IPv4Address, Key] = {}
        self._handlers: list[Callable[[Key], None]] = []

    def follow(self, informer: Informer[Pod]) -> None:
        """Read this informer; to be called before it runs."""
        self._informer = informer
        informer.on_change(self._on_pod)

    async def synced(self) -> None:
        """Wait until all pods are known."""
        if self._informer is not None:
            await self._informer.synced()

    def on_change(self, handler: Callable[[Key], None]) -> None:
        """Call `handler` with the key of every pod that changed, or got its address."""
        self._handlers.append(handler)

    def place(self, pod: Pod, address: IPv4Address) -> None:
        """Record the address of the pod's sandbox."""
        if self._assigned.get(pod.key) == (pod.uid, address) and self._holders.get(address) == pod.key:
            return
        displaced = [placed.pod.key for placed in self.all() if placed.address == address and placed.pod.key != pod.key]
        self._assigned[pod.key] = (pod.uid, address)
        self._holders[address] = pod.key
        for key in (*displaced, pod.key):
            self._notify(key)

    def get(self, key: Key) -> PlacedPod | None:
        """The pod, if it has an address of its own and has not ended."""
        pod = self._informer.get(key) if self._informer is not None else None
        return None if pod is None else self._placed(pod)

    def all(self) -> Iterator[PlacedPod]:
        """Every pod with an address of its own."""
        pods = self._informer.all() if self._informer is not None else ()
        return (placed for placed in map(self._placed, pods) if placed is not None)

    def _placed(self, pod: Pod) -> PlacedPod | None:
        if pod.spec.host_network or pod.finished:
            return None
        uid, assigned = self._assigned.get(pod.key, ("", None))
        address = assigned if uid == pod.uid else parse_address(pod.status.pod_ip)
        if address is None or self._holders.get(address, pod.key) != pod.key:
            return None
        return PlacedPod(pod, address)

    def _on_pod(self, old: Pod | None, new: Pod | None) -> None:
        if new is None and old is not None:
            self._assigned.pop(old.key, None)
            self._holders = {address: key for address, key in self._holders.items() if key != old.key}
        changed = new or old
        if changed is not None:
            self._notify(changed.key)

    def _notify(self, key: Key) -> None:
        for handler in self._handlers:
            handler(key)
