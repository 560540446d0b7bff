"""What runs where."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec

from cli.util.tables import render
from kybern.duration import format_age
from kybern.formatting import size
from lab.cluster import daemons
from lab.cluster.lifecycle import BALANCER, MACHINE
from lab.cluster.state import Lab
from lab.host import network, packet_filter


class DaemonStatus(msgspec.Struct, frozen=True):
    """One daemon. `state` is Ready, Starting, Stopped (by a signal) or Dead; memory in bytes, age in seconds."""

    host: str
    address: str
    # Up, or Cut if any of its packets are dropped.
    link: str
    daemon: str
    state: str
    leader: bool = False
    pid: int = 0
    memory: int = 0
    age: float = 0.0


def status(lab: Lab, leaders: Mapping[str, str]) -> list[DaemonStatus]:
    """Every daemon of the lab. `leaders` names the hosts that lead, by daemon."""
    cut = network.cut_hosts(lab.names) | packet_filter.filtered_hosts(lab.names)
    statuses = [_daemon_status(lab, MACHINE, BALANCER, lab.subnet.machine, "Up", leader=False)]
    for host in lab.hosts:
        link = "Cut" if host in cut else "Up"
        for daemon in daemons.daemons_of(lab, host):
            leader = leaders.get(daemon) == host
            statuses.append(_daemon_status(lab, host, daemon, lab.address(host), link, leader=leader))
    return statuses


def table(statuses: Sequence[DaemonStatus]) -> str:
    """Format the statuses as a table."""
    rows = [("HOST", "ADDRESS", "LINK", "DAEMON", "STATE", "LEADER", "PID", "MEMORY", "AGE")]
    for row in statuses:
        running = row.pid != 0
        rows.append(
            (
                row.host,
                row.address,
                row.link,
                row.daemon,
                row.state,
                "yes" if row.leader else "",
                str(row.pid) if running else "-",
                size(row.memory) if running else "-",
                format_age(row.age) if running else "-",
            )
        )
    return render(rows)


def healthy(statuses: Sequence[DaemonStatus]) -> bool:
    """Whether everything runs and no host is cut off."""
    return all(row.state == "Ready" and row.link == "Up" for row in statuses)


def _daemon_status(lab: Lab, host: str, daemon: str, address: str, link: str, *, leader: bool) -> DaemonStatus:
    process = lab.process(host, daemon)
    letter = process.state if process is not None else ""
    if process is None or not letter:
        return DaemonStatus(host, address, link, daemon, "Dead")
    ready = letter != "T" and daemons.is_ready(lab, host, daemon)
    state = "Stopped" if letter == "T" else "Ready" if ready else "Starting"
    return DaemonStatus(host, address, link, daemon, state, leader, process.pid, process.memory, process.age)
