"""Hosts with systemd as PID 1: systemd-nspawn on copies of this machine, which leave it as it is.

Each has the machine's file system below a layer in memory, and a network of its own on a bridge that leads nowhere.
"""

from __future__ import annotations

import contextlib
import os
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from tests.waiting import eventually

ROOT = Path(__file__).parents[3]
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
TIMEOUT = 300.0
# A check such as `kybern status` costs a second of CPU time, which the daemons need.
CHECK_INTERVAL = 2.0
# Where commands are typed, below a host's root.
CHECKOUT = "usr/local/src/kybern"
# Where hosts see the virtual environment of the tests: daemons cannot read its own path if that is in /home or /tmp.
ENVIRONMENT = Path("/usr/local/lib/test-environment")
# Hosts start these units if they are installed, and no others, whatever is enabled on this machine.
ENABLED = ("docker.service", "containerd.service")


@dataclass
class Host:
    """A machine: what is on its disk stays when it is switched off."""

    name: str
    address: str
    folder: Path
    prefix: str
    # What it has in CHECKOUT, and the file system that it is a copy of.
    source: Path
    system: Path
    # Folders of this machine, and where the host has them: like shares of a file server.
    binds: Mapping[Path, str]
    process: subprocess.Popen[bytes] | None = None

    @property
    def root(self) -> Path:
        """Its file system, as the tests reach it."""
        return self.folder / "root"

    @property
    def leader(self) -> int:
        """Its PID 1, as this machine numbers it."""
        assert self.process is not None, f"{self.name} is off"
        pid = self.process.pid
        return int(Path(f"/proc/{pid}/task/{pid}/children").read_text().split()[0])

    def booted(self) -> bool:
        """Whether systemd has started what it was to start."""
        return self.run("systemctl is-system-running").stdout.strip() in ("running", "degraded")

    def run(self, command: str, timeout: float = TIMEOUT) -> subprocess.CompletedProcess[str]:
        """Type a command on it, as root, in the checkout."""
        enter = ["nsenter", "-t", str(self.leader), "-m", "-u", "-i", "-n", "-p", "-C", "--"]
        clean = ["env", "-i", f"PATH={PATH}", "HOME=/root", "LANG=C.UTF-8", "TERM=dumb", f"HOSTNAME={self.name}"]
        # Root needs no sudo, and not every machine has it.
        typed = f"cd /{CHECKOUT}; {command.replace('sudo ', '')}"
        return subprocess.run(
            [*enter, *clean, "bash", "-c", typed],
            input="",
            capture_output=True,
            text=True,
            check=False,
            timeout=timeout,
        )

    def __call__(self, command: str, timeout: float = TIMEOUT) -> str:
        """The output of a command that must succeed."""
        done = self.run(command, timeout)
        assert done.returncode == 0, self._failure(command, done)
        return done.stdout

    def wait_until(self, check: str) -> None:
        """Wait until a shell condition holds. The condition must change nothing, since it runs many times."""
        deadline = time.monotonic() + TIMEOUT
        while (done := self.run(check)).returncode != 0:
            assert time.monotonic() < deadline, self._failure(check, done)
            time.sleep(CHECK_INTERVAL)

    def timed(self, command: str, timeout: float = TIMEOUT) -> str:
        """The output of a command that must succeed; prints how long it took."""
        began = time.monotonic()
        output = self(command, timeout)
        print(f"{self.name}: {command.partition(' --')[0]}: {time.monotonic() - began:.1f} s")
        return output

    @property
    def outside_space(self) -> str:
        """The network namespace of a machine beside the hosts."""
        return f"{self.prefix}-br"

    def outside(self, *command: str) -> list[str]:
        """A command line that runs on that machine."""
        return ["ip", "netns", "exec", self.outside_space, *command]

    def _failure(self, command: str, done: subprocess.CompletedProcess[str]) -> str:
        log = self.run("journalctl --unit 'kybern-*' --lines 40").stdout
        return f"{self.name}: {command}: {done.stdout[-2000:]} {done.stderr[-2000:]}\n{log}"

    def switch_on(self, *, new: bool = False) -> None:
        """Give it power; as another machine in its place when it is `new`. It boots meanwhile."""
        if new:
            _sh('umount -l "$1"; rm -rf "$2"', self.root, self.folder)
        if not self.folder.exists():
            self._make()
        # What was in the kernel's memory of the network went with the power.
        _sh(
            f"""ip netns del {self.space} 2>/dev/null || true; ip netns add {self.space}
            until ip -n {self.prefix}-br link add {self.name} type veth peer name eth0 netns {self.space} 2>/dev/null
            do sleep 0.1; done
            ip -n {self.prefix}-br link set {self.name} master br0 up; ip -n {self.space} link set lo up
            ip -n {self.space} addr add {self.address}/24 dev eth0; ip -n {self.space} link set eth0 up"""
        )
        enter = "; ".join(f"mkdir -p {group} && echo $$ >{group}/cgroup.procs" for group in self._groups())
        # The machine name is unique, since systemd-nspawn keeps files in /run under it.
        options = ["-q", "--boot", "--register=no", "--keep-unit", f"--machine={self.space}", f"--hostname={self.name}"]
        options += [f"--directory={self.root}", "--resolv-conf=off", "--timezone=off", "--link-journal=no"]
        options += [f"--network-namespace-path=/run/netns/{self.space}", "--capability=all", "--console=pipe"]
        options += ["--system-call-filter=add_key keyctl bpf perf_event_open"]
        options += [f"--bind={self.folder}/docker:/var/lib/docker", f"--bind-ro={sys.prefix}:{ENVIRONMENT}"]
        options += [f"--bind={folder}:{place}" for folder, place in self.binds.items()]
        unified = {"SYSTEMD_NSPAWN_UNIFIED_HIERARCHY": "1", "SYSTEMD_NSPAWN_API_VFS_WRITABLE": "network"}
        with (self.folder / "console").open("ab") as console:
            self.process = subprocess.Popen(
                ["bash", "-c", f"{enter}; exec systemd-nspawn {shlex.join(options)}"],
                stdin=subprocess.DEVNULL,
                stdout=console,
                stderr=console,
                env={**os.environ, **unified},
            )
        wait_for(self._has_systemd)

    def add_disk(self) -> Path:
        """Restart a new host with one file system for Docker's and Kybern's data, which `resize` makes small."""
        self.switch_off()
        disk = self.folder / "disk"
        _sh(
            """cd "$1"; mkdir disk; mount -t tmpfs tmpfs disk; mkdir disk/docker disk/kybern
            mount --bind disk/docker docker""",
            self.folder,
        )
        self.binds = {**self.binds, disk / "kybern": "/var/lib/kybern"}
        self.switch_on()
        return disk

    def _has_systemd(self) -> bool:
        """Until then the child is a helper, and entering its namespaces would run commands on this machine."""
        assert self.process is not None
        assert self.process.poll() is None, (self.folder / "console").read_text()
        try:
            return Path(f"/proc/{self.leader}/comm").read_text() == "systemd\n"
        except (OSError, IndexError):
            return False

    def switch_off(self) -> None:
        """Take its power away, without a warning."""
        if self.process is None:
            return
        with contextlib.suppress(OSError, IndexError):
            os.kill(self.leader, signal.SIGKILL)
        self.process.wait(30)
        self.process = None
        for group in self._groups():
            wait_for(partial(_removed, group))

    def remove(self) -> None:
        """Take away all that was made for it."""
        self.switch_off()
        _sh(f'umount -l "$1"; ip netns del {self.space}', self.root)

    @property
    def space(self) -> str:
        """Its network namespace."""
        return f"{self.prefix}-{self.name}"

    def _make(self) -> None:
        self.folder.mkdir()
        _sh(
            f"""cd "$1"; mkdir -p up/etc/systemd/system/multi-user.target.wants work root docker
            echo {self.name} >up/etc/hostname
            printf '127.0.0.1 localhost\\n{self.address} {self.name}\\n' >up/etc/hosts
            : >up/etc/fstab; : >up/etc/machine-id
            mkdir -p up/{CHECKOUT}; cp -a "$2/." up/{CHECKOUT}
            mount -t overlay overlay -o "lowerdir=$3,upperdir=up,workdir=work" root""",
            self.folder,
            self.source,
            self.system,
        )
        for link in self.root.glob("etc/systemd/system/*.wants/*"):
            link.unlink()
        for unit in ENABLED:
            # systemd ignores a link to a unit that is not installed.
            (self.root / "etc/systemd/system/multi-user.target.wants" / unit).symlink_to(f"/lib/systemd/system/{unit}")

    def _groups(self) -> list[Path]:
        roots = [line.split()[1] for line in Path("/proc/mounts").read_text().splitlines() if " cgroup2 " in line]
        places = (*roots, "/sys/fs/cgroup/systemd")
        return [Path(root) / self.space for root in places if (Path(root) / "cgroup.procs").exists()]


# The hosts of a test, by name.
Site = dict[str, Host]


@contextlib.contextmanager
def hosts(
    folder: Path,
    addresses: dict[str, str],
    source: Path,
    system: Path = Path("/"),
    binds: Mapping[Path, str] | None = None,
) -> Iterator[dict[str, Host]]:
    """Boot hosts, and take them away with all that was made for them."""
    prefix = f"kt{os.getpid()}"
    with contextlib.ExitStack() as stack:
        _sh('mount -t tmpfs tmpfs "$1"', folder)
        stack.callback(_sh, 'umount -l "$1"', folder)
        bridge = f"{prefix}-br"
        _sh(f"ip netns add {bridge}; ip -n {bridge} link add br0 type bridge; ip -n {bridge} link set br0 up")
        stack.callback(_sh, f"ip netns del {bridge}")
        _sh(f"ip -n {bridge} addr add {addresses['outside']}/24 dev br0; ip -n {bridge} link set lo up")
        by_name = {
            n: Host(n, address, folder / n, prefix, source, system, binds or {})
            for n, address in addresses.items()
            if n != "outside"
        }
        for host in by_name.values():
            stack.callback(host.remove)
            host.switch_on()
        for host in by_name.values():
            wait_for(host.booted)
        yield by_name


def resize(disk: Path, size: int) -> None:
    """Give a disk of `Host.add_disk` so many bytes."""
    _sh(f'mount -o remount,size={size} "$1"', disk)


def make_key(folder: Path) -> Path:
    """An ssh key for `admit`."""
    key = folder / "id_ed25519"
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key], check=True)
    return key


def admit(host: Host, key: Path) -> None:
    """Let root log in with a key: from one host to another, or from a laptop."""
    host("""set -e; mkdir -p /root/.ssh /run/sshd; mount -t tmpfs -o mode=700 tmpfs /root/.ssh
        echo 'StrictHostKeyChecking accept-new' >/root/.ssh/config; ssh-keygen -qA; systemctl start ssh""")
    folder = Path(f"/proc/{host.leader}/root/root/.ssh")
    shutil.copy(key, folder)
    shutil.copy(f"{key}.pub", folder / "authorized_keys")


def wait_for(condition: Callable[[], object], seconds: float = TIMEOUT) -> None:
    """`eventually`, at the pace of booting machines."""
    eventually(condition, timeout=seconds, interval=0.5)


def _removed(group: Path) -> bool:
    """Remove a cgroup and those in it, once their processes have ended."""
    for path in sorted((p for p in group.rglob("*") if p.is_dir()), reverse=True):
        with contextlib.suppress(OSError):
            path.rmdir()
    with contextlib.suppress(FileNotFoundError, OSError):
        group.rmdir()
    return not group.exists()


def _sh(script: str, *paths: Path) -> None:
    """Run a script on this machine. It gets paths as $1, $2 and so on, since they may contain spaces."""
    done = subprocess.run(["bash", "-e", "-c", script, "bash", *paths], capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{script}: {done.stderr}"
