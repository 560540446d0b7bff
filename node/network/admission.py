"""The pod network as the agent sees it: wiring, and waiting until what a pod asks of the packet filter is in force."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from ipaddress import IPv4Address
from pathlib import Path
from typing import Protocol

from typing_extensions import override

from kybern.api.types import Pod
from kybern.key import Key
from node.network import bandwidth
from node.network.cni import CniWiring
from node.network.interface import NetworkError, PodNetwork, Wiring
from node.network.local_pods import LocalPods

# Seconds to wait for the packet filter before the pod's start fails and is retried.
_LIMIT = 15.0


class Enforcer(Protocol):
    """A part that writes rules about pods."""

    async def enforced(self, pod: Key) -> None:
        """Wait until the pod's current rules are in force."""
        ...


class GuardedPodNetwork(PodNetwork):
    """Implements `PodNetwork` with another one that wires, and the parts that write rules."""

    def __init__(self, wiring: Wiring, pods: LocalPods, enforcers: Sequence[Enforcer]) -> None:
        self._wiring = wiring
        self._pods = pods
        self._enforcers = enforcers
        # Sandboxes between `attach` and `admit`, by address.
        self._attached: dict[str, tuple[str, Path]] = {}

    @override
    async def attach(self, sandbox: str, namespace: Path, pod: Pod | None = None) -> str:
        address = await self._wiring.attach(sandbox, namespace, pod)
        if not isinstance(self._wiring, CniWiring):
            self._attached[address] = (sandbox, namespace)
        return address

    @override
    async def admit(self, pod: Pod, address: str) -> None:
        # A pod that a CNI plugin has wired is that plugin's to limit.
        if address in self._attached:
            sandbox, namespace = self._attached.pop(address)
            try:
                await bandwidth.limit(pod.metadata.annotations, sandbox, namespace)
            except NetworkError:
                # A sandbox that has an address counts as finished, and its containers would start without a limit.
                await self.detach(sandbox)
                raise
        self._pods.place(pod, IPv4Address(address))
        try:
            async with asyncio.timeout(_LIMIT):
                for part in self._enforcers:
                    await part.enforced(pod.key)
        except TimeoutError as error:
            message = f"host ports and network policies of {pod.key} are not in force after {_LIMIT:.0f} s"
            raise NetworkError(message) from error

    @override
    async def detach(self, sandbox: str) -> None:
        await self._wiring.detach(sandbox)

    @override
    async def addresses(self) -> Mapping[str, str]:
        return await self._wiring.addresses()
