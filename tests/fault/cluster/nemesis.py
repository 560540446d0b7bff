"""Carries a plan of faults out on a lab."""

from __future__ import annotations

import signal
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from lab.cluster import daemons, faults, lifecycle
from lab.cluster.state import Lab
from lab.host import network
from lab.host.commands import run
from tests.fault.cluster.history import Reboot
from tests.fault.cluster.plan import CUT, KILL, PAUSE, RECOVERY, Fault


def uptime() -> float:
    """The clock that containers read in /proc/uptime."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def mount_witness(lab: Lab, host: str, witness: Path) -> None:
    """Put the witness folder where pods with hostIPC find it."""
    run(*network.enter(lab.names, host, "mount", "--bind", str(witness), "/dev/shm"))


class Nemesis:
    """Call `strike` for every host, each in a thread of its own. Setting `stop` ends them."""

    def __init__(self, lab: Lab, plan: Sequence[Fault], witness: Path, say: Callable[[str], None]) -> None:
        self._lab, self._plan, self._witness, self._say = lab, plan, witness, say
        self._began = uptime()
        self.stop = threading.Event()
        self.done: list[Fault] = []
        self.reboots: list[Reboot] = []
        # Daemons that ended although nobody killed them.
        self.crashes: list[str] = []

    def strike(self, host: str) -> None:
        """Inject and undo a host's faults, one after the other."""
        rest = 0.0
        for number, fault in enumerate(self._plan, 1):
            if fault.host != host:
                continue
            # A busy machine falls behind the plan; the host gets its time to recover all the same.
            if self.stop.wait(max(rest, self._began + fault.start - uptime())):
                return
            self.restart_crashed(host)
            self._say(f"fault {number}/{len(self._plan)}: {fault}")
            undo = self._inject(fault)
            if self.stop.wait(fault.duration):
                return
            undo()
            self.done.append(fault)
            rest = RECOVERY

    def restart_crashed(self, host: str) -> None:
        """Note a host's dead daemons and start them, as systemd would."""
        for daemon in daemons.daemons_of(self._lab, host):
            process = self._lab.process(host, daemon)
            if process is None or not process.state:
                last_line = self._lab.log(host, daemon).read_text(errors="replace").rstrip().rpartition("\n")[2]
                self.crashes.append(f"{daemon} on {host} ended before {uptime():.1f}: {last_line}")
        lifecycle.start_host(self._lab, host)

    def _inject(self, fault: Fault) -> Callable[[], None]:
        """Begin a fault; returns what undoes it."""
        lab, host = self._lab, fault.host
        if fault.kind == CUT:
            faults.cut(lab, host)
            return lambda: faults.heal(lab, host)
        if fault.kind == PAUSE:
            faults.pause(lab, host)
            return lambda: faults.resume(lab, host)
        if fault.kind == KILL:
            faults.kill(lab, host, fault.daemon, signal.SIGKILL)
            return lambda: lifecycle.start_host(lab, host)
        began = uptime()
        faults.power_off(lab, host)
        self.reboots.append(Reboot(host, began, uptime()))
        if host in lab.file.nodes:
            mount_witness(lab, host, self._witness)
        return lambda: faults.power_on(lab, host)
