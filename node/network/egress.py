"""Keeps pods from a cloud's metadata service, and those of a drill inside the cluster. Writes one table of nftables.

Connections are refused and not dropped, so that a program which looks for a cloud's credentials goes on at once.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress

from typing_extensions import override

from kybern.api.helpers.pods.pod_security import LABEL_PREFIX
from kybern.api.types import Namespace
from kybern.client.informer import Informer
from kybern.clock import Clock
from kybern.config.live import LiveSettings
from kybern.key import Key
from node.network import metadata
from node.network.ipam import Address, Network
from node.network.linux.links import BRIDGE
from node.network.linux.nft import Element, RulesetFragment, Table
from node.network.local_pods import LocalPods
from node.network.pods.policy_gate import Enforcer
from node.network.rule_sync import RuleSyncLoop
from node.network.settings import DNS_PORT, NetworkSettings

EGRESS_TABLE = "kybern-egress"
# After Services have translated the destination, and after network policies.
_HOOKS = {"forward": "{ type filter hook forward priority -8; policy accept; }"}
_FAMILIES = {4: "ip", 6: "ip6"}
_SETS = {
    f"{ip}-{name}": f"{{ type ipv{version}_addr; }}"
    for version, ip in _FAMILIES.items()
    for name in ("trusted", "hosts")
}
_RESYNC_INTERVAL = 60.0
_RESYNC_DUTY_CYCLE = 0.02
_NAMESPACES_TIMEOUT = 10.0


def may_reach_metadata(name: str, namespace: Namespace | None) -> bool:
    """Whether the pods of a namespace may. Only an administrator sets its level, and this one allows `hostNetwork`."""
    level = None if namespace is None else namespace.metadata.labels.get(f"{LABEL_PREFIX}enforce")
    return name == "kube-system" or level == "privileged"


def compile_egress(
    settings: NetworkSettings, trusted: Iterable[Address], hosts: Iterable[Address] | None
) -> RulesetFragment:
    """The whole table. Pure.

    Args:
        settings: the node's.
        trusted: the pods that may reach the metadata service.
        hosts: in a drill, the addresses of nodes and masters; otherwise None.
    """
    forward, from_pod = ["ct direction reply accept"], [f"meta l4proto {{ tcp, udp }} th dport {DNS_PORT} accept"]
    ranges: list[Network] = [settings.pods, *([settings.ipv6.pods] if settings.ipv6 else [])]
    for pods in ranges:
        ip = _FAMILIES[pods.version]
        # A pod on our bridge may have further source ranges.
        source = f"{ip} saddr {pods}" if settings.by_cni else f"iifname {BRIDGE}"
        forward.append(f"{source} {ip} daddr != {pods} goto from-pod")
        # Only TCP, because some clouds have their NTP at the same address, and their DNS.
        services = ", ".join(str(network) for network in metadata.NETWORKS if network.version == pods.version)
        from_pod.append(f"{ip} daddr {{ {services} }} {ip} saddr != @{ip}-trusted meta l4proto tcp goto refuse")
        if hosts is not None:
            from_pod.append(f"ct state new {ip} daddr != @{ip}-hosts goto refuse")
    elements = {
        Element(f"{_FAMILIES[address.version]}-{name}", str(address))
        for name, addresses in (("trusted", trusted), ("hosts", hosts or ()))
        for address in addresses
    }
    # ICMP is rate-limited, but a reset does not find its way back through the translation of a Service's address.
    refuse = ("ct status dnat reject", "meta l4proto tcp reject with tcp reset", "reject")
    chains = {"forward": tuple(forward), "from-pod": tuple(from_pod), "refuse": refuse}
    return RulesetFragment(_SETS, chains, frozenset(elements))


class EgressGuard(Enforcer):
    """Keeps the table up to date. `run` writes it."""

    def __init__(
        self,
        settings: NetworkSettings,
        live: LiveSettings,
        pods: LocalPods,
        namespaces: Informer[Namespace],
        hosts: Callable[[], Iterable[Address]],
        clock: Clock,
    ) -> None:
        """`hosts` returns the addresses of nodes and masters. Call `hosts_changed` when they may be different."""
        self.loop = RuleSyncLoop("the rules that keep pods from the metadata service", clock)
        self._settings = settings
        self._live = live
        self._pods = pods
        self._namespaces = namespaces
        self._hosts = hosts
        self._table = Table("inet", EGRESS_TABLE, _HOOKS)
        self._written: RulesetFragment | None = None
        pods.on_change(lambda _: self.loop.changed())
        namespaces.on_change(lambda _old, _new: self.loop.changed())

    def hosts_changed(self) -> None:
        """The addresses of a node or a master may be different."""
        if self._live.current.drill:
            self.loop.changed()

    @override
    async def enforced(self, pod: Key) -> None:
        """Most pods change no rule, and wait for nothing."""
        # Static pods must start without the API.
        if self._pods.get(pod) is not None and self._written != self._desired():
            await self.loop.synced()

    async def run(self) -> None:
        """Write rules until cancelled. Leaves them in force."""
        # Until it is known who is exempt, the rules of the last agent stay.
        await self._pods.synced()
        with suppress(TimeoutError):
            async with asyncio.timeout(_NAMESPACES_TIMEOUT):
                await self._namespaces.synced()
        await self.loop.keep_written(self._write, _RESYNC_INTERVAL, _RESYNC_DUTY_CYCLE)

    async def _write(self, full: bool) -> None:
        desired = self._desired()
        self._table.put("(frame)", desired)
        await self._table.apply(full=full)
        self._written = desired

    def _desired(self) -> RulesetFragment:
        ipv6 = self._settings.ipv6
        trusted = [
            placed.address
            for placed in self._pods.all()
            if may_reach_metadata(placed.pod.namespace, self._namespaces.get(Key("", placed.pod.namespace)))
        ]
        trusted_v6 = [] if ipv6 is None else filter(None, map(ipv6.address, trusted))
        hosts = list(self._hosts()) if self._live.current.drill else None
        return compile_egress(self._settings, (*trusted, *trusted_v6), hosts)
