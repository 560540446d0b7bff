"""The node's network as one: pod network, routes, service routing, DNS."""

from __future__ import annotations

import asyncio
import logging
import re
import shutil
from collections.abc import Awaitable, Callable
from contextlib import suppress
from ipaddress import IPv4Address

from kybern.backoff import Backoff
from kybern.client.informer import Informers
from kybern.client.interface import Client
from kybern.clock import Clock
from kybern.config.models import NodeConfig
from kybern.daemon import StartupError, require_root
from node.dns.directory import InformerDirectory
from node.dns.responder import Responder
from node.dns.server import DnsServer
from node.dns.upstream import Forwarder, Upstreams
from node.dns.zone import Zone
from node.network.admission import GuardedPodNetwork
from node.network.announcer import Announcer
from node.network.cni import cni_wiring
from node.network.informers import NetworkInformers
from node.network.interface import PodNetwork
from node.network.keys import KeyPublisher
from node.network.local_pods import LocalPods
from node.network.monitor import LinkMonitor
from node.network.nft import Table
from node.network.pods import LinuxPodNetwork
from node.network.policies.compiler import HOOKS, POLICY_TABLE
from node.network.policies.enforcer import PolicyEnforcer
from node.network.reconciler import NetworkReconciler
from node.network.settings import settings_of
from node.network.tools import RoutingError, run_tool
from node.proxy.conntrack import KernelFlows, NoFlows
from node.proxy.health_checks import HealthChecks
from node.proxy.ingress.process import FOLDER, Haproxy
from node.proxy.ingress.server import IngressServer
from node.proxy.iptables import IptablesRouting
from node.proxy.nftables import SERVICE_TABLE, NftablesRouting, ipv6_routing
from node.proxy.proxier import Proxier

log = logging.getLogger(__name__)


class NetworkStack:
    """What the agent starts.

    `pod_network` can be used from the start: it refuses (NetworkError) until the node has its range. `run` keeps
    everything going until it is cancelled, and leaves links and rules in force then. Informers are shared: pass the
    agent's own `Informers` and run them there (after this was made), or none to have them made and run here.
    `pods` follows the agent's informer of this node's pods.
    """

    def __init__(self, config: NodeConfig, client: Client, clock: Clock, informers: Informers | None = None) -> None:
        """Nothing is touched before `run`.

        Raises:
            StartupError: when the configuration's ranges or addresses are not valid; the text names the field.
        """
        settings = settings_of(config)
        self._informers = Informers(client) if informers is None else informers
        self._runs_informers = informers is None
        shared = self.informers = NetworkInformers(self._informers)
        self._network = LinuxPodNetwork(settings)
        self._reconciler = NetworkReconciler(settings, shared.nodes, self._network, self._learn_tunnelled)
        self._keys: KeyPublisher | None = None
        if settings.transport == "wireguard":
            self._keys = KeyPublisher(settings.wireguard_key, settings.node, shared.nodes, client)
        grace = config.cluster.node_grace_period
        self._announcer = Announcer(settings, shared, self._network, client, clock, grace)
        self._checks = HealthChecks(settings.node, shared)
        self._ingress_folder = config.data_dir / FOLDER
        self._ingress: IngressServer | None = None
        if config.ingress is not None:
            ports = (config.ingress.http_port, config.ingress.https_port)
            self._ingress = IngressServer(
                client, self._informers, self._ingress_folder, ports, clock, ipv6=settings.second is not None
            )
        self.pods = LocalPods()
        self._uses_nftables = config.service_routing == "nftables"
        routing = NftablesRouting(settings) if self._uses_nftables else IptablesRouting(settings)
        self.proxier = Proxier(settings.node, shared, routing, KernelFlows(), clock, self.pods)
        self._proxier6: Proxier | None = None
        routing6 = ipv6_routing(settings)
        if routing6 is not None:
            self._proxier6 = Proxier(settings.node, shared, routing6, NoFlows(), clock, self.pods, settings.second)
        self.policies = PolicyEnforcer(
            self._informers, self.pods, Table("inet", POLICY_TABLE, HOOKS), clock, settings.second
        )
        proxiers = filter(None, (self.proxier, self._proxier6))
        self._cni = cni_wiring(config)
        self._guarded = GuardedPodNetwork(self._cni or self._network, self.pods, [*proxiers, self.policies])
        try:
            upstreams = Upstreams(config.upstream_dns, settings.dns, clock)
        except ValueError as error:
            raise StartupError(f"upstream_dns: {error}") from error
        directory = InformerDirectory(shared)
        responder = Responder(Zone(settings, directory), directory, Forwarder(upstreams, clock))
        self._dns = DnsServer(responder, str(settings.dns))

    @property
    def pod_network(self) -> PodNetwork:
        """The pod network, for the agent."""
        return self._guarded

    async def ready(self) -> None:
        """Wait until pods can be wired, service rules are in force and DNS answers.

        Needs the Node object with its range: do not wait for this before the node is registered.
        """
        for part in (self._reconciler, self.proxier, self._dns, self._proxier6):
            if part is not None:
                await part.ready.wait()

    async def run(self) -> None:
        """Run all parts until cancelled.

        Raises:
            StartupError: when this host cannot do it: no root, no iptables.
        """
        require_root("the pod network")
        if self._uses_nftables:
            await _require_nft("service_routing: nftables")
        elif shutil.which("iptables-restore") is None or shutil.which("iptables-save") is None:
            raise StartupError("service routing needs iptables-save and iptables-restore: install iptables")
        else:
            # What the other backend may have left.
            with suppress(RoutingError):
                await Table("ip", SERVICE_TABLE, {}).remove()
        # What an earlier agent found holds until this one has looked: rules that are in force must not flap.
        with suppress(OSError):
            self.proxier.set_tunnelled(await self._network.tunnelled())
        parts: dict[str, Callable[[], Awaitable[None]]] = {
            "pod network": self._reconciler.run,
            "link monitor": LinkMonitor(self._reconciler.check).run,
            "service routing": self.proxier.run,
            "load balancers": self._announcer.run,
            "health checks": self._checks.run,
            "network policies": self.policies.run,
            "cluster DNS": self._dns.run,
        }
        if self._cni is not None:
            parts["CNI cleanup"] = self._cni.run
        if self._proxier6 is not None:
            await _require_nft("cluster.service_cidr_v6")
            parts["service routing of IPv6"] = self._proxier6.run
        if self._keys is not None:
            if shutil.which("wg") is None:
                raise StartupError("cluster.pod_transport: wireguard needs wg: install wireguard-tools")
            parts["WireGuard key"] = self._keys.run
        parts |= await self._ingress_part()
        async with asyncio.TaskGroup() as tasks:
            if self._runs_informers:
                tasks.create_task(self._informers.run(), name="network informers")
            for name, run in parts.items():
                tasks.create_task(_supervise(name, run), name=name)

    async def _ingress_part(self) -> dict[str, Callable[[], Awaitable[None]]]:
        if self._ingress is None:
            # It may have been turned off since the last agent started it.
            with suppress(RoutingError):
                await Haproxy(self._ingress_folder).stop()
            return {}
        if shutil.which("haproxy") is None:
            raise StartupError("ingress needs haproxy: install haproxy")
        return {"ingress": self._ingress.run}

    def _learn_tunnelled(self, nodes: frozenset[IPv4Address]) -> None:
        self.proxier.set_tunnelled(nodes)

    async def close(self) -> None:
        """Stop the pod network's thread; `pod_network` must not be used afterwards."""
        await self._network.close()


async def _require_nft(setting: str) -> None:
    try:
        said = await run_tool("", "nft", "--version", package="nftables")
    except RoutingError as error:
        raise StartupError(f"{setting} needs nft: install nftables") from error
    # Older versions cannot use a random number in the key of a map.
    if [int(part) for part in re.findall(r"\d+", said)[:3]] < [1, 0, 6]:
        raise StartupError(f"{setting} needs nft 1.0.6 or newer, but this host has {said.strip()}")


async def _supervise(name: str, run: Callable[[], Awaitable[None]]) -> None:
    """Each part handles the failures that it knows; one that it does not know must not end the others."""
    backoff = Backoff(base=1.0, cap=30.0)
    while True:
        try:
            await run()
        except Exception:
            wait = backoff.next()
            log.exception("%s failed; starting it again in %.1f s", name, wait)
            await asyncio.sleep(wait)
