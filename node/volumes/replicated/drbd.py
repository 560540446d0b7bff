"""One DRBD 8.4 device and its file system, through drbdsetup and /proc/drbd. Methods raise OSError.

No handler is used: the agent itself sees that a device is frozen, and thaws it once the record allows that.
"""

from __future__ import annotations

import asyncio
import errno
import os
import re
import secrets
import sys
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

from kybern.api.records.replication import FILES, FILES_FAULT_PREFIX, FIRST_PORT, FOLDER_SUFFIX, INSTALL, Replication
from kybern.backoff import Backoff
from kybern.command import CommandResult
from kybern.linux import mounts_in
from node.volumes.interface import Host
from node.volumes.replicated.files import CopyFiles, DamagedCopyError
from node.volumes.replicated.flushes import MOUNT_OPTIONS, FlushGuard
from node.volumes.replicated.protocol import Copy, Disk, Link

# Sends SIGKILL to the processes that write to a device.
Kill = Callable[[], Awaitable[None]]

_MAJOR = 147
_DIRECT_SINCE = 6
REMOVAL_TIMEOUT = 120.0
# DRBD calls one program for all events. Success lets a resynchronization begin, and leaves a frozen device frozen.
_HELPER = "/sys/module/drbd/parameters/usermode_helper"
_NO_HELPER = "/bin/true"
_DEVICE = re.compile(r"^ *(\d+): cs:(\w+)(?: ro:(\w+)/(\w+) ds:(\w+)/(\w+) . (\S+)\n.* oos:(\d+))?", re.M)
# Reads a device's first block past the page cache. That needs an aligned buffer, which the dd of uutils lacks.
DIRECT_READ = "import mmap, os, sys; os.readv(os.open(sys.argv[1], os.O_RDONLY | os.O_DIRECT), [mmap.mmap(-1, 4096)])"
# A device that is not frozen and expects nothing of its peer (pe), but has requests (ap). dw and dr count finished KiB.
_BUSY = re.compile(r" r\S+\n.* (dw:\d+ dr:\d+) .* pe:0 .* ap:[1-9]")
_UUIDS = re.compile(r"([0-9A-F]{16}):([0-9A-F]{16}):")
_DAMAGE = re.compile(r"No valid meta.data|device too small|smaller than requested")
_DISKS = {
    "Inconsistent": Disk.INCONSISTENT, "Negotiating": Disk.INCONSISTENT, "Attaching": Disk.INCONSISTENT,
    "Outdated": Disk.OUTDATED, "Consistent": Disk.CONSISTENT, "UpToDate": Disk.UP_TO_DATE,
}  # fmt: skip
_CONNECTING = frozenset({
    "Disconnecting", "Unconnected", "Timeout", "BrokenPipe", "NetworkFailure", "ProtocolError", "TearDown",
    "WFConnection", "WFReportParams",
})  # fmt: skip
# A peer is lost after 4 s of silence and 2 more for a ping, or when it has not written a block for 12 s.
_NETWORK = (
    "--protocol=C", "--cram-hmac-alg=sha256", "--verify-alg=sha256", "--timeout=30", "--ko-count=4", "--ping-int=4",
    "--ping-timeout=20", "--connect-int=4",
    # After a crash, all that was written lately counts as changed. Most of it is equal.
    "--csums-alg=sha256", "--csums-after-crash-only=yes",
)  # fmt: skip
_DISK = ("--fencing=resource-and-stonith", "--on-io-error=detach", "--disk-flushes=no", "--c-fill-target=2048")
_BLKID_NOTHING_FOUND = 2
_FSCK_UNCORRECTED = 4
_PGREP_NONE = 1
# Columns of a block device's `stat`.
_READS = 0
_WRITES = 4
_IN_FLIGHT = 8


@dataclass(frozen=True, slots=True)
class Status:
    """The state of a DRBD device, as parsed from /proc/drbd."""

    copy: Copy = field(default_factory=Copy)
    # DRBD's word for the connection, such as Connected, SyncSource or VerifyS.
    activity: str = "Unconfigured"
    # Bytes in which the copies are known to differ.
    differing: int = 0
    peer_is_primary: bool = False


@dataclass(frozen=True, slots=True)
class Endpoints:
    """The local and remote addresses of a DRBD connection, and its shared secret."""

    local: str
    remote: str
    secret: str = field(repr=False)


def parse_status(text: str) -> dict[int, Status]:
    """The devices in /proc/drbd, by minor. Pure."""
    devices = {}
    for minor, activity, role, peer_role, disk, peer_disk, flags, differing in _DEVICE.findall(text):
        link = Link.CONNECTING if activity in _CONNECTING else Link.CONNECTED
        copy = Copy(
            primary=role == "Primary",
            disk=_DISKS.get(disk, Disk.NONE),
            link=Link.STANDALONE if activity in ("StandAlone", "Unconfigured") else link,
            peer_disk=_DISKS.get(peer_disk, Disk.NONE),
            frozen=flags.startswith("s"),
            paused="u" in flags,
        )
        devices[int(minor)] = Status(copy, activity, int(differing or 0) << 10, peer_role == "Primary")
    return devices


async def load_module(host: Host) -> None:
    """Load DRBD, and keep it from calling drbdadm, which knows nothing of these devices."""
    if not await host.read("/proc/drbd") and (await host.run("modprobe", "drbd", check=False)).returncode:
        # The agent's unit may not load modules, but systemd does it on request.
        await host.run("systemctl", "start", "modprobe@drbd.service", check=False)
    if not (text := await host.read("/proc/drbd")):
        raise OSError(errno.ENODEV, f"the kernel's module drbd cannot be loaded: {INSTALL}")
    if not text.startswith("version: 8.4."):
        raise OSError(errno.ENODEV, f"the kernel's DRBD is not 8.4, but {text.partition('(')[0].strip()[:40]}")
    if (await host.read(_HELPER)).strip() != _NO_HELPER:
        if parse_status(text):
            raise OSError(errno.EBUSY, "another program uses DRBD on this node, and would lose its handlers")
        await host.write(_HELPER, _NO_HELPER)


class Device:
    """Controls the DRBD device of one volume, and the ext4 file system on it.

    The DRBD resource has the volume's name.
    """

    def __init__(self, host: Host, name: str, minor: int, files: CopyFiles) -> None:
        self._host = host
        self._name = name
        self._minor = minor
        self._files = files
        self._path = f"/dev/drbd{minor}"
        self.flushes = FlushGuard(host, minor)
        self._loops: list[str] = []
        # The errors that the file system had on record when it was mounted.
        self._old_errors = 0

    async def _setup(self, verb: str, *words: str) -> None:
        """Run a drbdsetup command that takes this device's minor number."""
        await self._change(verb, str(self._minor), *words)

    async def _change(self, *words: str, check: bool = True) -> CommandResult:
        """Run drbdsetup once the disk and the device answer.

        A drbdsetup that waited for them instead would hold a lock that all other devices need, and WireGuard too.
        """
        if (status := await self.status()) is not None and status.copy.disk is not Disk.NONE:
            await self.wait_for_disk()
            # The counters of an idle disk do not show that it hangs. The metadata's first block is never a hole.
            for loop in self._loops[-1:]:
                # A disk that answers with an error does not hang either, and drbdsetup must be able to detach it.
                await self._host.run(sys.executable, "-I", "-S", "-c", DIRECT_READ, f"/dev/{loop}", check=False)
        await self._wait_for_requests()
        return await self._host.run("drbdsetup", *words, check=check)

    async def _wait_for_requests(self) -> None:
        """Wait for a sign that the device does not hang: a finished request, idleness, or a reason to wait."""
        finished, pauses = set[str](), Backoff(base=0.01, cap=1.0)
        while busy := _BUSY.search(await self._status_lines()):
            finished.add(busy[1])
            if len(finished) > 1:
                return
            await asyncio.sleep(pauses.next())

    async def _status_lines(self) -> str:
        """Return this device's lines of /proc/drbd, or an empty string if the device does not exist."""
        lines = re.search(rf"\n{self._minor:2}: .*\n?.*", await self._host.read("/proc/drbd"))
        return lines[0] if lines else ""

    async def status(self) -> Status | None:
        """Read the device's state from /proc/drbd, or return None if the device does not exist.

        The state does not say whether the file system is mounted.
        """
        return parse_status(await self._status_lines()).get(self._minor)

    async def is_ours(self) -> bool:
        """Whether the device with this minor is the volume's."""
        return re.search(rf"\bminor {self._minor};", await self._settings()) is not None

    async def _settings(self) -> str:
        """Return the output of `drbdsetup show` for the volume's resource."""
        return (await self._host.run("drbdsetup", "show", self._name, check=False)).stdout

    async def _mount_points(self) -> list[str]:
        """Return all paths at which the device is mounted on the host, including the mounts for pods."""
        mounts = mounts_in((await self._host.read("/proc/self/mountinfo")).encode(errors="surrogateescape"))
        return [str(point) for device, point in mounts if device == f"{_MAJOR}:{self._minor}"]

    async def is_mounted(self) -> bool:
        """Whether the file system is mounted in the copy's own folder. Mounts for pods do not count."""
        place = "/".join(self._files.mount_point.split("/")[-2:])
        return any(point.endswith(place) for point in await self._mount_points())

    async def _loop_devices(self) -> list[str]:
        """Return the names of the loop devices that hold the data and the metadata, and cache them."""
        self._loops = self._loops or re.findall(r'"/dev/(loop\d+)"', await self._settings())
        return self._loops

    async def wait_for_disk(self, *, idle: bool = False) -> None:
        """Wait until the backing loop devices are idle or have finished a request. With `idle`, they must be idle."""
        await self._loop_devices()
        await self.wait_for_known_disks(idle=idle)

    async def wait_for_known_disks(self, *, idle: bool = False) -> None:
        """Wait as `wait_for_disk` does, but only for the cached loop devices.

        This avoids drbdsetup, which hangs together with the device.
        """
        for loop in self._loops:
            finished, pauses = set[tuple[str, str]](), Backoff(base=0.01, cap=1.0)
            while counts := (await self._host.read(f"/sys/block/{loop}/stat")).split():
                finished.add((counts[_READS], counts[_WRITES]))
                if counts[_IN_FLIGHT] == "0" or (len(finished) > 1 and not idle):
                    break
                await asyncio.sleep(pauses.next())

    async def has_its_files(self) -> bool:
        """Whether the loop devices' backing files still have their names.

        The device keeps working with deleted or renamed files until it is stopped. This check touches no disk.
        """
        expected = tuple("/".join(file.split("/")[-2:]) for file in (self._files.data, self._files.metadata))
        paths = [await self._host.read(f"/sys/block/{loop}/loop/backing_file") for loop in await self._loop_devices()]
        return all(path.rstrip("\n").endswith(expected) for path in paths if path)

    async def _error_count(self) -> int | None:
        """Return ext4's count of errors, or None if the file system is mounted nowhere, not even in a container."""
        return int(text) if (text := await self._host.read(f"/sys/fs/ext4/drbd{self._minor}/errors_count")) else None

    async def has_errors(self) -> bool:
        """Whether the file system has found itself damaged, and so takes no writes."""
        return (await self._error_count() or 0) > self._old_errors

    async def start(self, record: Replication) -> None:
        """Create the device, and attach the copy's files."""
        run, loops, self._loops = self._host.run, [], []
        # Fencing is an option of the disk, and ends with it: DRBD would then acknowledge the writes that it had frozen.
        await run("drbdsetup", "new-resource", self._name, "--on-no-data-accessible=suspend-io")
        await run("drbdsetup", "new-minor", self._name, str(self._minor), "0")
        # The device gets no flushes, so every write to the file must be synchronous, on both nodes.
        await run("chattr", "+S", self._files.data)
        await self.flushes.disable_write_cache()
        # Before Linux 6.0, a loop device's direct writes ignore that attribute.
        direct = int((await self._host.read("/proc/sys/kernel/osrelease")).partition(".")[0]) >= _DIRECT_SINCE
        try:
            for file in (self._files.data, self._files.metadata):
                said = await run(
                    "losetup", "--find", "--show", "--nooverlap", *(["--direct-io=on"] if direct else []), file
                )
                loops.append(said.stdout.strip())
            # Discards are switched off, or fstrim would free the file's reserved blocks.
            await self._host.write(f"/sys/block/{loops[0].rpartition('/')[2]}/queue/discard_max_bytes", "0")
            await run("drbdmeta", str(self._minor), "v08", loops[1], "flex-external", "apply-al")
            rate = record.policy.rebuild_rate >> 10
            await self._setup("attach", *loops, "flexible", *_DISK, f"--c-max-rate={rate}", f"--c-min-rate={rate // 4}")
        except OSError as error:
            if (damage := _DAMAGE.search(str(error))) is None or os.strerror(errno.EIO) in str(error):
                raise
            raise DamagedCopyError(
                errno.EINVAL, f"{FILES_FAULT_PREFIX} {record.folder} are damaged: {damage[0]}"
            ) from error
        finally:
            # A loop device that is in use is detached when DRBD closes it.
            for loop in loops:
                await run("losetup", "--detach", loop, check=False)

    async def generations(self) -> tuple[int, int]:
        """Return DRBD's current UUID and that of its bitmap, which is 0 if there is none."""
        await self.wait_for_disk()
        said = await self._host.run("drbdsetup", "get-gi", str(self._minor))
        if (uuids := _UUIDS.match(said.stdout)) is None:
            raise OSError(f"DRBD does not tell the generation of its data: {said.stdout} {said.stderr}")
        # The lowest bit only says whether the device is primary.
        return int(uuids[1], 16) & ~1, int(uuids[2], 16) & ~1

    async def connect(self, ends: Endpoints, *, stale: bool) -> None:
        """Start connecting to the peer. A `stale` copy discards its own changes if both copies have been written to."""
        await self.pause_resync()
        addresses = (f"ipv4:{address}:{FIRST_PORT + self._minor}" for address in (ends.local, ends.remote))
        options = (*_NETWORK, *(["--discard-my-data"] if stale else []))
        await self._change_with_secret(ends.secret, "connect", self._name, *addresses, *options)

    async def _change_with_secret(self, secret: str, *words: str) -> None:
        """Run a drbdsetup command that sets the shared secret, which the usual error would quote."""
        done = await self._change(*words, f"--shared-secret={secret}", check=False)
        if done.returncode:
            raise OSError(errno.EIO, f"DRBD cannot connect: {done.stderr.replace(secret, '...')}")

    async def _addresses(self) -> tuple[str, ...]:
        """Return the local and the remote address that name the connection, or nothing if there is none."""
        found = dict(re.findall(r"_(this|remote)_host \{\s*address\s+ipv4 ([\d.:]+);", await self._settings()))
        return (found["this"], found["remote"]) if len(found) == 2 else ()

    async def disconnect(self) -> None:
        """Break the connection as a failure would: an orderly end lets a primary go on without freezing."""
        if addresses := await self._addresses():
            await self._change("disconnect", *addresses, "--force")

    async def set_secret(self, secret: str) -> None:
        """Change the secret with which the kernel connects again. The present connection stays."""
        if addresses := await self._addresses():
            await self._change_with_secret(secret, "net-options", *addresses)

    async def resync(self) -> None:
        """Let the paused resynchronization run, after taking away the secret that a further connection would need."""
        await self.set_secret(secrets.token_hex(16))
        await self._setup("resume-sync")

    async def pause_resync(self) -> None:
        """Make every resynchronization wait for `resync`."""
        if (status := await self.status()) is not None and not status.copy.paused:
            await self._setup("pause-sync")

    async def renew(self) -> None:
        """Begin a new generation of the data. The device must be disconnected."""
        await self._setup("new-current-uuid")

    async def outdate(self) -> None:
        """Mark this copy as outdated in DRBD, which means that the peer has newer data."""
        await self._setup("outdate")

    async def initialize(self) -> None:
        """Declare two new copies to be in sync, and skip the first synchronization. Both read as zeros."""
        await self._setup("new-current-uuid", "--clear-bitmap")

    async def promote(self, *, alone: bool) -> None:
        """Make this copy the DRBD primary. Unless `alone` forces it, DRBD refuses after losing an up-to-date peer."""
        await self._setup("primary", *(["--force"] if alone else []))

    async def thaw(self) -> None:
        """Acknowledge the frozen writes, and go on without the peer."""
        await self._setup("resume-io")

    async def mount(self, *, blank: bool) -> None:
        """Check and mount the file system, or first create it if the volume is `blank`.

        This call hangs while the device is frozen.
        """
        run, point = self._host.run, self._files.mount_point
        if blank and (await run("blkid", "-p", self._path, check=False)).returncode == _BLKID_NOTHING_FOUND:
            await self.flushes.run_filtered("mkfs.ext4", "-q", "-b", "4096", "-m", "0", "-E", "nodiscard")
        # Containers of a pod that is ending may still have it mounted, and then it needs no check.
        elif await self._error_count() is None:
            checked = await self.flushes.run_filtered("e2fsck", "-p", check=False)
            if checked.returncode >= _FSCK_UNCORRECTED:
                advice = f"its file system is damaged; run `e2fsck {self._path}` there, or restore a backup"
                raise OSError(errno.EIO, f"{advice}: {checked.stdout} {checked.stderr}")
        # The parents are not created, because they are missing while their disk is not mounted.
        await run("mkdir", "-m", "700", point, check=False)
        await run("mount", "-t", "ext4", "-o", f"errors=remount-ro,{MOUNT_OPTIONS}", self._path, point)
        self._old_errors = await self._error_count() or 0
        if blank:
            await run("mkdir", "-p", "-m", "700", f"{point}/{FILES}")
            await run("sync", "--file-system", point)

    async def demote(self) -> None:
        """Unmount everywhere, and become secondary. It fails while a process has the file system."""
        for point in reversed(points := await self._mount_points()):
            # A mount may have disappeared together with an earlier mount, so failures are ignored.
            await self._host.run("umount", "--lazy", "--no-canonicalize", point, check=False)
        if await self._error_count() is not None:
            # A pod with a hostPath above them, such as a log collector, has copies of these mounts. Linux drops those
            # when their directories are removed.
            own = [point for point in points if point.endswith(f"{FOLDER_SUFFIX}/mount")]
            await self._host.run("rmdir", "--", *(point for point in points if "/pods/" in point), *own, check=False)
            # The mount point is recreated at once, because the disk may be full by the next mount.
            await self._host.run("mkdir", "-m", "700", *own, check=False)
        await self.flushes.remove_filter()
        try:
            await self._setup("secondary")
        except OSError as error:
            if "held open" not in str(error):
                raise
            raise OSError(errno.EBUSY, f"a process keeps it open; `fuser -vm {self._path}` names it") from error

    async def stop(self, kill: Kill, work: asyncio.Task[None] | None = None) -> None:
        """Kill the writing processes, wait for the background `work`, unmount, and remove the DRBD device."""
        await self._fail_writes(kill)
        if work is not None:
            await self.finish(asyncio.wait([work]), kill)
        await self.finish(self.demote(), kill)
        # The kernel crashes if the thread that calls the helper outlives the device.
        while (found := await self._host.run("pgrep", "-x", "drbd_async_h", check=False)).returncode != _PGREP_NONE:
            if found.returncode:
                raise OSError(errno.EIO, f"pgrep does not say whether DRBD's threads have ended: {found.stderr}")
            await asyncio.sleep(0.1)
        await self._change("down", self._name)

    async def finish(self, work: Awaitable[object], kill: Kill) -> None:
        """Wait for work on a device that is being stopped. If the device freezes meanwhile, fail its writes."""
        task = asyncio.ensure_future(work)
        try:
            while not (await asyncio.wait([task], timeout=0.5))[0]:
                if (status := await self.status()) is not None and status.copy.frozen:
                    await self._fail_writes(kill)
            task.result()
        finally:
            task.cancel()

    async def _fail_writes(self, kill: Kill) -> None:
        """Disconnect and, on a primary, kill the writing processes and make any frozen writes fail."""
        await self.disconnect()
        if (status := await self.status()) is None or not status.copy.primary:
            return
        # The writers are killed first, because a frozen write that has reached this disk is reported as done, even
        # after the disk is detached.
        await kill()
        if status.copy.frozen:
            if status.copy.disk is not Disk.NONE:
                # The kernel panics if the disk finishes a request that the forced detach has given up.
                await self.wait_for_disk(idle=True)
            await self._setup("detach", "--force")
            await self._setup("resume-io")

    async def size(self) -> int:
        """Return the device's size in bytes."""
        return 512 * int(await self._host.read(f"/sys/block/drbd{self._minor}/size") or 0)

    async def grow(self, size: int) -> bool:
        """Grow the device and its file system; False while the peer has no room yet."""
        if await self.size() < size:
            await self._setup("resize", "--assume-clean")
        if await self.size() < size:
            return False
        await self.flushes.resize(self._files.mount_point, await self.size())
        return True

    async def verify(self) -> None:
        """Start DRBD's online verification, which compares the two copies block by block."""
        await self._setup("verify", "--start=0")


async def all_devices(host: Host) -> dict[int, tuple[str, Device]]:
    """Return the volume's name and the `Device` of each of Kybern's DRBD devices in the kernel, by minor number.

    These instances do not know their files, so they can only be inspected and removed.
    """
    if (await host.read(_HELPER)).strip() != _NO_HELPER:
        return {}
    settings = (await host.run("drbdsetup", "show", "all")).stdout
    pairs = re.findall(r"^resource (pvc-\S+) \{(?:(?!^resource ).)*?\bminor (\d+);", settings, re.M | re.S)
    return {int(minor): (name, Device(host, name, int(minor), CopyFiles(host, ""))) for name, minor in pairs}


async def remove_all(host: Host) -> None:
    """Remove the devices of all volumes, whose pods are gone. Their files stay."""

    async def kill_nothing() -> None:
        """Do nothing, in place of the callback that kills a volume's containers."""
        pass

    for name, device in (await all_devices(host)).values():
        try:
            async with asyncio.timeout(REMOVAL_TIMEOUT):
                await device.stop(kill_nothing)
        except TimeoutError:
            raise OSError(errno.EBUSY, f"the device of volume {name} or its disk hangs; reboot the machine") from None
