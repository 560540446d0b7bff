"""Services, DNS and policies for pods that Debian's CNI plugins have wired."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.lab.network.cni import configure
from tests.lab.network.host_ports import OUTSIDE, pod_document
from tests.lab.network.hosts import ECHO_PORT, lab, retry
from tests.unit.node.proxy.objects import endpoint, service_document, slice_document

pytestmark = pytest.mark.lab
WEB = "10.96.7.7"


@pytest.mark.parametrize("routing", ["iptables", "nftables"])
def test_pods_of_a_plugin_have_services_dns_and_policies(routing: str, tmp_path: Path) -> None:
    with lab(tmp_path, routing, {"pod_transport": "cni"}) as network:
        n1 = network.nodes[0]
        assert "10.244." not in n1.ns.run("ip", "route")
        configure(tmp_path)
        (a, a_ip), (b, b_ip) = network.pod("a", n1), network.pod("b", n1)
        ports = [{"name": "http", "port": ECHO_PORT}]
        network.put("endpointslices", slice_document([endpoint(a_ip, "n1")], service="web", ports=ports))
        network.put("services", service_document("web", WEB))
        network.put("pods", pod_document("a", a_ip, [{"containerPort": ECHO_PORT, "hostPort": 81}]))
        network.in_force()
        retry(lambda: b.ask(WEB, 80) == f"a {b_ip}", 60)
        for client in (a, n1.ns):
            assert client.ask(WEB, 80, timeout=30).startswith("a ")
        assert network.outside.ask(n1.address, 81, timeout=30) == f"a {OUTSIDE}"
        assert WEB in b.run("dig", "@10.96.0.10", "+short", "web.default.svc.cluster.local")
        network.put("networkpolicies", {"metadata": {"namespace": "default", "name": "p"}, "spec": {"podSelector": {}}})
        network.in_force()
        with pytest.raises(TimeoutError):
            b.ask(WEB, 80, timeout=0.5)


def test_addresses_are_released_after_failures_restarts_and_lost_sandboxes(tmp_path: Path) -> None:
    def leased() -> set[str]:
        return {file.name for file in tmp_path.glob("theirs/10.*")}

    with lab(tmp_path, "iptables", {"pod_transport": "cni"}) as network:
        n1, a, b = network.nodes[0], network.namespace("a"), network.namespace("b")
        with pytest.raises(RuntimeError, match="has no network configuration"):
            n1.attach("a", a)
        broken: list[tuple[dict[str, object], str]] = [
            ({}, "needs a `type`"),
            ({"type": "missing"}, "plugin missing is not installed"),
            ({"type": "tuning", "mtu": "large"}, r"plugin tuning failed \(ADD\): .*mtu"),
        ]
        for plugin, problem in broken:
            configure(tmp_path, plugin)
            with pytest.raises(RuntimeError, match=problem):
                n1.attach("a", a)
            assert not leased()
        configure(tmp_path, {"type": "tuning", "mtu": 1300, "dataDir": str(tmp_path)})
        a_ip, b_ip = n1.attach("a", a)[0], n1.attach("b", b)[0]
        assert "mtu 1300" in a.run("ip", "link", "show", "eth0")
        assert leased() == {a_ip, b_ip}
        n1.kill()
        b.delete()
        (tmp_path / "net.d/10-theirs.conflist").unlink()
        n1.start()
        assert n1.addresses() == {"a": a_ip}
        assert n1.attach("a", a)[0] == a_ip
        retry(lambda: leased() == {a_ip}, 60)
        n1.detach("a")
        assert not leased()
        assert "eth0" not in a.run("ip", "link")
