"""Kernel settings that routing pods needs, each with its reason."""

from __future__ import annotations

import contextlib
import logging
from pathlib import Path

from node.network.linux.links import BRIDGE

log = logging.getLogger(__name__)

_ROOT = Path("/proc/sys")

# Applied in this order; a setting that is right already is not written.
SETTINGS = {
    # Pods' packets are forwarded between the bridge and the uplink.
    "net/ipv4/ip_forward": "1",
    # Packets from one pod to another come in and go out by the bridge, and the kernel would tell the sender of every
    # one of them about the shorter way, which does not exist for pods. An interface sends redirects when its own
    # setting or the one for all is on, so both must be off.
    "net/ipv4/conf/all/send_redirects": "0",
    f"net/ipv4/conf/{BRIDGE}/send_redirects": "0",
    # Drop packets from the bridge whose source is outside the node's pod range. The kernel uses the higher of this and
    # conf/all, so hosts that set that to 2 (loose) do not get this check.
    f"net/ipv4/conf/{BRIDGE}/rp_filter": "1",
}

# Raised to at least these values, once the kernel has loaded conntrack.
MINIMUMS = {
    # As kube-proxy does. With the default of 60 s, a half-closed connection loses its address translation, and its
    # source port may be given to another connection.
    "net/netfilter/nf_conntrack_tcp_timeout_close_wait": 3600,
}

# Not changed: bridge-nf-call-iptables, because routing works either way (see node.network.linux.links), and
# route_localnet, which would let neighbours reach services that listen only on loopback.


def apply(uplink: str, root: Path = _ROOT) -> None:
    """Write what differs. `uplink` is the link with the node's address, or empty.

    Raises:
        OSError: when a setting cannot be read or written; the text names it.
    """
    links = root / "net/ipv4/conf"
    # The link by which a packet arrives decides whether it is forwarded, and `ip_forward` sets the links only when it
    # changes. The first packets of published ports arrive by loopback.
    used = (*links.glob("kyb*"), links / "lo", *([links / uplink] if uplink else ()))
    for name, value in (SETTINGS | {f"{link.relative_to(root)}/forwarding": "1" for link in used}).items():
        path = root / name
        if path.read_text(encoding="ascii").strip() != value:
            path.write_text(value, encoding="ascii")
            log.info("set %s to %s", name.replace("/", "."), value)
    for name, minimum in MINIMUMS.items():
        with contextlib.suppress(OSError):
            if int((root / name).read_text(encoding="ascii")) < minimum:
                (root / name).write_text(str(minimum), encoding="ascii")
                log.info("set %s to %s", name.replace("/", "."), minimum)


def apply_to_wireguard(link: str, root: Path = _ROOT) -> None:
    """A relay passes packets on by the link that they came by, and must not tell their senders of a shorter way.

    WireGuard checks each packet's source itself, and a node's own address may be one (see overlay/handover.py).

    Raises:
        OSError: when a setting cannot be written.
    """
    (root / f"net/ipv4/conf/{link}/send_redirects").write_text("0", encoding="ascii")
    (root / f"net/ipv4/conf/{link}/rp_filter").write_text("2", encoding="ascii")


def apply_to_loopback(root: Path = _ROOT) -> None:
    """Clients' first packets come back over loopback (see node.proxy.published), which a strict path check would drop.

    Raises:
        OSError: when the setting cannot be written.
    """
    (root / "net/ipv4/conf/lo/rp_filter").write_text("2", encoding="ascii")


def exhausted_conntrack(root: Path = _ROOT) -> int | None:
    """The size of the table of tracked connections if nine tenths of it are used, otherwise None."""
    try:
        used, limit = (int((root / f"net/netfilter/nf_conntrack_{name}").read_bytes()) for name in ("count", "max"))
    except FileNotFoundError:
        return None
    return limit if 0 < 9 * limit <= 10 * used else None
