"""An emulated stock Debian: the distribution's kernel, systemd, cgroup v2, swap, AppArmor and ufw.

The machine is plugged into a network namespace that leads nowhere. Programs in that namespace stand for the user's
computer and for visitors. All state is in a folder and in that namespace, so a later process can go on with a machine.
"""

from __future__ import annotations

import contextlib
import os
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import time
import uuid
from pathlib import Path

from lab.host.network import NETNS
from lab.kubectl import ensure_kubectl
from lab.paths import kybern_home
from tests.lab.machines.hosts import PATH, make_key
from tests.vm import kernels, qemu
from tests.vm.debian import System, run
from tests.waiting import eventually

HOST_NAME = "vm"
ADDRESS = "192.168.1.11"
# The namespace's address in the machines' network of the manual.
NEIGHBOUR = "192.168.1.1"
# The address from which programs in the namespace connect.
VISITOR = "203.0.113.9"
# Seconds. It only ends a run that hangs.
TIMEOUT = 1800.0
_POLL_INTERVAL = 3.0
_MEMORY_MIB = 3072
_SWAP_BYTES = 1 << 30


class Machine:
    """An emulated machine. Making this object changes nothing. Machines of one `name` share a folder and a network."""

    host_name = HOST_NAME
    address = ADDRESS
    timeout = TIMEOUT
    _FSTAB = "/dev/vdb none swap sw 0 0"

    def __init__(self, name: str, suite: str, memory_mib: int = 0, disk_speed: qemu.DiskSpeed | None = None) -> None:
        self._memory_mib = memory_mib or _MEMORY_MIB
        self._disk_speed = disk_speed
        self.suite = suite
        self.folder = kybern_home() / "vm/machines" / name
        # The files of this machine alone.
        self.files = self.folder / self.host_name
        self.console = self.files / "console"
        self.kubeconfig = self.folder / "kubeconfig"
        self._namespace = f"kybern-vm-{name}"
        # The paths of sockets must be short.
        self._run_folder = Path("/run") / self._namespace / self.host_name

    def plug_in(self) -> None:
        """Make the folder and the network. Outside the machine, `ssh` with its host name will log in as root."""
        self.files.mkdir(parents=True, exist_ok=True)
        self._run_folder.mkdir(mode=0o700, parents=True)
        if not (self.folder / "bin").exists():
            self._set_up_client()
        with (self.folder / "ssh_config").open("a") as config:
            config.write(f"Host {self.host_name}\nHostName {self.address}\n")
        if not (NETNS / self._namespace).exists():
            run("ip", "netns", "add", self._namespace)
            self.outside(f"ip link set lo up; ip address add {VISITOR}/32 dev lo")
        self.outside(f"""ip tuntap add {self.host_name} mode tap
            ip link set {self.host_name} up
            ip address add {NEIGHBOUR}/24 dev {self.host_name} noprefixroute
            ip route add {self.address} dev {self.host_name} src {VISITOR}""")

    def _set_up_client(self) -> None:
        (self.folder / "bin").mkdir()
        settings = {
            "User": "root",
            "IdentityFile": make_key(self.folder),
            "IdentityAgent": "none",
            "UserKnownHostsFile": self.folder / "known_hosts",
            "StrictHostKeyChecking": "accept-new",
            # The default exchange takes seconds on an emulated processor.
            "KexAlgorithms": "curve25519-sha256",
            "LogLevel": "ERROR",
        }
        config = self.folder / "ssh_config"
        config.write_text("".join(f'{name} "{value}"\n' for name, value in settings.items()))
        # ssh looks for its configuration in the account's home folder, whatever HOME says.
        (self.folder / "bin/ssh").write_text(f'#!/bin/sh\nexec /usr/bin/ssh -F {shlex.quote(str(config))} "$@"\n')
        (self.folder / "bin/ssh").chmod(0o755)
        (self.folder / "bin/kubectl").symlink_to(ensure_kubectl())

    def write_disks(self, system: System) -> None:
        """Set a system up as a provider would, and make it the machine's disk."""
        eth0 = f"[Match]\nName=eth0\n[Network]\nAddress={self.address}/24\nGateway={NEIGHBOUR}"
        files = {
            "etc/hostname": self.host_name,
            "etc/hosts": f"127.0.0.1 localhost\n127.0.1.1 {self.host_name}",
            "etc/resolv.conf": "",
            "etc/machine-id": uuid.uuid4().hex,
            "etc/fstab": self._FSTAB,
            "etc/systemd/network/eth0.network": eth0,
            "root/.ssh/authorized_keys": (self.folder / "id_ed25519.pub").read_text(),
        }
        for path, text in files.items():
            system.write(path, f"{text}\n")
        # The files .updated spare the first boot the rebuilding of caches that are current.
        system("systemctl --quiet enable systemd-networkd; touch /etc/.updated /var/.updated")
        system.write_disk(self.files / "disk", self.files / "initrd")
        swap = self.files / "swap"
        swap.touch(mode=0o600)
        os.truncate(swap, _SWAP_BYTES)
        run("mkswap", "--quiet", swap)

    def power_on(self) -> None:
        """Boot the machine, or let a paused machine go on. Returns once it runs commands."""
        if self._pid() is None:
            hardware = qemu.Hardware(
                kernel=kernels.fetch(self.suite),
                initrd=self.files / "initrd",
                console=self.console,
                memory_mib=self._memory_mib,
                disk_speed=self._disk_speed,
                disks=(self.files / "disk", self.files / "swap"),
                tap=self.host_name,
                kernel_options=("quiet", "loglevel=5"),
                counts_instructions=True,
            )
            monitor = f"unix:{self._run_folder}/monitor,server,nowait"
            self._start(hardware, "-pidfile", f"{self._run_folder}/pid", "-monitor", monitor)
        else:
            self._tell_qemu("cont")
        self.wait_outside(self._ssh("true"))

    def _start(self, hardware: qemu.Hardware, *options: str) -> None:
        run(*self.in_network(*hardware.command(), "-daemonize", *options))

    def pause(self) -> None:
        """Stop the processor and the clock, so that a machine that is kept costs no CPU time."""
        if self._pid() is not None:
            self._tell_qemu("stop")

    def wait_until_off(self) -> None:
        """Wait until the machine has shut down, be it for a reboot."""
        eventually(lambda: self._pid() is None, "the machine has shut down", timeout=self.timeout, interval=1)
        self.try_outside(f"ssh -S {self._run_folder}/ssh -O exit {self.host_name}")

    def remove(self) -> None:
        """End all processes in the machine's namespace, and delete the namespace and the files."""
        if (NETNS / self._namespace).exists():
            for pid in subprocess.check_output(["ip", "netns", "pids", self._namespace]).split():
                with contextlib.suppress(ProcessLookupError):
                    os.kill(int(pid), signal.SIGKILL)
            run("ip", "netns", "delete", self._namespace)
        for folder in (self.folder, self._run_folder.parent):
            shutil.rmtree(folder, ignore_errors=True)

    def __call__(self, script: str) -> str:
        """The output of a script in the machine, which must succeed."""
        return self.outside(self._ssh(script))

    def wait_until(self, check: str) -> None:
        """Wait until a shell condition holds in the machine."""
        self(f"until {check}; do sleep 1; done")

    def set_clock(self) -> None:
        """Set the machine's clock, which falls behind while the machine works or is paused."""
        self(f"date --set=@{time.time():.0f}")

    def read_disk(self, path: str) -> str:
        """A file of a machine that is off."""
        return self.outside(f"debugfs -R 'cat {path}' {self.host_name}/disk")

    def last_messages(self) -> str:
        """The ends of the console, of the logs beside the machine and, if the machine answers, of its journal."""
        files = (file for file in (self.console, *self.folder.glob("*.log")) if file.exists())
        texts = [f"==> {file.name}\n{file.read_text(errors='replace')[-4000:]}" for file in files]
        if self._pid() is not None:
            texts.append(self.try_outside(f"timeout 120 {self._ssh('journalctl --lines 100')}").stdout)
        return "\n".join(texts)

    def in_network(self, *command: str) -> list[str]:
        """A command line that runs beside the machine, in its folder, with `kybern`, `kubectl` and `ssh` set up."""
        variables = {
            "PATH": f"{self.folder}/bin:{Path(sys.executable).parent}:{PATH}",
            "HOME": self.folder,
            "LANG": "C.UTF-8",
            "KUBECONFIG": self.kubeconfig,
            # The user's computer has no Docker.
            "DOCKER_HOST": f"unix://{self._run_folder}/docker.sock",
        }
        environment = ("env", "-i", f"--chdir={self.folder}", *(f"{name}={value}" for name, value in variables.items()))
        return ["nsenter", f"--net={NETNS / self._namespace}", *environment, *command]

    def try_outside(self, script: str) -> subprocess.CompletedProcess[str]:
        """Run a script beside the machine."""
        command = self.in_network("bash", "-ec", script)
        return subprocess.run(command, input="", capture_output=True, text=True, check=False, timeout=self.timeout)

    def outside(self, script: str) -> str:
        """The output of a script beside the machine, which must succeed."""
        result = self.try_outside(script)
        assert result.returncode == 0, f"{script}\n{result.stdout[-3000:]}{result.stderr[-3000:]}"
        return result.stdout

    def wait_outside(self, check: str) -> str:
        """Wait until a shell condition holds beside the running machine, and return its output."""
        deadline = time.monotonic() + self.timeout
        while (result := self.try_outside(check)).returncode != 0:
            assert self._pid() is not None, f"the machine is off:\n{self.console.read_text(errors='replace')[-3000:]}"
            assert time.monotonic() < deadline, f"{check}\n{result.stdout[-3000:]}{result.stderr[-3000:]}"
            time.sleep(_POLL_INTERVAL)
        return result.stdout

    def _ssh(self, script: str) -> str:
        options = ("-S", f"{self._run_folder}/ssh", "-oControlMaster=auto", "-oControlPersist=yes")
        return shlex.join(["ssh", *options, self.host_name, f"set -e; {script}"])

    def _pid(self, file: str = "pid") -> int | None:
        """QEMU's process, or that of another file, if it runs."""
        # The file is empty while the process is writing it.
        with contextlib.suppress(OSError, ValueError):
            pid = int((self._run_folder / file).read_text())
            if self._namespace in Path(f"/proc/{pid}/cmdline").read_text():
                return pid
        return None

    def _tell_qemu(self, command: str) -> None:
        with socket.socket(socket.AF_UNIX) as monitor:
            monitor.connect(str(self._run_folder / "monitor"))
            monitor.sendall(f"{command}\n".encode())
            answer = b""
            # The second prompt follows the command.
            while answer.count(b"(qemu)") < 2 and (data := monitor.recv(4096)):
                answer += data
