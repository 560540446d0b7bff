"""What the agent needs of the pod network, and the fake that tests use in its place."""

from __future__ import annotations

import ipaddress
from collections.abc import Mapping
from pathlib import Path
from typing import Protocol

from typing_extensions import override

from kybern.api.types import Pod


class NetworkError(Exception):
    """A pod could not be wired; the message names the sandbox and the reason. Trying again may help."""


class Wiring(Protocol):
    """Gives sandboxes an address and takes it back. A sandbox is known by the runtime's id for it.

    All calls are idempotent, and `addresses` survives a restart of the agent.
    """

    async def attach(self, sandbox: str, namespace: Path, pod: Pod | None = None) -> str:
        """Wire the network namespace at that path (`/proc/PID/ns/net`) and return the pod's IPv4 address.

        `pod` is for CNI plugins, which look it up in the API.

        Raises:
            NetworkError: when there is no address left, the node has no range yet, or the kernel refused.
        """
        ...

    async def detach(self, sandbox: str) -> None:
        """Remove the sandbox's interface and address, if it has any."""
        ...

    async def addresses(self) -> Mapping[str, str]:
        """The addresses of all wired sandboxes, read from the kernel."""
        ...


class PodNetwork(Wiring, Protocol):
    """A wiring that knows what pods ask of the network."""

    async def admit(self, pod: Pod, address: str, namespace: Path | None = None) -> None:
        """Say which pod has the address, and wait until its host ports and network policies are in force.

        To be called before its containers start: an isolated pod must not be reachable for a moment.
        `namespace` is needed for a sandbox that the runtime has wired, because `attach` has not seen it.

        Raises:
            NetworkError: when they are not in force in time.
        """
        ...

    async def forget_connections(self, namespace: Path) -> None:
        """Drop the TCP connections that a sandbox's programs have closed, which hold their ports for up to a minute."""
        ...


class FakePodNetwork(PodNetwork):
    """Counts up addresses; wires nothing."""

    def __init__(self, cidr: str = "10.244.0.0/24") -> None:
        self._free = ipaddress.ip_network(cidr).hosts()
        next(self._free)
        self._addresses: dict[str, str] = {}
        # The argument of each call of `forget_connections`.
        self.forgotten: list[Path] = []

    @override
    async def attach(self, sandbox: str, namespace: Path, pod: Pod | None = None) -> str:
        if sandbox not in self._addresses:
            self._addresses[sandbox] = str(next(self._free))
        return self._addresses[sandbox]

    @override
    async def admit(self, pod: Pod, address: str, namespace: Path | None = None) -> None:
        pass

    @override
    async def forget_connections(self, namespace: Path) -> None:
        self.forgotten.append(namespace)

    @override
    async def detach(self, sandbox: str) -> None:
        self._addresses.pop(sandbox, None)

    @override
    async def addresses(self) -> Mapping[str, str]:
        return dict(self._addresses)
