"""Mounting and unmounting with mount(2): no process is started for it."""

from __future__ import annotations

import ctypes
import os
import subprocess
from collections.abc import Sequence
from pathlib import Path

from typing_extensions import override

from node.volumes.interface import Mounter, VolumeError

_MS_NOSUID = 2
_MS_NODEV = 4
_MS_BIND = 4096
_MNT_DETACH = 2
_UMOUNT_NOFOLLOW = 8
_MOUNT_SECONDS = 120.0


class LinuxMounter(Mounter):
    """Implements `Mounter` on the mount namespace of this process."""

    def __init__(self) -> None:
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
        try:
            done = subprocess.run(command, capture_output=True, text=True, timeout=_MOUNT_SECONDS, check=False)
        except subprocess.TimeoutExpired:
            raise VolumeError(f"mounting {source} has not ended after {_MOUNT_SECONDS:g} s") from None
        if done.returncode != 0:
            raise VolumeError(f"mount failed: exit status {done.returncode}: {' '.join(done.stderr.split())}")

    @override
    def bind(self, source: Path, path: Path) -> None:
        if self._libc.mount(os.fsencode(source), os.fsencode(path), None, _MS_BIND, None) != 0:
            raise VolumeError(f"cannot mount on {path}: {os.strerror(ctypes.get_errno())}")

    @override
    def unmount_below(self, root: Path) -> None:
        """Unmounts the deepest first."""
        # The kernel lists real paths. Missing a mount here would let the caller delete what is in it.
        prefix = f"{root.resolve()}/"
        below = [Path(point) for point in _points() if f"{point}/".startswith(prefix)]
        for path in sorted(below, key=lambda p: len(p.parts), reverse=True):
            if self._libc.umount2(os.fsencode(path), _MNT_DETACH | _UMOUNT_NOFOLLOW) != 0:
                raise VolumeError(f"cannot unmount {path}: {os.strerror(ctypes.get_errno())}")


def mount_points() -> list[Path]:
    """Where something is mounted, in the order of mounting."""
    return [Path(point) for point in _points()]


def _points() -> list[str]:
    lines = Path("/proc/self/mountinfo").read_text(encoding="utf-8", errors="surrogateescape").splitlines()
    return [_unescape(line.split(" ", 5)[4]) for line in lines]


def _is_mounted(path: Path) -> bool:
    # Without touching the path itself: on a share whose server is down, that would hang.
    return str(path.parent.resolve() / path.name) in _points()


def propagates(path: Path, mountinfo: str | None = None) -> bool:
    """Whether what is mounted below a path later shows up elsewhere at all: its mount is shared, or follows one."""
    text = Path("/proc/self/mountinfo").read_text(errors="surrogateescape") if mountinfo is None else mountinfo
    found: tuple[int, bool] = (0, False)
    for fields in (line.split(" ") for line in text.splitlines()):
        point = Path(_unescape(fields[4]))
        if (point == path or point in path.parents) and len(point.parts) >= found[0]:
            optional = fields[6 : fields.index("-", 6)]
            found = (len(point.parts), any(field.startswith(("shared:", "master:")) for field in optional))
    return found[1]


def _unescape(text: str) -> str:
    for code, character in ((r"\040", " "), (r"\011", "\t"), (r"\012", "\n"), (r"\134", "\\")):
        text = text.replace(code, character)
    return text
