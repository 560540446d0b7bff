"""Hosts and pods out of network namespaces, and what talks in them.

A bridge in a namespace of its own, two nodes and a host outside of the cluster on it; or the second node on a bridge of
its own, behind a router that knows no pods. Pods are empty namespaces that the nodes' own stack wires. Sockets are
opened inside the namespaces by a thread, so servers and clients need no processes.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from lab.host import units
from node.network.linux.netlink import in_namespace
from node.network.overlay.wireguard_keys import ANNOTATION
from tests.waiting import eventually

ROOT = Path(__file__).parents[3]
NETWORK = "192.168.77"
# Behind the router.
FAR = "192.168.78"
_LABS = itertools.count()
ECHO_PORT = 8080
# Seconds. Less than a node's periodic resync and a neighbour entry's life, which would hide a missing reaction.
RETRY_TIMEOUT = 20.0
# Seconds for a process or a thread to answer on a busy machine.
_ANSWER_TIMEOUT = 60.0


def run(*command: str, check: bool = True) -> str:
    """The output of a command."""
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if check and done.returncode != 0:
        raise AssertionError(f"{' '.join(command)}: {done.stderr}")
    return done.stdout


class Namespace:
    """A network namespace."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.path = f"/run/netns/{name}"
        self._sockets: list[socket.socket] = []
        run("ip", "netns", "add", name)

    def run(self, *command: str, check: bool = True) -> str:
        """The output of a command in the namespace."""
        return run("nsenter", f"--net={self.path}", *command, check=check)

    def sysctl(self, name: str, value: str) -> None:
        """Set a kernel setting of the namespace."""
        self.run("sh", "-c", f"echo {value} > /proc/sys/{name}")

    def socket(self, kind: int, bind: tuple[str, int] | None = None, family: int = socket.AF_INET) -> socket.socket:
        """A socket inside the namespace."""
        descriptor = os.open(self.path, os.O_RDONLY)
        try:

            def make() -> socket.socket:
                new_socket = socket.socket(family, kind)
                if bind is not None:
                    new_socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                    new_socket.bind(bind)
                return new_socket

            return in_namespace(descriptor, make)
        finally:
            os.close(descriptor)

    def ask(self, address: str, port: int, *, udp: bool = False, source: int = 0, timeout: float = 5.0) -> str:
        """What an echo server says: its name, and who it takes us for. Raises OSError as sockets do.

        With TCP, `timeout` is for the handshake alone. The kernel makes that, however late the server's thread runs.
        """
        kind = socket.SOCK_DGRAM if udp else socket.SOCK_STREAM
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        with self.socket(kind, ("0.0.0.0", source) if source else None, family) as sock:
            sock.settimeout(timeout)
            sock.connect((address, port))
            if udp:
                sock.send(b"?")
            else:
                sock.settimeout(_ANSWER_TIMEOUT)
            return sock.recv(200).decode()

    def serve(self, name: str, port: int = ECHO_PORT) -> None:
        """Answer on TCP and UDP with the name and the client's address, for as long as the process lives."""
        # (It takes clients of both families.)
        tcp = self.socket(socket.SOCK_STREAM, ("::", port), socket.AF_INET6)
        tcp.listen(64)
        udp = self.socket(socket.SOCK_DGRAM, ("0.0.0.0", port))
        self._sockets += [tcp, udp]
        threading.Thread(target=_serve_tcp, args=(tcp, name), daemon=True).start()
        threading.Thread(target=_serve_udp, args=(udp, name), daemon=True).start()

    def silence(self) -> None:
        """End the servers."""
        for sock in self._sockets:
            with contextlib.suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)
            sock.close()
        self._sockets.clear()

    def delete(self) -> None:
        """End the servers and delete the namespace, links included."""
        self.silence()
        run("ip", "netns", "del", self.name, check=False)


def _serve_tcp(server: socket.socket, name: str) -> None:
    with contextlib.suppress(OSError):
        while True:
            connection, client = server.accept()
            with connection:
                connection.sendall(f"{name} {client[0].removeprefix('::ffff:')}".encode())


def _serve_udp(server: socket.socket, name: str) -> None:
    client: tuple[str, int] | None
    with contextlib.suppress(OSError):
        while True:
            _, client = server.recvfrom(2000)
            if client is None:
                return
            server.sendto(f"{name} {client[0]}".encode(), client)


class Node:
    """A host with the stack running on it."""

    def __init__(
        self, namespace: Namespace, name: str, folder: Path, address: str, routing: str, cluster: dict[str, Any]
    ) -> None:
        self.ns = namespace
        self.name = name
        self.address = address
        self.folder = folder / name
        # The module that runs the stack.
        self.driver = "tests.lab.network.driver"
        self._socket_path = str(folder / f"{name}.sock")
        self._log = folder / f"{name}.log"
        self._routing = routing
        self._cluster = cluster
        self._objects: dict[tuple[str, str, str], dict[str, Any]] = {}
        self._process: subprocess.Popen[bytes] | None = None
        self._connection: socket.socket | None = None

    def start(self, *, reaches_api: bool = True) -> None:
        """Start the stack, with all objects that there are in its API from the beginning."""
        Path(self._socket_path).unlink(missing_ok=True)
        objects = Path(self._socket_path).with_suffix(".json")
        listed = [(plural, document) for (plural, _, _), document in self._objects.items()]
        objects.write_text(json.dumps(listed if reaches_api else None))
        # wireguard-go has its socket in a folder of the host.
        own = Path(self._socket_path).with_suffix("")
        own.mkdir(exist_ok=True)
        Path("/run/wireguard").mkdir(exist_ok=True)
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(
                [
                    "nsenter",
                    f"--net={self.ns.path}",
                    *("unshare", "--mount", "--propagation=slave", "sh", "-c"),
                    'mount --bind "$0" /run/wireguard && exec "$@"',
                    str(own),
                    *units.confinement("node", [ROOT]),
                    sys.executable,
                    "-m",
                    self.driver,
                    self._socket_path,
                    str(objects),
                    self.name,
                    self.address,
                    f"{NETWORK}.100",
                    self._routing,
                    json.dumps(self._cluster),
                ],
                cwd=ROOT,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        self._connection = socket.socket(socket.AF_UNIX)
        retry(lambda: self._connection.connect(self._socket_path), 60)  # type: ignore[union-attr]

    def configure(self, **settings: Any) -> None:
        """Have these settings of the cluster at the next start."""
        self._cluster = self._cluster | settings

    def kill(self) -> None:
        """End the stack without a warning."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """The stack repairs nothing meanwhile."""
        assert self._process is not None
        self._process.send_signal(signal.SIGSTOP)
        try:
            os.waitid(os.P_PID, self._process.pid, os.WSTOPPED)
            yield
        finally:
            self._process.send_signal(signal.SIGCONT)

    def put(self, plural: str, *documents: dict[str, Any]) -> None:
        """Change the API as this node sees it."""
        self.remember(plural, *documents)
        if self._connection is not None:
            self._do("put", plural=plural, documents=list(documents))

    def remember(self, plural: str, *documents: dict[str, Any]) -> None:
        """Have these objects in the API at the next start."""
        for document in documents:
            meta = document["metadata"]
            self._objects[plural, meta.get("namespace", ""), meta["name"]] = document

    def get(self, plural: str, name: str) -> Any:
        """An object as this node sees it."""
        return self._do("get", plural=plural, name=name)

    def remove(self, plural: str, name: str, namespace: str = "") -> None:
        """Delete an object, if it is there."""
        if self._objects.pop((plural, namespace, name), None) is not None:
            self._do("delete", plural=plural, name=name, namespace=namespace)

    def ready(self) -> None:
        """Wait for the stack."""
        self._do("ready")

    def guarded(self) -> None:
        """Wait for the first rules against other machines."""
        self._do("guarded")

    @contextlib.contextmanager
    def trusting(self, *networks: str) -> Iterator[None]:
        """The setting `trusted_networks` has these meanwhile, and none afterwards."""
        self._do("trust", networks=networks)
        try:
            yield
        finally:
            self._do("trust", networks=[])

    def in_force(self) -> None:
        """Wait until the rules follow from all that was put."""
        self._do("in_force")

    def attach(self, sandbox: str, namespace: Namespace) -> tuple[str, float]:
        """The pod's address, and the seconds that it took."""
        address, seconds = self._do("attach", sandbox=sandbox, namespace=namespace.path)
        return address, seconds

    def admit(self, pod: dict[str, Any], address: str) -> None:
        """Put in force what the pod with that address asks for."""
        self._do("admit", pod=pod, address=address)

    def detach(self, sandbox: str) -> None:
        """Take a pod off the network."""
        self._do("detach", sandbox=sandbox)

    def detach_together(self, *sandboxes: str) -> None:
        """Take several pods off the network at one moment."""
        self._do("detach_together", sandboxes=sandboxes)

    def addresses(self) -> dict[str, str]:
        """What is wired."""
        by_name: dict[str, str] = self._do("addresses")
        return by_name

    def findings(self, **pods: Namespace) -> list[tuple[str, str]]:
        """Reason and object of what the checks of the network find, when they send from these pods."""
        return [(reason, name) for reason, name in self._do("findings", pods={n: p.path for n, p in pods.items()})]

    def connected(self, master: str, seen: str) -> None:
        """Say that the node has reached a master at this address, which sees it call from `seen`."""
        self._do("connected", master=master, seen=seen)

    def paths(self) -> dict[str, tuple[str, int]]:
        """By peer: the path in use, such as `vxlan` or `relay n2`, and its MTU."""
        return {peer: (path, mtu) for peer, path, mtu in self._do("paths")}

    def steps(self) -> list[str]:
        """What the findings tell the user to do."""
        texts: list[str] = self._do("steps")
        return texts

    def rules(self) -> str:
        """The rules without their counters and comments."""
        lines = self.ns.run("iptables-save").splitlines()
        lines += self.ns.run("nft", "-s", "list", "table", "ip", "kybern", check=False).splitlines()
        return "\n".join(line.partition(" [")[0] for line in lines if not line.startswith("#"))

    def log(self) -> str:
        """What the stack logged."""
        return self._log.read_text()

    def _do(self, verb: str, **arguments: Any) -> Any:
        assert self._connection is not None
        self._connection.settimeout(_ANSWER_TIMEOUT)
        self._connection.sendall(json.dumps({"do": verb, **arguments}).encode() + b"\n")
        data = b""
        while not data.endswith(b"\n"):
            part = self._connection.recv(65536)
            assert part, self.log()
            data += part
        answer = json.loads(data)
        if "error" in answer:
            raise RuntimeError(answer["error"])
        return answer["result"]


class Hosts:
    """Namespaces and nodes; and the pods that tests make, by name."""

    def __init__(self) -> None:
        self._prefix = f"hnet{os.getpid()}x{next(_LABS)}"
        self._namespaces: list[Namespace] = []
        self.pods: dict[str, tuple[Namespace, str]] = {}
        self.nodes: list[Node] = []

    def namespace(self, name: str) -> Namespace:
        """Another namespace, deleted with the lab."""
        new_namespace = Namespace(f"{self._prefix}-{name}")
        self._namespaces.append(new_namespace)
        return new_namespace

    def pod(self, name: str, node: Node) -> tuple[Namespace, str]:
        """A pod with an echo server, and its address."""
        if name not in self.pods:
            namespace = self.namespace(name)
            address, _ = node.attach(f"sandbox-{name}", namespace)
            namespace.serve(name)
            self.pods[name] = (namespace, address)
        return self.pods[name]

    def put(self, plural: str, *documents: dict[str, Any]) -> None:
        """Change the API."""
        for node in self.nodes:
            node.put(plural, *documents)

    def remove(self, plural: str, name: str, namespace: str = "") -> None:
        """Delete an object."""
        for node in self.nodes:
            node.remove(plural, name, namespace)

    def in_force(self) -> None:
        """Wait until the rules of both nodes follow from all that was put."""
        for node in self.nodes:
            node.in_force()

    def close(self) -> None:
        """End everything and delete every namespace."""
        for node in self.nodes:
            node.kill()
        for namespace in self._namespaces:
            # What serves on without its agent (HAProxy does) ends with its host.
            pid_listing = subprocess.run(
                ["ip", "netns", "pids", namespace.name], capture_output=True, text=True, check=False
            )
            for pid in pid_listing.stdout.split():
                with contextlib.suppress(ProcessLookupError):
                    os.kill(int(pid), signal.SIGKILL)
            namespace.delete()


class Lab(Hosts):
    """Two nodes and a host outside of the cluster."""

    def __init__(self, folder: Path, routing: str, cluster: dict[str, Any], *, routed: bool) -> None:
        super().__init__()
        self.bridge = self.namespace("br")
        for bridge in ("br0", "br1"):
            self.bridge.run("ip", "link", "add", bridge, "type", "bridge")
            self.bridge.run("ip", "link", "set", bridge, "up")
        self.outside = self.host("out", f"{NETWORK}.100")
        places = [f"{NETWORK}.11", f"{FAR if routed else NETWORK}.12"]
        self.nodes = [
            Node(self.host(f"h{n}", address), f"n{n}", folder, address, routing, dict(cluster))
            for n, address in enumerate(places, start=1)
        ]
        self.router = self._router() if routed else None
        for node in self.nodes:
            for number, other in enumerate(self.nodes, start=1):
                node.put("nodes", node_document(other.name, other.address, f"10.244.{number}.0/24"))

    def _router(self) -> Namespace:
        """Joins both networks, and drops what has a pod's address."""
        router = self.host("router", f"{NETWORK}.1")
        self._plug(router, "eth1", f"{FAR}.1")
        router.sysctl("net/ipv4/ip_forward", "1")
        for host in (self.outside, self.nodes[0].ns):
            host.run("ip", "route", "add", "default", "via", f"{NETWORK}.1")
        self.nodes[1].ns.run("ip", "route", "add", "default", "via", f"{FAR}.1")
        for direction in ("-s", "-d"):
            router.run("iptables", "-A", "FORWARD", direction, "10.244.0.0/16", "-j", "DROP")
        return router

    def host(self, name: str, address: str) -> Namespace:
        """A host with an address on one of the networks."""
        host = self.namespace(name)
        host.run("ip", "link", "set", "lo", "up")
        self._plug(host, "eth0", address)
        return host

    def _plug(self, host: Namespace, interface: str, address: str) -> None:
        network, _, number = address.rpartition(".")
        port, bridge = (f"p{number}", "br0") if network == NETWORK else (f"q{number}", "br1")
        self.bridge.run("ip", "link", "add", port, "type", "veth", "peer", "name", interface, "netns", host.name)
        self.bridge.run("ip", "link", "set", port, "master", bridge, "up")
        host.run("ip", "addr", "add", f"{address}/24", "dev", interface)
        host.run("ip", "link", "set", interface, "up")


def exchange_keys(network: Hosts) -> None:
    """Do what the API does: tell each node the key and addresses that the others have published.

    Until then they take each other for agents of 0.2.0, and probe no paths.
    """

    def published(node: Node) -> Any:
        document = node.get("nodes", node.name)
        return ANNOTATION in document["metadata"].get("annotations", {}) and document

    for node in network.nodes:
        document = retry(partial(published, node), 60)
        document["metadata"] = {key: document["metadata"][key] for key in ("name", "annotations")}
        for other in network.nodes:
            if other is not node:
                other.put("nodes", document)
        node.remember("nodes", document)


def node_document(name: str, address: str, pods: str, *, ready: bool = True) -> dict[str, Any]:
    return {
        "metadata": {"name": name},
        "spec": {"podCIDR": pods, "podCIDRs": [pods]},
        "status": {
            "addresses": [{"type": "InternalIP", "address": address}],
            "conditions": [{"type": "Ready", "status": str(ready)}],
        },
    }


def retry(attempt: Callable[[], Any], seconds: float = RETRY_TIMEOUT) -> Any:
    """What `attempt` returns once it neither raises nor returns False. None and empty results count as success."""

    def boxed() -> tuple[Any] | None:
        result = attempt()
        return None if result is False else (result,)

    return eventually(boxed, timeout=seconds, interval=0.02, retry_on=(AssertionError, OSError))[0]


def answers(ask: Callable[[], str], count: int) -> Sequence[str]:
    """Who answered, `count` times."""
    return [ask().split()[0] for _ in range(count)]


@contextlib.contextmanager
def lab(
    folder: Path, routing: str = "iptables", cluster: dict[str, Any] | None = None, *, routed: bool = False
) -> Iterator[Lab]:
    """A lab with both nodes ready; `cluster` are settings of theirs."""
    network_lab = Lab(folder, routing, cluster or {}, routed=routed)
    try:
        for node in network_lab.nodes:
            node.start()
        for node in network_lab.nodes:
            node.ready()
        yield network_lab
    finally:
        network_lab.close()
