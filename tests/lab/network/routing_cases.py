"""The tests that every backend for Services must pass. The test file of each backend names them."""

from __future__ import annotations

import re
import select
import socket
from contextlib import ExitStack
from functools import partial

import pytest

from kybern.api.records.compose.docker_network import ALL_PORTS
from tests.lab.network.hosts import ECHO_PORT, Lab, Namespace, Node, answers, retry
from tests.lab.network.routed import OUTSIDE, WEB, Services, reach
from tests.unit.node.proxy.objects import endpoint, service_document, slice_document

API = "10.96.0.1"
LOST = "somebody else"
TCP_CLOSE = 7


@pytest.mark.parametrize("in_pod", [True, False])
def test_only_connections_to_a_master_that_has_left_the_api_end(services: Services, network: Lab, in_pod: bool) -> None:
    client = network.pods["client"][0] if in_pod else network.nodes[0].ns

    def connect(address: str, stack: ExitStack) -> socket.socket:
        connection = stack.enter_context(client.socket(socket.SOCK_STREAM))
        connection.connect((address, 80))
        return connection

    def is_reset(connection: socket.socket) -> bool:
        return bool(connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR))

    with ExitStack() as stack:
        services.put("web", WEB, ["b"])
        services.put("kubernetes", API, ["b"])
        to_lost_pod, to_lost_master = connect(WEB, stack), connect(API, stack)
        services.put("kubernetes", API, ["b", "c"])
        while not (to_living_master := connect(API, stack)).recv(200).startswith(b"c "):
            pass
        services.put("web", WEB, ["c"])
        services.put("kubernetes", API, ["c"])
        retry(lambda: is_reset(to_lost_master))
        assert not is_reset(to_living_master)
        assert not is_reset(to_lost_pod)


def test_a_service_on_all_ports_follows_its_pods(services: Services, network: Lab) -> None:
    client = network.pods["client"][0]
    put = partial(services.put, "web", WEB, protocols=["UDP"], annotations={ALL_PORTS: "true"})
    for pod in ("a", "c"):
        put([pod])
        assert client.ask(WEB, ECHO_PORT).split()[0] == pod
        assert client.ask(WEB, ECHO_PORT, udp=True, source=4222).split()[0] == pod
    put(["a", "b", "c"], states={"b": {"ready": True, "terminating": True}})
    assert {client.ask(WEB, ECHO_PORT).split()[0] for _ in range(40)} == {"a", "c"}
    put([])
    with pytest.raises(ConnectionRefusedError):
        client.ask(WEB, ECHO_PORT)


@pytest.mark.parametrize("bridged", ["0", "1"])
def test_pods_reach_a_service_under_their_own_address(services: Services, network: Lab, bridged: str) -> None:
    for node in network.nodes:
        node.ns.sysctl("net/bridge/bridge-nf-call-iptables", bridged)
    client, client_ip = network.pods["client"]
    services.put("web", WEB, ["a", "c"])
    for udp in (False, True):
        reach(client, WEB, udp=udp)
        seen = {client.ask(WEB, 80, udp=udp) for _ in range(40)}
        # One endpoint is on the client's node, the other is not; neither sees a translated address.
        assert seen == {f"a {client_ip}", f"c {client_ip}"}


@pytest.mark.parametrize("bridged", ["0", "1"])
def test_hairpin_traffic_reaches_its_own_pod(services: Services, network: Lab, bridged: str) -> None:
    for node in network.nodes:
        node.ns.sysctl("net/bridge/bridge-nf-call-iptables", bridged)
    a, _ = network.pods["a"]
    services.put("web", WEB, ["a"])
    assert reach(a, WEB) == "a 10.244.1.1"
    assert a.ask(WEB, 80, udp=True) == "a 10.244.1.1"


def test_nodes_reach_services(services: Services, network: Lab) -> None:
    services.put("web", WEB, ["a", "c"])
    for node in network.nodes:
        reach(node.ns, WEB)
        assert set(answers(partial(node.ns.ask, WEB, 80), 30)) == {"a", "c"}
        assert node.ns.ask(WEB, 80, udp=True)


def test_a_service_of_hosts_outside_of_the_cluster(services: Services, network: Lab) -> None:
    """As `kubernetes.default`: its endpoints are masters, which have no routes to pods."""
    network.outside.serve("master", 6443)
    ports = [{"name": "https", "port": 6443}]
    network.put("endpointslices", slice_document([endpoint(OUTSIDE, LOST)], service="api", ports=ports))
    network.put("services", service_document("api", "10.96.0.1", ports=[{"name": "https", "port": 443}]))
    network.in_force()
    n1, n2 = network.nodes
    assert reach(n1.ns, "10.96.0.1", 443) == f"master {n1.address}"
    assert reach(network.pods["a"][0], "10.96.0.1", 443) == f"master {n1.address}"
    assert reach(network.pods["c"][0], "10.96.0.1", 443) == f"master {n2.address}"


def test_node_ports_answer_on_every_node_from_everywhere(services: Services, network: Lab) -> None:
    n1, n2 = network.nodes
    services.put("web", WEB, ["c"], node_port=30080)
    reach(network.outside, n1.address, 30080)
    reach(network.outside, n2.address, 30080)
    # The pod is on n2: there the client is seen, by way of n1 it is n1.
    assert network.outside.ask(n2.address, 30080) == f"c {OUTSIDE}"
    assert network.outside.ask(n1.address, 30080) == f"c {n1.address}"
    assert network.outside.ask(n1.address, 30080, udp=True) == f"c {n1.address}"
    for client in (n1.ns, n2.ns, network.pods["a"][0], network.pods["c"][0]):
        for node in (n1, n2):
            assert client.ask(node.address, 30080).startswith("c ")
    # Every address of the node, but no loopback address.
    assert n1.ns.ask("10.244.1.1", 30080).startswith("c ")
    with pytest.raises(ConnectionRefusedError):
        n1.ns.ask("127.0.0.1", 30080)


def test_node_ports_work_beside_a_docker_engines_policy(services: Services, network: Lab) -> None:
    n1 = network.nodes[0]
    n1.ns.run("iptables", "-P", "FORWARD", "DROP")
    try:
        services.put("web", WEB, ["a", "c"], node_port=30081)
        reach(network.outside, n1.address, 30081)
        assert set(answers(lambda: network.outside.ask(n1.address, 30081), 30)) == {"a", "c"}
    finally:
        n1.ns.run("iptables", "-P", "FORWARD", "ACCEPT")


def test_external_addresses_and_those_of_a_load_balancer(services: Services, network: Lab) -> None:
    n1 = network.nodes[0]
    services.put(
        "web",
        WEB,
        ["a", "c"],
        type="LoadBalancer",
        node_port=30082,
        externalIPs=["198.51.100.1"],
        ingress=[{"ip": "198.51.100.2"}],
    )
    network.outside.run("ip", "route", "replace", "198.51.100.0/24", "via", n1.address)
    for address in ("198.51.100.1", "198.51.100.2"):
        assert set(answers(partial(network.outside.ask, address, 80), 30)) == {"a", "c"}


@pytest.mark.parametrize("policy", ["Cluster", "Local"])
def test_source_ranges_cover_every_way_from_outside(services: Services, network: Lab, policy: str) -> None:
    n1, visitor = network.nodes[0], network.outside
    put = partial(
        services.put, "web", WEB, ["a"], type="LoadBalancer", node_port=30082, externalIPs=["198.51.100.1"],
        externalTrafficPolicy=policy,
    )  # fmt: skip
    visitor.run("ip", "route", "replace", "198.51.100.0/24", "via", n1.address)
    # A real node has a default route. Without any route, this one would answer a refused visitor with an ICMP error.
    n1.ns.run("ip", "route", "replace", "blackhole", "198.51.100.0/24")
    ways = (("198.51.100.1", 80), ("198.51.100.2", 80), (n1.address, 30082))
    put(ingress=[{"ip": "198.51.100.2"}], loadBalancerSourceRanges=["192.0.2.0/24"])
    for address, port in ways:
        for udp in (False, True):
            with pytest.raises(TimeoutError):
                visitor.ask(address, port, udp=udp, timeout=0.3)
    assert network.pods["client"][0].ask(WEB, 80).startswith("a ")
    put(ingress=[{"ip": "198.51.100.2"}], loadBalancerSourceRanges=["192.0.2.0/24", f"{OUTSIDE}/32"])
    assert [visitor.ask(*way) for way in ways] == [f"a {OUTSIDE}"] * len(ways)
    # A balancer outside of the cluster comes from the machines' private network, and only to the node port.
    put(ingress=[{"hostname": "balancer.example"}], loadBalancerSourceRanges=["192.0.2.0/24"])
    assert visitor.ask(n1.address, 30082) == f"a {OUTSIDE}"
    with pytest.raises(TimeoutError):
        visitor.ask("198.51.100.1", 80, timeout=0.3)


def test_session_affinity_keeps_clients_on_their_endpoint(services: Services, network: Lab) -> None:
    config = {"clientIP": {"timeoutSeconds": 60}}
    services.put("web", WEB, ["a", "b", "c"], sessionAffinity="ClientIP", sessionAffinityConfig=config, node_port=30083)
    client = network.pods["client"][0]
    first = reach(client, WEB).split()[0]
    assert set(answers(lambda: client.ask(WEB, 80), 20)) == {first}
    # UDP and TCP are two ports of the Service, each with its own memory; within one it holds.
    assert len(set(answers(lambda: client.ask(WEB, 80, udp=True), 20))) == 1
    # By the ClusterIP or by a NodePort: it is the client that is remembered.
    n1 = network.nodes[0]
    assert set(answers(lambda: client.ask(n1.address, 30083), 10)) == {first}
    # Others go elsewhere, and a change of other endpoints moves nobody.
    rest = [pod for pod in ("a", "b", "c") if pod != first]
    services.put(
        "web", WEB, [first, rest[0]], sessionAffinity="ClientIP", sessionAffinityConfig=config, node_port=30083
    )
    assert set(answers(lambda: client.ask(WEB, 80), 20)) == {first}
    services.put("web", WEB, rest, sessionAffinity="ClientIP", sessionAffinityConfig=config, node_port=30083)
    retry(lambda: client.ask(WEB, 80).split()[0] in rest)
    second = client.ask(WEB, 80).split()[0]
    assert set(answers(lambda: client.ask(WEB, 80), 20)) == {second}


def test_a_service_without_endpoints_refuses_at_once(services: Services, network: Lab) -> None:
    services.put("web", WEB, ["a"], node_port=30086)
    clients = [
        (network.pods["client"][0], WEB, 80),
        (network.nodes[0].ns, WEB, 80),
        (network.outside, network.nodes[0].address, 30086),
        (network.outside, network.nodes[1].address, 30086),
        (network.pods["client"][0], network.nodes[0].address, 30086),
    ]
    for client, address, port in clients:
        reach(client, address, port)
    services.put("web", WEB, ["a"], node_port=30086, states={"a": {"ready": False}})
    for client, address, port in clients:
        assert _refuses(client, address, port)
    # The proxy would spin on an attempt that has an error, and yet goes on.
    for destination in ((WEB, 80), (network.nodes[0].address, 30086)):
        with network.nodes[0].ns.socket(socket.SOCK_STREAM) as attempt:
            attempt.setblocking(False)
            attempt.connect_ex(destination)
            select.select([], [attempt], [], 5)
            assert attempt.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)[0] == TCP_CLOSE, destination
    services.put("web", WEB, ["a"], node_port=30086)
    for client, address, port in clients:
        reach(client, address, port)


def _refuses(client: Namespace, address: str, port: int) -> bool:
    try:
        client.ask(address, port)
    except ConnectionRefusedError:
        return True
    return False


def test_unknown_service_addresses_and_ports_are_refused_at_once(services: Services, network: Lab) -> None:
    services.put("web", WEB, ["a"])
    client = network.pods["client"][0]
    reach(client, WEB)
    for asker in (client, network.nodes[1].ns):
        for address, port in (("10.96.200.200", 80), (WEB, 81)):
            with pytest.raises(ConnectionRefusedError):
                asker.ask(address, port)


def test_terminating_endpoints_serve_while_none_is_ready(services: Services, network: Lab) -> None:
    client = network.pods["client"][0]
    ending = {"ready": False, "serving": True, "terminating": True}
    services.put("web", WEB, ["a", "c"], states={"a": ending})
    reach(client, WEB)
    assert set(answers(lambda: client.ask(WEB, 80), 20)) == {"c"}
    services.put("web", WEB, ["a", "c"], states={"a": ending, "c": {"ready": False}})
    retry(lambda: client.ask(WEB, 80).startswith("a "))
    assert set(answers(lambda: client.ask(WEB, 80), 20)) == {"a"}


def test_local_traffic_policies(services: Services, network: Lab) -> None:
    n1, n2 = network.nodes
    services.put("web", WEB, ["c"], node_port=30087, externalTrafficPolicy="Local", internalTrafficPolicy="Local")
    reach(network.pods["c"][0], WEB)
    # Inside: the node without an endpoint has no Service.
    assert _refuses(network.pods["a"][0], WEB, 80)
    assert _refuses(n1.ns, WEB, 80)
    # Outside: the client is seen as it is, and a load balancer sees which node to leave out.
    assert reach(network.outside, n2.address, 30087) == f"c {OUTSIDE}"
    with pytest.raises(TimeoutError):
        network.outside.ask(n1.address, 30087, timeout=0.5)
    # Pods and the nodes themselves are not outside.
    assert network.pods["a"][0].ask(n1.address, 30087).startswith("c ")
    assert n1.ns.ask(n1.address, 30087).startswith("c ")


def test_an_agent_that_dies_leaves_its_rules_and_one_that_comes_back_does_not_touch_them(
    services: Services, network: Lab
) -> None:
    n1 = network.nodes[0]
    client = network.pods["client"][0]
    services.put("web", WEB, ["a", "c"], node_port=30088)
    services.put("other", "10.96.1.2", ["a"], sessionAffinity="ClientIP")
    services.put("sctp", "10.96.1.3", ["a"], protocols=("SCTP",))
    reach(client, WEB)
    reach(client, "10.96.1.2")
    before, handles = n1.rules(), _handles(n1)
    assert "sctp" in before
    n1.kill()
    assert client.ask(WEB, 80)
    assert n1.rules() == before
    n1.start()
    n1.ready()
    assert n1.rules() == before
    # Not even written anew: the rules' handles are the same.
    assert _handles(n1) == handles
    assert client.ask(WEB, 80)


def _handles(node: Node) -> list[str]:
    return re.findall(r"# handle \d+", node.ns.run("nft", "-a", "list", "ruleset"))
