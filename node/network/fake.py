"""A pod network that only assigns addresses, for nodes with the fake runtime."""

from __future__ import annotations

import asyncio
import ipaddress
from collections.abc import Mapping
from pathlib import Path

from typing_extensions import override

from kybern.api.types import Node, Pod
from kybern.client.informer import Informer
from kybern.key import Key
from node.network.interface import NetworkError, PodNetwork
from node.network.ipam import next_free


class UnwiredPodNetwork(PodNetwork):
    """Implements `PodNetwork`; addresses come from the node's range, once its object has one."""

    def __init__(self, node: str, nodes: Informer[Node]) -> None:
        self._range = ""
        self._ready = asyncio.Event()
        self._key = Key("", node)
        nodes.on_change(self._node_changed)
        self._addresses: dict[str, ipaddress.IPv4Address] = {}
        self._last: ipaddress.IPv4Address | None = None

    async def ready(self) -> None:
        """Wait until the node has its range."""
        await self._ready.wait()

    @override
    async def attach(self, sandbox: str, namespace: Path, pod: Pod | None = None) -> str:
        assigned = self._addresses.get(sandbox)
        if assigned is not None:
            return str(assigned)
        text = self._range
        if not text:
            raise NetworkError(f"{sandbox}: this node has no pod range yet (Node.spec.podCIDR)")
        address = next_free(ipaddress.IPv4Network(text), self._addresses.values(), self._last)
        if address is None:
            raise NetworkError(f"{sandbox}: no address is free in {text}")
        self._addresses[sandbox] = self._last = address
        return str(address)

    @override
    async def admit(self, pod: Pod, address: str, namespace: Path | None = None) -> None:
        """There is nothing to wait for."""

    @override
    async def forget_connections(self, namespace: Path) -> None:
        """There are none."""

    @override
    async def detach(self, sandbox: str) -> None:
        self._addresses.pop(sandbox, None)

    @override
    async def addresses(self) -> Mapping[str, str]:
        return {sandbox: str(address) for sandbox, address in self._addresses.items()}

    def _node_changed(self, _: Node | None, new: Node | None) -> None:
        if new is not None and new.key == self._key and new.spec.pod_cidr:
            self._range = new.spec.pod_cidr
            self._ready.set()
