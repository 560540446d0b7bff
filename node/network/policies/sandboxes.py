"""Keeps Compose services with `network_mode: none` or only `internal` networks from their node's ports. Pure.

NetworkPolicies exempt a pod's own node. For these pods, what they send to it passes their egress rules all the same. So
another policy can open a port, and the node's own connections, such as probes, are answered.
"""

from __future__ import annotations

from collections.abc import Mapping
from ipaddress import IPv4Address

from kybern.api.types.policies import NetworkPolicy
from kybern.api.wellknown import LABEL_COMPOSE_PROJECT
from node.network.linux.nft import RulesetFragment

# The map from such a pod to its chain, and the set of those that may ask the cluster DNS.
SANDBOXED = "sandboxed"
RESOLVING = "resolving"
# As `kybern compose up` names their policies, and the labels of a pod's networks.
_POLICY_PREFIXES = ("internal-", "one-off-")
_NETWORK_PREFIX = "network.compose.kybern.io/"


def makes_sandbox(policy: NetworkPolicy) -> bool:
    """Whether the pods whose egress it isolates are such services."""
    return LABEL_COMPOSE_PROJECT in policy.metadata.labels and policy.name.startswith(_POLICY_PREFIXES)


def has_network(labels: Mapping[str, str]) -> bool:
    """Whether a pod is on a network, and so has names to resolve."""
    return any(key.startswith(_NETWORK_PREFIX) for key in labels)


def input_rules(dns: IPv4Address | None) -> RulesetFragment:
    """The chain for what the node receives. `dns` is the address of the cluster DNS; None for the table of IPv6."""
    rules = (
        "ct direction reply accept",
        "ct state related accept",
        "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept"
        if dns is None
        else f"ip saddr @{RESOLVING} ip daddr {dns} meta l4proto {{ tcp, udp }} ct original proto-dst 53 accept",
        f"ip saddr vmap @{SANDBOXED}",
    )
    return RulesetFragment(chains={"input": rules})
