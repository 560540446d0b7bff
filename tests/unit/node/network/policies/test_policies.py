"""Network policies as rules, read packet by packet."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from kybern.api.types import decode
from kybern.api.types.policies import NetworkPolicy
from node.network.linux.nft import RulesetFragment
from node.network.policies.compiler import compile_policies
from tests.unit.node.network.policies.packets import CLUSTER, DB, TO_DB, WEB, Packet, db, far, outside, passes, pod, web


def compiled(*specs: dict[str, Any]) -> RulesetFragment:
    documents = [{"metadata": {"namespace": "shop", "name": f"p{n}"}, "spec": spec} for n, spec in enumerate(specs)]
    policies = [decode(msgspec.json.encode(document), NetworkPolicy) for document in documents]
    return compile_policies(policies, [DB, WEB], CLUSTER)


FROM_WEB = {"podSelector": {"matchLabels": {"app": "web"}}}


@pytest.mark.parametrize(
    ("specs", "open_to", "closed_to"),
    [
        # Nothing selects the pod: open.
        ([{"podSelector": {"matchLabels": {"app": "none"}}}], [Packet(far, db)], []),
        # No rules: closed, but for itself; and the way out stays open.
        ([{**TO_DB}], [Packet(db, far), Packet(db, db)], [Packet(web, db), Packet(outside, db)]),
        # An empty rule admits all.
        ([{**TO_DB, "ingress": [{}]}], [Packet(outside, db), Packet(web, db, 0, "icmp")], []),
        # Selectors without a namespace are about the policy's own.
        ([{**TO_DB, "ingress": [{"from": [FROM_WEB]}]}], [Packet(web, db)], [Packet(far, db)]),
        (
            [{**TO_DB, "ingress": [{"from": [{**FROM_WEB, "namespaceSelector": {}}]}]}],
            [Packet(web, db), Packet(far, db)],
            [Packet(outside, db)],
        ),
        (
            [{**TO_DB, "ingress": [{"from": [{"namespaceSelector": {"matchLabels": {"team": "b"}}}]}]}],
            [Packet(far, db)],
            [Packet(web, db)],
        ),
        # Ranges with exceptions, one of them not in the range; an IPv6 range admits nobody here.
        (
            [
                {
                    **TO_DB,
                    "ingress": [
                        {"from": [{"ipBlock": {"cidr": "203.0.113.0/24", "except": ["203.0.113.8/31", "1.0.0.0/8"]}}]},
                        {"from": [{"ipBlock": {"cidr": "fd00::/8"}}]},
                    ],
                }
            ],
            [Packet("203.0.113.10", db)],
            [Packet(outside, db), Packet(web, db)],
        ),
        # Ports: by number, range and name, with the protocol; several policies add up.
        (
            [
                {**TO_DB, "ingress": [{"ports": [{"port": 80}, {"port": 79, "endPort": 90}, {"port": "sql"}]}]},
                {**TO_DB, "ingress": [{"ports": [{"protocol": "UDP"}]}]},
            ],
            [Packet(far, db, 79), Packet(far, db, 90), Packet(far, db), Packet(far, db, 5, "udp")],
            [Packet(far, db, 78), Packet(far, db, 91), Packet(far, db, 99), Packet(far, db, 80, "sctp")],
        ),
        # A name that the pod does not know opens nothing.
        ([{**TO_DB, "ingress": [{"ports": [{"port": "dns", "protocol": "UDP"}]}]}], [], [Packet(far, db, 53, "udp")]),
        # On the way out a name is the other pod's port.
        (
            [{**TO_DB, "policyTypes": ["Egress"], "egress": [{"ports": [{"port": "sql"}]}]}],
            [Packet(db, web, 99), Packet(db, far, 7777), Packet(outside, db)],
            [Packet(db, web, 7777), Packet(db, outside, 99)],
        ),
        # Egress rules without types isolate both ways.
        ([{**TO_DB, "egress": [{"to": [FROM_WEB]}]}], [Packet(db, web)], [Packet(db, far), Packet(web, db)]),
        # Both ends must agree.
        (
            [{**TO_DB, "ingress": [{"from": [FROM_WEB]}]}, {**FROM_WEB, "policyTypes": ["Egress"]}],
            [],
            [Packet(web, db)],
        ),
    ],
)
def test_policy_verdicts(specs: list[dict[str, Any]], open_to: list[Packet], closed_to: list[Packet]) -> None:
    share = compiled(*specs)
    assert [packet for packet in open_to if not passes(share, packet)] == []
    assert [packet for packet in closed_to if passes(share, packet)] == []


def test_new_pod_changes_no_rules() -> None:
    before = compiled({**TO_DB, "ingress": [{"from": [FROM_WEB]}]})
    more = pod("web2", "10.244.3.1", app="web")
    CLUSTER.pods["shop"].append(more)  # type: ignore[attr-defined]
    try:
        after = compiled({**TO_DB, "ingress": [{"from": [FROM_WEB]}]})
    finally:
        CLUSTER.pods["shop"].remove(more)  # type: ignore[attr-defined]
    assert (before.chains, before.sets) == (after.chains, after.sets)
    assert [e.key for e in after.elements - before.elements] == ["10.244.3.1"]
