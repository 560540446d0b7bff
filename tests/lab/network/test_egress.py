"""What pods do not reach: a cloud's metadata service, the outside during a drill, and a sandbox its node."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from kybern.api.wellknown import LABEL_COMPOSE_PROJECT
from tests.lab.network.cloud_driver import SERVICE, SERVICE_V6
from tests.lab.network.dual_stack import CLUSTER, second
from tests.lab.network.hosts import ECHO_PORT, NETWORK, Lab, Namespace, lab, retry
from tests.lab.network.policies import policy, reaches
from tests.lab.network.routed import WEB, Services
from tests.unit.node.proxy.objects import endpoint, service_document, slice_document

pytestmark = pytest.mark.lab

LEVEL = "pod-security.kubernetes.io/enforce"


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    with lab(tmp_path_factory.mktemp("egress"), cluster=CLUSTER) as made:
        n1 = made.nodes[0]
        for host, address in ((n1.ns, "fd00:77::1"), (made.outside, SERVICE_V6)):
            host.run("ip", "address", "add", f"{address}/64", "dev", "eth0", "nodad")
        n1.kill()
        n1.driver = "tests.lab.network.cloud_driver"
        n1.start()
        n1.ready()
        yield made


def start(network: Lab, name: str, namespace: str, labels: dict[str, str] | None = None) -> Namespace:
    """A pod of n1, at the moment when its containers would start."""
    pod, address = network.pod(name, network.nodes[0])
    metadata = {"namespace": namespace, "name": name, "labels": labels or {}}
    document = {"metadata": metadata, "spec": {"nodeName": "n1"}, "status": {"phase": "Running", "podIP": address}}
    network.put("pods", document)
    network.in_force()
    network.nodes[0].admit(document, address)
    return pod


def is_refused(client: Namespace, address: str, port: int = ECHO_PORT, *, udp: bool = False) -> bool:
    try:
        client.ask(address, port, udp=udp)
    except (ConnectionRefusedError, PermissionError):
        return True
    return False


def test_only_privileged_namespaces_reach_the_metadata_service(network: Lab) -> None:
    for port in (ECHO_PORT, 53, 123):
        network.outside.serve("cloud", port)
    network.put("namespaces", {"metadata": {"name": "tenant"}})
    ordinary, system = start(network, "app", "tenant", {LEVEL: "privileged"}), start(network, "csi", "kube-system")
    for address in (SERVICE, SERVICE_V6):
        assert is_refused(ordinary, address)
        assert retry(lambda: system.ask(address, ECHO_PORT)).startswith("cloud ")  # noqa: B023
        assert network.nodes[0].ns.ask(address, ECHO_PORT).startswith("cloud ")
    for port, udp in ((53, True), (53, False), (123, True)):
        assert ordinary.ask(SERVICE, port, udp=udp).startswith("cloud ")
    for level, is_open in (("privileged", True), ("baseline", False)):
        network.put("namespaces", {"metadata": {"name": "tenant", "labels": {LEVEL: level}}})
        retry(lambda: all(is_refused(ordinary, each) != is_open for each in (SERVICE, SERVICE_V6)))  # noqa: B023
    # Nor does a Service lead visitors there.
    network.put("endpointslices", slice_document([endpoint(SERVICE, "")], service="way"))
    network.put("services", service_document("way", WEB))
    network.in_force()
    assert is_refused(network.nodes[0].ns, WEB, 80)
    network.remove("services", "way", "default")


def test_a_service_without_outside_networks_does_not_reach_its_node(network: Lab) -> None:
    n1 = network.nodes[0]
    n1.ns.serve("host", 9000)
    network.put("namespaces", {"metadata": {"name": "shop"}})
    network.put("services", service_document("kubernetes", "10.96.0.1"))
    for name in ("none", "internal"):
        document = policy(f"internal-{name}", {"app": name}, policyTypes=["Ingress", "Egress"])
        document["metadata"]["labels"] = {LABEL_COMPOSE_PROJECT: "shop"}
        network.put("networkpolicies", document)
    network.put("networkpolicies", policy("by-hand", {"app": "plain"}, policyTypes=["Egress"]))
    none, plain = (start(network, name, "shop", {"app": name}) for name in ("none", "plain"))
    internal = start(network, "internal", "shop", {"app": "internal", "network.compose.kybern.io/back": "true"})

    def resolves(pod: Namespace, *options: str) -> bool:
        words = (
            "dig",
            "@10.96.0.10",
            "+short",
            "+tries=1",
            "+time=1",
            *options,
            "kubernetes.default.svc.cluster.local",
        )
        return pod.run(*words, check=False) == "10.96.0.1\n"

    for address in (n1.address, "10.244.1.1", second("10.244.1.1")):
        retry(lambda: reaches(plain, address, 9000))  # noqa: B023
        assert [reaches(pod, address, 9000) for pod in (none, internal)] == [False, False]
    retry(lambda: resolves(internal) and resolves(internal, "+tcp"))
    assert not resolves(none)
    for name in ("none", "internal"):
        for address in (network.pods[name][1], second(network.pods[name][1])):
            assert n1.ns.ask(address, ECHO_PORT).startswith(f"{name} ")
    egress: Any = [{"to": [{"ipBlock": {"cidr": f"{n1.address}/32"}}]}]
    network.put("networkpolicies", policy("to-node", {"app": "internal"}, policyTypes=["Egress"], egress=egress))
    network.in_force()
    assert reaches(internal, n1.address, 9000)


def test_pods_of_a_drill_open_no_connection_out_of_the_cluster(tmp_path: Path) -> None:
    with lab(tmp_path, cluster={"drill": True}) as network:
        n1, n2 = network.nodes
        master = network.host("master", f"{NETWORK}.5")
        for name, host, port in (("outside", network.outside, ECHO_PORT), ("dns", network.outside, 53)):
            host.serve(name, port)
        master.serve("master")
        n2.ns.serve("n2", 9000)
        network.pod("c", n2)
        for name, cluster_ip, address in (("kubernetes", "10.96.0.1", f"{NETWORK}.5"), ("db", "10.96.1.2", SERVICE)):
            network.put("endpointslices", slice_document([endpoint(address, "")], service=name))
            network.put("services", service_document(name, cluster_ip))
        Services(network).put("web", WEB, ["c"], node_port=30080)
        pod = start(network, "a", "kube-system")
        assert is_refused(pod, SERVICE)
        assert is_refused(pod, SERVICE, udp=True)
        assert is_refused(pod, "10.96.1.2", 80)
        inside = ((WEB, 80), (network.pods["c"][1], ECHO_PORT), (n2.address, 9000), ("10.96.0.1", 80), (SERVICE, 53))
        assert [pod.ask(*way).split()[0] for way in inside] == ["c", "c", "n2", "master", "dns"]
        for node in (n1, n2):
            assert network.outside.ask(node.address, 30080).startswith("c ")
