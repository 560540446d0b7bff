"""Counters of interfaces, from the kernel's tables."""

from __future__ import annotations

from pathlib import Path

from node.runtime.stats import network

HEAD = "Inter-|   Receive   |  Transmit\n face |bytes packets errs drop fifo frame compressed multicast|bytes packets\n"
DEVICES = f"""{HEAD}    lo:   1 1 0 0 0 0 0 0   1 1 0 0 0 0 0 0
  eth0: 100 2 0 0 0 0 0 0 300 4 0 0 0 0 0 0
  ens3: 500 6 0 0 0 0 0 0 700 8 0 0 0 0 0 0
"""
ROUTES = "Iface\tDestination\tGateway\tFlags\tRefCnt\tUse\tMetric\tMask\nens3\t00000000\t0102\t3\t0\t0\t0\t00000000\n"


def process(proc: Path, name: str, network: str) -> None:
    (proc / name / "ns").mkdir(parents=True)
    (proc / name / "net").mkdir()
    (proc / name / "ns/net").symlink_to(network)
    (proc / name / "net/dev").write_text(DEVICES)


def test_a_pod_and_one_on_the_hosts_network(tmp_path: Path) -> None:
    process(tmp_path, "self", "net:[1]")
    process(tmp_path, "7", "net:[2]")
    process(tmp_path, "8", "net:[1]")
    assert network.of_process(7, proc=tmp_path) == (100, 2, 300, 4)
    assert network.of_process(8, proc=tmp_path) is None
    assert network.of_process(9, proc=tmp_path) is None


def test_host_network_stats_use_the_default_route_interface(tmp_path: Path) -> None:
    (tmp_path / "net").mkdir()
    (tmp_path / "net/dev").write_text(DEVICES)
    (tmp_path / "net/route").write_text(ROUTES)
    assert network.of_host(proc=tmp_path) == (500, 6, 700, 8)
    (tmp_path / "net/route").write_text(ROUTES.split("\n", 1)[0])
    assert network.of_host(proc=tmp_path) == (100, 2, 300, 4)
    assert network.inside(tmp_path / "gone") is None
