"""Services with real packets: every door, every kind of client."""

from __future__ import annotations

import time

import pytest

from tests.lab.network import routing_cases as same
from tests.lab.network.hosts import Lab, Namespace, answers, retry
from tests.lab.network.routed import WEB, Services, reach, services
from tests.unit.node.proxy.objects import endpoint, service_document, slice_document

__all__ = ["services"]

pytestmark = pytest.mark.lab


test_a_service_on_all_ports_follows_its_pods = same.test_a_service_on_all_ports_follows_its_pods
test_pods_reach_a_service_under_their_own_address = same.test_pods_reach_a_service_under_their_own_address
test_hairpin_traffic_reaches_its_own_pod = same.test_hairpin_traffic_reaches_its_own_pod


def test_a_pod_reaches_itself_through_endpoints_written_by_hand(services: Services, network: Lab) -> None:
    """They name no node."""
    a, a_ip = network.pods["a"]
    network.put("endpointslices", slice_document([{"addresses": [a_ip]}], service="hand"))
    network.put("services", service_document("hand", "10.96.1.9"))
    network.in_force()
    assert reach(a, "10.96.1.9").startswith("a ")


test_connections_to_a_lost_master_end = same.test_only_connections_to_a_master_that_has_left_the_api_end
test_nodes_reach_services = same.test_nodes_reach_services
test_a_service_of_hosts_outside_of_the_cluster = same.test_a_service_of_hosts_outside_of_the_cluster
test_node_ports_answer_on_every_node_from_everywhere = same.test_node_ports_answer_on_every_node_from_everywhere
test_node_ports_work_beside_a_docker_engines_policy = same.test_node_ports_work_beside_a_docker_engines_policy
test_external_addresses_and_those_of_a_load_balancer = same.test_external_addresses_and_those_of_a_load_balancer
test_source_ranges_cover_every_way_from_outside = same.test_source_ranges_cover_every_way_from_outside
test_session_affinity_keeps_clients_on_their_endpoint = same.test_session_affinity_keeps_clients_on_their_endpoint


def test_udp_conntrack_entries_go_with_their_endpoint(services: Services, network: Lab) -> None:
    client = network.pods["client"][0]
    services.put("web", WEB, ["c"], node_port=30084)
    address = network.nodes[0].address
    assert reach(client, WEB, udp=True).startswith("c ")
    for _ in range(3):
        assert client.ask(WEB, 80, udp=True, source=5555).startswith("c ")
        assert network.outside.ask(address, 30084, udp=True, source=5556).startswith("c ")
    services.put("web", WEB, ["a"], node_port=30084)
    # The same client port all along: without clearing the flow it would talk to the old endpoint for ever.
    retry(lambda: client.ask(WEB, 80, udp=True, source=5555).startswith("a "))
    retry(lambda: network.outside.ask(address, 30084, udp=True, source=5556).startswith("a "))


def test_a_udp_client_that_was_there_before_the_node_port(services: Services, network: Lab) -> None:
    address = network.nodes[0].address
    network.nodes[0].ns.serve("the node itself", 30085)
    try:
        assert network.outside.ask(address, 30085, udp=True, source=5557).startswith("the")
        services.put("web", WEB, ["c"], node_port=30085)
        assert network.outside.ask(address, 30085, udp=True, source=5557).startswith("the")
        network.nodes[0].ns.silence()
        retry(lambda: network.outside.ask(address, 30085, udp=True, source=5557).startswith("c "))
    finally:
        network.nodes[0].ns.silence()


test_a_service_without_endpoints_refuses_at_once = same.test_a_service_without_endpoints_refuses_at_once
test_unknown_service_addresses_and_ports_are_refused_at_once = (
    same.test_unknown_service_addresses_and_ports_are_refused_at_once
)
test_terminating_endpoints_serve_while_none_is_ready = same.test_terminating_endpoints_serve_while_none_is_ready
test_local_traffic_policies = same.test_local_traffic_policies


def test_the_rules_of_a_lost_node_go_as_soon_as_its_slices_say_so(services: Services, network: Lab) -> None:
    client = network.pods["client"][0]
    services.put("web", WEB, ["a", "c"])
    reach(client, WEB)
    services.put("web", WEB, ["a", "c"], states={"c": {"ready": False, "serving": False}})
    assert network.pods["c"][1] not in network.nodes[0].rules()
    assert set(answers(lambda: client.ask(WEB, 80), 20)) == {"a"}


test_an_agent_that_dies_leaves_its_rules_and_one_that_comes_back_does_not_touch_them = (
    same.test_an_agent_that_dies_leaves_its_rules_and_one_that_comes_back_does_not_touch_them
)


def test_a_full_resync_repairs_outside_changes(services: Services, network: Lab) -> None:
    n1 = network.nodes[0]
    client = network.pods["client"][0]
    services.put("web", WEB, ["a", "c"], node_port=30089)
    reach(client, WEB)
    time.sleep(3)
    # Comparing what it wrote with what iptables-save prints: no differences, so nothing to repair so far.
    assert "changed by somebody else" not in n1.log()
    before = n1.rules()
    with n1.paused():
        n1.ns.run("iptables", "-t", "nat", "-F", "KYB-SERVICES")
        n1.ns.run("iptables", "-t", "nat", "-F", "PREROUTING")
        n1.ns.run("iptables", "-F", "FORWARD")
        assert not _works(client)
    retry(lambda: _works(client))
    retry(lambda: n1.rules() == before)
    retry(lambda: "changed by somebody else: repaired" in n1.log())


def _works(client: Namespace) -> bool:
    try:
        return bool(client.ask(WEB, 80, timeout=0.5))
    except OSError:
        return False


def test_thousands_of_services(services: Services, network: Lab, capsys: pytest.CaptureFixture[str]) -> None:
    n1 = network.nodes[0]
    client = network.pods["client"][0]
    count = 3000
    documents, slices = [], []
    for number in range(count):
        name, ip = f"many{number}", f"10.96.{100 + number // 250}.{number % 250 + 1}"
        documents.append(service_document(name, ip, ports=[{"port": 80, "name": "http"}]))
        slices.append(slice_document([endpoint(network.pods["a"][1]), endpoint("10.244.2.99", "n2")], service=name))
    started = time.monotonic()
    n1.put("endpointslices", *slices)
    n1.put("services", *documents)
    retry(lambda: n1.ns.run("iptables-save", "-t", "nat").count("-A KYB-SVC-") >= 2 * count, 60)
    written = time.monotonic() - started
    started = time.monotonic()
    services.put("web", WEB, ["a"])
    reach(client, WEB)
    added = time.monotonic() - started
    with capsys.disabled():
        print(f"\n{count} services in force after {written:.1f} s; one more answers after {added * 1000:.0f} ms")
    for document in documents:
        n1.remove("services", document["metadata"]["name"], "default")
    retry(lambda: n1.ns.run("iptables-save", "-t", "nat").count("-A KYB-SVC-") < count, 60)
    retry(lambda: "KYB-IP-10.96.100.0" not in n1.rules(), 60)
