"""Emulated machines with Debian's kernel, plugged into a lab's bridge. They boot in seconds.

Their programs are this machine's /usr, shared read-only. Each has a disk for /var/lib, and one for its volumes that can
be made to fail. A power cut loses the guest's caches; the emulated disks have none of their own.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

from kybern.command import CommandError, CommandResult
from lab.cluster.state import Lab
from lab.host.network import BRIDGE, NETNS
from tests.vm import kernels, qemu

VOLUMES = "/var/lib/kybern/volumes"
_SHELL_PORT = 7000
_EARLY_MODULES = ("virtio_pci", "virtio_blk", "virtio_net", "virtiofs", "overlay", "dm-delay", "loop")
_KERNEL_OPTIONS = (
    "loglevel=5",
    # Trace events go to the console, where they outlast a power cut.
    "tp_printk",
    # These steps take long when emulated. Without certificates, no module's signature is checked.
    "initcall_blacklist=load_system_certificate_list,ftrace_check_for_weak_functions,trace_eval_init",
)
_BIO_EVENT = "block_bio_queue"
_DRBD_FLUSHES = f"dev >= {147 << 20} && dev < {148 << 20} && nr_sector == 0"
_INIT = """mkdir -p /share /memory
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
mount -t tracefs trace /sys/kernel/tracing; event=/sys/kernel/tracing/events/block/{_BIO_EVENT}
echo '{_DRBD_FLUSHES}' >$event/filter; echo 1 >$event/enable
# A slow disk takes 10 ms for a read or a write, and 50 ms for a flush.
[ $slow_disk = 1 ] && target="delay /dev/vdb 0 10 /dev/vdb 0 10 /dev/vdb 0 50" || target="linear /dev/vdb 0"
dmsetup create volumes --noudevsync --table "0 $(cat /sys/block/vdb/size) $target"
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


def _run(*words: str | Path, stdin: str = "") -> None:
    subprocess.run(words, input=stdin, check=True, stdout=subprocess.DEVNULL, text=True)


def _prepare(folder: Path, kernel: kernels.Kernel) -> None:
    """Make the initial file system and the skeleton of the root that a lab's machines share."""
    root = folder / "root"
    for name in ("etc/alternatives", "usr", "modules"):
        (root / name).mkdir(parents=True)
    qemu.write_initrd(folder / "initrd", kernel.module_files(_EARLY_MODULES), _INIT, {"boot.sh": _BOOT})
    for name in ("bin", "sbin", "lib", "lib64"):
        (root / name).symlink_to(f"usr/{name}")
    (root / "etc/passwd").write_text(_PASSWD)
    for name in ("ld.so.cache", "mke2fs.conf", "protocols", "os-release"):
        shutil.copy(Path("/etc") / name, root / "etc")


class Machine:
    """Also a `node.volumes.interface.Host`. All machines of a lab have the kernel of the same `suite`."""

    def __init__(
        self, lab: Lab, name: str, memory: int = 384, *, suite: str = kernels.DEBIAN_13, slow_disk: bool = False
    ) -> None:
        self.kernel, self._slow_disk = kernels.fetch(suite), slow_disk
        self.name, self.address = name, lab.subnet.host(name)
        self._lab, self._memory = lab, memory
        self.folder = lab.folder / "machines"
        # By path in the machine, what it can read; and a folder that it can write.
        self.programs = {"/usr": "/usr", "/etc/alternatives": "/etc/alternatives", "/modules": self.kernel.modules}
        self.exchange: Path | None = None
        self.console = self.folder / f"{name}.console"
        self._processes: list[subprocess.Popen[bytes]] = []
        self._idle: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = []
        self._writers: set[asyncio.StreamWriter] = set()
        if not self.folder.exists():
            _prepare(self.folder, self.kernel)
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

    def drbd_flushes(self) -> int:
        """How many flushes have reached a DRBD device, in all its boots."""
        return self.console.read_text(errors="replace").count(f"{_BIO_EVENT}: 147,")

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
        hardware = qemu.Hardware(
            kernel=self.kernel,
            initrd=self.folder / "initrd",
            console=self.console,
            memory_mib=self._memory,
            disks=[self.folder / f"{self.name}.{disk}" for disk in ("system", "volumes")],
            tap=self.name,
            mac=f"02:6d:00:00:00:{int(self.name[1:]):02x}",
            kernel_options=(*_KERNEL_OPTIONS, words, f"exchange={self.exchange or ''} slow_disk={self._slow_disk:d}"),
        )
        # virtiofsd needs access to the machine's memory.
        memory = f"memory-backend-memfd,id=memory,size={self._memory}M,share=on"
        self._start(*hardware.command(), "-object", memory, "-numa", "node,memdev=memory", *shares)
        async with asyncio.timeout(600):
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
            process = subprocess.Popen(inside, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)
        self._processes.append(process)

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
        program = "python3" if words[0] == sys.executable else words[0]
        # By its path: BusyBox's shell prefers its own programs.
        line = shlex.join([shutil.which(program, path="/usr/sbin:/usr/bin") or program, *words[1:]])
        return CommandResult(0, await self.must(line), "") if check else await self.shell(line)

    async def read(self, path: str) -> str:
        # The agents poll files, and starting `cat` each time would be most of the machine's work.
        copy = r"""{ while IFS= read -r line; do printf '%s\n' "$line"; done; printf %s "$line"; }"""
        # The shell's `read` does not report the errors of a disk.
        program = copy if path.startswith(("/proc/", "/sys/")) else "cat"
        return await self.must(f"[ ! -e {shlex.quote(path)} ] || {program} <{shlex.quote(path)}")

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
