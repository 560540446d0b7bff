"""A default policy keeps out only pods, and gives way to any other policy that isolates a pod."""

from __future__ import annotations

from dataclasses import replace
from ipaddress import IPv4Address, IPv4Network
from typing import Any

import msgspec
import pytest

from kybern.api.records.compose import isolation
from kybern.api.records.compose.docker_network import DEFAULT_POLICY, NETWORK, SERVICE
from kybern.api.types.policies import NetworkPolicy
from kybern.config.models import Cluster as Settings
from kybern.key import Key
from node.network.policies.compiler import Cluster, compile_policies
from node.network.policies.parser import ParsedPolicy
from node.network.policies.proxy_identity import PolicyNode
from node.network.policies.proxy_source import admission
from node.proxy.ingress.backends.endpoints import Pool
from node.proxy.ingress.backends.reach import Reach
from node.proxy.model import Target
from tests.unit.node.network.policies.packets import CLUSTER, DB, TO_DB, WEB, Packet, db, far, outside, passes, web

HOME = PolicyNode(IPv4Address("192.0.2.1"), IPv4Network("10.244.1.0/24"))
EDGE = PolicyNode(IPv4Address("192.0.2.2"), IPv4Network("10.244.2.0/24"))
WITH_NODES = replace(CLUSTER, nodes=(HOME, EDGE), gateways={node.address: node.gateway for node in (HOME, EDGE)})


def policy(name: str, **spec: Any) -> ParsedPolicy:
    document = {"metadata": {"namespace": "shop", "name": name}, "spec": spec}
    return ParsedPolicy(msgspec.convert(document, NetworkPolicy))


DEFAULT = policy(
    "default", podSelector={"matchLabels": {DEFAULT_POLICY: "true"}}, ingress=[{"from": [{"podSelector": {}}]}]
)
OFFICE = policy("office", **TO_DB, ingress=[{"from": [{"ipBlock": {"cidr": "198.51.100.0/24"}}]}])


@pytest.mark.parametrize("cluster", [WITH_NODES, CLUSTER], ids=["built in", "cni"])
def test_a_default_policy_keeps_out_only_the_pods_that_it_does_not_name(cluster: Cluster):
    rules = compile_policies([DEFAULT], [DB, WEB], cluster)
    admitted = (web, outside, EDGE.address, EDGE.gateway, EDGE.proxy_address, EDGE.pods.network_address)
    assert [source for source in (far, *admitted) if not passes(rules, Packet(str(source), db))] == [far]


def test_a_default_policy_keeps_out_a_pod_that_the_node_has_not_heard_of():
    assert not passes(compile_policies([DEFAULT], [DB], WITH_NODES), Packet("10.244.2.77", db))


def test_a_default_policy_does_not_widen_another_and_still_holds_for_the_other_pods():
    rules = compile_policies([DEFAULT, OFFICE], [DB, WEB], WITH_NODES)
    assert [passes(rules, Packet(source, db)) for source in ("198.51.100.7", web, outside)] == [True, False, False]
    assert [passes(rules, Packet(source, web)) for source in (db, far)] == [True, False]


def test_a_policy_for_egress_leaves_the_default_policy_in_force():
    rules = compile_policies([DEFAULT, policy("quiet", **TO_DB, policyTypes=["Egress"])], [DB, WEB], WITH_NODES)
    assert [passes(rules, Packet(source, db)) for source in (web, far)] == [True, False]


def test_only_the_other_policy_is_in_the_way_of_another_node():
    in_the_way = [
        admission([DEFAULT, OFFICE], pod, EDGE, WITH_NODES).in_the_way(80, as_proxy=True) for pod in (WEB, DB)
    ]
    assert in_the_way == [(), (OFFICE.key,)]


def test_the_proxy_leads_no_other_namespace_past_a_default_policy():
    reach = Reach(Settings())
    reach.pods[DB.address] = DB
    pool, target = Pool(Key("shop", "db"), "", 4, "", "other"), Target(DB.address, 5432)
    reach.policies["shop"] = {DEFAULT.key: DEFAULT}
    assert not reach.permits(pool, target)
    wide = policy("wide", podSelector={"matchLabels": {DEFAULT_POLICY: "true"}}, ingress=[{}])
    reach.policies["shop"] = {wide.key: wide}
    assert reach.permits(pool, target)
    reach.policies["shop"] = {wide.key: wide, OFFICE.key: OFFICE}
    assert not reach.permits(pool, target)


@pytest.mark.parametrize("networks", [[], [f"{NETWORK}back"]])
def test_a_pod_reaches_a_published_port_only_at_an_outside_address(networks):
    document = isolation.published_policy("db", networks, [(5432, "TCP")])
    document["metadata"]["namespace"] = "shop"
    published, pod = ParsedPolicy(msgspec.convert(document, NetworkPolicy)), replace(DB, labels={SERVICE: "db"})
    rules = compile_policies([published], [pod], replace(WITH_NODES, services=IPv4Network("10.96.0.0/12")))
    ways = {"pod IP": "", "cluster IP": "10.96.0.9", "node": str(HOME.address)}
    assert [way for way, at in ways.items() if passes(rules, Packet(web, db, original=at))] == ["node"]
    assert not passes(rules, Packet(web, db, 22, original=ways["node"]))
    assert all(passes(rules, Packet(str(source), db)) for source in (outside, EDGE.gateway))
    reach = Reach(Settings())
    reach.pods[pod.address], reach.policies["shop"] = pod, {published.key: published}
    assert not reach.permits(Pool(Key("shop", "db"), "", 4, "", "other"), Target(DB.address, 5432))
