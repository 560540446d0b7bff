"""Checks that this node's pods reach the cluster DNS and the pod networks of a few other nodes.

The packets start in the network namespace of a pod that runs anyway, and so pass the bridge and the forwarding rules.
If there is none, or they get lost, they start on the node: that tells a fault of this node from one on the way.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from ipaddress import IPv4Address
from itertools import islice
from pathlib import Path

from kybern import reasons
from kybern.api.types import Node
from kybern.config.rules.dns import labels_of
from kybern.config.rules.dualstack import Ipv6Ranges
from kybern.findings import Finding, Next, Ref
from kybern.formatting import several
from kybern.host import firewalls
from kybern.key import Key
from kybern.struct import replace
from node.findings import on_node
from node.health import packets
from node.health.packets import Reach
from node.netstack import NetworkStack
from node.network.linux.netlink import in_namespace
from node.network.overlay.peers import Peer, is_private, peers_of
from node.network.settings import NetworkSettings

MAX_PEERS = 3
_MAX_PODS = 2
# On a Node, with the value "true": its pods are not meant to reach those of other nodes.
ISOLATED = "kybern.io/isolated"
_SEE_RULES = "sudo nft list ruleset"


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of probing from one pod or from the node: which peers were reached, and whether DNS answered."""

    peers: Mapping[Peer, Reach]
    dns: bool

    @property
    def complete(self) -> bool:
        """Whether the cluster DNS has answered, and packets of all sizes have reached every peer."""
        return self.dns and all(reach is Reach.ALL for reach in self.peers.values())


def peers_to_try(nodes: Iterable[Node], settings: NetworkSettings, silent: Collection[str] = ()) -> list[Peer]:
    """Choose the nodes to probe: the next few ready nodes in a ring of all names, and a few that are `silent`. Pure."""
    ring = sorted(nodes, key=lambda node: (node.name < settings.node, node.name))
    if settings.by_cni or not ring or ring[0].name != settings.node or not _takes_part(ring[0]):
        return []
    peers = (peer for node in ring[1:] if _takes_part(node) for peer in peers_of([node], settings.node, settings.pods))
    following = list(islice(peers, MAX_PEERS))
    return [*following, *islice((peer for peer in peers if peer.name in silent), MAX_PEERS if silent else 0)]


def _takes_part(node: Node) -> bool:
    """Whether a node is probed: it is ready, is not being deleted, and is not marked as isolated."""
    return node.ready and not node.deleting and node.metadata.annotations.get(ISOLATED) != "true"


def findings_of(
    settings: NetworkSettings,
    from_pods: Sequence[Outcome],
    from_node: Outcome,
    pod: Key | None,
    sealed: Collection[str] = (),
) -> Iterator[Finding]:
    """Yield the findings about DNS and pod traffic that follow from the probes' results.

    `pod` names one of the probing pods. The node counts as healthy if any pod gets through. Pure.

    `sealed` names the peers that are behind NAT.
    """
    outcomes = from_pods or [from_node]
    if not any(outcome.dns for outcome in outcomes):
        who = f"Pod {pod} gets" if from_node.dns else "The node and its pods get"
        cause = f"{who} no answer from the cluster DNS at {settings.dns}, which the node's agent serves."
        step = on_node(f"look for a firewall rule that drops port 53 or {settings.dns_port}", _SEE_RULES)
        yield Finding(reasons.CLUSTER_DNS_UNREACHABLE, cause, step)
    reached = {peer: max(outcome.peers[peer] for outcome in outcomes) for peer in from_node.peers}
    if blocked := [p.name for p, reach in reached.items() if reach < from_node.peers[p]]:
        cause = f"Packets of pod {pod} do not get to {several(blocked)}, but those of the node itself do."
        step = on_node(f"look for a firewall rule that drops forwarded packets of {settings.pods}", _SEE_RULES)
        yield Finding(reasons.POD_TRAFFIC_BLOCKED, cause, step)
    for kind in (Reach.NONE, Reach.SMALL, Reach.LATE):
        lost = [peer for peer, reach in reached.items() if reach is kind and peer.name not in blocked]
        if len(lost) == len(reached) > 1:
            yield _packet_loss(
                kind, settings.node, [peer.name for peer in lost], _firewall_advice(settings, lost, sealed)
            )
            continue
        # All nodes blame the same one, so that one cause is one finding. Of only two, neither can tell which it is.
        for peer in lost:
            blamed = peer.name if len(reached) > 1 else max(peer.name, settings.node)
            other = settings.node if blamed == peer.name else peer.name
            finding = _packet_loss(kind, blamed, [other], _firewall_advice(settings, [peer], sealed))
            yield finding if len(reached) > 1 else replace(finding, details=(other,))


def _packet_loss(kind: Reach, blamed: str, others: Sequence[str], to_open: Next) -> Finding:
    """Return the finding that all packets, or large ones, get lost between a node and others, or are late."""
    pods = f"the pods of node {blamed} and those of {several(others)}"
    if kind is Reach.LATE:
        cause = f"Packets between {pods} take over {packets.LATE} s there and back, so requests time out."
        step = Next(
            "On these nodes, look for an overloaded link, or a wireguard-go that lacks CPU time", "sudo top -b -n 1"
        )
        return Finding(reasons.POD_NETWORK_BROKEN, cause, step, Ref("Node", blamed))
    if kind is Reach.SMALL:
        cause = f"Large packets get lost between {pods}, so connections hang: the network's MTU is below the hosts'."
        step = Next("On these nodes, lower the MTU of the interface to what the network carries", "ip link")
        return Finding(reasons.LARGE_PACKETS_LOST, cause, step, Ref("Node", blamed))
    return Finding(reasons.POD_NETWORK_BROKEN, f"No packets get through between {pods}.", to_open, Ref("Node", blamed))


def _firewall_advice(settings: NetworkSettings, peers: Sequence[Peer], sealed: Collection[str]) -> Next:
    """Return the advice on which ports or packets to allow between nodes, for the cluster's pod transport."""
    direct, vxlan = f"packets from {settings.pods}", f"UDP port {settings.vxlan_port}"
    wireguard = f"UDP port {settings.wireguard_port}"
    if all(peer.name in sealed for peer in peers):
        text = f"Allow {wireguard} into the nodes that are not behind NAT, and outbound UDP from those that are"
        return Next(f"{text}. On a node", "sudo wg show")
    public = not is_private(settings.address) or not any(is_private(peer.address) for peer in peers)
    if settings.transport == "auto" and public:
        text = f"Allow {wireguard} between these nodes; public addresses get clear text only with pod_transport=vxlan"
        return Next(f"{text}. On a node", "sudo wg show")
    needs = {"wireguard": wireguard, "vxlan": vxlan, "direct": direct}
    allow = needs.get(settings.transport, f"{direct}, {vxlan} and {wireguard}")
    return Next(f"Allow {allow} between these nodes, in the network and in their own firewalls", _SEE_RULES)


def _of_ipv6(finding: Finding, ipv6: Ipv6Ranges) -> Finding:
    """Reword a finding about the pod network for the case that only IPv6 packets get lost."""
    step = Next(f"On these nodes, look for a firewall rule that drops packets of {ipv6.pods}, or ICMPv6", _SEE_RULES)
    return replace(finding, cause=f"{finding.cause} This concerns only IPv6.", next=step)


def with_firewalld_step(finding: Finding, settings: NetworkSettings) -> Finding:
    """Replace the advice of a finding about blocked pod traffic with the command for firewalld.

    firewalld filters the packets of pods whatever Kybern's own rules accept. Pure.
    """
    if finding.reason not in (reasons.POD_TRAFFIC_BLOCKED, reasons.CLUSTER_DNS_UNREACHABLE):
        return finding
    ranges = [str(settings.pods), *([str(settings.ipv6.pods)] if settings.ipv6 is not None else [])]
    allow = firewalls.allow_command(firewalls.FIREWALLD, sources=ranges)
    return replace(finding, next=on_node("make firewalld trust the pods", allow))


async def switched_off() -> list[Finding]:
    """Return the finding of a node that runs real pods without the pod network, which nothing could probe."""
    cause = "The node's pods reach no other pod, Service or name server, because its node.yaml has `network: false`."
    step = on_node("remove that line, and restart the agent", "sudo systemctl restart kybern-node")
    return [Finding(reasons.POD_NETWORK_BROKEN, cause, step)]


class PodNetworkCheck:
    """The health check that probes the cluster DNS and other nodes' pod networks from this node's pods.

    `namespaces` lists the pods to send from. Unless the node is `connected`, it cannot know which peers are up.
    """

    def __init__(
        self, stack: NetworkStack, namespaces: Callable[[], Iterable[tuple[Key, Path]]], connected: Callable[[], bool]
    ) -> None:
        self._stack = stack
        self._settings = stack.settings
        self._namespaces = namespaces
        self._connected = connected
        self._name = labels_of(f"kubernetes.default.svc.{stack.settings.domain}")

    async def look(self) -> list[Finding]:
        """Probe the cluster DNS and a few other nodes, and return a finding for each kind of failure."""
        await self._stack.ready()
        nodes = self._stack.informers.nodes
        own = peers_of(filter(None, [nodes.get(Key("", self._settings.node))]), "", self._settings.pods)
        if not own or not self._connected():
            return []
        # A missing route has its own finding.
        chosen = peers_to_try(nodes.all(), self._settings, self._stack.paths.silent())
        peers = [peer for peer in chosen if peer.name not in self._stack.unreachable]
        # A CNI plugin may have policies of its own.
        pods = () if self._settings.by_cni else self._namespaces()
        open_pods = (entry for entry in pods if not self._stack.policies.restricts(entry[0].namespace))
        return await asyncio.to_thread(self._probe_all, peers, list(islice(open_pods, _MAX_PODS)), own[0].pods[1])

    def _probe_all(
        self, peers: Sequence[Peer], pods: Sequence[tuple[Key, Path]], gateway: IPv4Address
    ) -> list[Finding]:
        """Probe over IPv4 and, if that works, over IPv6, and return the findings. Blocks."""
        found, ipv6 = self._probe_family(peers, pods, gateway, None), self._settings.ipv6
        if not any(finding.reason == reasons.POD_NETWORK_BROKEN for finding in found) and (
            late := packets.late(peers, gateway, self._relayed())
        ):
            # Whatever else has failed may have been too late as well.
            outcome = Outcome({peer: Reach.LATE if peer in late else Reach.ALL for peer in peers}, dns=True)
            return list(findings_of(self._settings, (), outcome, None))
        if not found and ipv6 is not None:
            found = [_of_ipv6(finding, ipv6) for finding in self._probe_family(peers, pods, gateway, ipv6)]
        if found and firewalls.active() == firewalls.FIREWALLD:
            return [with_firewalld_step(finding, self._settings) for finding in found]
        return found

    def _probe_family(
        self, peers: Sequence[Peer], pods: Sequence[tuple[Key, Path]], gateway: IPv4Address, ipv6: Ipv6Ranges | None
    ) -> list[Finding]:
        """Probe with one IP version from the pods and, unless a pod gets through, from the node.

        Return the findings.
        """
        from_pods: dict[Key, Outcome] = {}
        for key, namespace in pods:
            if (outcome := self._probe_from_pod(namespace, peers, ipv6)) is not None:
                if outcome.complete:
                    return []
                from_pods[key] = outcome
        from_node = self._probe(peers, gateway, ipv6)
        sealed = {plan.peer.name for plan in self._stack.paths.plans if plan.sealed}
        first = next(iter(from_pods), None)
        return list(findings_of(self._settings, list(from_pods.values()), from_node, first, sealed))

    def _probe_from_pod(self, namespace: Path, peers: Sequence[Peer], ipv6: Ipv6Ranges | None) -> Outcome | None:
        """Probe from inside a pod's network namespace. Return None if the pod has ended."""
        try:
            descriptor = os.open(namespace, os.O_RDONLY | os.O_CLOEXEC)
        except (FileNotFoundError, ProcessLookupError):
            # The pod has just ended.
            return None
        try:
            return in_namespace(descriptor, partial(self._probe, peers, None, ipv6))
        finally:
            os.close(descriptor)

    def _probe(self, peers: Sequence[Peer], gateway: IPv4Address | None, ipv6: Ipv6Ranges | None) -> Outcome:
        """Probe the peers and the cluster DNS from the calling thread's network namespace."""
        reached = packets.reach(peers, gateway=gateway, ipv6=ipv6, relayed=self._relayed())
        # The cluster DNS has only an IPv4 address.
        return Outcome(reached, ipv6 is not None or packets.resolves(self._settings.dns, self._name))

    def _relayed(self) -> set[str]:
        """Return the names of the peers that are reached by way of a third node."""
        return {plan.peer.name for plan in self._stack.paths.plans if plan.path and plan.path.via}
