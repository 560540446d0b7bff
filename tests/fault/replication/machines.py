"""Emulated machines with Debian's kernel, plugged into a lab's bridge. They boot in seconds.

Their programs are this machine's /usr, shared read-only. Each has a disk for /var/lib, and one for its volumes that can
be made to fail. A power cut loses the guest's caches; the emulated disks have none of their own.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import re
import shlex
import shutil
import subprocess
import tempfile
from pathlib import Path

from kybern.command import CommandError, CommandResult
from lab.cluster.state import Lab
from lab.host.network import BRIDGE, NETNS
from lab.paths import kybern_home

VOLUMES = "/var/lib/kybern/volumes"
_SHELL_PORT = 7000
_EARLY_MODULES = ("virtio_pci", "virtio_blk", "virtio_net", "virtiofs", "overlay", "dm-mod", "loop")
# With random addresses, the emulator would translate every program anew at each start.
_KERNEL_OPTIONS = "console=ttyS0 loglevel=5 panic=-1 mitigations=off cryptomgr.notests no_timer_check norandmaps"
_INIT = """#!/bin/busybox sh
/bin/busybox --install -s /bin
mkdir -p /proc /share /memory /root
mount -t proc proc /proc
for module in /modules/*; do insmod $module; done
mount -t virtiofs -o ro share /share
mount -t tmpfs tmpfs /memory
mkdir /memory/upper /memory/work
mount -t overlay -o lowerdir=/share,upperdir=/memory/upper,workdir=/memory/work root /root
cp /boot.sh /root/
umount /proc
exec switch_root /root /usr/bin/busybox sh /boot.sh
"""
_BOOT = f"""export PATH=/usr/local/bin:/usr/sbin:/usr/bin
mkdir -p /proc /sys /dev /run /tmp /var/lib /var/log /usr/lib/modules
mount -t proc proc /proc; mount -t sysfs sys /sys; mount -t devtmpfs dev /dev; mount -t tmpfs run /run
mount -t cgroup2 cgroup /sys/fs/cgroup; mkdir -p /dev/pts /dev/shm
mount -t devpts pts /dev/pts; mount -t tmpfs shm /dev/shm
mount --bind /modules /usr/lib/modules; mount --make-rshared /; ln -s /run /var/run; ln -s /run /var/lock
ln -s /proc/self/fd /dev/fd; ln -s fd/0 /dev/stdin
hostname $name; echo $name | md5sum | cut -c-32 >/etc/machine-id
ip link set lo up; ip address add $address dev eth0; ip link set eth0 up; ip route add default via $gateway
mount -t ext4 /dev/vda /var/lib
dmsetup create volumes --noudevsync --table "0 $(cat /sys/block/vdb/size) linear /dev/vdb 0"
mkdir -p {VOLUMES}; mount -t ext4 /dev/dm-0 {VOLUMES}
[ -z "$exchange" ] || {{ mkdir -p $exchange; mount -t virtiofs exchange $exchange; }}
busybox nc -ll -p {_SHELL_PORT} -e busybox sh &
if [ -e /etc/systemd/system/default.target ]; then
    mkdir -p /var/lib/log/journal; mount --bind /var/lib/log /var/log; touch /etc/resolv.conf /etc/hosts
    SYSTEMD_GENERATOR_PATH=/none exec /usr/lib/systemd/systemd --show-status=error
fi
while :; do wait; done
"""
_PASSWD = "root:x:0:0::/root:/bin/sh\npostgres:x:999:999::/tmp:/bin/sh\n"


def _run(*words: str | Path, cwd: Path | None = None, stdin: str = "") -> str:
    return subprocess.run(words, cwd=cwd, input=stdin, check=True, stdout=subprocess.PIPE, text=True).stdout


def kernel() -> Path:
    """The folder with `vmlinuz` and `modules`; downloaded from Debian once."""
    folder = kybern_home() / "kernel"
    if not folder.exists():
        folder.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=folder.parent) as name:
            work = Path(name)
            subprocess.run(["apt-get", "-qq", "update"], check=False)
            package = re.findall(r"Depends: (linux-image-\S+)", _run("apt-cache", "depends", "linux-image-cloud-amd64"))
            _run("apt-get", "-qq", "-o", "APT::Sandbox::User=root", "download", package[0], cwd=work)
            _run("dpkg-deb", "--extract", next(work.glob("*.deb")), work / "all")
            modules = next(work.glob("all/**/lib/modules"))
            _run("depmod", "--basedir", modules.parent.parent, next(modules.iterdir()).name)
            (work / "kernel").mkdir()
            modules.rename(work / "kernel/modules")
            next(work.glob("all/boot/vmlinuz-*")).rename(work / "kernel/vmlinuz")
            with contextlib.suppress(OSError):  # another run was faster
                (work / "kernel").rename(folder)
    return folder


def prepare(folder: Path) -> None:
    """Make the initial file system and the skeleton of the root that a lab's machines share."""
    modules, initial, root = next((kernel() / "modules").iterdir()), folder / "initial", folder / "root"
    for one in (initial / "bin", initial / "modules", root / "etc/alternatives", root / "usr", root / "modules"):
        one.mkdir(parents=True)
    needs = dict(line.split(":") for line in (modules / "modules.dep").read_text().splitlines())
    early = [path for name in _EARLY_MODULES for path in needs if Path(path).name == f"{name}.ko"]
    ordered = dict.fromkeys(file for path in early for file in (*reversed(needs[path].split()), path))
    for number, path in enumerate(ordered):
        shutil.copy(modules / path, initial / f"modules/{number:02}.ko")
    shutil.copy("/bin/busybox", initial / "bin")
    (initial / "boot.sh").write_text(_BOOT)
    (initial / "init").write_text(_INIT)
    (initial / "init").chmod(0o755)
    _run("sh", "-c", "find . | busybox cpio -o -H newc >../initrd 2>/dev/null", cwd=initial)
    for name in ("bin", "sbin", "lib", "lib64"):
        (root / name).symlink_to(f"usr/{name}")
    (root / "etc/passwd").write_text(_PASSWD)
    for name in ("ld.so.cache", "mke2fs.conf", "protocols", "os-release"):
        shutil.copy(Path("/etc") / name, root / "etc")


class Machine:
    """Also a `node.volumes.interface.Host`."""

    def __init__(self, lab: Lab, name: str, memory: int = 384) -> None:
        self.name, self.address = name, lab.subnet.host(name)
        self._lab, self._memory = lab, memory
        self.folder = lab.folder / "machines"
        # By path in the machine, what it can read; and a folder that it can write.
        self.programs = {"/usr": "/usr", "/etc/alternatives": "/etc/alternatives", "/modules": kernel() / "modules"}
        self.exchange: Path | None = None
        self.console = self.folder / f"{name}.console"
        self._processes: list[subprocess.Popen[bytes]] = []
        self._idle: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = []
        self._writers: set[asyncio.StreamWriter] = set()
        if not self.folder.exists():
            prepare(self.folder)
        for disk in ("system", "volumes"):
            self.replace_disk(disk)
        lines = f"tuntap add {name} mode tap\nlink set {name} master {BRIDGE} up\n"
        _run("ip", "-netns", lab.names.switch, "-batch", "-", stdin=lines)

    def replace_disk(self, disk: str) -> None:
        """While it is off."""
        (path := self.folder / f"{self.name}.{disk}").unlink(missing_ok=True)
        _run("mkfs.ext4", "-q", "-b", "4096", "-E", "lazy_itable_init=0,lazy_journal_init=0", path, "4G")

    @property
    def is_on(self) -> bool:
        return bool(self._processes)

    @property
    def has_halted(self) -> bool:
        """Whether it has shut down or crashed, with its power on."""
        return any(process.poll() is not None for process in self._processes)

    async def power_on(self) -> None:
        """Return once it runs commands."""
        lab, root = self._lab, self.folder / "root"
        binds = [
            shlex.join(["mount", "--mkdir", "--bind", "-o", "ro", str(source), f"{root}{target}"])
            for target, source in self.programs.items()
        ]
        shares = await self._share("share", root, "always", binds)
        if self.exchange is not None:
            shares += await self._share("exchange", self.exchange, "none", [])
        words = f"name={self.name} address={self.address}/24 gateway={lab.subnet.gateway}"
        words += f" exchange={self.exchange or ''}"
        disks = [f"file={self.folder}/{self.name}.{d},format=raw,if=virtio,cache=unsafe" for d in ("system", "volumes")]
        self._start(
            "qemu-system-x86_64", "-nodefaults", "-no-user-config", "-no-reboot", "-display", "none",
            "-accel", "tcg", "-cpu", "Nehalem", "-m", str(self._memory), "-numa", "node,memdev=memory",
            "-object", f"memory-backend-memfd,id=memory,size={self._memory}M,share=on",
            "-netdev", f"tap,id=net,ifname={self.name},script=no,downscript=no",
            "-device", f"virtio-net-pci,netdev=net,romfile=,mac=02:6d:00:00:00:{int(self.name[1:]):02x}",
            "-drive", disks[0], "-drive", disks[1], *shares,
            "-chardev", f"file,id=console,path={self.console},append=on", "-serial", "chardev:console",
            "-kernel", str(kernel() / "vmlinuz"), "-initrd", str(self.folder / "initrd"),
            "-append", f"{_KERNEL_OPTIONS} {words}",
        )  # fmt: skip
        async with asyncio.timeout(300):
            while self.is_on:
                assert not self.has_halted, f"{self.name} has crashed: see {self.console}"
                with contextlib.suppress(OSError):
                    await self.shell("true")
                    return
                await asyncio.sleep(0.3)

    async def _share(self, tag: str, folder: Path, cache: str, mounts: list[str]) -> list[str]:
        socket = self._lab.run_folder / f"{self.name}.{tag}"
        socket.unlink(missing_ok=True)
        options = ("--thread-pool-size=0", "-o", f"source={folder},cache={cache},sandbox=chroot,log_level=err")
        daemon = shlex.join(["/usr/lib/qemu/virtiofsd", f"--socket-path={socket}", *options])
        self._start("unshare", "--mount", "sh", "-ec", "; ".join([*mounts, f"exec {daemon}"]))
        async with asyncio.timeout(60):
            while not socket.exists():  # noqa: ASYNC110
                await asyncio.sleep(0.02)
        return ["-chardev", f"socket,id={tag},path={socket}", "-device", f"vhost-user-fs-pci,chardev={tag},tag={tag}"]

    def _start(self, *command: str) -> None:
        # In one of the lab's namespaces, so that taking the lab down ends it.
        inside = ["nsenter", f"--net={NETNS / self._lab.names.switch}", "--", *command]
        with self.console.open("ab") as log:
            self._processes.append(subprocess.Popen(inside, stdin=subprocess.DEVNULL, stdout=log, stderr=log))

    def power_off(self) -> None:
        """Pull the plug."""
        for process in reversed(self._processes):
            process.kill()
            process.wait()
        for writer in self._writers:
            writer.transport.abort()
        self._processes, self._idle, self._writers = [], [], set()

    async def shell(self, script: str) -> CommandResult:
        """Run a script in one of the machine's shells."""
        if not self.is_on:
            raise OSError(errno.EHOSTDOWN, f"{self.name} is off")
        async with asyncio.timeout(5):
            connect = asyncio.open_connection
            reader, writer = self._idle.pop() if self._idle else await connect(self.address, _SHELL_PORT, limit=1 << 24)
        self._writers.add(writer)
        ending = r"""printf '\036%s\036' $?; [ -s /run/$$ ] && cat /run/$$; printf '\035'"""
        try:
            writer.write(f"{{ {script}\n}} </dev/null 2>/run/$$; {ending}\n".encode())
            answer = await reader.readuntil(b"\035")
        except BaseException as error:
            self._writers.discard(writer)
            writer.transport.abort()
            if isinstance(error, asyncio.IncompleteReadError):
                raise OSError(errno.EHOSTDOWN, f"{self.name} is off") from None
            raise
        self._idle.append((reader, writer))
        stdout, code, stderr = answer[:-1].decode(errors="surrogateescape").split("\036")
        return CommandResult(int(code), stdout, stderr)

    async def must(self, script: str) -> str:
        """The output of a script that has to succeed."""
        if (done := await self.shell(script)).returncode:
            raise CommandError(errno.EIO, f"`{script[:120]}` failed: {done.stderr or done.stdout}")
        return done.stdout

    async def run(self, *words: str, check: bool = True) -> CommandResult:
        # By its path: BusyBox's shell prefers its own programs.
        line = shlex.join([shutil.which(words[0], path="/usr/sbin:/usr/bin") or words[0], *words[1:]])
        return CommandResult(0, await self.must(line), "") if check else await self.shell(line)

    async def read(self, path: str) -> str:
        return await self.must(f"[ ! -e {shlex.quote(path)} ] || cat {shlex.quote(path)}")

    async def write(self, path: str, text: str) -> None:
        text, path = shlex.quote(text), shlex.quote(path)
        durably = f"printf %s {text} >{path}.new && sync {path}.new && mv {path}.new {path} && sync $(dirname {path})"
        await self.must(f"printf %s {text} >{path}" if path.startswith("/sys/") else durably)

    async def hang_disk(self, *, hangs: bool = True) -> None:
        """The volumes' disk stops answering, or goes on."""
        await self.must(f"/usr/sbin/dmsetup {'suspend' if hangs else 'resume'} --noudevsync --nolockfs volumes")

    async def fail_disk(self) -> None:
        """Every access to the volumes' disk fails, until the machine has been off."""
        table = '--table "0 $(cat /sys/block/vdb/size) error"'
        await self.must(
            f"/usr/sbin/dmsetup load volumes {table} && /usr/sbin/dmsetup resume --noudevsync --nolockfs volumes"
        )
