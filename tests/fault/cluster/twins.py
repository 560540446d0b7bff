"""Gives a node a second machine, and sees what becomes of the two."""

from __future__ import annotations

import os
import subprocess
import threading

from lab.cluster import daemons, faults, new_hosts, provision
from lab.environment import environment
from tests.fault.cluster.history import Twin, uptime
from tests.fault.cluster.hosts import Hosts
from tests.fault.cluster.plan import CLONE, Fault
from tests.lab.cluster.clusters import Cluster

# Long enough for the masters to lose their majority meanwhile, and short of the five minutes until pods are evicted.
_TIMEOUT = 150.0
# For so many seconds the same single host must run pods: longer than a node takes to be lost.
_STEADY = 10.0


def strike(cluster: Cluster, hosts: Hosts, fault: Fault, stop: threading.Event) -> Twin:
    """Carry a twin or a clone out. Afterwards the host that runs pods is the node, and the other is off for good."""
    lab, node, first = hosts.lab, fault.host, hosts.of[fault.host]
    start, took_over = uptime(), True
    if fault.kind == CLONE:
        second = new_hosts.add(lab, first)
    else:
        faults.cut(lab, first)
        second = new_hosts.add(lab)
        provision.join_node(lab, second, node)
    hosts.mount_witness(second)
    daemons.start(lab, second, "node")
    if fault.kind != CLONE:
        deadline = uptime() + _TIMEOUT
        while not (took_over := bool(hosts.containers(second))) and uptime() < deadline and not stop.wait(1):
            pass
        faults.heal(lab, first)
    running, told = _outcome(cluster, hosts, node, (first, second), stop)
    hosts.of[node], other = (second, first) if running == {second} else (first, second)
    faults.power_off(lab, other)
    return Twin(node, (first, second), start, uptime(), running, told, took_over, fault.kind == CLONE)


def _outcome(
    cluster: Cluster, hosts: Hosts, node: str, pair: tuple[str, str], stop: threading.Event
) -> tuple[frozenset[str], bool]:
    """Wait until only one host runs pods and the operator is told of the other; returns how far it got."""
    deadline, since = uptime() + _TIMEOUT, uptime()
    running: frozenset[str] = frozenset()
    told = False
    while not stop.wait(1):
        now = frozenset(host for host in pair if hosts.containers(host))
        if now != running:
            running, since, told = now, uptime(), False
        if len(running) == 1 and not told:
            (other,) = set(pair) - running
            told = _is_named(cluster, node, hosts.lab.subnet.host(other))
            stop.wait(0 if told else 2)
        elif told and uptime() - since > _STEADY:
            break
        if uptime() > deadline:
            break
    return running, told


def _is_named(cluster: Cluster, node: str, address: str) -> bool:
    """Whether a warning about the node, or `kybern why`, names the address."""
    selector = f"--field-selector=type=Warning,involvedObject.kind=Node,involvedObject.name={node}"
    if address in (
        cluster.attempt("get", "events", "--all-namespaces", selector, "--output=jsonpath={..message}") or ""
    ):
        return True
    command = [daemons.program("kybern"), "why", f"node/{node}"]
    try:
        given = {**os.environ, **environment(cluster.lab)}
        return (
            address
            in subprocess.run(command, env=given, capture_output=True, text=True, timeout=30, check=False).stdout
        )
    except subprocess.TimeoutExpired:
        return False
