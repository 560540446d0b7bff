"""Which published ports are routed while the kernel refuses the table that leads them through the host's firewall."""

from __future__ import annotations

from ipaddress import IPv4Address
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from kybern.command import CommandError
from kybern.key import Key
from node.network.linux import sysctl
from node.network.linux.host_firewall import HostRules
from node.network.linux.nft import Table
from node.proxy.interface import FakeRouting, RoutingError
from node.proxy.model import PortRoute
from node.proxy.published import gate, programs
from node.proxy.published.gate import Gate
from node.proxy.published.legacy import InheritedPorts
from node.proxy.published.rules import ports_of
from tests.unit.node.proxy.objects import SETTINGS

OWN, CLUSTER_IP = IPv4Address("192.168.7.11"), IPv4Address("10.96.0.20")
FIREWALL = """*filter
:INPUT DROP
-A INPUT -p tcp -m tcp --dport 80 -j ACCEPT
-A INPUT -p tcp -m tcp --dport 2222 -j ACCEPT
-A INPUT -s 192.0.2.0/24 -p tcp -m tcp --dport 5432 -j ACCEPT
COMMIT
"""


class Host:
    """A host with `FIREWALL`, and a program on port 2222."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.apply = AsyncMock(side_effect=RoutingError("nft: No such file or directory"))
        self.read_rules = Mock(return_value=HostRules(4, saved={"iptables": FIREWALL}))
        monkeypatch.setattr(Table, "apply", self.apply)
        monkeypatch.setattr(gate, "read_rules", self.read_rules)
        monkeypatch.setattr(sysctl, "apply_to_loopback", Mock())
        monkeypatch.setattr(programs, "in_use", Mock(return_value=frozenset({(OWN, "tcp", 2222)})))
        self.routing = FakeRouting()
        self.gate = Gate(self.routing, SETTINGS.pods, InheritedPorts(folder, 4, list), lambda: [OWN], lambda: iter(()))

    async def publish(self, name: str, *ports: int, node_port: int = 0) -> None:
        key = Key("shop", name)
        routes = [
            PortRoute(key, "", "tcp", port, (CLUSTER_IP,), (), (OWN,), None, node_port, 0, (), (), False, False)
            for port in ports
        ]
        self.gate.set_service(key, routes)
        await self.gate.sync()

    def published(self) -> set[int]:
        return {port for routes in self.routing.active.values() for _, port in ports_of(routes)}


@pytest.fixture
def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Host:
    return Host(tmp_path, monkeypatch)


async def test_without_the_table_only_ports_that_the_host_opens_to_all_are_routed(host: Host) -> None:
    await host.publish("web", 80, node_port=30080)
    await host.publish("others", 2222, 5432, 6379)
    assert host.published() == {80}
    assert [route.cluster_ips for route in host.routing.active[Key("shop", "others")]] == [(CLUSTER_IP,)] * 3
    assert "No such file" in host.gate.problem

    host.apply.side_effect = None
    await host.gate.resync()
    assert (host.published(), host.gate.problem) == ({80, 30080, 2222, 5432, 6379}, "")


async def test_a_failed_write_closes_no_port_that_the_table_has_already(host: Host) -> None:
    failure, host.apply.side_effect = host.apply.side_effect, None
    await host.publish("db", 5432)
    host.apply.side_effect = failure
    await host.publish("db", 5432, 6379)
    assert host.published() == {5432}
    await host.publish("db")
    await host.gate.resync()
    assert host.routing.active == {}


async def test_rules_that_cannot_be_read_open_only_the_ports_from_before_an_upgrade(host: Host, tmp_path: Path) -> None:
    (tmp_path / "inherited-ports-ipv4.json").write_text('[["shop", "tcp", 6379]]')
    host.gate.inherited.load(has_run=True)
    host.read_rules.side_effect = CommandError("iptables-save has failed")
    await host.publish("all", 80, 6379)
    assert host.published() == {6379}
