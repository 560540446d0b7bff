"""The encrypted tunnel between nodes: WireGuard, one link for all of them.

Uses the kernel module if there is one, and otherwise wireguard-go, which outlives the agent. `wg` configures both. A
peer's key comes from its Node's annotation and is valid only for that node's pod range. Traffic for a node that has no
key yet is dropped, never sent in the clear.
"""

from __future__ import annotations

import errno
import logging
import shutil
import socket
import subprocess
from collections.abc import Collection
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from pathlib import Path

from pyroute2.netlink.rtnl import RTM_DELLINK, RTM_NEWADDR, RTM_NEWLINK
from pyroute2.netlink.rtnl.ifaddrmsg import ifaddrmsg
from pyroute2.netlink.rtnl.ifinfmsg import ifinfmsg

from kybern import command
from kybern.config.dualstack import Ipv6Ranges
from node.network.ipam import gateway_of
from node.network.linux.netlink import EXCLUSIVE, REPLACE, Netlink, NetlinkError, Request, message
from node.network.linux.routes import Route
from node.network.overlay.peers import Peer
from node.network.overlay.wireguard_keys import load_or_generate

log = logging.getLogger(__name__)

WIREGUARD = "kyb-wg"
# Outer IP header, UDP, and WireGuard's own header and check sum.
OVERHEAD = 20 + 8 + 16 + 16

_UP = {"flags": 1, "change": 1}
_TIMEOUT = 10.0


def configuration(private: str, port: int, peers: Collection[Peer], ipv6: Ipv6Ranges | None = None) -> str:
    """What `wg syncconf` reads. Pure."""
    lines = ["[Interface]", f"PrivateKey = {private}", f"ListenPort = {port}"]
    for peer in sorted(peers, key=lambda p: p.name):
        if peer.key:
            allowed = f"{peer.pods}" if ipv6 is None else f"{peer.pods}, {ipv6.network(peer.pods)}"
            lines += [
                "[Peer]",
                f"PublicKey = {peer.key}",
                f"AllowedIPs = {allowed}",
                f"Endpoint = {peer.address}:{port}",
            ]
    return "\n".join(lines) + "\n"


class Wireguard:
    """Implements `Tunnel`; for the thread that makes it."""

    overhead = OVERHEAD

    def __init__(self, port: int, key: Path, ipv6: Ipv6Ranges | None = None) -> None:
        """`port` is the UDP port of all nodes, `key` the file of this node's private key."""
        self._port = port
        self._key = key
        self._ipv6 = ipv6
        self._netlink = Netlink()
        self._warned: set[Peer] = set()

    def close(self) -> None:
        """Close the socket; the tunnel stays."""
        self._netlink.close()

    def connect(self, pods: IPv4Network, peers: Collection[Peer], mtu: int) -> list[Route]:
        """A peer without a key has a route, and its packets are dropped."""
        self._warn({peer for peer in peers if not peer.key})
        if not self._exists():
            self._make()
        text = configuration(load_or_generate(self._key).private, self._port, peers, self._ipv6)
        _run("syncconf", WIREGUARD, "/dev/stdin", text=text)
        index = socket.if_nametoindex(WIREGUARD)
        gateway = gateway_of(pods).ip
        raised = message(ifinfmsg, {"index": index, **_UP}, [("IFLA_MTU", mtu)])
        fields = {"family": socket.AF_INET, "prefixlen": 32, "index": index, "scope": 0}
        addressed = message(ifaddrmsg, fields, [("IFA_LOCAL", str(gateway)), ("IFA_ADDRESS", str(gateway))])
        self._netlink.run(
            Request(f"raising {WIREGUARD}", RTM_NEWLINK, raised),
            Request(f"adding the address {IPv4Interface(gateway)}", RTM_NEWADDR, addressed, REPLACE),
        )
        return [Route(peer.pods, index, source=gateway) for peer in peers]

    def reached(self) -> frozenset[IPv4Address]:
        """The addresses of the nodes behind the tunnel."""
        if not self._exists():
            return frozenset()
        lines = _run("show", WIREGUARD, "endpoints").splitlines()
        ends = (line.partition("\t")[2].rpartition(":")[0] for line in lines)
        return frozenset(IPv4Address(address) for address in ends if address)

    def remove(self) -> None:
        """Remove the tunnel, if it exists; wireguard-go exits with its link."""
        request = message(ifinfmsg, {}, [("IFLA_IFNAME", WIREGUARD)])
        self._netlink.run(Request(f"removing {WIREGUARD}", RTM_DELLINK, request, ignore=frozenset({errno.ENODEV})))

    def _exists(self) -> bool:
        try:
            socket.if_nametoindex(WIREGUARD)
        except OSError:
            return False
        return True

    def _make(self) -> None:
        info = {"attrs": [("IFLA_INFO_KIND", "wireguard")]}
        link_message = message(ifinfmsg, {}, [("IFLA_IFNAME", WIREGUARD), ("IFLA_LINKINFO", info)])
        try:
            self._netlink.run(Request(f"making {WIREGUARD}", RTM_NEWLINK, link_message, EXCLUSIVE))
        except NetlinkError as error:
            if error.errno != errno.EOPNOTSUPP:
                raise
        else:
            log.info("traffic between nodes is encrypted by the kernel: WireGuard on UDP port %d", self._port)
            return
        if shutil.which("wireguard-go") is None:
            raise OSError(errno.EOPNOTSUPP, "this kernel has no WireGuard: install wireguard-go")
        # It daemonizes once the link exists, and must not inherit a pipe of ours.
        done = subprocess.run(
            ["wireguard-go", WIREGUARD],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
            timeout=_TIMEOUT,
            check=False,
        )
        if done.returncode != 0:
            raise OSError(errno.EIO, f"wireguard-go cannot make {WIREGUARD}: is there a /dev/net/tun?")
        log.info("traffic between nodes is encrypted by wireguard-go: WireGuard on UDP port %d", self._port)

    def _warn(self, without: set[Peer]) -> None:
        for peer in without - self._warned:
            log.warning("node %s has no WireGuard key: nothing is sent to its pods until it has one", peer.name)
        self._warned = without


def _run(*arguments: str, text: str = "") -> str:
    """What `wg` prints.

    Raises:
        OSError: when it fails; the message never quotes `text`, which holds the private key.
    """
    try:
        return command.run(["wg", *arguments], stdin=text, timeout=_TIMEOUT).stdout
    except command.CommandError as error:
        if error.errno == errno.ENOENT:
            raise OSError(error.errno, f"{error}; is wireguard-tools installed?") from error
        raise
