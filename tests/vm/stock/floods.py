"""Steps on a small server with default settings: one container after another takes all that it can get of something."""

from __future__ import annotations

import json
import shlex
import time
from pathlib import Path

from tests.vm.machine import HOST_NAME, TIMEOUT, Machine
from tests.vm.qemu import DiskSpeed
from tests.vm.stock import steps

MEMORY_MIB = 1024
DISK_SPEED = DiskSpeed(bytes_per_second=10 << 20, operations_per_second=300)
# How often ssh and the API are asked during a flood, at least.
_MIN_ROUNDS = 4
_VOLUME = "/var/lib/kybern/volumes/*_rows*"


def a_database_starts(machine: Machine) -> None:
    """Without swap, as on most rented servers."""
    machine("swapoff --all")
    manifest = shlex.quote(str(Path(__file__).with_name("database.yaml")))
    machine.wait_outside(f"kubectl apply --validate=false --filename {manifest}")
    machine.wait_outside("kubectl logs database | grep .")


def a_flood_of_processes_is_contained(machine: Machine) -> None:
    """The container's first process collects no zombies. The kernel has room for about 7,500."""
    _flood(machine, "processes", "for i in $(seq 9000); do (true &) 2>/dev/null || break; done", "ProcessLimitReached")


def a_flood_of_memory_is_contained(machine: Machine) -> None:
    """Each worker is smaller than the database, which the agent has to have seen twice by then."""
    machine.wait_outside(f"ssh {HOST_NAME} 'grep -vx 1000 /proc/$(pgrep -x dd)/oom_score_adj'")
    script = "for i in $(seq 60); do dd if=/dev/zero bs=20M count=1 | sleep 900 & sleep 0.1; done"
    _flood(machine, "memory", script, "NodeMemoryExhausted")


def a_flood_of_logs_is_contained(machine: Machine) -> None:
    _flood(machine, "logs", "yes $(seq 1000) | head -c 4000000000", "LogFlood")


def a_flood_of_disk_writes_is_contained(machine: Machine) -> None:
    script = "for i in $(seq 5); do dd if=/dev/zero of=/tmp/$i bs=1M count=1000; done"
    _flood(machine, "writes", script, "DiskBusy")


def the_database_gets_its_time_at_a_shutdown(machine: Machine) -> None:
    volume = machine(f"ls -d {_VOLUME}").strip()
    machine.try_outside(f"ssh {HOST_NAME} systemctl poweroff")
    machine.wait_until_off()
    assert machine.read_disk(f"{volume}/state") == "closed\n"


def _flood(machine: Machine, name: str, script: str, reason: str) -> None:
    """Run a script in a container until `kybern status` names it. Each login and each request has to succeed."""
    daemons = "systemctl show --property=MainPID kybern-store kybern-master kybern-node containerd"
    daemons_before, rows_before = machine(daemons), _rows(machine)
    remove = f"kubectl delete pod {name} --ignore-not-found --grace-period=1"
    command = shlex.join(["sh", "-c", f"({script}) & exec sleep 3600"])
    machine.outside(f"{remove}; kubectl run {name} --image kybern/busybox:1 --command -- {command}")
    deadline, rounds, causes = time.monotonic() + TIMEOUT, 0, list[str]()
    while rounds < _MIN_ROUNDS or not causes:
        assert time.monotonic() < deadline, machine.try_outside("kybern status").stdout
        rounds += 1
        login = _seconds(machine, f"ssh {HOST_NAME} true")
        write = _seconds(machine, f"kubectl annotate --overwrite namespace default round={name}-{rounds}")
        findings = json.loads(machine.try_outside("kybern status --output json").stdout)["findings"]
        causes += [f["cause"] for f in findings if f["reason"] == reason and f"ontainer {name} " in f["cause"]]
        print(f"login {login:.1f} s, write to the API {write:.1f} s:", *(f["reason"] for f in findings), flush=True)
        # The machine's clock hardly advances while it answers.
        time.sleep(10)
    print(causes[-1], machine("du -sh /var/log/pods"), flush=True)
    machine.outside(remove)
    assert machine(daemons) == daemons_before
    assert _rows(machine) > rows_before


def _seconds(machine: Machine, script: str) -> float:
    start = time.monotonic()
    machine.outside(script)
    return time.monotonic() - start


def _rows(machine: Machine) -> int:
    """How many rows the database has confirmed. It must have them all, and never have been restarted."""
    (status,) = json.loads(machine.outside("kubectl get pod database --output json"))["status"]["containerStatuses"]
    assert (status["restartCount"], status["ready"]) == (0, True), status
    confirmed = int(machine.outside("kubectl logs database --tail=1"))
    assert machine(f"head -n {confirmed} {_VOLUME}/rows").split() == [str(row + 1) for row in range(confirmed)]
    return confirmed


FLOODS: tuple[steps.Step, ...] = (
    steps.build_fresh_server,
    steps.cluster_up,
    steps.an_image_is_pushed,
    a_database_starts,
    a_flood_of_processes_is_contained,
    a_flood_of_memory_is_contained,
    a_flood_of_logs_is_contained,
    a_flood_of_disk_writes_is_contained,
    the_database_gets_its_time_at_a_shutdown,
)
