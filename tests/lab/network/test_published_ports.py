"""A host's firewall and its own programs come before load balancers, node ports and host ports."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterator
from functools import partial
from ipaddress import IPv4Address
from pathlib import Path

import pytest

from kybern.api.records.nodes.ports_in_use import ANNOTATION
from kybern.pb.v1 import node_agent_pb2 as pb
from node.network.linux.netlink import in_namespace
from node.proxy.published.obstacles import examine
from tests.lab.network.dual_stack import CLUSTER, second
from tests.lab.network.host_ports import pod_document
from tests.lab.network.hosts import ECHO_PORT, NETWORK, ROOT, Lab, Namespace, Node, lab, node_document, retry
from tests.lab.network.routed import OUTSIDE, WEB, Services
from tests.unit.node.proxy.objects import endpoint, service_document, slice_document

pytestmark = pytest.mark.lab

NODE_PORT, HOST_PORT = 30080, 8000
POOL = f"{NETWORK}.241"
_IPTABLES = """iptables-restore --noflush <<END
*filter
:INPUT DROP
:user -
-A INPUT -i lo -j ACCEPT
-A INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A INPUT -s {peer} -j ACCEPT
-A INPUT -j user
COMMIT
END"""
# As firewalld's, it ends with a rule and has a strict reverse path filter.
_NFT = """nft 'table inet own {{ chain user {{ }};
    chain early {{ type filter hook prerouting priority 10; iifname eth0 ip saddr 10.244.0.0/16 accept;
        meta l4proto {{ tcp, udp }} fib saddr . mark . iif oif missing drop; }};
    chain input {{ type filter hook input priority 10; iif lo accept; ct state established,related accept;
        meta l4proto ipv6-icmp accept; ip saddr {peer} accept; jump user; drop; }}; }}'"""


class Firewall:
    """The firewall of n1, which admits only the other node until it gets rules."""

    def __init__(self, network: Lab, kind: str) -> None:
        self._host, self._kind = network.nodes[0].ns, kind
        self._host.run("sh", "-ec", (_IPTABLES if kind == "iptables" else _NFT).format(peer=network.nodes[1].address))

    def add(self, verdict: str, protocol: str, port: int, source: str = "") -> None:
        if self._kind == "iptables":
            rule = f"iptables -A user -s {source or '0/0'} -p {protocol} --dport {port} -j {verdict.upper()}"
        else:
            rule = f"nft add rule inet own user {source and f'ip saddr {source}'} {protocol} dport {port} {verdict}"
        self._host.run(*rule.split())

    def clear(self) -> None:
        self._host.run(*("iptables -F user" if self._kind == "iptables" else "nft flush chain inet own user").split())

    def remove(self) -> None:
        script = "iptables -P INPUT ACCEPT; iptables -F user; iptables -S INPUT | grep -v KYB- | sed -n 's/^-A/-D/p'"
        script = f"{script} | xargs -L 1 iptables" if self._kind == "iptables" else "nft delete table inet own"
        self._host.run("sh", "-ec", script)


@pytest.fixture(scope="module", params=["iptables", "nftables"])
def network(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    with lab(
        tmp_path_factory.mktemp("published"), request.param, CLUSTER | {"load_balancer_addresses": [f"{POOL}/32"]}
    ) as made:
        made.nodes[0].ns.sysctl("net/ipv4/conf/all/rp_filter", "1")
        yield made


@pytest.fixture(params=["iptables", "nft"])
def firewall(request: pytest.FixtureRequest, network: Lab) -> Iterator[Firewall]:
    rules = Firewall(network, request.param)
    yield rules
    rules.remove()


def publish(network: Lab, pod: str = "a", *addresses: str) -> list[tuple[str, int]]:
    """Publish a pod with a load balancer and a node port, and `a` with a host port. Returns the ways through n1."""
    n1, n2 = network.nodes
    own = network.pod("a", n1)[1]
    network.pod("c", n2)
    ports = [{"containerPort": ECHO_PORT, "hostPort": HOST_PORT, "protocol": name} for name in ("TCP", "UDP")]
    network.put("pods", pod_document("a", own, ports))
    ingress = [{"ip": address} for address in addresses or (n1.address, n2.address)]
    Services(network).put("web", WEB, [pod], type="LoadBalancer", node_port=NODE_PORT, ingress=ingress)
    return [(n1.address, port) for port in (80, NODE_PORT, HOST_PORT)]


def answer(client: Namespace, address: str, port: int, *, udp: bool = False) -> str:
    """Empty if the port is silent."""
    with contextlib.suppress(TimeoutError):
        return client.ask(address, port, udp=udp, timeout=0.5)
    return ""


@pytest.mark.parametrize("protocol", ["tcp", "udp"])
def test_the_hosts_rules_decide_and_pods_see_their_clients(network: Lab, firewall: Firewall, protocol: str) -> None:
    ways, udp = publish(network), protocol == "udp"
    for address, port in ways:
        firewall.add("accept", protocol, port, "192.0.2.0/24")
        assert answer(network.outside, address, port, udp=udp) == ""
        for insider in (network.nodes[0].ns, network.nodes[1].ns, network.pods["c"][0]):
            assert insider.ask(address, port, udp=udp).startswith("a ")
        firewall.add("accept", protocol, port, OUTSIDE)
        assert network.outside.ask(address, port, udp=udp) == f"a {OUTSIDE}"
    publish(network, "c")
    assert network.outside.ask(*ways[0], udp=udp).startswith("c ")


def test_the_rules_hold_on_ipv6_and_without_an_agent(network: Lab) -> None:
    n1, rules = network.nodes[0], Firewall(network, "nft")
    for host, address in ((n1.ns, "fd00:77::1"), (network.outside, "fd00:77::100")):
        host.run("ip", "address", "add", f"{address}/64", "dev", "eth0", "nodad")
    publish(network)
    document = slice_document([endpoint(second(network.pods["a"][1]), "n1")], service="six")
    network.put("endpointslices", {**document, "addressType": "IPv6"})
    ports = [{"name": "http", "port": 80, "nodePort": 30086}]
    network.put("services", service_document("six", "fd00:10:96::77", type="NodePort", ports=ports))
    network.in_force()
    with n1.paused():
        for port in (30086, HOST_PORT):
            assert answer(network.outside, "fd00:77::1", port) == ""
            rules.add("accept", "tcp", port)
            assert network.outside.ask("fd00:77::1", port) == "a fd00:77::100"
    rules.remove()


def test_a_first_datagram_in_fragments_arrives(network: Lab) -> None:
    way = publish(network)[0]
    with network.outside.socket(socket.SOCK_DGRAM) as client:
        client.settimeout(10)
        client.sendto(bytes(1900), way)
        assert client.recv(200).decode() == f"a {OUTSIDE}"


def test_the_rules_hold_on_an_uplink_that_is_a_bridge(tmp_path: Path) -> None:
    with lab(tmp_path) as network:
        n1 = network.nodes[0]
        steps = ("link add up0 up type bridge", "address flush dev eth0", "link set eth0 master up0")
        for step in (*steps, f"address add {n1.address}/24 dev up0"):
            n1.ns.run("ip", *step.split())
        n1.ns.sysctl("net/bridge/bridge-nf-call-iptables", "1")
        way, firewall = publish(network)[0], Firewall(network, "iptables")
        assert answer(network.outside, *way) == ""
        firewall.add("accept", "tcp", 80)
        assert retry(partial(network.outside.ask, *way)) == f"a {OUTSIDE}"


def test_a_program_of_the_host_keeps_its_port_even_if_it_comes_later(network: Lab) -> None:
    n1, n2 = network.nodes
    ways = publish(network)
    with n1.paused():
        # The agent itself listens for a host port, on 127.0.0.1.
        for address, port in ways[:2]:
            assert network.outside.ask(address, port) == f"a {OUTSIDE}"
            n1.ns.serve("host", port)
            for udp in (False, True):
                assert network.outside.ask(address, port, udp=udp) == f"host {OUTSIDE}"
            assert network.pods["a"][0].ask(address, port).startswith("host ")
    assert network.outside.ask(n2.address, 80).startswith("a ")

    retry(lambda: "tcp/80," in n1.get("nodes", "n1")["metadata"]["annotations"].get(ANNOTATION, ""))
    document = n1.get("nodes", "n1")
    n2.put("nodes", document | {"metadata": {key: document["metadata"][key] for key in ("name", "annotations")}})
    for client in (n1.ns, n2.ns, network.pods["c"][0]):
        retry(lambda: client.ask(n1.address, 80).startswith("host "))  # noqa: B023
    # A Service without endpoints refuses its clients, but not the program's.
    Services(network).put("web", WEB, [], type="LoadBalancer", ingress=[{"ip": n1.address}])
    for client in (network.outside, n1.ns):
        assert client.ask(n1.address, 80).startswith("host ")
    n1.ns.silence()
    publish(network)
    assert network.outside.ask(n1.address, 80) == f"a {OUTSIDE}"
    retry(lambda: ANNOTATION not in n1.get("nodes", "n1")["metadata"]["annotations"])
    retry(lambda: n1.ns.ask(n1.address, 80).startswith("a "))


def state_of(node: Node, protocol: str, port: int) -> pb.PublishedState:
    request = pb.PublishedRequest(ports=[pb.PublishedPort(protocol=protocol, port=port)])
    with Path(node.ns.path).open("rb") as namespace:
        [state] = in_namespace(namespace.fileno(), lambda: examine(request, [IPv4Address(node.address)], ())).states
    return state


def test_the_node_says_what_is_in_the_way_and_its_command_opens_the_port(network: Lab, firewall: Firewall) -> None:
    n1 = network.nodes[0]
    publish(network)
    for protocol in ("tcp", "udp"):
        closed = state_of(n1, protocol, 80)
        assert not closed.has_rule
        command = closed.opening_command.replace("sudo ", "")
        n1.ns.run("sh", "-ec", command)
        assert network.outside.ask(n1.address, 80, udp=protocol == "udp") == f"a {OUTSIDE}"
        assert not state_of(n1, protocol, 80).opening_command
        if command.startswith("iptables"):
            n1.ns.run("sh", "-ec", command.replace(" -I ", " -D "))
    firewall.add("drop", "tcp", HOST_PORT)
    assert state_of(n1, "tcp", HOST_PORT).has_rule
    assert not state_of(n1, "tcp", HOST_PORT).in_use
    with n1.ns.socket(socket.SOCK_STREAM, (n1.address, HOST_PORT)) as program:
        program.listen()
        assert state_of(n1, "tcp", HOST_PORT).in_use


def test_an_address_of_the_pool_is_behind_the_firewall_but_belongs_to_no_program(
    network: Lab, firewall: Firewall
) -> None:
    n1, n2 = network.nodes
    network.put("nodes", node_document("n2", n2.address, "10.244.2.0/24", ready=False))
    publish(network, "a", POOL)
    retry(lambda: POOL in n1.ns.run("ip", "address") and POOL not in n2.ns.run("ip", "address"))
    n1.ns.serve("host", 80)
    assert answer(network.outside, POOL, 80) == ""
    firewall.add("accept", "tcp", 80)
    assert retry(partial(network.outside.ask, POOL, 80)) == f"a {OUTSIDE}"
    n1.ns.silence()


def test_a_program_that_restarts_gets_its_port_back(network: Lab) -> None:
    n1 = network.nodes[0]
    n1.ns.serve("host", 2222)
    ports = [{"containerPort": ECHO_PORT, "hostPort": 2222}]
    pod = pod_document("git", network.pod("git", n1)[1], ports)
    network.put("pods", pod)
    network.in_force()
    assert network.outside.ask(n1.address, 2222) == f"host {OUTSIDE}"
    n1.ns.silence()
    # With each change of the pod, the agent tries to listen on 127.0.0.1.
    network.put("pods", pod | {"metadata": pod["metadata"] | {"labels": {"changed": "true"}}})
    network.in_force()
    assert network.outside.ask(n1.address, 2222) == f"git {OUTSIDE}"
    n1.ns.serve("host", 2222)
    assert network.outside.ask(n1.address, 2222) == f"host {OUTSIDE}"
    n1.ns.silence()


def test_the_upgrade_learns_of_listeners_served_ports_and_restricting_rules(network: Lab, firewall: Firewall) -> None:
    n1 = network.nodes[0]
    publish(network)
    firewall.add("accept", "tcp", 80)
    firewall.add("accept", "tcp", 81, OUTSIDE)
    firewall.add("drop", "udp", 82)
    with n1.ns.socket(socket.SOCK_DGRAM, (n1.address, 83)):
        lines = n1.ns.run("bash", str(ROOT / "cli/cluster/fleet/upgrades/upgrade_conditions.sh")).splitlines()
    holds = {line.removeprefix("holds ") for line in lines}
    assert {f"listens/udp/83/{n1.address}", f"serves/tcp/{NODE_PORT}", f"serves/udp/{HOST_PORT}"} <= holds
    assert {each for each in holds if each.startswith("restricts/")} >= {"restricts/81", "restricts/82"}
    assert "restricts/80" not in holds


def as_before_the_upgrade(node: Node, folder: Path) -> None:
    """Legacy (0.6.0): its agent leaves neither the table nor the file."""
    node.kill()
    node.ns.run("nft", "delete", "table", "ip", "kybern-ports")
    (folder / node.name / "inherited-ports-ipv4.json").unlink()


@pytest.mark.parametrize("kind", ["iptables", "nft"])
def test_an_upgrade_closes_only_the_ports_that_a_rule_names(tmp_path: Path, kind: str) -> None:
    with lab(tmp_path) as network:
        n1, visit = network.nodes[0], partial(answer, network.outside, network.nodes[0].address)
        publish(network)
        as_before_the_upgrade(n1, tmp_path)
        firewall = Firewall(network, kind)
        firewall.add("drop", "tcp", HOST_PORT)
        # While its only node is not ready, a load balancer has no address.
        n1.put(
            "services", service_document("web", WEB, type="LoadBalancer", ports=[{"port": 80, "nodePort": NODE_PORT}])
        )
        for _ in range(2):
            n1.start()
            n1.ready()
            publish(network)
            assert [visit(80), visit(NODE_PORT), visit(HOST_PORT)] == [f"a {OUTSIDE}", f"a {OUTSIDE}", ""]
            n1.kill()
        n1.start()
        Services(network).put("new", "10.96.1.2", ["a"], node_port=30081)
        assert visit(30081) == ""
        firewall.add("accept", "tcp", 80, "192.0.2.0/24")
        retry(lambda: visit(80) == "")
        firewall.clear()
        n1.kill()
        n1.start()
        n1.ready()
        assert [visit(80), visit(NODE_PORT)] == ["", f"a {OUTSIDE}"]


def test_a_firewall_that_comes_after_the_upgrade_holds(tmp_path: Path) -> None:
    with lab(tmp_path) as network:
        n1 = network.nodes[0]
        publish(network)
        as_before_the_upgrade(n1, tmp_path)
        n1.start()
        n1.ready()
        Firewall(network, "iptables")
        assert answer(network.outside, n1.address, 80) == ""
