"""Mounting and unmounting with mount(2): no process is started for it."""

from __future__ import annotations

import ctypes
import os
import signal
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path

from typing_extensions import override

from kybern.linux import mount_points
from node.volumes.interface import Mounter, VolumeError

__all__ = ["LinuxMounter", "mount_points", "propagates"]

_MS_NOSUID = 2
_MS_NODEV = 4
_MS_BIND = 4096
_MS_SLAVE = 1 << 19
_MNT_DETACH = 2
_UMOUNT_NOFOLLOW = 8
_MOUNT_TIMEOUT = 120.0


class LinuxMounter(Mounter):
    """Implements `Mounter` on the mount namespace of this process."""

    def __init__(self, timeout: float = _MOUNT_TIMEOUT) -> None:
        self._timeout = timeout
        self._libc = ctypes.CDLL(None, use_errno=True)

    @override
    def mount_tmpfs(self, path: Path, size_bytes: int | None, mode: int) -> None:
        if path.is_mount():
            return
        options = f"mode={mode:o}" + (f",size={size_bytes}" if size_bytes is not None else "")
        arguments = (b"tmpfs", os.fsencode(path), b"tmpfs", _MS_NOSUID | _MS_NODEV, options.encode())
        if self._libc.mount(*arguments) != 0:
            raise VolumeError(f"cannot mount a memory file system on {path}: {os.strerror(ctypes.get_errno())}")

    @override
    def mount(self, source: str, path: Path, kind: str, options: Sequence[str]) -> None:
        """The programs for network file systems are the host's (Debian: nfs-common)."""
        if _is_mounted(path):
            return
        command = ["mount", "-t", kind, *(["-o", ",".join(options)] if options else []), "--", source, str(path)]
        # Its own process group: mount starts a helper, which would outlive it and mount the share at any later time.
        with tempfile.TemporaryFile() as output:
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, process_group=0)
            try:
                status = process.wait(self._timeout)
            except subprocess.TimeoutExpired:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()
                raise VolumeError(f"mounting {source} has not ended after {self._timeout:g} s") from None
            if status != 0:
                output.seek(0)
                message = " ".join(output.read(4096).decode(errors="replace").split())
                raise VolumeError(f"mount failed: exit status {status}: {message}")

    @override
    def bind(self, source: Path, path: Path, *, slave: bool = False) -> None:
        for flags in (_MS_BIND, _MS_SLAVE) if slave else (_MS_BIND,):
            if self._libc.mount(os.fsencode(source), os.fsencode(path), None, flags, None) != 0:
                raise VolumeError(f"cannot mount on {path}: {os.strerror(ctypes.get_errno())}")

    @override
    def unmount_below(self, root: Path) -> None:
        """Detaches the uppermost mounts, which take those in them along.

        The path of an inner mount leads through a volume, where a pod or an NFS server could make it lead elsewhere.
        """
        # The kernel lists real paths. A mount point is no link, and resolving it could hang.
        real = root.parent.resolve() / root.name
        points = mount_points(real)
        if not points and root.is_symlink():
            real = root.resolve()
            points = mount_points(real)
        # Again for those that were covered.
        while below := set(points):
            for path in sorted(point for point in below if below.isdisjoint(point.parents)):
                if self._libc.umount2(os.fsencode(path), _MNT_DETACH | _UMOUNT_NOFOLLOW) != 0:
                    raise VolumeError(f"cannot unmount {path}: {os.strerror(ctypes.get_errno())}")
            points = mount_points(real)


def _is_mounted(path: Path) -> bool:
    # Without touching the path itself: on a share whose server is down, that would hang.
    real = path.parent.resolve() / path.name
    return real in mount_points(real)


def propagates(path: Path, mountinfo: str | None = None) -> bool:
    """Whether what is mounted below a path later shows up elsewhere at all: its mount is shared, or follows one."""
    text = os.fsdecode(Path("/proc/self/mountinfo").read_bytes()) if mountinfo is None else mountinfo
    deepest: tuple[int, bool] = (0, False)
    # Not splitlines: a subPath's name may hold a carriage return or a form feed, which the kernel does not escape.
    for fields in (line.split(" ") for line in text.split("\n") if line):
        point = Path(_unescape(fields[4]))
        if (point == path or point in path.parents) and len(point.parts) >= deepest[0]:
            optional = fields[6 : fields.index("-", 6)]
            deepest = (len(point.parts), any(field.startswith(("shared:", "master:")) for field in optional))
    return deepest[1]


def _unescape(text: str) -> str:
    for code, character in ((r"\040", " "), (r"\011", "\t"), (r"\012", "\n"), (r"\134", "\\")):
        text = text.replace(code, character)
    return text
