"""Gives nodes their public addresses. Writes an annotation of Nodes, and the ExternalIP entries of their status.

A node only reports what its interfaces have. Load balancers, Ingresses and Gateways use what is granted here
(`Node.public_ips`), which a node cannot write.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from ipaddress import IPv4Address, IPv4Network
from typing import Any

from kybern import reasons
from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.records.nodes import machines
from kybern.api.records.nodes.node_network import MAX_ENDPOINTS, is_public, network_of
from kybern.api.syntax import ip
from kybern.api.types import EndpointSlice, Node
from kybern.api.types.cluster import PUBLIC_ADDRESSES
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.config import changes
from kybern.config.models import NO_ADDRESS, Cluster
from kybern.findings import CLUSTER, Finding, Next, Severity
from kybern.formatting import command_line
from kybern.key import Key
from kybern.problems import FindingSet

Granted = Mapping[str, Sequence[str]]

_ALL = Key("", "nodes")
_OF_API = "public-addresses-api"
_EXTERNAL = "ExternalIP"
# Seconds for which a node that is named in the settings may take to join.
_JOINING = 600.0


def _reported(node: Node) -> list[str]:
    """The public addresses that a node, or its cloud, says it has."""
    network = network_of(node.metadata.annotations)
    # What a NAT hides is not public, whatever range it is from.
    texts = [] if network is not None and network.nat else [node.internal_ip]
    texts += network.endpoints[:MAX_ENDPOINTS] if network is not None else ()
    texts += _external(node)[:MAX_ENDPOINTS] if node.spec.provider_id else ()
    return list(dict.fromkeys(str(ip.parse_address(text)) for text in texts if is_public(text)))


def _external(node: Node) -> list[str]:
    return [entry.address for entry in node.status.addresses if entry.type == _EXTERNAL]


def grant(nodes: Collection[Node], masters: Collection[ip.Address], cluster: Cluster) -> Granted:
    """The public addresses of each node that has any. Pure.

    No node gets the address of another machine, or one that the cluster gives out. An address that several nodes
    report stays with the Ready node that has it, and otherwise goes to the oldest Ready one.
    """
    stated = cluster.stated_addresses
    internal = {node.internal_ip for node in nodes} | set(map(str, masters))
    ranges = [net for nets in changes.given_out(cluster).values() for net in nets if isinstance(net, IPv4Network)]

    def may_have(node: Node, text: str) -> bool:
        is_foreign = text in internal and text != node.internal_ip
        return not is_foreign and not any(IPv4Address(text) in network for network in ranges)

    granted: dict[str, list[str]] = defaultdict(list)
    claimants: dict[str, list[Node]] = defaultdict(list)
    for node in nodes:
        if (text := stated.get(node.name, NO_ADDRESS)) != NO_ADDRESS and may_have(node, text):
            granted[node.name].append(text)
        for text in _reported(node) if cluster.public_addresses == "auto" else ():
            claimants[text] += [node] if may_have(node, text) else []
    for text in sorted(claimants.keys() - set(stated.values())):
        # A node with a stated address competes too, or another one could open ports at an address that it keeps closed.
        ranked = ((_rank(node, text, is_stated=node.name in stated), node.name) for node in claimants[text])
        if (best := min(ranked, default=None)) is not None and best[1] not in stated:
            granted[best[1]].append(text)
    return dict(granted)


def _rank(node: Node, address: str, *, is_stated: bool) -> tuple[bool, bool, bool, float]:
    created = node.metadata.creation_timestamp
    holds = address in node.public_ips
    return not (holds and node.ready), not is_stated, not node.ready, created.timestamp() if created else 0.0


def _ignored(stated: Mapping[str, str], nodes: Collection[str], granted: Granted) -> Iterator[Finding]:
    """One finding about the first entry of `public_address_of` that has no effect."""
    for name, text in sorted(stated.items()):
        if name not in nodes or (text != NO_ADDRESS and name not in granted):
            why = f"{text} is another machine's address" if name in nodes else "there is no such node"
            cause = f"The setting public_address_of.{name} has no effect, because {why}."
            step = Next(
                "Correct it, or remove it", command_line("kybern", "config", "set", f"public_address_of.{name}=")
            )
            yield Finding(reasons.PUBLIC_ADDRESS_IGNORED, cause, step, CLUSTER, severity=Severity.WARNING)
            return


def _patch(node: Node, addresses: Sequence[str]) -> dict[str, Any] | None:
    """The write that gives a node these public addresses; None if it has them.

    The annotation stays when it is empty. It marks the ExternalIP entries as ours, so one that an agent writes back
    from an outdated copy goes again. Those of a cloud's node are the cloud's.
    """
    if not addresses and PUBLIC_ADDRESSES not in node.metadata.annotations:
        return None
    is_listed = bool(node.spec.provider_id) or _external(node) == list(addresses)
    if is_listed and node.public_ips == tuple(addresses):
        return None
    exactly = {"uid": node.uid, "resourceVersion": node.metadata.resource_version}
    patch: dict[str, Any] = {"metadata": {**exactly, "annotations": {PUBLIC_ADDRESSES: ",".join(addresses)}}}
    if not is_listed:
        others = [{"type": a.type, "address": a.address} for a in node.status.addresses if a.type != _EXTERNAL]
        patch["status"] = {"addresses": [*others, *({"type": _EXTERNAL, "address": a} for a in addresses)]}
    return patch


class PublicAddressController(Controller):
    """Has one key, because an address that one node gives up may be another's."""

    name = "public-address-controller"
    workers = 1

    def __init__(self, context: ControllerContext) -> None:
        super().__init__(context)
        self.settings_key = _ALL
        self._nodes = self.watch(kinds.NODES, lambda _: [_ALL], facts=_facts, delay=0.5)
        self._slices = self.watch(kinds.ENDPOINT_SLICES, lambda s: [_ALL] if _is_of_api(s) else [])
        self._slices.index(_OF_API, lambda s: [""] if _is_of_api(s) else [])
        self._mistakes = FindingSet(after=_JOINING)

    async def reconcile(self, key: Key) -> float | None:
        """Write the addresses that have changed, and report the stated ones that have no effect."""
        cluster, nodes = self.context.settings.current, list(self._nodes.all())
        masters = machines.master_addresses(self._slices.indexed(_OF_API, ""))
        granted = await self.decide(key, len(nodes), lambda: grant(nodes, masters, cluster))
        self._mistakes.replace(_ignored(cluster.stated_addresses, {node.name for node in nodes}, granted))
        failure = None
        for node in nodes:
            try:
                if (patch := _patch(node, granted.get(node.name, ()))) is not None:
                    await self.client.patch(resources.NODES, node.name, patch, subresource="status")
            except StatusError as error:
                # One Node that cannot be written must not keep the others from their addresses.
                failure = failure if error.reason == Reason.NOT_FOUND else error
        if failure is not None:
            raise failure
        return None


def _is_of_api(endpoint_slice: EndpointSlice) -> bool:
    return Key(endpoint_slice.namespace, endpoint_slice.service) == machines.API_SERVICE


def _facts(node: Node) -> object:
    network = network_of(node.metadata.annotations)
    return node.uid, node.ready, node.status.addresses, node.spec.provider_id, node.public_ips, network
