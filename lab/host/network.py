"""Hosts as network namespaces, on a bridge in a namespace of its own.

The bridge is not in the machine's namespace, whose packet filter would see the hosts' frames there (a Docker engine
sets the policy of FORWARD to DROP). The machine has one link into the bridge, so that what runs on it reaches the
hosts. The bridge's namespace is also the hosts' default gateway, which rejects outbound traffic: hosts need a default
route, or their connections to service addresses would fail before they are rewritten.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path

from kybern.linux import mounts_in
from lab.errors import LabError
from lab.host.commands import run
from lab.host.names import Names

NETNS = Path("/run/netns")
BRIDGE = "br0"
UPLINK = "eth0"
# Where labs take their networks from; each takes a /24.
POOL = [IPv4Network("10.99.0.0/16"), IPv4Network("10.98.0.0/16"), IPv4Network("10.97.0.0/16")]
# Numbers within a lab's /24.
MACHINE = 1
FIRST_MASTER = 11
FIRST_NODE = 101
GATEWAY = 254
# A NAT's second address is so far from its first.
_SECOND_ADDRESS = 50
# Every host behind NAT has the same address, as in most homes.
HOME_ROUTER = "192.168.1.1"
HOME_HOST = "192.168.1.10"
# Each flow gets a port of its own, so two hosts behind NATs cannot reach each other.
_NAT_RULES = f"""table ip nat {{
    chain out {{ type nat hook postrouting priority 100; oifname {UPLINK} masquerade fully-random; }}
    chain through {{ type filter hook forward priority 0; iifname {UPLINK} ct state new drop; }}
    chain to-router {{ type filter hook input priority 0; iifname {UPLINK} drop; }}
}}
"""


@dataclass(frozen=True, slots=True)
class Subnet:
    """Addresses of one lab."""

    network: IPv4Network

    @property
    def machine(self) -> str:
        """The machine itself, as the hosts see it; also where the lab's balancer listens."""
        return str(self.network[MACHINE])

    @property
    def gateway(self) -> str:
        """The bridge."""
        return str(self.network[GATEWAY])

    def host(self, name: str) -> str:
        """The address of `m1`, `n1` and so on."""
        first = FIRST_MASTER if name.startswith("m") else FIRST_NODE
        return str(self.network[first + int(name[1:]) - 1])


@contextlib.contextmanager
def netns_mount_removed() -> Iterator[None]:
    """Unmount `NETNS` after the block, if the block's first `ip netns add` has mounted it and nobody uses it."""
    was_mounted = _is_netns_mounted()
    try:
        yield
    finally:
        if not was_mounted and _is_netns_mounted():
            # The kernel refuses while a namespace is mounted in the folder.
            with contextlib.suppress(LabError):
                run("umount", str(NETNS))


def _is_netns_mounted() -> bool:
    # `Path.is_mount` does not see a bind mount within one file system.
    mountinfo = Path("/proc/self/mountinfo")
    return mountinfo.exists() and any(point == NETNS for _, point in mounts_in(mountinfo.read_bytes()))


def free_subnet(reserved: Iterable[IPv4Network]) -> Subnet:
    """The first /24 of the pool that overlaps nothing in `reserved`.

    Raises:
        LabError: when there is none.
    """
    in_use = list(reserved)
    for pool in POOL:
        for candidate in pool.subnets(new_prefix=24):
            if not any(candidate.overlaps(other) for other in in_use):
                return Subnet(candidate)
    raise LabError("there is no free network for the lab in 10.97.0.0 to 10.99.255.255")


def networks_in_use() -> list[IPv4Network]:
    """The networks of the machine's addresses and routes, except the default route."""
    networks = []
    for route in json.loads(run("ip", "-json", "-4", "route", "show", "table", "all") or "[]"):
        with contextlib.suppress(ValueError):
            networks.append(IPv4Network(route["dst"], strict=False))
    return [network for network in networks if network.prefixlen > 0]


def create(names: Names, subnet: Subnet, hosts: Iterable[str]) -> None:
    """Create the bridge and all hosts. After a failure, `remove` cleans up.

    Raises:
        LabError: when a link or namespace cannot be made.
    """
    switch, length = names.switch, subnet.network.prefixlen
    run("ip", "netns", "add", switch)
    _batch(
        switch,
        f"link add {BRIDGE} type bridge forward_delay 0",
        f"address add {subnet.gateway}/{length} dev {BRIDGE}",
        f"link set {BRIDGE} up",
        "link set lo up",
        "route add unreachable default",
    )
    _sysctl(switch, "net/ipv4/ip_forward", "1")  # or packets to the outside would get no answer at all
    run("ip", "link", "add", names.link, "type", "veth", "peer", "name", "machine", "netns", switch)
    run("ip", "address", "add", f"{subnet.machine}/{length}", "dev", names.link)
    run("ip", "link", "set", names.link, "up")
    _batch(switch, f"link set machine master {BRIDGE} up")
    for host in hosts:
        create_host(names, subnet, host)


def create_host(names: Names, subnet: Subnet, host: str, *, nat: bool = False) -> None:
    """Create a host's namespace and plug it into the bridge; with `nat`, behind a router that takes its place there.

    Raises:
        LabError: when a link or namespace cannot be made.
    """
    namespace = names.router(host) if nat else names.namespace(host)
    run("ip", "netns", "add", namespace)
    # The same after a reboot, or the neighbours would send to the old one for a while.
    hardware = "02:6c:" + IPv4Address(subnet.host(host)).packed.hex(":")
    _batch(
        names.switch,
        f"link add {host} type veth peer name {UPLINK} address {hardware} netns {namespace}",
        f"link set {host} master {BRIDGE} up",
    )
    _batch(
        namespace,
        "link set lo up",
        f"address add {subnet.host(host)}/{subnet.network.prefixlen} dev {UPLINK}",
        f"link set {UPLINK} up",
        f"route add default via {subnet.gateway}",
    )
    if nat:
        _create_home(names, host)
    # As after a boot. A namespace inherits the machine's value, and only a Docker that has to switch forwarding on
    # makes the firewall drop what is forwarded.
    _sysctl(names.namespace(host), "net/ipv4/ip_forward", "0")


def _create_home(names: Names, host: str) -> None:
    router, namespace = names.router(host), names.namespace(host)
    run("ip", "netns", "add", namespace)
    _batch(
        router,
        f"link add lan type veth peer name {UPLINK} netns {namespace}",
        f"address add {HOME_ROUTER}/24 dev lan",
        "link set lan up",
    )
    _sysctl(router, "net/ipv4/ip_forward", "1")
    run("nsenter", f"--net={NETNS / router}", "--", "nft", "--file", "-", stdin=_NAT_RULES)
    _batch(
        namespace,
        "link set lo up",
        f"address add {HOME_HOST}/24 dev {UPLINK}",
        f"link set {UPLINK} up",
        f"route add default via {HOME_ROUTER}",
    )


def renumber(names: Names, subnet: Subnet, host: str) -> str:
    """Give a host's NAT the other of its two addresses, and return that. The kernel forgets its mappings.

    Raises:
        LabError: when the host is behind no NAT.
    """
    router, first = names.router(host), IPv4Address(subnet.host(host))
    has_first = f" {first}/" in run("ip", "-netns", router, "-4", "-oneline", "address")
    address = first + _SECOND_ADDRESS if has_first else first
    _batch(
        router,
        f"address delete {first if has_first else first + _SECOND_ADDRESS}/{subnet.network.prefixlen} dev {UPLINK}",
        f"address add {address}/{subnet.network.prefixlen} dev {UPLINK}",
        f"route replace default via {subnet.gateway}",
    )
    return str(address)


def reset_host(names: Names, subnet: Subnet, host: str, *, nat: bool = False) -> None:
    """Reset a stopped host's network to its state after boot: no rules and no extra links.

    Raises:
        LabError: when a link or namespace cannot be made.
    """
    _batch(names.switch, f"link delete {host}")
    run("ip", "netns", "delete", names.namespace(host))
    if nat:
        run("ip", "netns", "delete", names.router(host))
    create_host(names, subnet, host, nat=nat)


def set_link(names: Names, host: str, *, up: bool) -> None:
    """Pull a host's cable, or plug it in again.

    Raises:
        LabError: when the lab has no such host.
    """
    _batch(names.switch, f"link set {host} {'up' if up else 'down'}")


def send_single_packets(names: Names, host: str) -> None:
    """Between namespaces, several packets travel as a large one unless this is called, and a filter sees that size."""
    _batch(names.namespace(host), f"link set {UPLINK} gso_max_segs 1")


def cut_hosts(names: Names) -> set[str]:
    """The hosts whose cable is pulled."""
    text = run("ip", "-netns", names.switch, "-json", "link", "show", "master", BRIDGE, check=False)
    return {link["ifname"] for link in json.loads(text or "[]") if "UP" not in link["flags"]}


def namespaces(names: Names) -> list[str]:
    """The lab's existing namespaces."""
    with contextlib.suppress(FileNotFoundError):
        return sorted(path.name for path in NETNS.iterdir() if names.owns(path.name))
    return []


def links(names: Names) -> list[str]:
    """The lab's links in the machine's namespace."""
    return [names.link] if (Path("/sys/class/net") / names.link).exists() else []


def remove(names: Names) -> Iterator[str]:
    """Delete the lab's namespaces with all their links, and the machine's link. Yields what was removed."""
    for link in links(names):
        run("ip", "link", "delete", link, check=False)
        yield f"link {link}"
    for namespace in namespaces(names):
        run("ip", "netns", "delete", namespace)
        yield f"namespace {namespace}"


def enter(names: Names, host: str, *command: str) -> list[str]:
    """The command line that runs `command` on a host.

    nsenter, not `ip netns exec`: that one mounts another /sys, which has no cgroups, and dockerd needs them.
    """
    line = ["nsenter", f"--net={NETNS / names.namespace(host)}"]
    mounts = names.mount_namespace(host)
    if not mounts.exists():
        return [*line, "--", *command]  # a host that `create` alone has made
    # Entering a mount namespace changes to its root folder.
    return [*line, f"--mount={mounts}", "--", "sh", "-c", 'cd "$0" 2>/dev/null; exec "$@"', str(Path.cwd()), *command]


def _batch(namespace: str, *lines: str) -> None:
    run("ip", "-netns", namespace, "-batch", "-", stdin="\n".join(lines) + "\n")


def _sysctl(namespace: str, name: str, value: str) -> None:
    run("nsenter", f"--net={NETNS / namespace}", "--", "tee", f"/proc/sys/{name}", stdin=value)
