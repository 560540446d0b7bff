"""Carries a plan of faults out on a lab."""

from __future__ import annotations

import contextlib
import itertools
import signal
import threading
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path

from lab.cluster import daemons, faults, lifecycle
from tests.fault.cluster import restores, twins
from tests.fault.cluster.history import Outage, Reboot, Restore, Twin, uptime
from tests.fault.cluster.hosts import Hosts
from tests.fault.cluster.plan import ALL_MASTERS, CLONE, CUT, KILL, PAUSE, RECOVERY, RESTORE, TWIN, Fault
from tests.lab.cluster.clusters import Cluster

_SERVING_TIMEOUT, _BACKUP_TIMEOUT = 60.0, 300.0


class Nemesis:
    """In each round, call `strike` for every host of its faults, each in a thread of its own. `stop` ends them."""

    def __init__(self, cluster: Cluster, hosts: Hosts, say: Callable[[str], None]) -> None:
        self._cluster, self._lab, self._hosts, self._say = cluster, cluster.lab, hosts, say
        # A restore needs all masters to itself.
        self._locks = {name: threading.Lock() for name in hosts.of}
        self._numbers = itertools.count(1)
        # The pods that each backup has.
        self._backups: dict[int, frozenset[str]] = {}
        self.stop = threading.Event()
        self.outages: list[Outage] = []
        self.reboots: list[Reboot] = []
        self.runtime_kills: list[tuple[str, float]] = []
        self.restores: list[Restore] = []
        self.twins: list[Twin] = []
        # Daemons that ended although nobody killed them.
        self.crashes: list[str] = []

    def strike(self, name: str, plan: Sequence[Fault], began: float) -> None:
        """Inject and undo the faults of a master, a node or `ALL_MASTERS`, one after the other."""
        names = self._hosts.masters if name == ALL_MASTERS else [name]
        rested = began
        for fault in (fault for fault in plan if fault.host == name):
            if fault.kind == RESTORE and fault.backup not in self._backups:
                self.stop.wait(began + fault.start / 2 - uptime())
                self._back_up(fault.backup)
            # A busy machine falls behind the plan; the host gets its time to recover all the same.
            if self.stop.wait(max(rested, began + fault.start) - uptime()):
                return
            with contextlib.ExitStack() as stack:
                for each in names:
                    stack.enter_context(self._locks[each])
                    self.restart_crashed(each)
                self._say(f"fault {next(self._numbers)}: {fault}")
                start = uptime()
                self._carry_out(fault)
                rested = uptime() + RECOVERY
            self._wait_until_serving(names)
            self.outages.append(Outage(fault, start, uptime(), self._hosts.of.get(name, "")))

    def restart_crashed(self, name: str) -> None:
        """Note the dead daemons of a master or node and start them, as systemd would."""
        host = self._hosts.of[name]
        for daemon in daemons.daemons_of(self._lab, host):
            process = self._lab.process(host, daemon)
            if process is None or not process.state:
                last_line = self._lab.log(host, daemon).read_text(errors="replace").rstrip().rpartition("\n")[2]
                self.crashes.append(f"{daemon} on {host} ended before {uptime():.1f}: {last_line}")
        lifecycle.start_host(self._lab, host)

    def _carry_out(self, fault: Fault) -> None:
        if fault.kind == RESTORE:
            start = uptime()
            restores.restore(self._lab, self._backup_file(fault.backup))
            self.restores.append(Restore(start, uptime(), self._backups[fault.backup]))
        elif fault.kind in (TWIN, CLONE):
            twin = twins.strike(self._cluster, self._hosts, fault, self.stop)
            self.twins.append(twin)
            self._say(f"of {' and '.join(twin.hosts)}, {self._hosts.of[fault.host]} stays {fault.host}")
        else:
            undo = self._inject(fault)
            if not self.stop.wait(fault.duration):
                undo()

    def _inject(self, fault: Fault) -> Callable[[], None]:
        """Begin a fault; returns what undoes it."""
        lab, host = self._lab, self._hosts.of[fault.host]
        if fault.flow is not None:
            faults.drop(lab, host, replace(fault.flow, peers=tuple(self._hosts.of[p] for p in fault.flow.peers)))
            return lambda: faults.heal(lab, host)
        if fault.kind == CUT:
            faults.cut(lab, host)
            return lambda: faults.heal(lab, host)
        if fault.kind == PAUSE:
            faults.pause(lab, host)
            return lambda: faults.resume(lab, host)
        if fault.kind == KILL:
            if host in lab.file.nodes and fault.daemon != "node":
                self.runtime_kills.append((host, uptime()))
            faults.kill(lab, host, fault.daemon, signal.SIGKILL)
            return lambda: lifecycle.start_host(lab, host)
        began = uptime()
        faults.power_off(lab, host)
        self.reboots.append(Reboot(host, began, uptime()))
        if host in lab.file.nodes:
            self._hosts.mount_witness(host)
        return lambda: faults.power_on(lab, host)

    def _wait_until_serving(self, names: Sequence[str]) -> None:
        """On a busy machine, a daemon's start is a large part of an outage."""
        deadline = uptime() + _SERVING_TIMEOUT
        for name in names:
            host = self._hosts.of[name]
            last = daemons.daemons_of(self._lab, host)[-1]
            while not daemons.is_ready(self._lab, host, last) and uptime() < deadline and not self.stop.wait(0.2):
                pass

    def _back_up(self, number: int) -> None:
        deadline = uptime() + _BACKUP_TIMEOUT
        while not self.stop.is_set():
            if (kept := restores.save(self._cluster, self._backup_file(number))) is not None:
                self._backups[number] = kept
                self._say(f"backup {number} is taken")
                return
            assert uptime() < deadline, f"no backup could be taken in {_BACKUP_TIMEOUT:.0f} s"
            self.stop.wait(2)

    def _backup_file(self, number: int) -> Path:
        return self._lab.folder / f"backup-{number}.snapshot"
