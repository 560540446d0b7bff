"""The nftables backend does what the iptables one does: the same tests, on nodes that use it."""

from __future__ import annotations

import time

import pytest

from tests.lab.network import routing_cases as same
from tests.lab.network.hosts import Lab, retry
from tests.lab.network.routed import WEB, Services, reach, services

pytestmark = pytest.mark.lab

ROUTING = "nftables"

__all__ = ["services"]

test_pods_reach_a_service_under_their_own_address = same.test_pods_reach_a_service_under_their_own_address
test_all_ports = same.test_a_service_on_all_ports_follows_its_pods
test_hairpin = same.test_hairpin_traffic_reaches_its_own_pod
test_connections_to_a_lost_master_end = same.test_only_connections_to_a_master_that_has_left_the_api_end
test_nodes_reach_services = same.test_nodes_reach_services
test_a_service_of_hosts_outside = same.test_a_service_of_hosts_outside_of_the_cluster
test_node_ports = same.test_node_ports_answer_on_every_node_from_everywhere
test_beside_docker = same.test_node_ports_work_beside_a_docker_engines_policy
test_external_addresses = same.test_external_addresses_and_those_of_a_load_balancer
test_source_ranges = same.test_source_ranges_cover_every_way_from_outside
test_affinity = same.test_session_affinity_keeps_clients_on_their_endpoint
test_no_endpoints = same.test_a_service_without_endpoints_refuses_at_once
test_unknown_addresses = same.test_unknown_service_addresses_and_ports_are_refused_at_once
test_endpoints_that_end = same.test_terminating_endpoints_serve_while_none_is_ready
test_local_policies = same.test_local_traffic_policies
test_an_agent_that_dies = same.test_an_agent_that_dies_leaves_its_rules_and_one_that_comes_back_does_not_touch_them


def test_a_table_that_somebody_changed_is_repaired(services: Services, network: Lab) -> None:
    n1 = network.nodes[0]
    client = network.pods["client"][0]
    services.put("web", WEB, ["a", "c"])
    reach(client, WEB)
    time.sleep(3)
    assert "changed by somebody else" not in n1.log()
    n1.ns.run("nft", "flush", "map", "ip", "kybern", "services")
    n1.ns.run("iptables", "-F", "FORWARD")
    retry(lambda: client.ask(WEB, 80, timeout=0.5))
    retry(lambda: "KYB-FORWARD" in n1.ns.run("iptables", "-S", "FORWARD"))
