"""The firewall programs of hosts: which one is on, and the commands that let a cluster's traffic through it.

Kybern never runs these commands, because the firewall's owner may have closed a port on purpose. Like the installer,
this module uses only the standard library of Python 3.10.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from pathlib import Path

from kybern.command import run

UFW = "ufw"
FIREWALLD = "firewalld"
NAMES = (UFW, FIREWALLD)


def active() -> str:
    """The one of NAMES that is on in this host; empty if none is. Blocks."""
    with contextlib.suppress(OSError):
        if b"ENABLED=yes" in Path("/etc/ufw/ufw.conf").read_bytes().splitlines():
            return UFW
    with contextlib.suppress(OSError):
        run(["systemctl", "is-active", FIREWALLD], timeout=10)
        return FIREWALLD
    return ""


def allow_command(
    firewall: str, *, sources: Sequence[str] = (), ports: Sequence[int] = (), protocol: str = "tcp"
) -> str:
    """A shell line that allows all traffic from `sources`, and connections from anywhere to the `ports`. Pure."""
    if firewall == UFW:
        commands = [f"ufw allow from {source}" for source in sources]
        if ports:
            commands.append(f"ufw allow {','.join(map(str, ports))}/{protocol}")
    else:
        commands = []
        if sources:
            commands.append("firewall-cmd --permanent --zone=trusted " + " ".join(f"--add-source={s}" for s in sources))
        if ports:
            commands.append("firewall-cmd --permanent " + " ".join(f"--add-port={port}/{protocol}" for port in ports))
        commands.append("firewall-cmd --reload")
    return " && ".join(f"sudo {command}" for command in commands)
