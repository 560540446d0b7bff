"""What a host's own containers already use of the port and the address ranges that a node would take.

Like the installer, this module uses only the standard library of Python 3.10.
"""

from __future__ import annotations

import contextlib
import re
import sys
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path

# A Swarm's default, and Kybern's.
SWARM_PORT = 4789
PORT_BESIDE_SWARM = 4790
_DOCKER_BRIDGE = re.compile(r"docker.*|br-[0-9a-f]{12}")


@dataclass(frozen=True, slots=True)
class Claimed:
    """The cluster's settings that concern neighbours. The defaults are copied from kybern.config.models."""

    vxlan_port: int = SWARM_PORT
    pod_cidr: str = "10.244.0.0/16"
    service_cidr: str = "10.96.0.0/16"


def claimed_by(node_yaml: str) -> Claimed:
    """What a node's configuration claims. It is read as text, because there may be no YAML library yet.

    A port that was set later is only among the cluster's settings, of which the agent keeps a copy.
    """
    saved = ""
    if folder := re.search(r"^data_dir: (/.*)", node_yaml, re.MULTILINE):
        with contextlib.suppress(OSError):
            saved = Path(folder[1], "settings.yaml").read_text(encoding="utf-8", errors="replace")
    port = re.search(r"^ *vxlan_port: (\d+)", f"{saved}\n{node_yaml}", re.MULTILINE)
    ranges = re.findall(r"^ +(pod_cidr|service_cidr): [\"']?([\d.]+/\d+)", node_yaml, re.MULTILINE)
    return Claimed(int(port[1]) if port else SWARM_PORT, **dict(ranges))


def docker_networks(routes: Path = Path("/proc/self/net/route")) -> dict[str, str]:
    """The bridges of Docker's networks, by their address ranges."""
    networks = {}
    with contextlib.suppress(FileNotFoundError):
        for link, destination, *_, mask, _, _, _ in map(str.split, routes.read_text(errors="replace").splitlines()[1:]):
            if _DOCKER_BRIDGE.fullmatch(link) and int(mask, 16):
                networks[str(IPv4Network(f"{_address(destination)}/{_address(mask)}"))] = link
    return networks


def _address(text: str) -> IPv4Address:
    return IPv4Address(int(text, 16).to_bytes(4, sys.byteorder))


def overlap(networks: Mapping[str, str], ranges: Iterable[str]) -> str:
    """Which of Docker's networks a node with these ranges would cut off; empty if none. Pure."""
    for own in ranges:
        for network, link in networks.items():
            with contextlib.suppress(ValueError):
                if IPv4Network(network).overlaps(IPv4Network(own, strict=False)):
                    return f"Docker's network {network} (on {link}) overlaps the cluster's range {own}"
    return ""
