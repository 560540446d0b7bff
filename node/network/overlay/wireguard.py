"""The encrypted tunnel between nodes: WireGuard, one link for all of them.

Uses the kernel module if there is one, and otherwise wireguard-go, which outlives the agent. `wg` configures both. A
peer's key comes from its Node's annotation and is valid only for that node's pod range, and for those of the nodes that
it relays. Traffic for a node that has no key yet is dropped, never sent in the clear.
"""

from __future__ import annotations

import errno
import logging
import math
import shutil
import socket
import subprocess
import time
from collections.abc import Collection
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from pathlib import Path
from typing import NamedTuple

from pyroute2.netlink.rtnl import RTM_DELLINK, RTM_NEWADDR, RTM_NEWLINK
from pyroute2.netlink.rtnl.ifaddrmsg import ifaddrmsg
from pyroute2.netlink.rtnl.ifinfmsg import ifinfmsg

from kybern import command
from kybern.config.rules.dualstack import Ipv6Ranges
from node import processes
from node.network.ipam import gateway_of, parse_address
from node.network.linux import sysctl
from node.network.linux.netlink import EXCLUSIVE, REPLACE, Netlink, NetlinkError, Request, message
from node.network.overlay.wireguard_keys import load_or_generate

log = logging.getLogger(__name__)

WIREGUARD = "kyb-wg"
# Outer IP header, UDP, and WireGuard's own header and check sum.
OVERHEAD = 20 + 8 + 16 + 16

_UP = {"flags": 1, "change": 1}
_DAEMON = processes.Daemon("wireguard-go", WIREGUARD)
_TIMEOUT = 10.0
# Seconds. Many NATs forget a silent UDP flow after 30.
_KEEPALIVE_INTERVAL = 20
# A session that is used has a handshake every two minutes, and a handshake that gets no answer is repeated after 5 s.
_SESSION_TIMEOUT = 180.0
DIAL_TIMEOUT = 6.0


@dataclass(frozen=True)
class Remote:
    """A peer of the link: its key, the addresses that it may send from, and where to look for it."""

    key: str
    ranges: frozenset[IPv4Network]
    endpoints: tuple[IPv4Address, ...]
    keepalive: bool = False


class Session(NamedTuple):
    """What the link has for a peer. `handshake` is in seconds since 1970, and 0 before the first."""

    endpoint: IPv4Address | None = None
    allowed: frozenset[str] = frozenset()
    keepalive: int = 0
    handshake: int = 0


def next_endpoint(
    remote: Remote, session: Session, earlier: Collection[IPv4Address], *, overdue: bool
) -> IPv4Address | None:
    """The address to send the peer's handshakes to; None to leave it. Pure.

    WireGuard follows a peer to wherever its packets come from, and that must stand while it works.

    Args:
        remote: the peer.
        session: what the link has.
        earlier: the peer's endpoints the last time.
        overdue: whether the session's endpoint has had its time, and there is no recent handshake.
    """
    known, endpoints = session.endpoint, remote.endpoints
    if not endpoints:
        return None
    if known is None or known not in endpoints:
        return endpoints[0] if known is None or overdue or known in earlier else None
    following = endpoints[(endpoints.index(known) + 1) % len(endpoints)]
    return following if overdue and following != known else None


def section(remote: Remote, session: Session, endpoint: str, ipv6: Ipv6Ranges | None = None) -> list[str]:
    """The lines for `wg addconf` that make a peer right; none if it is. Pure."""
    allowed = {str(network) for network in remote.ranges}
    if ipv6 is not None:
        allowed.update(str(ipv6.network(network)) for network in remote.ranges if network.num_addresses > 1)
    keepalive = _KEEPALIVE_INTERVAL if remote.keepalive else 0
    if not endpoint and allowed == session.allowed and keepalive == session.keepalive:
        return []
    lines = ["[Peer]", f"PublicKey = {remote.key}", f"AllowedIPs = {', '.join(sorted(allowed))}"]
    return [*lines, f"PersistentKeepalive = {keepalive}", *([f"Endpoint = {endpoint}"] if endpoint else [])]


class Wireguard:
    """One link for all peers; not thread-safe."""

    def __init__(self, port: int, key: Path, ipv6: Ipv6Ranges | None = None) -> None:
        """`port` is the UDP port of all nodes, `key` the file of this node's private key."""
        # Whether another program had the port when the link was last to be made.
        self.port_was_taken = False
        self._port = port
        self._key = key
        self._ipv6 = ipv6
        self._netlink = Netlink()
        # By key: a peer's endpoints, and when one of them was last set.
        self._dialled: dict[str, tuple[tuple[IPv4Address, ...], float]] = {}

    def close(self) -> None:
        """Close the socket; the tunnel stays."""
        self._netlink.close()

    def connect(self, pods: IPv4Network, remotes: Collection[Remote], mtu: int) -> int:
        """Make the link and its peers right; returns the link's index. It drops packets for any other node.

        Raises:
            OSError: when it cannot be made.
        """
        if shutil.which("wg") is None:
            raise OSError(errno.ENOENT, "WireGuard needs wg: install wireguard-tools")
        try:
            return self._connect(pods, remotes, mtu)
        except command.CommandError as error:
            # Only wireguard-go can fail to answer. If it merely lacks a processor, a new one would too.
            pids = _DAEMON.pids() if error.errno == errno.ETIMEDOUT else []
            if not pids or processes.is_runnable(pids):
                raise
        log.warning("wireguard-go does not answer, so it is replaced")
        if not _DAEMON.kill():
            raise OSError(errno.ETIMEDOUT, "wireguard-go does not answer, and does not end")
        return self._connect(pods, remotes, mtu)

    def _connect(self, pods: IPv4Network, remotes: Collection[Remote], mtu: int) -> int:
        if not self._exists():
            self._require_free_port()
            self._make()
        index = socket.if_nametoindex(WIREGUARD)
        gateway = gateway_of(pods).ip
        raised = message(ifinfmsg, {"index": index, **_UP}, [("IFLA_MTU", mtu)])
        fields = {"family": socket.AF_INET, "prefixlen": 32, "index": index, "scope": 0}
        addressed = message(ifaddrmsg, fields, [("IFA_LOCAL", str(gateway)), ("IFA_ADDRESS", str(gateway))])
        self._configure(remotes)
        self._netlink.run(
            Request(f"raising {WIREGUARD} on UDP port {self._port}", RTM_NEWLINK, raised),
            Request(f"adding the address {IPv4Interface(gateway)}", RTM_NEWADDR, addressed, REPLACE),
        )
        sysctl.apply_to_wireguard(WIREGUARD)
        return index

    def _configure(self, remotes: Collection[Remote]) -> None:
        """Write only what differs: a peer loses packets while its ranges are replaced."""
        own, (public, port, sessions) = load_or_generate(self._key), self._read()
        lines = []
        if (public, port) != (own.public, self._port):
            lines += ["[Interface]", f"PrivateKey = {own.private}", f"ListenPort = {self._port}"]
        now, dialled = time.monotonic(), {}
        for remote in remotes:
            session = sessions.pop(remote.key, Session())
            earlier, since = self._dialled.get(remote.key, ((), -math.inf))
            overdue = now - since > DIAL_TIMEOUT and time.time() - session.handshake > _SESSION_TIMEOUT
            # The port of all nodes may have changed too.
            address = next_endpoint(remote, session if port == self._port else Session(), earlier, overdue=overdue)
            lines += section(remote, session, f"{address}:{self._port}" if address else "", self._ipv6)
            dialled[remote.key] = remote.endpoints, now if address else since
        if sessions:
            _run("set", WIREGUARD, *(word for key in sessions for word in ("peer", key, "remove")))
        if lines:
            _run("addconf", WIREGUARD, "/dev/stdin", text="\n".join(lines) + "\n")
        self._dialled = dialled

    def _read(self) -> tuple[str, int, dict[str, Session]]:
        """The link's public key and port, and its peers by key."""
        if not self._exists():
            return "", 0, {}
        own, *peers = (line.split("\t") for line in _run("show", WIREGUARD, "dump").splitlines() or ["\t\t0"])
        sessions = {
            key: Session(
                parse_address(endpoint.rpartition(":")[0]),
                frozenset(allowed.split(",")) - {"(none)"},
                int(keepalive) if keepalive.isdecimal() else 0,
                int(handshake),
            )
            for key, _, endpoint, allowed, handshake, _, _, keepalive in peers
        }
        return own[1], int(own[2]), sessions

    def reached(self) -> frozenset[IPv4Address]:
        """The addresses of the nodes behind the tunnel."""
        return frozenset(session.endpoint for session in self._read()[2].values() if session.endpoint)

    def neighbours(self) -> frozenset[IPv4Address]:
        """Those of them that may send from their own address too, and have answered."""
        sessions = (session for session in self._read()[2].values() if session.handshake)
        return frozenset(s.endpoint for s in sessions if s.endpoint and f"{s.endpoint}/32" in s.allowed)

    def holders(self) -> dict[IPv4Network, str]:
        """For each range, the key of the peer that gets its packets."""
        sessions = self._read()[2].items()
        return {IPv4Network(text): key for key, session in sessions for text in session.allowed if ":" not in text}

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

    def _require_free_port(self) -> None:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as trial:
            try:
                trial.bind(("", self._port))
            except OSError as error:
                if not self.port_was_taken:
                    log.warning("another program has UDP port %d, which WireGuard needs", self._port)
                self.port_was_taken = True
                raise OSError(error.errno, f"WireGuard cannot have UDP port {self._port}: {error.strerror}") from error
        self.port_was_taken = False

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


def _run(*arguments: str, text: str = "") -> str:
    """What `wg` prints.

    Raises:
        OSError: when it fails; the message never quotes `text`, which holds the private key.
    """
    return command.run(["wg", *arguments], stdin=text, timeout=_TIMEOUT).stdout
