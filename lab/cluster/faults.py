"""Cutting hosts off, pausing and rebooting them, and killing daemons."""

from __future__ import annotations

import contextlib
import shutil
import signal

from lab.cluster import daemons, filesystem, lifecycle, teardown
from lab.cluster.lifecycle import BALANCER, MACHINE
from lab.cluster.state import Lab
from lab.errors import LabError
from lab.host import network, packet_filter, processes
from lab.host.packet_filter import Flow
from lab.host.processes import Process


def cut(lab: Lab, host: str) -> None:
    """Disconnect a host from the network.

    Raises:
        LabError: when there is no such host.
    """
    network.set_link(lab.names, lab.check_host(host), up=False)


def drop(lab: Lab, host: str, flow: Flow) -> None:
    """Drop some of a host's packets, beside those that are dropped already, until it is healed.

    Raises:
        LabError: when there is no such host or peer.
    """
    for peer in flow.peers:
        if peer != MACHINE:
            lab.check_host(peer)
    packet_filter.drop(lab.names, lab.check_host(host), flow)
    for sender in lab.hosts if flow.over else ():
        network.send_single_packets(lab.names, sender)


def heal(lab: Lab, host: str) -> None:
    """Undo `cut` and `drop`.

    Raises:
        LabError: when there is no such host.
    """
    network.set_link(lab.names, lab.check_host(host), up=True)
    packet_filter.clear(lab.names, host)


def renumber(lab: Lab, host: str) -> str:
    """Change the public address of a host that is behind NAT; returns the new one.

    Raises:
        LabError: when there is no such host.
    """
    if lab.check_host(host) not in lab.file.behind_nat:
        raise LabError(f"{host} is not behind NAT", f"`kybern-lab add --nat{lab.names.option}` adds a host that is")
    return network.renumber(lab.names, lab.subnet, host)


def pause(lab: Lab, host: str) -> set[Process]:
    """Stop every process of a host, those in its containers too, and return them. Its kernel keeps answering.

    Raises:
        LabError: when there is no such host.
    """
    stopped: set[Process] = set()
    # A process may start another before the signal reaches it.
    while running := set(processes.of_host(lab.names, lab.check_host(host))) - stopped:
        for process in sorted(running, key=lambda p: p.start):
            process.signal(signal.SIGSTOP)
        stopped |= running
    return stopped


def resume(lab: Lab, host: str) -> None:
    """Continue every process of a host.

    Raises:
        LabError: when there is no such host.
    """
    for process in processes.of_host(lab.names, lab.check_host(host)):
        process.signal(signal.SIGCONT)


def power_off(lab: Lab, host: str) -> None:
    """Leave nothing of a host but its files: no process, mount, cgroup, link, rule or file in /run. It is cut off.

    Raises:
        LabError: when there is no such host, or a process does not end.
    """
    # First, so that no peer hears of closed connections.
    cut(lab, host)
    # Stopped before they are killed, so that none sees another die.
    while members := pause(lab, host):
        for process in members:
            process.signal(signal.SIGKILL)
        if survivors := processes.wait_ended(members, daemons.READY_TIMEOUT):
            raise LabError(f"process {survivors[0].pid} on {host} cannot be killed")
    filesystem.remove(lab, host)
    with contextlib.suppress(FileNotFoundError):
        shutil.rmtree(lab.run_folder / host)
    teardown.remove_cgroups(lab.names, host)
    network.reset_host(lab.names, lab.subnet, host, nat=host in lab.file.behind_nat)
    cut(lab, host)
    filesystem.create(lab, host)


def power_on(lab: Lab, host: str) -> None:
    """Reconnect a host and start its daemons, without waiting until Kybern's serve.

    Raises:
        LabError: when there is no such host, or its runtime does not start.
    """
    heal(lab, host)
    lifecycle.start_host(lab, host)


def kill(lab: Lab, host: str, daemon: str, number: int) -> int:
    """Signal a daemon, wait for it to exit if the signal is fatal, and return its PID.

    Raises:
        LabError: when there is no such daemon or it does not run.
    """
    check(lab, host, daemon)
    process = lab.process(host, daemon)
    if process is None or not process.signal(number):
        hint = f"`kybern-lab start {host} {daemon}{lab.names.option}` starts it"
        raise LabError(f"{daemon} on {host} is not running", hint)
    if number == signal.SIGKILL:
        # Peers see its connections close only now, so failover timings start here.
        daemons.stop(lab, host, daemon, number, 5.0)
    return process.pid


def start(lab: Lab, host: str, daemon: str) -> None:
    """Start a daemon again, and wait until it serves.

    Raises:
        LabError: when it runs already, or does not start.
    """
    check(lab, host, daemon)
    daemons.start(lab, host, daemon)
    daemons.wait_ready(lab, host, daemon)


def check(lab: Lab, host: str, daemon: str) -> None:
    """Check that there is such a daemon; `machine` has the balancer.

    Raises:
        LabError: when there is none.
    """
    if host == MACHINE:
        if daemon != BALANCER:
            raise LabError(f"{MACHINE} has no {daemon}; it has {BALANCER}")
        return
    daemons.check(lab, host, daemon)


def parse_signal(text: str) -> int:
    """Parse a signal number or name, with or without `SIG`.

    Raises:
        LabError: when there is no such signal.
    """
    try:
        name = text.upper()
        number = int(text) if text.isdecimal() else signal.Signals[name if name.startswith("SIG") else f"SIG{name}"]
        return int(signal.Signals(number))
    except (KeyError, ValueError) as error:
        raise LabError(f"there is no signal {text!r}", "give a number such as 9, or a name such as KILL") from error
