"""The pod network of a Linux node: bridge, veth pairs, and the way to other nodes.

All netlink runs in one thread that this class owns; so changes are made one after the other, and the loop never waits
for the kernel.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Interface, IPv4Network, IPv6Address
from pathlib import Path
from typing import TypeVar

from typing_extensions import override

from kybern.api.types import Pod
from node.network.interface import NetworkError, Wiring
from node.network.ipam import Address, gateway_of, next_free
from node.network.linux import arp, sysctl
from node.network.linux.links import BRIDGE, Links
from node.network.linux.routes import Route
from node.network.overlay.peers import Peer
from node.network.overlay.transport import Plan, Survey, Transport
from node.network.pods import mtu
from node.network.pods.dualstack import IPv6PodNetwork
from node.network.settings import NetworkSettings

log = logging.getLogger(__name__)

T = TypeVar("T")


@dataclass(frozen=True)
class _Kernel:
    links: Links
    transport: Transport
    ipv6: IPv6PodNetwork | None


# Used while no interface has the node's own address (a translated one, for example).
_DEFAULT_MTU = 1500


class LinuxPodNetwork(Wiring):
    """Implements `PodNetwork`. `configure` gives it the node's range; until then `attach` refuses."""

    def __init__(self, settings: NetworkSettings) -> None:
        self._settings = settings
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="netlink")
        # The sandboxes whose `detach` waits for the thread.
        self._leaving: set[str] = set()
        # All of these belong to the thread.
        self._kernel: _Kernel | None = None
        self._range: IPv4Network | None = None
        self._mtu = self._uplink_mtu = _DEFAULT_MTU
        self._wired: dict[str, IPv4Address] = {}
        self._last: IPv4Address | None = None
        # Load balancer addresses held by this node. None until first decided; existing ones are kept meanwhile.
        self._held: frozenset[IPv4Address] | None = None

    # --- PodNetwork

    @override
    async def attach(self, sandbox: str, namespace: Path, pod: Pod | None = None) -> str:
        return await self._run(lambda: self._attach(sandbox, namespace))

    @override
    async def detach(self, sandbox: str) -> None:
        self._leaving.add(sandbox)
        try:
            await self._run(lambda: self._detach_with_others(sandbox))
        finally:
            self._leaving.discard(sandbox)

    @override
    async def addresses(self) -> Mapping[str, str]:
        return await self._run(self._addresses)

    # --- for whoever runs it

    async def known_addresses(self, reread: bool) -> Mapping[str, str]:
        """Like `addresses`. Without `reread` the kernel is not asked, so sandboxes that have died may be among them."""
        return await self._run(self._addresses if reread else self._remembered_addresses)

    async def survey(self, peers: Sequence[Peer]) -> Survey:
        """How the kernel reaches these nodes.

        Raises:
            OSError: when it does not say.
        """
        return await self._run(lambda: self._survey(peers))

    async def configure(self, pods: IPv4Network, plans: Sequence[Plan]) -> None:
        """Make all links, settings and routes right; call it again to repair what others changed.

        Raises:
            OSError: when the kernel refuses something; what could be done is done.
        """
        await self._run(lambda: self._configure(pods, plans))

    @property
    def tunnel_problem(self) -> str:
        """Why a tunnel that is in use cannot be made; empty when all can."""
        return "" if self._kernel is None else self._kernel.transport.problem

    async def tunnelled(self) -> frozenset[IPv4Address]:
        """The addresses of the nodes that a tunnel leads to, as an earlier agent left it.

        Raises:
            OSError: when the kernel does not say.
        """
        # (The sockets are opened in the thread.)
        return await self._run(lambda: self._open().transport.tunnelled())  # noqa: PLW0108

    async def hold(self, addresses: frozenset[Address]) -> frozenset[Address]:
        """Answer for these addresses of load balancers, and for no others; returns those that are new here.

        All of them are announced to the neighbours.

        Raises:
            OSError: when the kernel refuses.
        """
        ipv4 = frozenset(address for address in addresses if isinstance(address, IPv4Address))
        ipv6 = frozenset(address for address in addresses if isinstance(address, IPv6Address))
        return await self._run(lambda: self._hold(ipv4) | self._hold_ipv6(ipv6))

    async def close(self) -> None:
        """End the thread; what is wired stays."""
        await self._run(self._close)
        self._thread.shutdown()

    # --- in the thread

    def _survey(self, peers: Sequence[Peer]) -> Survey:
        uplink = self._open().links.uplink(self._settings.address)
        # While the node's address is gone, the uplink is what it was.
        self._uplink_mtu = uplink.mtu if uplink else self._uplink_mtu
        return self._open().transport.survey(peers, self._uplink_mtu)

    def _configure(self, pods: IPv4Network, plans: Sequence[Plan]) -> None:
        links, transport = self._open().links, self._open().transport
        uplink = links.uplink(self._settings.address)
        self._mtu = self._uplink_mtu - transport.overhead(plans)
        gateway = self._gateway(pods)
        bridge = links.ensure_bridge(gateway, [self._settings.dns, *self._held_addresses(links)], self._mtu)
        sysctl.apply(uplink.name if uplink else "")
        if self._range != pods:
            self._load(links)
            self._range = pods
            log.info("pods of this node: %s on %s, MTU %d", pods, BRIDGE, self._mtu)
        # A process of the node that asks for a service sends from the gateway's address, which the other nodes have a
        # route to; and it needs some route to the services' range before the address is translated at all.
        own = self._settings.address if uplink else None
        to_services = Route(self._settings.services, bridge, source=own if self._settings.by_cni else gateway.ip)
        routes, tunnels = transport.connect(pods, plans, self._uplink_mtu, [to_services])
        ipv6 = self._open().ipv6
        if ipv6 is not None:
            ipv6.configure(pods, uplink, self._settings.address, routes, tunnels)
        self._resize(links)

    def _gateway(self, pods: IPv4Network) -> IPv4Interface:
        """A CNI plugin needs the node's range for its own links; our bridge then only holds the DNS address."""
        return IPv4Interface(self._settings.dns) if self._settings.by_cni else gateway_of(pods)

    def _resize(self, links: Links) -> None:
        """Give pods that run the MTU of this moment: the uplink's was changed, or a tunnel came or went."""
        resized = [port for port in links.ports() if port.address is not None and port.mtu != self._mtu]
        if resized:
            count = mtu.resize(links, resized, self._mtu)
            log.info("changed the MTU of %d of %d running pods to %d", count, len(resized), self._mtu)

    def _held_addresses(self, links: Links) -> Collection[IPv4Address]:
        if self._held is not None:
            return self._held
        own = links.own_addresses()
        return [address for address in own if any(address in network for network in self._settings.balancers)]

    def _hold(self, addresses: frozenset[IPv4Address]) -> frozenset[IPv4Address]:
        links = self._open().links
        before = frozenset(self._held_addresses(links))
        self._held = addresses
        if self._range is not None:
            links.ensure_bridge(self._gateway(self._range), [self._settings.dns, *addresses], self._mtu)
        for address in addresses:
            interface = links.towards(address, self._settings.address)
            if interface is not None:
                arp.announce(interface, address)
        return addresses - before

    def _hold_ipv6(self, addresses: frozenset[IPv6Address]) -> frozenset[IPv6Address]:
        kernel, pool = self._open(), self._settings.balancers_v6
        if kernel.ipv6 is None or not pool:
            return frozenset()
        return kernel.ipv6.hold(addresses, pool, kernel.links.uplink(self._settings.address))

    def _attach(self, sandbox: str, namespace: Path) -> str:
        if self._settings.by_cni:
            raise NetworkError(f"{sandbox}: pod_transport is cni, but no CNI plugin has given the pod an address")
        pods = self._range
        if pods is None:
            raise NetworkError(f"{sandbox}: this node has no pod range yet (Node.spec.podCIDR)")
        links = self._open().links
        gateway = gateway_of(pods).ip
        try:
            descriptor = os.open(namespace, os.O_RDONLY | os.O_CLOEXEC)
        except OSError as error:
            raise NetworkError(f"{sandbox}: cannot open the namespace {namespace}: {error.strerror}") from error
        try:
            assigned = self._wired.get(sandbox)
            if assigned is not None and assigned in pods and links.is_wired(sandbox, assigned, gateway, descriptor):
                self._wire_ipv6(pods, assigned, descriptor)
                return str(assigned)
            # Any existing interface is unfinished or belongs to an earlier namespace of the sandbox.
            self._detach(sandbox)
            address = self._allocate(links, pods, sandbox)
            links.wire(sandbox, address, gateway, descriptor, self._mtu)
            self._wire_ipv6(pods, address, descriptor)
        except OSError as error:
            self._detach_after_failure(sandbox)
            raise NetworkError(f"{sandbox}: cannot be wired: {error.strerror or error}") from error
        finally:
            os.close(descriptor)
        self._wired[sandbox] = self._last = address
        return str(address)

    def _wire_ipv6(self, pods: IPv4Network, address: IPv4Address, namespace: int) -> None:
        ipv6 = self._open().ipv6
        if ipv6 is not None:
            ipv6.wire(pods, address, namespace)

    def _allocate(self, links: Links, pods: IPv4Network, sandbox: str) -> IPv4Address:
        address = next_free(pods, self._wired.values(), self._last)
        if address is None:
            # Sandboxes that died took their interfaces with them.
            self._load(links)
            address = next_free(pods, self._wired.values(), self._last)
        if address is None:
            raise NetworkError(f"{sandbox}: no address is free in {pods}")
        return address

    def _detach(self, sandbox: str) -> None:
        try:
            self._open().links.unwire(sandbox)
        except OSError as error:
            raise NetworkError(f"{sandbox}: cannot be taken off the network: {error.strerror}") from error
        self._wired.pop(sandbox, None)

    def _detach_with_others(self, sandbox: str) -> None:
        """Also removes the interfaces of those who wait behind it, who then find nothing left to wait for."""
        leaving = self._leaving.copy()
        if sandbox in leaving:
            self._leaving.difference_update(leaving)
            # If this fails, each one's own attempt says why.
            with contextlib.suppress(OSError):
                self._open().links.unwire_together(leaving)
        self._detach(sandbox)

    def _detach_after_failure(self, sandbox: str) -> None:
        try:
            self._detach(sandbox)
        except NetworkError as error:
            log.warning("%s", error)

    def _addresses(self) -> Mapping[str, str]:
        self._load(self._open().links)
        return self._remembered_addresses()

    def _remembered_addresses(self) -> Mapping[str, str]:
        return {sandbox: str(address) for sandbox, address in self._wired.items()}

    def _load(self, links: Links) -> None:
        """Read the wired sandboxes from the kernel, and remove unfinished interfaces."""
        wired = {}
        for port in links.ports():
            if port.address is None:
                links.remove(port.name)
            else:
                wired[port.sandbox] = port.address
        self._wired = wired
        if self._last is None and wired:
            self._last = max(wired.values())

    def _open(self) -> _Kernel:
        if self._kernel is None:
            ipv6 = self._settings.ipv6
            self._kernel = _Kernel(
                Links(), Transport(self._settings), IPv6PodNetwork(ipv6) if ipv6 is not None else None
            )
        return self._kernel

    def _close(self) -> None:
        if self._kernel is not None:
            self._kernel.links.close()
            self._kernel.transport.close()
            if self._kernel.ipv6 is not None:
                self._kernel.ipv6.close()

    async def _run(self, work: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._thread, work)
