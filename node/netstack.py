"""The node's network as one: pod network, routes, service routing, DNS."""

from __future__ import annotations

import asyncio
import logging
import re
import shutil
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from ipaddress import IPv4Address, IPv4Network
from typing import Any

from kybern import reasons
from kybern.api.records.nodes.machines import API_SERVICE, master_addresses
from kybern.client import kinds
from kybern.client.events import EventRecorder
from kybern.client.informer import Informer, Informers
from kybern.client.interface import Client
from kybern.clock import Clock
from kybern.config.live import LiveSettings
from kybern.config.models import NodeConfig
from kybern.config.rules.dualstack import Ipv6Ranges
from kybern.daemon import StartupError, require_root
from kybern.findings import Finding, Next
from kybern.formatting import sentence, several
from kybern.key import Key
from kybern.pb.v1 import node_agent_pb2 as pb
from kybern.reasons import FindingReason
from kybern.tasks import supervise
from node.dns.stack import DnsStack
from node.dns.upstream import Forwarder
from node.findings import on_node, see_log, warning
from node.network.egress import EGRESS_TABLE, EgressGuard
from node.network.informers import NetworkInformers
from node.network.interface import PodNetwork
from node.network.ipam import Address, Network, parse_address, parse_any
from node.network.l2_announcer import L2Announcer
from node.network.linux import sysctl
from node.network.linux.commands import RoutingError, run_tool
from node.network.linux.fd_store import FdStore
from node.network.linux.firewall_monitor import FirewallMonitor
from node.network.linux.host_addresses import HostAddresses
from node.network.linux.monitor import LinkMonitor
from node.network.linux.nft import NftCommand, Table
from node.network.local_pods import LocalPods
from node.network.overlay.handover import HANDOVER_TABLE, RouteHandover
from node.network.overlay.pathfinder import PathFinder
from node.network.overlay.paths import VXLAN
from node.network.overlay.peers import is_private
from node.network.overlay.publisher import Publisher
from node.network.perimeter import Perimeter
from node.network.pods import docker_resolver
from node.network.pods.bridge import LinuxPodNetwork
from node.network.pods.cni import cni_wiring
from node.network.pods.policy_gate import Enforcer, GuardedPodNetwork
from node.network.policies.compiler import HOOKS, POLICY_TABLE
from node.network.policies.enforcer import PolicyEnforcer
from node.network.problems import ObjectProblems
from node.network.reconciler import NetworkReconciler
from node.network.settings import settings_of
from node.network.source_guard import SOURCE_TABLE, SourceGuard
from node.proxy import legacy
from node.proxy.connections import Endpoints, pods_behind, try_endpoints, visit
from node.proxy.conntrack import Conntrack, KernelConntrack, NoConntrack
from node.proxy.health_checks import HealthCheckServer
from node.proxy.ingress.launcher import ProxyLauncher
from node.proxy.interface import RoutingBackend
from node.proxy.iptables import IptablesRouting
from node.proxy.loopback import LoopbackPorts
from node.proxy.loopback_relays import PodRelays, ServiceRelays
from node.proxy.model import Target
from node.proxy.nftables import SERVICE_TABLE, NftablesRouting, ipv6_routing
from node.proxy.proxier import Proxier
from node.proxy.published import obstacles
from node.proxy.published.gate import Gate, follow_programs, in_use_elsewhere
from node.proxy.published.legacy import InheritedPorts
from node.proxy.published.rules import PORTS_TABLE
from node.proxy.reserved import Reserved, reserved_of
from node.proxy.rules import PREFIX
from node.standby.handover import Handover
from node.standby.records import Recorder
from node.standby.sockets import AgentSockets

log = logging.getLogger(__name__)

_MAX_PROBLEM_LENGTH = 400


class NetworkStack:
    """What the agent starts.

    `pod_network` can be used from the start: it refuses (NetworkError) until the node has its range. `run` keeps
    everything going until it is cancelled, and leaves links and rules in force then. Informers are shared: pass the
    agent's own `Informers` and run them there (after this was made), or none to have them made and run here.
    `pods` follows the agent's informer of this node's pods. With `outlives`, a stand-in serves the sockets of DNS and
    of the relays after this process has ended.
    """

    def __init__(
        self,
        config: NodeConfig,
        client: Client,
        clock: Clock,
        informers: Informers | None = None,
        live: LiveSettings | None = None,
        *,
        outlives: bool = False,
    ) -> None:
        """Nothing is touched before `run`.

        Raises:
            StartupError: when the configuration's ranges or addresses are not valid; the text names the field.
        """
        settings = self.settings = settings_of(config)
        self._live = live or LiveSettings(config.cluster)
        self._informers = Informers(client) if informers is None else informers
        self._runs_informers = informers is None
        shared = self.informers = NetworkInformers(self._informers)
        self._network = LinuxPodNetwork(settings)
        self.paths = PathFinder(settings, self._network)
        self._reconciler = NetworkReconciler(settings, shared.nodes, self.paths, self._learn_tunnelled)
        self.paths.changed = self._reconciler.check
        self._handover = RouteHandover(settings.pods, lambda: self.paths.plans, clock)
        self.perimeter = Perimeter(settings, self._live, shared.nodes, clock)
        self._publisher = Publisher(settings, shared.nodes, client, lambda: self._addresses.current or ())
        # The address at which this node has reached its master.
        self._master: IPv4Address | None = None
        shared.on_service_change(self._on_service)
        self._announcer = L2Announcer(settings, shared, self._network, client, clock, config.cluster.node_grace_period)
        self._ingress = ProxyLauncher(config, client, self._informers, clock, self._live)
        self._ingress.on_change = self._notify
        self.proxy_metrics, self.proxy_stats = self._ingress.metrics, self._ingress.stats
        self.access_log = self._ingress.access_log
        self.pods = LocalPods()
        self._events = EventRecorder(client, "kybern-network", clock, host=config.name)
        self._problems = ObjectProblems(self._events, config.data_dir / "refused-rules.json")
        reserved = settings.reserved_ports | {("tcp", port) for port in settings.local_ports}
        namespaces = self._informers.of(kinds.NAMESPACES)
        relays = (PodRelays(self.pods, settings.ipv6), ServiceRelays(shared.services, namespaces, settings.address))
        store = FdStore()
        loopback = [LoopbackPorts(source, self._problems, reserved, store, self._was_in_use) for source in relays]
        # Called when `address_problem` or `proxy_problem` may have changed.
        self.on_change: Callable[[], None] = lambda: None
        listening = parse_any(config.agent_address.rpartition(":")[0].strip("[]"))
        virtual = (settings.pods, settings.services, *settings.balancers)
        self._addresses = HostAddresses(settings.address, listening, virtual)
        routing = NftablesRouting(settings) if config.service_routing == "nftables" else IptablesRouting(settings)
        self._client, self._config = client, config
        self._gates: dict[Gate, Proxier] = {}
        self.proxier = self._make_proxier(routing, KernelConntrack(), clock, None)
        routing6 = ipv6_routing(settings)
        self._proxier6 = None if routing6 is None else self._make_proxier(routing6, NoConntrack(), clock, settings.ipv6)
        self.proxiers = [*filter(None, (self.proxier, self._proxier6))]
        self._checks = HealthCheckServer(settings.node, shared, self.proxiers, clock, self._has_cloud)
        self._policies = self._informers.of(kinds.NETWORK_POLICIES)
        self.policies = PolicyEnforcer(
            self._informers,
            self.pods,
            Table("inet", POLICY_TABLE, HOOKS),
            clock,
            settings.ipv6,
            self._problems,
            services=settings.services,
            node=settings.node,
            by_cni=settings.by_cni,
            dns=settings.dns,
        )
        self._cni = cni_wiring(config)
        self._sources: SourceGuard | None = None
        if not settings.by_cni:
            wired = self._network.known_addresses
            self._sources = SourceGuard(settings, wired, self.pods, namespaces, clock, self._problems)
        self._egress = EgressGuard(settings, self._live, self.pods, namespaces, self._hosts, clock)
        shared.nodes.on_change(lambda _old, _new: self._egress.hosts_changed())
        enforcers: list[Enforcer] = [*self.proxiers, self.policies, self._egress, *filter(None, [self._sources])]
        prepare = partial(docker_resolver.redirect, settings, self._problems)
        self._guarded = GuardedPodNetwork(
            self._cni or self._network, self.pods, enforcers, self._ports_changed, prepare
        )
        try:
            self._dns = DnsStack(settings, config.upstream_dns, self._live, shared, namespaces, self.pods, clock, store)
        except ValueError as error:
            raise StartupError(f"upstream_dns: {error}") from error
        self.pod_servers = self._dns.pod_servers
        recorder = Recorder(store, settings, config.upstream_dns, self._live, self._informers, self.pods)
        handover = Handover(config.data_dir, store) if outlives else None
        self.sockets = AgentSockets(
            store, self._dns.server, loopback, recorder, handover, (shared.synced, self.pods.synced), namespaces.synced
        )

    def _make_proxier(
        self, backend: RoutingBackend, flows: Conntrack, clock: Clock, ipv6: Ipv6Ranges | None
    ) -> Proxier:
        shared, settings = self.informers, self.settings

        def reserved() -> Reserved:
            hosts = reserved_of(settings, shared.nodes.all(), shared.slices_of(API_SERVICE), self._addresses.current)
            servers = ((parse_any(server.host), server.port) for server in self._dns.upstreams.current())
            name_servers = frozenset((host, port) for host, port in servers if host is not None)
            return replace(hosts, name_servers=name_servers, has_cloud=self._has_cloud())

        others = partial(in_use_elsewhere, shared.nodes, settings.node)
        pods = settings.pods if ipv6 is None else ipv6.pods
        inherited = InheritedPorts(self._config.data_dir, pods.version, shared.services.all)
        gate = Gate(backend, pods, inherited, self._own_addresses, others)
        proxier = self._gates[gate] = Proxier(
            settings.node, shared, gate, flows, clock, self.pods, ipv6, reserved=reserved, problems=self._problems
        )
        return proxier

    def _has_cloud(self) -> bool:
        return bool(self._live.current.cloud_provider)

    def _hosts(self) -> list[Address]:
        """The addresses of nodes and masters."""
        shared = self.informers
        hosts = reserved_of(self.settings, shared.nodes.all(), shared.slices_of(API_SERVICE), None)
        return [*hosts.nodes, *hosts.masters, *filter(None, [self._master])]

    def _was_in_use(self, protocol: str, port: int) -> bool:
        return any(gate.was_in_use(protocol, port) for gate in self._gates)

    def _own_addresses(self) -> list[Address]:
        """The host's addresses, without those that it has for Services."""
        settings = self.settings
        virtual: list[Network] = [settings.services, *settings.balancers, *settings.balancers_v6]
        return [a for a in self._addresses.current or () if not any(a in network for network in virtual)]

    async def _load_inherited_ports(self) -> None:
        """Legacy (0.6.0): its agents have left their key, or under a CNI plugin at least the perimeter's table."""
        has_run = self.settings.wireguard_key.exists()
        with suppress(RoutingError):
            has_run = has_run or ("inet", SOURCE_TABLE) in await NftCommand().tables()
        for gate in self._gates:
            await asyncio.to_thread(gate.inherited.load, has_run=has_run)

    async def _run_pod_network(self) -> None:
        await self.perimeter.ready.wait()
        await self._reconciler.run()

    async def _run_handover(self) -> None:
        await self._reconciler.ready.wait()
        await self._handover.run()

    async def _wait_for_bound_connections(self) -> None:
        """Legacy (0.6.0): see `node.proxy.legacy`."""

        def report(ranges: set[IPv4Network]) -> None:
            self.paths.bound = ranges
            self._reconciler.check()

        await self._reconciler.ready.wait()
        bound = await legacy.find_bound([plan.peer.pods for plan in self.paths.plans if plan.path == VXLAN])
        report(set(bound.values()))
        await legacy.follow_bound(bound, report)

    async def _follow_settings(self) -> None:
        current = self._live.current
        while True:
            if self.settings.set_pools(current):
                self._announcer.pool_changed()
            for proxier in self.proxiers:
                proxier.hosts_changed()
            self._egress.loop.changed()
            current = await self._live.changed(current)

    def set_claim(self, *, held: bool, displaced: bool) -> None:
        """Whether this machine is known to be the node, or known not to be; neither while no master has answered."""
        self._announcer.displaced = displaced
        self.paths.set_claim(held=held, displaced=displaced)
        self._publisher.held = held
        self._publisher.loop.changed()

    def set_master(self, host: str, seen: str) -> None:
        """The node has connected to the master at `host`, which sees it call from `seen`, if it says."""
        self._master, self._publisher.seen = parse_address(host), parse_address(seen)
        self._publisher.loop.changed()
        self._on_service(API_SERVICE)

    def _on_service(self, service: Key) -> None:
        """Masters in a private network list addresses that mean nothing to a node that reaches them from outside."""
        if service != API_SERVICE:
            return
        self._egress.hosts_changed()
        listed = [a for a in master_addresses(self.informers.slices_of(service)) if isinstance(a, IPv4Address)]
        master = self._master
        outside = master is not None and not is_private(master) and all(map(is_private, listed))
        aliases = dict.fromkeys(listed, master) if outside and master is not None else {}
        if aliases != self.paths.aliases:
            self.paths.aliases = aliases
            self.proxier.set_api_address(master if aliases else None)
            self._reconciler.check()

    @property
    def address_problem(self) -> str:
        """Why other hosts cannot reach this one at the node's address; empty when nothing is known against it."""
        return self._addresses.problem

    @property
    def proxy_problem(self) -> str | None:
        """Why the Ingress proxy does not listen; empty when it does, None without one."""
        return self._ingress.problem

    def proxy_ports(self) -> tuple[int, ...]:
        """The ports on which the Ingress proxy listens now."""
        return self._ingress.ports if self._ingress.problem == "" else ()

    def proxy_entrance(self) -> Target | None:
        """Where the Ingress proxy takes visitors' plain HTTP now, if it listens."""
        return next((Target(self.settings.address, port) for port in self.proxy_ports()), None)

    async def proxy_has_stopped(self, addresses: Collection[str]) -> bool:
        """Return whether the Ingress proxy is known to send no request to these addresses."""
        return await self._ingress.has_stopped(addresses)

    async def connect(self, service: Key, as_proxy: bool) -> pb.ConnectResponse:
        """Try the endpoints of a Service as the Ingress proxy does, or as the node does for a node port.

        Raises:
            StatusError: while the proxy is starting.
        """

        def endpoints() -> Endpoints:
            if as_proxy:
                return self._ingress.endpoints(service)
            return pods_behind(self.informers.slices_of(service), self.settings.pods)

        async def in_the_way(target: Target) -> Sequence[Key]:
            return await self.policies.in_the_way(service.namespace, target.address, target.port, as_proxy=as_proxy)

        async def proxy_error() -> int:
            return await visit(entrance) if as_proxy and (entrance := self.proxy_entrance()) else 0

        response, error = await asyncio.gather(try_endpoints(endpoints, in_the_way, as_proxy=as_proxy), proxy_error())
        response.by_cni, response.proxy_error = self.settings.by_cni, error
        return response

    async def published(self, request: pb.PublishedRequest) -> pb.PublishedResponse:
        """Say what keeps visitors from the published ports of a Service or a pod."""
        held = [a for a in self._addresses.current or () if any(a in pool for pool in self.settings.balancers)]
        ports = {(port.protocol, port.port) for port in request.ports}
        inherited = next(iter(self._gates)).inherited.of(request.namespace, ports)
        return await asyncio.to_thread(obstacles.examine, request, self._own_addresses(), held, inherited)

    def load_balancers(self) -> tuple[str, ...]:
        """The addresses and ranges of the load balancers that the settings list for the Ingress proxy."""
        return self._ingress.load_balancers

    @property
    def degraded(self) -> str:
        """Which rules and routes are not as they should be; empty when all are."""
        return "; ".join(problem[:_MAX_PROBLEM_LENGTH] for _, problem, _ in self._faults())

    def _faults(self) -> list[tuple[FindingReason, str, Next]]:
        """Reason, problem and next step for each part that is not as it should be."""
        rules = see_log("make sure that iptables and nft work, and that the kernel has their modules")
        listeners = on_node("stop the program that has the port", f"sudo ss -tulpn 'sport = {self.settings.dns_port}'")
        remedy = "install -y wireguard-tools; if another program has the UDP port, stop it or set wireguard_port"
        tunnels = on_node(remedy, "sudo ss -ulpn")
        of_gates = (gate.problem for gate in self._gates if gate.problem)
        faults = [
            (reasons.SERVICE_RULES_STALE, "; ".join(p.loop.problem for p in self.proxiers if p.loop.problem), rules),
            (reasons.PERIMETER_RULES_STALE, self.perimeter.loop.problem or next(of_gates, ""), rules),
            (reasons.POLICY_RULES_STALE, self.policies.loop.problem or self._egress.loop.problem, rules),
            (reasons.ROUTES_STALE, self._reconciler.problem, see_log()),
            (reasons.TUNNEL_FAILED, self._network.tunnel_problem, tunnels),
            (reasons.CLUSTER_DNS_DOWN, self._dns.server.problem, listeners),
        ]
        if self._sources is not None:
            faults.append((reasons.SOURCES_UNCHECKED, self._sources.loop.problem or self._sources.unsupported, rules))
        if unreachable := self.unreachable:
            problem = f"no route leads to the pods of {len(unreachable)} node(s), such as {unreachable[0]}"
            step = on_node(
                "add a route to their addresses; behind a router, pod_transport must not be direct", "ip route"
            )
            faults.append((reasons.ROUTE_MISSING, problem, step))
        return [fault for fault in faults if fault[1]]

    async def findings(self) -> list[Finding]:
        """What the network's parts know to be wrong."""
        found = [
            Finding(reason, f"The node's network is degraded: {sentence(problem, _MAX_PROBLEM_LENGTH)}.", step)
            for reason, problem, step in self._faults()
        ]
        # Such a node works as it did, with one guard less.
        found = [warning(f.reason, f.cause, f.next) if f.reason == reasons.SOURCES_UNCHECKED else f for f in found]
        if problem := self.address_problem:
            cause = f"Other hosts cannot reach the node: {problem}."
            found.append(Finding(reasons.NODE_ADDRESS_GONE, cause, on_node("see its addresses", "ip address")))
        if exposed := self.paths.exposed():
            cause = (
                f"The node's pods talk to those of {several(exposed)} in clear text, because WireGuard does not "
                "work. Over public addresses that ends at a reboot, unless pod_transport is vxlan."
            )
            step = Next(
                f"Allow UDP port {self.settings.wireguard_port} between these nodes, for WireGuard. On either",
                "sudo wg show",
            )
            if not self.paths.own.has_wireguard:
                step = on_node("install WireGuard's tools", "sudo apt-get install -y wireguard-tools")
            found.append(warning(reasons.POD_TRAFFIC_UNENCRYPTED, cause, step))
        if problem := self._reconciler.range_problem:
            step = Next("See the node's range and events", f"kubectl describe node {self.settings.node}")
            found.append(Finding(reasons.POD_RANGE_MISSING, f"The node cannot give pods addresses: {problem}.", step))
        if problem := self._announcer.problem:
            cause = f"The node cannot answer for the addresses of its load balancers: {problem}."
            found.append(Finding(reasons.LOAD_BALANCER_ADDRESS_NOT_HELD, cause, see_log()))
        if (limit := sysctl.exhausted_conntrack()) is not None:
            cause = (
                f"The node's table of {limit:,} tracked connections is nearly full. A full one drops new connections."
            )
            step = on_node("enlarge it", f"sudo sysctl net.netfilter.nf_conntrack_max={2 * limit}")
            found.append(warning(reasons.CONNTRACK_FILLING, cause, step))
        return found

    async def silent_name_servers(self) -> list[Finding]:
        """Findings for the upstream servers, and those of stub domains, if none of them answers."""
        found = []
        if problem := await self._dns.forwarder.problem(()):
            cause = f"The node's pods cannot resolve names outside the cluster: {problem}."
            step = on_node("check its name servers, or set upstream_dns in node.yaml", "cat /etc/resolv.conf")
            found.append(warning(reasons.UPSTREAM_DNS_DOWN, cause, step))
        stubs = {name: stub for name, stub in self._dns.resolver.stubs.items() if isinstance(stub, Forwarder)}
        answers = await asyncio.gather(*(stub.problem(name) for name, stub in stubs.items()))
        if silent := [f"{'.'.join(name)} ({problem})" for name, problem in zip(stubs, answers, strict=True) if problem]:
            step = Next("Check those servers, or correct dns.stub_domains", "kybern config get dns")
            found.append(
                warning(reasons.STUB_DNS_DOWN, f"The node's pods cannot resolve names in {several(silent)}.", step)
            )
        return found

    @property
    def unreachable(self) -> tuple[str, ...]:
        """The names of the nodes that no route leads to."""
        return tuple(sorted(plan.peer.name for plan in self.paths.plans if plan.path is None))

    @property
    def followed(self) -> list[Informer[Any]]:
        """The informers that the network always has."""
        return [self.informers.services, self.informers.slices, self.informers.nodes, self._policies]

    @property
    def pod_network(self) -> PodNetwork:
        """The pod network, for the agent."""
        return self._guarded

    async def ready(self) -> None:
        """Wait until pods can be wired, service rules are in force and DNS answers.

        Needs the Node object with its range: do not wait for this before the node is registered.
        """
        for part in (self._reconciler, self.proxier, self._dns.server, self._proxier6):
            if part is not None:
                await part.ready.wait()

    async def run(self) -> None:
        """Run all parts until cancelled.

        Raises:
            StartupError: when this host cannot do it: no root, no iptables.
        """
        require_root("the pod network")
        if self._config.service_routing == "nftables":
            await _require_nft("service_routing: nftables")
        elif shutil.which("iptables-restore") is None or shutil.which("iptables-save") is None:
            raise StartupError("service routing needs iptables-save and iptables-restore: install iptables", retry=True)
        else:
            # What the other backend may have left.
            with suppress(RoutingError):
                await Table("ip", SERVICE_TABLE, {}).remove()
        # What an earlier agent found holds until this one has looked: rules that are in force must not flap.
        with suppress(OSError):
            self.perimeter.tunnelled = await self._network.tunnelled()
            self.proxier.set_tunnelled(self.perimeter.tunnelled)
        self._read_addresses()
        await self._load_inherited_ports()
        self.paths.bound = None
        writers = {gate: proxier.programs_changed for gate, proxier in self._gates.items()}
        parts: dict[str, Callable[[], Awaitable[None]]] = {
            "perimeter": self.perimeter.run,
            "pod network": self._run_pod_network,
            "connections from before WireGuard": self._run_handover,
            "connections bound to VXLAN": self._wait_for_bound_connections,
            "link monitor": LinkMonitor(self._reconciler.check, self._read_addresses).run,
            "firewall monitor": self._firewall_monitor().run,
            "network events": self._events.run,
            "network problems": self._problems.run,
            "service routing": self.proxier.run,
            "programs of the host": partial(
                follow_programs, writers, self.informers.nodes, self.settings.node, self._client
            ),
            "load balancers": self._announcer.run,
            "health checks": self._checks.run,
            "cluster DNS and relays": self.sockets.run,
            "network policies": self.policies.run,
            "egress guard": self._egress.run,
            "network settings": self._follow_settings,
            "ingress": self._ingress.run,
        }
        if self._sources is not None:
            parts["source guard"] = self._sources.run
        if self._cni is not None:
            parts["CNI cleanup"] = self._cni.run
        if self._proxier6 is not None:
            await _require_nft("cluster.service_cidr_v6")
            parts["service routing of IPv6"] = self._proxier6.run
        if self.settings.transport == "wireguard" and shutil.which("wg") is None:
            raise StartupError("cluster.pod_transport: wireguard needs wg: install -y wireguard-tools", retry=True)
        if not self.settings.by_cni:
            parts |= {"path probes": self.paths.run, "key and addresses": self._publisher.run}
        if self._config.ingress is not None and shutil.which("haproxy") is None:
            raise StartupError("ingress needs haproxy: install haproxy", retry=True)
        async with asyncio.TaskGroup() as tasks:
            if self._runs_informers:
                tasks.create_task(self._informers.run(), name="network informers")
            for name, run in parts.items():
                tasks.create_task(supervise(name, run), name=name)

    def _firewall_monitor(self) -> FirewallMonitor:
        def repair_services() -> None:
            for proxier in self.proxiers:
                proxier.loop.repair()

        def repair_sources() -> None:
            self.perimeter.loop.repair()
            if self._sources is not None:
                self._sources.loop.repair()

        def review_inherited_ports() -> None:
            if any(gate.inherited.in_force for gate in self._gates):
                repair_services()

        repairs: dict[bytes, Callable[[], None]] = {
            # Legacy (0.6.0): any new rule may name a port that is open since an upgrade.
            b"": review_inherited_ports,
            PORTS_TABLE.encode(): repair_services,
            PREFIX.encode(): repair_services,
            # The other tables' names begin with this one.
            f"{SERVICE_TABLE}\0".encode(): repair_services,
            POLICY_TABLE.encode(): self.policies.loop.repair,
            EGRESS_TABLE.encode(): self._egress.loop.repair,
            HANDOVER_TABLE.encode(): self._handover.loop.repair,
            SOURCE_TABLE.encode(): repair_sources,
        }
        return FirewallMonitor(repairs, repair_services)

    def _read_addresses(self) -> None:
        try:
            changed = self._addresses.refresh()
        except OSError as error:
            log.warning("the addresses of this host cannot be read: %s", error.strerror)
            return
        if changed:
            for proxier in self.proxiers:
                proxier.hosts_changed()
            self.perimeter.loop.changed()
            self._publisher.loop.changed()
            self._reconciler.check()
            self._notify()

    def _notify(self) -> None:
        self.on_change()

    def _ports_changed(self, attached: bool) -> None:
        if self._sources is not None:
            self._sources.ports_changed(attached)

    def _learn_tunnelled(self) -> None:
        self._handover.loop.changed()
        self.proxier.set_tunnelled(frozenset(plan.peer.address for plan in self.paths.plans if plan.tunnelled))

    async def close(self) -> None:
        """Stop the pod network's thread; `pod_network` must not be used afterwards."""
        self.sockets.close()
        await self._network.close()


async def _require_nft(setting: str) -> None:
    try:
        output = await run_tool("", "nft", "--version", package="nftables")
    except RoutingError as error:
        raise StartupError(f"{setting} needs nft: install nftables", retry=True) from error
    # Older versions cannot use a random number in the key of a map.
    if [int(part) for part in re.findall(r"\d+", output)[:3]] < [1, 0, 6]:
        raise StartupError(f"{setting} needs nft 1.0.6 or newer, but this host has {output.strip()}", retry=True)
