"""Services, DNS and policies for pods that Debian's CNI plugins have wired."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import pytest

from tests.lab.network.hosts import ECHO_PORT, Lab, Namespace, eventually, lab
from tests.lab.network.test_host_ports import OUTSIDE, pod_document
from tests.unit.proxy.objects import endpoint, service_document, slice_document

pytestmark = pytest.mark.lab
WEB = "10.96.7.7"


def wired(network: Lab, name: str, folder: Path) -> tuple[Namespace, str]:
    """As a runtime calls the plugin, with the node's own range."""
    pod = network.namespace(name)
    ipam = {"type": "host-local", "subnet": "10.244.1.0/24", "routes": [{"dst": "0.0.0.0/0"}], "dataDir": str(folder)}
    config = json.dumps({"cniVersion": "0.4.0", "name": "theirs", "type": "ptp", "ipam": ipam})
    given = {"COMMAND": "ADD", "CONTAINERID": name, "NETNS": pod.path, "IFNAME": "eth0", "PATH": "/usr/lib/cni"}
    command = ["nsenter", f"--net={network.nodes[0].ns.path}", "env", *(f"CNI_{k}={v}" for k, v in given.items())]
    answer = json.loads(subprocess.check_output([*command, "/usr/lib/cni/ptp"], input=config, text=True))
    pod.serve(name)
    return pod, answer["ips"][0]["address"].partition("/")[0]


@pytest.mark.parametrize("routing", ["iptables", "nftables"])
def test_pods_of_a_plugin_have_services_dns_and_policies(routing: str, tmp_path: Path) -> None:
    with lab(tmp_path, routing, {"pod_transport": "cni"}) as network:
        n1 = network.nodes[0]
        assert "10.244." not in n1.ns.run("ip", "route")
        (a, a_ip), (b, b_ip) = wired(network, "a", tmp_path), wired(network, "b", tmp_path)
        ports = [{"name": "http", "port": ECHO_PORT}]
        network.put("endpointslices", slice_document([endpoint(a_ip, "n1")], service="web", ports=ports))
        network.put("services", service_document("web", WEB))
        network.put("pods", pod_document("a", a_ip, [{"containerPort": ECHO_PORT, "hostPort": 81}]))
        network.in_force()
        eventually(lambda: b.ask(WEB, 80) == f"a {b_ip}", 60)
        for client in (a, n1.ns):
            assert client.ask(WEB, 80, timeout=30).startswith("a ")
        assert network.outside.ask(n1.address, 81, timeout=30) == f"a {OUTSIDE}"
        assert WEB in b.run("dig", "@10.96.0.10", "+short", "web.default.svc.cluster.local")
        network.put("networkpolicies", {"metadata": {"namespace": "default", "name": "p"}, "spec": {"podSelector": {}}})
        network.in_force()
        with pytest.raises(TimeoutError):
            b.ask(WEB, 80, timeout=0.5)
