"""File systems on block devices, through the host's blkid, mkfs and fsck (Kubernetes: `SafeFormatAndMount`)."""

from __future__ import annotations

import errno
import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from kybern import command
from node.volumes.interface import VolumeError

_TIMEOUT = 600.0
# Exit codes.
_BLKID_NOTHING_FOUND = 2
_FSCK_UNCORRECTED = 4


@contextmanager
def locked(device: Path) -> Iterator[None]:
    """Keep the set-up of other pods, and udev, away from a device. It must be readable.

    Raises:
        OSError: when it cannot be read, which blkid would report as it reports a blank device.
    """
    with device.open("rb", buffering=0) as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        file.read(4096)
        yield


def is_blank(device: Path) -> bool:
    """Whether a device has no signature at all: no file system, partition table, RAID or encryption header.

    Raises:
        OSError, VolumeError: when blkid cannot tell.
    """
    result = command.run(["blkid", "-p", device], check=False)
    if result.returncode == 0:
        return False
    if result.returncode == _BLKID_NOTHING_FOUND and not result.stderr:
        return True
    raise VolumeError(f"cannot tell whether {device} is formatted: {' '.join(result.stderr.split())}")


def make_file_system(device: Path, kind: str) -> None:
    """Format a device.

    Raises:
        OSError, VolumeError: when the host has no mkfs for this kind, or it fails.
    """
    # With a slash, it would be the path of any program.
    if not kind.isalnum():
        raise VolumeError(f"fsType {kind!r} is not the name of a file system")
    options = ["-F", "-m0"] if kind in ("ext3", "ext4") else []
    command.run([f"mkfs.{kind}", *options, device], timeout=_TIMEOUT)


def repair(device: Path) -> None:
    """Let fsck, if the host has it, repair what is safe to. It leaves a mounted file system alone.

    Raises:
        OSError, VolumeError: when errors remain, or it does not end.
    """
    try:
        environment = {**os.environ, "LC_ALL": "C"}
        result = command.run(["fsck", "-a", device], timeout=_TIMEOUT, check=False, env=environment)
    except command.CommandError as error:
        if error.errno == errno.ENOENT:
            return
        raise
    output = " ".join(f"{result.stdout} {result.stderr}".split())
    # The exit code is a sum of conditions. e2fsck also reports errors if a newer system has made the file system, which
    # it then has not checked. The kernel refuses the features that it cannot use.
    if result.returncode & _FSCK_UNCORRECTED and "has unsupported feature" not in output:
        raise VolumeError(f"'fsck' found errors on device {device} but could not correct them: {output[:1000]}")
