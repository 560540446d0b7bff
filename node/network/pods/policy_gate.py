"""The pod network as the agent sees it: wiring, and waiting until what a pod asks of the packet filter is in force."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from ipaddress import IPv4Address
from pathlib import Path
from typing import Protocol

from typing_extensions import override

from kybern.api.types import Pod
from kybern.key import Key
from node.network.interface import NetworkError, PodNetwork, Wiring
from node.network.linux.commands import RoutingError, run_tool
from node.network.local_pods import LocalPods
from node.network.pods import bandwidth
from node.network.pods.cni import CniWiring

log = logging.getLogger(__name__)

# Seconds to wait for the packet filter before the pod's start fails and is retried.
_ENFORCEMENT_TIMEOUT = 15.0


class Enforcer(Protocol):
    """A part that writes rules about pods."""

    async def enforced(self, pod: Key) -> None:
        """Wait until the pod's current rules are in force."""
        ...


class GuardedPodNetwork(PodNetwork):
    """Implements `PodNetwork` with another one that wires, and the parts that write rules."""

    def __init__(
        self,
        wiring: Wiring,
        pods: LocalPods,
        enforcers: Sequence[Enforcer],
        ports_changed: Callable[[bool], None] = lambda _: None,
        prepare: Callable[[Pod, str, Path], Awaitable[None]] | None = None,
    ) -> None:
        """`ports_changed` is called with True after a sandbox is attached, and with False after one is detached.

        `prepare` gets each pod with its address and its network namespace, before its containers start.
        """
        self._prepare = prepare
        self._ports_changed = ports_changed
        self._wiring = wiring
        self._pods = pods
        self._enforcers = enforcers
        # Sandboxes between `attach` and `admit`, by address.
        self._attached: dict[str, tuple[str, Path]] = {}

    @override
    async def attach(self, sandbox: str, namespace: Path, pod: Pod | None = None) -> str:
        address = await self._wiring.attach(sandbox, namespace, pod)
        self._attached[address] = (sandbox, namespace)
        self._ports_changed(True)
        return address

    @override
    async def admit(self, pod: Pod, address: str, namespace: Path | None = None) -> None:
        attached = self._attached.pop(address, None)
        try:
            # A pod that a CNI plugin has wired is that plugin's to limit.
            if attached is not None and not isinstance(self._wiring, CniWiring):
                await bandwidth.limit(pod.metadata.annotations, *attached)
            self._pods.place(pod, IPv4Address(address))
            namespace = namespace if attached is None else attached[1]
            if self._prepare is not None and namespace is not None:
                await self._prepare(pod, address, namespace)
            await self._wait_for_rules(pod.key)
        except NetworkError:
            # A sandbox that has an address counts as finished, and its containers would start unrestricted.
            if attached is not None:
                await self.detach(attached[0])
            raise

    async def _wait_for_rules(self, pod: Key) -> None:
        try:
            async with asyncio.timeout(_ENFORCEMENT_TIMEOUT):
                for part in self._enforcers:
                    await part.enforced(pod)
        except TimeoutError as error:
            message = f"host ports and network policies of {pod} are not in force after {_ENFORCEMENT_TIMEOUT:.0f} s"
            raise NetworkError(message) from error

    @override
    async def forget_connections(self, namespace: Path) -> None:
        # Connections in the last three states still have data or a FIN to deliver, as to a slow client. They are
        # dropped too, because any connection keeps a program without SO_REUSEADDR from listening on its port.
        states = ("time-wait", "fin-wait-2", "fin-wait-1", "closing", "last-ack")
        closed = [word for state in states for word in ("state", state)]
        try:
            await run_tool("", "nsenter", f"--net={namespace}", "ss", "--kill", "-tn", *closed, package="iproute2")
        except RoutingError as error:
            # Most programs can listen in spite of those connections, so the start goes on.
            log.warning("a pod keeps its closed connections: %s", error)

    @override
    async def detach(self, sandbox: str) -> None:
        await self._wiring.detach(sandbox)
        self._ports_changed(False)

    @override
    async def addresses(self) -> Mapping[str, str]:
        return await self._wiring.addresses()
