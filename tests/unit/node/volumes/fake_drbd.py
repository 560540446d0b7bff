"""Machines on virtual time whose programs and files are in memory, and whose DRBD is the checker's model."""

from __future__ import annotations

import asyncio
import errno
import json
import re
from dataclasses import dataclass, field
from typing import Any

from kybern.command import CommandError, CommandResult
from node.volumes.interface import SECTOR_SIZE
from node.volumes.replicated.drbd import DIRECT_READ
from node.volumes.replicated.protocol import Action, Disk, Link
from tests.property.node.replication import kernel
from tests.property.node.replication.kernel import Pair, Side

_DISKS = {
    Disk.NONE: "Diskless", Disk.INCONSISTENT: "Inconsistent", Disk.OUTDATED: "Outdated", Disk.CONSISTENT: "Consistent",
    Disk.UP_TO_DATE: "UpToDate",
}  # fmt: skip
_LINKS = {Link.STANDALONE: "StandAlone", Link.CONNECTING: "WFConnection", Link.CONNECTED: "Connected"}
_ACTIONS = {"outdate": Action.OUTDATE, "attach": Action.START}
SECRET = "the secret"
_HELPER = "/sys/module/drbd/parameters/usermode_helper"
GIB = 1 << 30


@dataclass
class FakeDevice:
    name: str
    folder: str = ""
    peer: str = ""
    wire: bool = False
    size: int = 0
    verifying: int = 0
    differing: int = 0
    # Its files were deleted while it ran.
    deleted: bool = False
    # Its file system is mounted with barriers.
    barriers: bool = False
    # A device-mapper device lies on it.
    has_filter: bool = False
    # It has a request that never ends.
    hangs: bool = False


@dataclass
class FakeMachine:
    """A `Host`. `machines` are all of them, by address."""

    name: str
    machines: dict[str, FakeMachine]
    free: int = 100 * GIB
    has_module: bool = True
    loaded: bool = False
    disk_fails: bool = False
    files: dict[str, str] = field(default_factory=dict)
    sizes: dict[str, int] = field(default_factory=dict)
    # By folder, and by minor.
    sides: dict[str, Side] = field(default_factory=dict)
    devices: dict[int, FakeDevice] = field(default_factory=dict)
    commands: list[str] = field(default_factory=list)
    # The KiB that the next comparison finds to differ.
    corrupt: int = 0
    # Of the file system, until it is checked.
    errors: int = 0
    disk_hangs: bool = False
    # The disk has no requests, and would finish none.
    idle_disk_hangs: bool = False
    ignores_remounts: bool = False
    # What keeps the file system after it is unmounted: a "process", or another "namespace" with a copy of the mount.
    holder: str = ""
    unreachable: set[str] = field(default_factory=set)
    reads: int = 0
    # A resynchronization does not end.
    slow: bool = False
    # The disk has no free block, so only a file of one sector can be replaced.
    full: bool = False

    # --- the kernel

    def side(self, minor: int) -> Side:
        return self.sides.get(self.devices[minor].folder, Side()) if minor in self.devices else Side()

    def _partner(self, minor: int) -> FakeMachine | None:
        other = self.machines.get(self.devices[minor].peer)
        if other is not None and (other.name in self.unreachable or self.name in other.unreachable):
            return None
        return other if other and minor in other.devices and other.devices[minor].peer == self.name else None

    def change(self, minor: int, change) -> bool:
        device, other = self.devices[minor], self._partner(minor)
        after = change(Pair(self.side(minor), other.side(minor), device.wire) if other else Pair(self.side(minor)))
        if after is None:
            return False
        self.sides[device.folder], device.wire = after.a, after.wire
        if other is not None:
            other.devices[minor].wire = after.wire
            other.sides[other.devices[minor].folder] = after.b
        return True

    def tick(self) -> None:
        """The kernel goes on, and the applications write."""
        for minor, device in self.devices.items():
            if self.slow and device.wire:
                continue
            self.change(minor, lambda pair: kernel.acknowledge(next(kernel.by_itself(pair), pair)))
            side = self.side(minor)
            serves = side.mounted and not side.frozen and side.disk is not Disk.NONE
            assert side.complete or not serves, "stale data is used"
            if device.verifying == 1:
                device.differing, self.corrupt = self.corrupt, 0
            device.verifying = max(0, device.verifying - 1)
            device.differing *= side.link is Link.CONNECTED

    def power_cut(self) -> None:
        for minor in self.devices:
            self.change(minor, kernel.power_cut)
        self.devices, self.loaded = {}, False
        self.files.pop(_HELPER, None)

    def fail_disk(self) -> None:
        self.disk_fails = True
        for minor in self.devices:
            self.change(minor, kernel.disk_failure)

    def delete_files(self) -> None:
        self.files, self.sizes = {_HELPER: self.files[_HELPER]}, {}
        for device in self.devices.values():
            device.deleted = True

    def mounted(self) -> list[str]:
        return [device.name for minor, device in self.devices.items() if self.side(minor).mounted]

    # --- as a host

    async def read(self, path: str) -> str:
        if path == "/proc/drbd":
            self.reads += 1
            return (
                "version: 8.4.11 (api:1/proto:86-101)\n" + "".join(map(self._line, self.devices)) if self.loaded else ""
            )
        if path == "/proc/self/mountinfo":
            mounted = ((m, d) for m, d in self.devices.items() if self.side(m).mounted)
            return "".join(f"9 1 147:{minor} / {device.folder}/mount rw - ext4 x rw\n" for minor, device in mounted)
        if path == "/proc/sys/kernel/osrelease":
            return "6.1.0-amd64\n"
        if found := re.fullmatch(r"/(?:sys|proc)/.*/(?:drbd|loop)(\d+)/(?:loop/)?(\w+)", path):
            return self._attribute(int(found[1]), found[2])
        self._touch(path)
        return self.files.get(path, "")

    def _attribute(self, minor: int, name: str) -> str:
        if (device := self.devices.get(minor)) is None:
            return ""
        return {
            "stat": f"5 0 40 1 7 0 56 1 {self.disk_hangs:d} 2 2\n",
            "options": f"rw\n{'barrier' if device.barriers else 'nobarrier'}\n" * self.side(minor).mounted,
            "size": str(device.size // 512),
            "backing_file": f"{device.folder}/data{' (deleted)' * device.deleted}\n",
            "errors_count": f"{self.errors}\n" if self.side(minor).mounted or self.holder else "",
        }[name]

    def _line(self, minor: int) -> str:
        side, device = self.side(minor), self.devices[minor]
        if not side.up:
            return f"{minor:2}: cs:Unconfigured\n"
        peer_disk = "DUnknown" if side.peer_disk is Disk.NONE and side.link is not Link.CONNECTED else ""
        return (
            f"{minor:2}: cs:{'VerifyS' if device.verifying else _LINKS[side.link]} "
            f"ro:{'Primary' if side.primary else 'Secondary'}/Unknown "
            f"ds:{_DISKS[side.disk]}/{peer_disk or _DISKS[side.peer_disk]} C "
            f"{'s' if side.frozen else 'r'}--{'u' if side.paused else '-'}--\n"
            f"    ns:0 nr:0 dw:0 dr:0 al:0 bm:0 lo:0 pe:0 ua:0 ap:{device.hangs:d} ep:1 wo:f oos:{device.differing}\n"
        )

    async def write(self, path: str, text: str) -> None:
        self._touch(path)
        in_place = len(text) == len(self.files.get(path, "")) == SECTOR_SIZE
        if self.full and "_replicated" in path and not in_place:
            raise OSError(errno.ENOSPC, "No space left on device")
        self.files[path] = text

    def _touch(self, path: str) -> None:
        if self.disk_fails and "_replicated" in path:
            raise OSError(errno.EIO, "Input/output error")

    async def run(self, *words: str, check: bool = True) -> CommandResult:
        self.commands.append(" ".join(words))
        if words[-1] == "apply-al" and not self.sizes[words[3]]:
            raise CommandError(errno.EIO, "No valid meta data found")
        if words[0] == "umount":
            # It writes, and so hangs while the device is frozen.
            await asyncio.sleep(1)
            while self.sides[words[-1].removesuffix("/mount")].frozen:  # noqa: ASYNC110
                await asyncio.sleep(1)
        while DIRECT_READ in words and self.idle_disk_hangs:  # noqa: ASYNC110
            await asyncio.sleep(1)
        if words[1] == "secondary" and (self.holder or self.devices[int(words[2])].has_filter):
            raise CommandError(errno.EIO, "State change failed: (-12) Device is held open by someone")
        if words[0] not in ("umount", "rmdir") and words[:2] != ("mkdir", "-m"):
            self._touch(words[-1] if words[0] != "mount" else "")
        output = self._drbdsetup(*words[1:]) if words[0] == "drbdsetup" else self._program(*words)
        if output is None and check:
            raise CommandError(errno.EIO, f"`{' '.join(words[:2])}` failed")
        failure = 1 if words[0] in ("pgrep", "test") else 2
        return CommandResult(0 if output is not None else failure, output or "", "")

    def _program(self, program: str, *words: str) -> str | None:
        last, output = words[-1], ""
        match program, words[0]:
            case "modprobe" | "systemctl", _:
                self.loaded = self.has_module
            case "stat", "--file-system":
                output = f"1 {self.free} {self.free - sum(self.sizes.values())}"
            case "stat", _:
                output = str(self.sizes[last])
            case "fallocate", _:
                self.sizes[last] = int(words[1])
            case "rm", _:
                self._remove(words[1:])
            case "mv", _:
                self._move(words[-2], last)
            case "drbdmeta", "--force":
                self.sides[words[3].rpartition("/")[0]] = Side(complete=self._is_new(words[3]))
            case "losetup", "--find":
                output = last
            case "dmsetup", verb:
                self.devices[int(last.removeprefix("kybern-drbd"))].has_filter = verb == "create"
            case "ls", _ if holders := re.fullmatch(r"/sys/block/drbd(\d+)/holders", last):
                output = f"dm-{holders[1]}\n" * self.devices[int(holders[1])].has_filter
            case _:
                return self._file_system(program, *words)
        return output

    def _file_system(self, program: str, *words: str) -> str | None:
        last = words[-1]
        match program, words[0]:
            case "test", _:
                return "" if last in self.sizes else None
            case "e2fsck", _:
                self.errors = 0
            case "rmdir", _ if self.holder == "namespace" and last.endswith("/mount"):
                self.holder = ""
            case "mount", "-o":
                device = next(device for device in self.devices.values() if last == f"{device.folder}/mount")
                device.barriers = self.ignores_remounts or "nobarrier" not in words[1]
            case "mount", _:
                device = self.devices[minor := int(words[-2].removeprefix("/dev/drbd"))]
                device.barriers = "nobarrier" not in words[-3]
                return None if device.has_filter else self._act(minor, Action.MOUNT)
            case "umount", _:
                folder = last.removesuffix("/mount")
                self.sides[folder] = self.sides[folder]._replace(mounted=False)
            case "blkid" | "pgrep", _:
                return None
        return ""

    def _remove(self, paths: tuple[str, ...]) -> None:
        for table in (self.files, self.sizes, self.sides):
            for path in [path for path in table if path.startswith(paths)]:
                del table[path]

    def _move(self, old: str, new: str) -> None:
        tables: tuple[dict[str, Any], ...] = (self.files, self.sizes, self.sides)
        for table in tables:
            for path in [path for path in table if path.startswith(old)]:
                table[new + path.removeprefix(old)] = table.pop(path)

    def set_aside(self) -> list[str]:
        """The reasons of the copies in the trash."""
        entries = (path.rsplit("/", 2)[0] for path in self.sizes if "/.trash/" in path and path.endswith("/data"))
        return [json.loads(self.files[f"{entry}/record.json"])["reason"] for entry in entries]

    def _is_new(self, path: str) -> bool:
        """An empty copy has every write only if there has been none."""
        sides = (machine.sides.get(path.rpartition("/")[0]) for machine in self.machines.values())
        return all(side is None or side.stored is Disk.INCONSISTENT for side in sides)

    def _act(self, minor: int, action: Action) -> str | None:
        return "" if self.change(minor, lambda pair: kernel.perform(pair, action)) else None

    def _drbdsetup(self, verb: str, subject: str, *words: str) -> str | None:
        if verb == "new-minor":
            self.devices[int(words[0])] = FakeDevice(subject)
        if verb in ("new-resource", "new-minor"):
            return ""
        if subject == "all":
            return "\n".join(self._drbdsetup("show", device.name) or "" for device in self.devices.values())
        by_name = {device.name: minor for minor, device in self.devices.items()}
        minor = int(subject.rpartition(":")[2]) - 22300 if subject.startswith("10.") else by_name.get(subject)
        minor = int(subject) if subject.isdecimal() else minor
        if minor is None or minor not in self.devices:
            return None
        device = self.devices[minor]
        if verb == "show":
            hosts = (("this", self.name), ("remote", device.peer)) * (self.side(minor).link is not Link.STANDALONE)
            ends = (f"_{end}_host {{\n address ipv4 10.0.0.{name[1:]}:{22300 + minor};\n}}" for end, name in hosts)
            return f'resource {subject} {{\n{"".join(ends)} device minor {minor};\n disk "/dev/loop{minor}";\n}}'
        side = self.side(minor)
        if verb == "get-gi":
            return f"{side.generation << 1 | side.primary:016X}:{side.base << 1:016X}:{0:016X}:{0:016X}:1:1:0:0:0:0:0\n"
        if verb in ("pause-sync", "resume-sync"):
            self.sides[device.folder] = side._replace(paused=verb == "pause-sync")
            return "" if self.side(minor) != side else None
        if verb == "net-options":
            self.sides[device.folder] = side._replace(sealed=words[-1] != f"--shared-secret={SECRET}")
        output = self._change_device(minor, verb, words)
        if verb == "connect":
            # The model's action includes the pause, which is a command of its own here.
            self.sides[device.folder] = self.side(minor)._replace(paused=side.paused)
        return output

    def _change_device(self, minor: int, verb: str, words: tuple[str, ...]) -> str | None:
        device, action = self.devices[minor], _ACTIONS.get(verb)
        match verb:
            case "attach":
                device.folder, device.size = words[0].rpartition("/")[0], self.sizes[words[0]]
            case "connect":
                # As Linux 6.12 does.
                self.files[f"/sys/block/drbd{minor}/queue/write_cache"] = "write back\n"
                device.peer = words[1].split(":")[1]
                action = Action.CONNECT_AS_STALE if "--discard-my-data" in words else Action.CONNECT
            case "disconnect":
                action = Action.DISCONNECT
            case "new-current-uuid":
                action = Action.INITIALIZE if words else Action.RENEW
            case "primary":
                action = Action.PROMOTE_ALONE if words else Action.PROMOTE
            case "secondary" if self.side(minor).up:
                action = Action.DEMOTE
            case "resume-io":
                action = Action.THAW
            case "detach":
                self.change(minor, kernel.disk_failure)
            case "resize":
                path = f"{device.folder}/data"
                device.size = min(self.sizes[path], self.machines[device.peer].sizes[path])
            case "verify":
                device.verifying = 10
            case "down":
                self.change(minor, kernel.power_cut)
                del self.devices[minor]
        return self._act(minor, action) if action is not None else ""
