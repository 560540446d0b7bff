"""QEMU's command line and the initial file system, for the emulated x86-64 machines of the tests.

There is no boot loader: QEMU starts the kernel directly.
"""

from __future__ import annotations

import shutil
import subprocess
import tempfile
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from tests.vm.kernels import Kernel

_KERNEL_OPTIONS = (
    "panic=-1",
    "net.ifnames=0",
    # With random addresses, QEMU would translate each library again for each process.
    "norandmaps",
    # These options save emulated instructions.
    "mitigations=off",
    "init_on_alloc=0",
    "cryptomgr.notests",
    # The kernel would take a busy host for broken hardware.
    "nowatchdog",
    "no_timer_check",
)
# QEMU's plain processor lacks x86-64-v2, as in many users' virtual machines.
_EMULATOR = ("qemu-system-x86_64", "-cpu", "qemu64")
_INIT_START = """#!/bin/busybox sh
/bin/busybox mkdir -p /proc /dev /root
/bin/busybox mount -t proc proc /proc
/bin/busybox --install -s /bin
for module in /modules/*; do insmod $module; done
"""


@dataclass(frozen=True, kw_only=True)
class DiskSpeed:
    """What all disks of a machine can do together, by the host's clock."""

    bytes_per_second: int
    operations_per_second: int


@dataclass(frozen=True, kw_only=True)
class Hardware:
    """An emulated machine with one processor."""

    kernel: Kernel
    initrd: Path
    # The file to which the serial console is appended.
    console: Path
    memory_mib: int
    # Raw images or the sockets of NBD servers, which become /dev/vda, /dev/vdb and so on. Only a server gets flushes.
    disks: Sequence[Path]
    disk_speed: DiskSpeed | None = None
    # The tap device behind eth0. Without one, the machine has no network.
    tap: str = ""
    mac: str = "02:6d:00:00:00:01"
    kernel_options: Sequence[str] = ()
    # While the machine works, its clock then counts a nanosecond for each instruction. No timeout in the machine
    # depends on the speed of the emulation, but the clock falls behind.
    counts_instructions: bool = False

    def command(self) -> list[str]:
        """The command that runs the machine. QEMU ends when the machine powers off, reboots or panics."""
        # On a busy host, the kernel mismeasures the rate of a time stamp counter that follows real time.
        counter = "tsc=reliable" if self.counts_instructions else "tsc=unstable"
        options = ("console=ttyS0", counter, *_KERNEL_OPTIONS, *self.kernel_options)
        words = [*_EMULATOR, "-nodefaults", "-no-user-config", "-no-reboot", "-display", "none"]
        words += ["-accel", "tcg", "-m", str(self.memory_mib), "-device", "virtio-rng-pci"]
        words += ["-chardev", f"file,id=console,path={self.console},append=on", "-serial", "chardev:console"]
        words += ["-kernel", str(self.kernel.image), "-initrd", str(self.initrd), "-append", " ".join(options)]
        throttle = ""
        if speed := self.disk_speed:
            throttle = f",group=disks,bps={speed.bytes_per_second},iops={speed.operations_per_second}"
        for disk in self.disks:
            source = f"nbd:unix:{disk},cache=writeback" if disk.is_socket() else f"{disk},cache=unsafe"
            words += ["-drive", f"file={source},format=raw,if=virtio{throttle}"]
        if self.tap:
            words += ["-netdev", f"tap,id=net,ifname={self.tap},script=no,downscript=no"]
            words += ["-device", f"virtio-net-pci,netdev=net,romfile=,mac={self.mac}"]
        return [*words, "-icount", "shift=0"] if self.counts_instructions else words


def write_initrd(
    path: Path,
    modules: Iterable[Path],
    script: str,
    files: Mapping[str, str] | None = None,
) -> None:
    """Write an initial file system that mounts /proc, loads `modules` in their order, and runs the shell `script`.

    `files` are further files in its root, by name.
    """
    with tempfile.TemporaryDirectory() as name, path.open("wb") as archive:
        root = Path(name)
        (root / "bin").mkdir()
        (root / "modules").mkdir()
        shutil.copy("/bin/busybox", root / "bin/busybox")
        for number, module in enumerate(modules):
            shutil.copy(module, root / f"modules/{number:02}.ko")
        for file, text in {**(files or {}), "init": _INIT_START + script}.items():
            (root / file).write_text(text)
        (root / "init").chmod(0o755)
        subprocess.run(["sh", "-c", "find . | busybox cpio -o -H newc"], cwd=root, stdout=archive, check=True)
