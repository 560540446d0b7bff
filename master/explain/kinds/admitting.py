"""Which NetworkPolicies keep visitors from a Service's pods, and the command that lets visitors or the proxy in."""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from enum import Enum, auto

from kybern.api import selectors
from kybern.api.records.compose.docker_network import ADMIT_NODES, asks_for
from kybern.api.records.ingress.proxy_labels import OWN_PROXY_LABEL, PROXY_NAMESPACE
from kybern.api.resources import NETWORK_POLICIES
from kybern.api.types import Pod, Service
from kybern.api.types.policies import NetworkPolicy
from kybern.document import Document
from kybern.findings import Next
from kybern.formatting import command_line, kubectl
from master.explain.cluster_state import ClusterState


class Guest(Enum):
    """Whom a policy is to admit."""

    PROXY = auto()
    # The proxy, where no selector can name it.
    NODES = auto()
    VISITORS = auto()


_PROXY_PEER = {
    "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": PROXY_NAMESPACE}},
    "podSelector": {"matchLabels": OWN_PROXY_LABEL},
}
# For each guest, the rule without its ports, and the advice.
_RULES: Mapping[Guest, tuple[Document, str]] = {
    Guest.PROXY: ({"from": [_PROXY_PEER]}, "Admit the proxy"),
    Guest.NODES: (
        {"from": [{"ipBlock": {"cidr": "NETWORK"}}]},
        "Admit the nodes, with the range of their addresses in place of NETWORK",
    ),
    Guest.VISITORS: (
        {},
        "To admit only some addresses, use an ipBlock and externalTrafficPolicy: Local. To admit everybody",
    ),
}


def closed_to_visitors(world: ClusterState, pod: Pod) -> list[str]:
    """Return the policies that isolate a pod, if none of their rules can admit an address outside the cluster.

    No trial connection shows that on the pod's own node: the node is always admitted, but a visitor keeps his address.
    """
    isolating = [each for each in world.find(NETWORK_POLICIES, NetworkPolicy, pod.namespace) if _isolates(each, pod)]
    rules = (rule for policy in isolating for rule in policy.spec.ingress)
    is_open = any(not rule.peers or any(peer.ip_block for peer in rule.peers) for rule in rules)
    # Compose publishes some ports only for the nodes themselves.
    is_for_nodes = any(asks_for(policy, ADMIT_NODES) for policy in isolating)
    return [] if is_open or is_for_nodes else sorted(policy.name for policy in isolating)


def _isolates(policy: NetworkPolicy, pod: Pod) -> bool:
    with suppress(ValueError):
        selector = selectors.from_label_selector(policy.spec.pod_selector)
        is_for_ingress = "Ingress" in policy.spec.policy_types or not policy.spec.policy_types
        return is_for_ingress and selector is not None and selector.matches(pod.metadata.labels)
    return False


def admit(world: ClusterState, service: Service, in_the_way: str, port: int | str, guest: Guest) -> Next:
    """Return the step that opens one port of a Service's pods, which the policy `in_the_way` isolates.

    It adds a policy of its own. A patch of a default policy would open that port of every pod, and a patch of a chart's
    policy would make the next `helm upgrade` fail with a conflict.
    """
    selector: Document = {"matchLabels": service.spec.selector}
    if not service.spec.selector:
        policy = world.peek(NETWORK_POLICIES, NetworkPolicy, in_the_way, service.namespace)
        selector = policy.spec.pod_selector if policy else {"matchLabels": {"LABEL": "VALUE"}}
    rule, text = _RULES[guest]
    manifest = {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"name": f"{service.name}-{port}-from-{guest.name.lower()}"},
        "spec": {"podSelector": selector, "ingress": [rule | {"ports": [{"port": port}]}]},
    }
    echo = command_line("echo", json.dumps(manifest, separators=(",", ":")))
    return Next(text, f"{echo} | {kubectl(service.namespace, 'apply', '-f', '-')}")
