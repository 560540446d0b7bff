"""Emulated stock Debian machines in one network and on one clock, whose power, disks and links can fail.

Each has a disk for its system and one for /var/lib/kybern/volumes. nbdkit serves them, and keeps every write in its
cache until the machine flushes that disk. A power cut kills nbdkit, and its cache is lost.
"""

from __future__ import annotations

import contextlib
import dataclasses
import os
import shlex
import signal
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from lab.host.network import NETNS
from tests.vm import kernels, qemu
from tests.vm.clock import Clock
from tests.vm.debian import System, run
from tests.vm.machine import TIMEOUT, Machine
from tests.waiting import eventually

VOLUMES = "/var/lib/kybern/volumes"
# The files of a machine's disks, by their mount points.
DISKS = {"/": "disk", VOLUMES: "volumes"}
_MEMORY_MIB = 2048
_NICE = ("nice", "-n", "15")
# The last filter spares the host's own disk the flushes, which have emptied the cache by then.
_NBDKIT = ("nbdkit", "--threads=1", "--log=null", "--filter=error", "--filter=cache", "--filter=fua")


class Member(Machine):
    """The machine mN of a cluster."""

    # On a busy host, `kybern cluster up` takes an hour.
    timeout = 8 * TIMEOUT
    _FSTAB = f"{Machine._FSTAB}\n/dev/vdc {VOLUMES} ext4 defaults 0 0"

    def __init__(self, name: str, number: int) -> None:
        self.host_name, self.address = f"m{number}", f"192.168.1.{10 + number}"
        super().__init__(name, kernels.DEBIAN_13, _MEMORY_MIB)
        self._number = number
        self.network = NETNS / self._namespace

    def plug_in(self) -> None:
        """The namespace routes between the machines, and answers for each in ARP, so they seem to share a link."""
        if not self._run_folder.exists():
            super().plug_in()
            settings = (f"conf.{self.host_name}.proxy_arp=1", f"neigh.{self.host_name}.proxy_delay=0", "ip_forward=1")
            self.outside(f"sysctl {' '.join(f'net.ipv4.{setting}' for setting in settings)}")

    def write_disks(self, system: System) -> None:
        super().write_disks(system)
        run("mkfs.ext4", "-qF", "-E", "lazy_itable_init=0", self.files / DISKS[VOLUMES], "2G")

    def _start(self, hardware: qemu.Hardware, *options: str) -> None:
        self.cut_power()
        for disk in DISKS.values():
            socket, failed = self._run_folder / disk, self._run_folder / f"{disk}.failed"
            socket.unlink(missing_ok=True)
            failed.unlink(missing_ok=True)
            settings = ("cache=writeback", "fuamode=discard", "error-rate=100%", f"error-file={failed}")
            server = (*_NBDKIT, "--foreground", f"--unix={socket}", f"--pidfile={socket}.pid")
            self._launch(f"{disk}.pid", *server, "file", str(self.files / disk), *settings)
        clock = Clock(self.folder)
        hardware = dataclasses.replace(
            hardware,
            disks=(self._run_folder / DISKS["/"], self.files / "swap", self._run_folder / DISKS[VOLUMES]),
            mac=f"02:6d:00:00:00:{self._number:02x}",
            counts_instructions=False,
        )
        date = time.strftime("%FT%T", time.gmtime(clock.now()))
        self._launch("pid", *clock.command(), *hardware.command(), "-rtc", f"clock=vm,base={date}", *options)

    def _launch(self, pid_file: str, *command: str) -> None:
        """A daemon would get a session of its own, and Linux compares niceness only within a session."""
        self.outside(f"set -m; {shlex.join([*_NICE, *command])} </dev/null >>{self.host_name}.log 2>&1 &")
        eventually(lambda: self._pid(pid_file), f"it runs: {shlex.join(command)}", timeout=120)

    def processes(self) -> list[int]:
        """The servers of the disks, and QEMU."""
        return [pid for file in (*(f"{disk}.pid" for disk in DISKS.values()), "pid") if (pid := self._pid(file))]

    @property
    def is_on(self) -> bool:
        return self._pid() is not None

    def cut_power(self) -> None:
        """Lose the memory, and all that the disks have not flushed."""
        cut_power(self)

    def fail_disk(self, mount_point: str) -> None:
        """Every access to the disk fails, until the machine has been off."""
        (self._run_folder / f"{DISKS[mount_point]}.failed").touch()


def cut_power(*members: Member) -> None:
    """Cut the power of these machines at the same moment."""
    processes = [pid for member in members for pid in member.processes()]
    # A machine that saw another one die could still flush its disks.
    for number in (signal.SIGSTOP, signal.SIGKILL):
        for pid in processes:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)
    for member in members:
        member.wait_until_off()
    eventually(lambda: not any(member.processes() for member in members), "the disks are off", timeout=TIMEOUT)


class Cluster:
    """Three machines. Making this object changes nothing."""

    def __init__(self, name: str) -> None:
        self.members = {member.host_name: member for member in (Member(name, number) for number in (1, 2, 3))}
        # All members run scripts `outside` in the same way.
        self.first = self.members["m1"]
        self.folder = self.first.folder

    @contextlib.contextmanager
    def running(self) -> Iterator[Clock]:
        """Make the network if it is missing, and let the clock run. Afterwards the machines are paused."""
        for member in self.members.values():
            member.plug_in()
        clock = Clock(self.folder)
        try:
            with clock.running(lambda: [member.processes() for member in self.members.values()]):
                yield clock
        finally:
            for member in self.members.values():
                member.pause()

    def power_on(self) -> None:
        """Boot the machines that are off, and let the paused ones go on. Returns once all run commands."""
        with ThreadPoolExecutor() as pool:
            list(pool.map(Member.power_on, self.members.values()))

    def slow_down_client(self) -> None:
        """Put the installed `kybern` on the machines' clock, or it would give up on them."""
        (library,) = self.folder.glob("client/lib/*/site-packages")
        Clock(self.folder).lend_to(library)

    def cut_link(self, source: str, target: str) -> None:
        """Drop the packets from one machine to another. Visitors still reach both."""
        self.first.outside(f"ip rule add iif {source} to {self.members[target].address} blackhole")

    def mend_links(self) -> None:
        self.first.outside("while ip rule delete type blackhole; do :; done")

    def copy_disks(self, source: Path, target: Path) -> None:
        """Copy the disks from one folder to another. Those in use are in `folder`, and must be paused or off."""
        for name in self.members:
            (target / name).mkdir(parents=True, exist_ok=True)
            run("cp", "--sparse=always", *(source / name / disk for disk in DISKS.values()), target / name)
