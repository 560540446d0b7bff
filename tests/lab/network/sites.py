"""Networks as providers and homes have them, around a bridge that stands for the internet."""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import socket
import subprocess
import threading
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

from kybern.api.records.nodes.node_network import ANNOTATION
from tests.lab.network.hosts import ECHO_PORT, Hosts, Namespace, Node, exchange_keys, node_document, retry

INTERNET = "198.51.100"
MASTER = f"{INTERNET}.1"
HOME_HOST = "192.168.1.10"
_TRANSFER_PORT, _TRANSFER_BYTES = 8090, 100_000


def until(attempt: Callable[[], Any]) -> Any:
    """As `retry`, with time for several changes of path on a busy machine."""
    return retry(attempt, 120)


def ip(host: Namespace, *commands: str) -> None:
    subprocess.run(["ip", "-netns", host.name, "-batch", "-"], input="\n".join(commands), text=True, check=True)


@contextlib.contextmanager
def dropping(host: Namespace, family: str, *matches: str, hook: str = "forward") -> Iterator[None]:
    """The host forwards no such packets meanwhile, or takes none at another hook."""
    table = f"{family} t{os.urandom(4).hex()}"
    rules = "".join(f"{match} drop; " for match in matches)
    host.run("nft", f"table {table} {{ chain c {{ type filter hook {hook} priority 0; {rules}}}; }}")
    try:
        yield
    finally:
        host.run("nft", f"delete table {table}")


def transfer(client: Namespace, server: Namespace, address: str, port: int = _TRANSFER_PORT) -> str:
    """Send many full packets over TCP and get them back; returns the address that the server saw."""
    data = os.urandom(_TRANSFER_BYTES)
    seen: list[str] = []

    def echo(listener: socket.socket) -> None:
        with contextlib.suppress(OSError):
            connection, peer = listener.accept()
            seen.append(peer[0].removeprefix("::ffff:"))
            with connection, connection.makefile("rb") as reader:
                connection.settimeout(5)
                connection.sendall(reader.read(len(data)))

    with (
        server.socket(socket.SOCK_STREAM, ("::", _TRANSFER_PORT), socket.AF_INET6) as listener,
        client.socket(socket.SOCK_STREAM, family=socket.AF_INET6 if ":" in address else socket.AF_INET) as sock,
    ):
        listener.listen()
        sock.settimeout(1)
        sock.connect((address, port))
        listener.settimeout(5)
        sock.settimeout(5)
        thread = threading.Thread(target=echo, args=(listener,))
        thread.start()
        try:
            sock.sendall(data)
            with sock.makefile("rb") as reader:
                assert reader.read(len(data)) == data
        finally:
            thread.join()
    return seen[0]


class Sites(Hosts):
    """`internet` holds the bridge, and a host at `MASTER` tells callers the address that it sees."""

    def __init__(self, folder: Path, cluster: dict[str, Any] | None = None) -> None:
        super().__init__()
        self._folder, self._cluster, self._ports = folder, cluster or {}, itertools.count()
        self.internet = self.switch("internet")
        self.master = self.namespace("master")
        self.plug(self.master, "eth0", self.internet, f"{MASTER}/24")
        self.master.serve("master")

    def switch(self, name: str) -> Namespace:
        """A namespace with a bridge."""
        switch = self.namespace(name)
        ip(switch, "link add br0 type bridge", "link set br0 up")
        return switch

    def plug(self, host: Namespace, interface: str, other: Namespace, address: str, *, bridged: bool = True) -> str:
        """Connect a host to a switch or a router; returns the name of the port there."""
        port = f"p{next(self._ports)}"
        pair = f"link add {port} type veth peer name {interface} netns {host.name}"
        ip(other, pair, f"link set {port} {'master br0 ' * bridged}up")
        # Otherwise several packets travel as a large one, and a filter sees the wrong size.
        ip(host, f"link set {interface} gso_max_segs 1 up", "link set lo up", f"address add {address} dev {interface}")
        return port

    def node(self, name: str, address: str, routing: str = "iptables") -> Node:
        """A node without interfaces, which filters by the reverse path as strictly as some distributions do."""
        node = Node(self.namespace(name), name, self._folder, address, routing, self._cluster)
        node.ns.sysctl("net/ipv4/conf/all/rp_filter", "1")
        node.ns.sysctl("net/ipv4/icmp_ratelimit", "0")
        self.nodes.append(node)
        return node

    def behind_nat(self, node: Node, public: str, *, one_to_one: bool = False) -> Namespace:
        """Put a node behind a router, which is returned. It keeps ports, and lets nothing in unless `one_to_one`."""
        router, gateway = self.namespace(f"nat-{node.name}"), f"{node.address.rpartition('.')[0]}.1"
        self.plug(router, "wan", self.internet, f"{public}/24")
        port = self.plug(node.ns, "eth0", router, f"{node.address}/24", bridged=False)
        ip(router, f"address add {gateway}/24 dev {port}")
        ip(node.ns, f"route add default via {gateway}")
        router.sysctl("net/ipv4/ip_forward", "1")
        inbound = f"nat hook prerouting priority -100; iifname wan dnat to {node.address}"
        router.run(
            "nft",
            "table ip nat { chain out { type nat hook postrouting priority 100; oifname wan masquerade; }; "
            f"chain in {{ type {inbound if one_to_one else 'filter hook input priority 0; iifname wan drop'}; }}; }}",
        )
        return router

    def start(self) -> None:
        """Start all nodes, and let them learn of each other."""
        for number, node in enumerate(self.nodes, start=1):
            self.put("nodes", node_document(node.name, node.address, f"10.244.{number}.0/24"))
        for node in self.nodes:
            node.start()
        for node in self.nodes:
            node.ready()
            self.pod(f"on-{node.name}", node)
        self.reconnect(*self.nodes)

    def reconnect(self, *nodes: Node) -> None:
        """Do what a connection to a master does for these nodes."""

        def has_published(node: Node, seen: str) -> bool:
            published = json.loads(node.get("nodes", node.name)["metadata"].get("annotations", {}).get(ANNOTATION, "0"))
            return bool(published) and seen in (node.address, published.get("nat"), *published.get("endpoints", ()))

        for node in nodes:
            seen = retry(partial(node.ns.ask, MASTER, ECHO_PORT), 60).split()[1]
            node.connected(MASTER, seen)
            retry(partial(has_published, node, seen), 60)
        exchange_keys(self)

    def pod_on(self, node: Node) -> tuple[Namespace, str]:
        """The pod that each node has, and its address."""
        return self.pods[f"on-{node.name}"]

    def carries(self, one: Node, other: Node, path: str, mtu: int | None = None) -> None:
        """Wait until both ends use a path that begins with this word, and their pods exchange large packets."""
        (client, source), (server, target) = self.pod_on(one), self.pod_on(other)

        def holds() -> None:
            there, back = one.paths().get(other.name), other.paths().get(one.name)
            assert there is not None
            assert back is not None
            assert there[0] == back[0]
            assert there[0].startswith(path)
            assert mtu is None or there[1] == back[1] == mtu, (there, back)
            assert transfer(client, server, target) == source

        until(holds)
