"""A node puts right what something else has done to its tunnel, links and rules."""

from __future__ import annotations

import os
import re
import signal

import pytest

from tests.lab.network.hosts import ECHO_PORT, Lab, exchange_keys, retry

pytestmark = pytest.mark.lab

ROUTED = True
CLUSTER = {"pod_transport": "wireguard"}


def test_a_stopped_wireguard_go_a_damaged_key_and_a_lowered_link_are_put_right(network: Lab) -> None:
    n1, n2 = network.nodes
    (a, _), (_, b_ip) = network.pod("a", n1), network.pod("b", n2)
    exchange_keys(network)
    retry(lambda: a.ask(b_ip, ECHO_PORT), 60)
    # With the kernel's WireGuard there is no such process.
    for pid in set(re.findall(r'"wireguard-go",pid=(\d+)', n1.ns.run("ss", "-ulpn"))):
        os.kill(int(pid), signal.SIGSTOP)
    for link in re.findall(r"kyv\w+", n1.ns.run("ip", "-brief", "link")):
        n1.ns.run("ip", "link", "set", link, "down")
    key = next(n1.folder.glob("**/wireguard.key"))
    written = key.read_text()
    key.write_text("damaged")
    retry(lambda: a.ask(b_ip, ECHO_PORT), 120)
    assert key.read_text() == written


@pytest.mark.parametrize("damage", ["rule", "policy", "dormant"])
def test_a_table_with_the_same_number_of_rules_is_repaired(network: Lab, damage: str) -> None:
    n1, table = network.nodes[0], "inet kybern-sources"
    n1.ready()

    def listing(*options: str) -> str:
        text = n1.ns.run("nft", "--stateless", *options, f"list table {table}")
        return re.sub(r"chain fingerprint \{.*?\}", "", text, flags=re.DOTALL)

    written = listing()
    hooked = re.search(r"chain (\S+) \{.*\n.* hook .*\n.* # handle (\d+)", listing("--handle"))
    assert hooked is not None
    commands = {
        "rule": f"replace rule {table} {hooked[1]} handle {hooked[2]} drop",
        "policy": f"add chain {table} {hooked[1]} {{ policy drop; }}",
        "dormant": f"add table {table} {{ flags dormant; }}",
    }
    n1.ns.run("nft", commands[damage])
    retry(lambda: sorted(listing().split()) == sorted(written.split()), 60)
