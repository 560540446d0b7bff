"""What packets between pods cost: on one node, and across nodes by route, VXLAN and WireGuard.

    python -m bench.network [--seconds 3] [--rounds 3]

Hosts are network namespaces on one bridge, with the node's real network on them. Each figure stands beside two plain
namespaces on the same bridge, measured just before it by the same program: `ratio` is the figure divided by theirs.
Throughput is one TCP stream of iperf3; the round trip is one byte over UDP, there and back. One line of JSON for each.
"""

from __future__ import annotations

import argparse
import json
import os
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from bench import plain_errors, require
from tests.lab.network.hosts import ECHO_PORT, Lab, Namespace, exchange_keys, lab, retry

_PORT = 5201
_TRIPS = 500


@dataclass(frozen=True)
class Way:
    """From one namespace to an address in another one."""

    client: Namespace
    server: Namespace
    address: str


@contextmanager
def listening(server: Namespace) -> Iterator[None]:
    """An iperf3 server."""
    process = subprocess.Popen(
        ["nsenter", f"--net={server.path}", "iperf3", "--server", "--port", str(_PORT)],
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )
    try:
        retry(lambda: f":{_PORT}" in server.run("ss", "-ltn"), 30)
        yield
    finally:
        process.terminate()
        process.wait()


def throughput(path: Way, seconds: int) -> float:
    """Bits per second of one stream."""
    with listening(path.server):
        text = path.client.run("iperf3", "-c", path.address, "-p", str(_PORT), "-t", str(seconds), "-J")
    bits: float = json.loads(text)["end"]["sum_received"]["bits_per_second"]
    return bits


def round_trip(path: Way) -> float:
    """The median of the seconds from a question to its answer."""
    taken = []
    with path.client.socket(socket.SOCK_DGRAM) as sock:
        sock.settimeout(5)
        sock.connect((path.address, ECHO_PORT))
        for _ in range(_TRIPS):
            started = time.perf_counter()
            sock.send(b"?")
            sock.recv(200)
            taken.append(time.perf_counter() - started)
    return statistics.median(taken)


def compare(name: str, path: Way, plain: Way, seconds: int, rounds: int) -> None:
    """Measure both in turns and print the medians."""
    figures: list[tuple[str, str, Callable[[Way], float], float]] = [
        ("throughput", "Gbit/s", lambda p: throughput(p, seconds), 1e-9),
        ("round_trip", "us", round_trip, 1e6),
    ]
    for what, unit, measure, scale in figures:
        pairs = [(measure(plain), measure(path)) for _ in range(rounds)]
        value = statistics.median(ours for _, ours in pairs)
        ratio = statistics.median(ours / floor for floor, ours in pairs)
        line = {
            "name": f"network.{name}.{what}",
            "value": round(value * scale, 2),
            "unit": unit,
            "ratio": round(ratio, 2),
        }
        print(json.dumps(line), flush=True)


def measure_transport(transport: str, seconds: int, rounds: int) -> None:
    """Figures of a lab whose nodes reach each other in that way."""
    with (
        tempfile.TemporaryDirectory() as folder,
        lab(Path(folder), cluster={"pod_transport": transport}) as network_lab,
    ):
        n1, n2 = network_lab.nodes
        if transport == "wireguard":
            exchange_keys(network_lab)
        (a, _), (_, _), (c, c_address) = network_lab.pod("a", n1), network_lab.pod("b", n1), network_lab.pod("c", n2)
        retry(lambda: a.ask(c_address, ECHO_PORT), 60)
        plain = plain_pair(network_lab)
        if transport == "direct":
            b, b_address = network_lab.pods["b"]
            compare("one_node", Way(a, b, b_address), plain, seconds, rounds)
        name = {"direct": "route"}.get(transport, transport)
        compare(f"across_nodes.{name}", Way(a, c, c_address), plain, seconds, rounds)


def plain_pair(made: Lab) -> Way:
    """Two namespaces on the bridge that know nothing of Kybern."""
    other = made.host("plain", "192.168.77.101")
    other.serve("plain")
    return Way(made.outside, other, "192.168.77.101")


def main() -> None:
    """All figures."""
    parser = argparse.ArgumentParser(description="Measure packets between pods.")
    parser.add_argument("--seconds", type=int, default=3, help="of each stream")
    parser.add_argument("--rounds", type=int, default=3)
    arguments = parser.parse_args()
    if os.geteuid() != 0:
        sys.exit("bench.network: network namespaces need root")
    require("iperf3", "ip", "nsenter", "iptables-restore", "nft", "wg")
    for transport in ("direct", "vxlan", "wireguard"):
        measure_transport(transport, arguments.seconds, arguments.rounds)


if __name__ == "__main__":
    with plain_errors():
        main()
