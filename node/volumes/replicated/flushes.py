"""Keeps flush requests away from a DRBD device. Methods raise OSError.

A flush that is under way when the device freezes never ends, and only a reboot frees the device. No flush is needed,
because each write to a copy's file is synchronous. Newer kernels turn the device's write cache on again at every
connection, so the flushes are stopped above the device: in ext4, and in a filter for the programs that open it.
"""

from __future__ import annotations

import errno
import sys

from kybern.command import CommandResult
from node.volumes.interface import Host

# The thread that zeroes inode tables sends a flush despite `nobarrier`. A new volume reads as zeros anyway.
MOUNT_OPTIONS = "nobarrier,noinit_itable"
_WRITE_CACHE = "/sys/block/{device}/queue/write_cache"
_WRITE_THROUGH = "write through"
# A separate process makes this call: a thread that waits for a frozen device would keep the agent from ending.
_RESIZE = """
import fcntl, os, sys
EXT4_IOC_RESIZE_FS = 0x40086610
mount_point, device, size = sys.argv[1:]
try:
    root = os.open(mount_point, os.O_RDONLY)
    if os.fstat(root).st_dev != os.stat(device).st_rdev:
        sys.exit("it is not mounted")
    blocks = int(size) // os.fstatvfs(root).f_bsize
    fcntl.ioctl(root, EXT4_IOC_RESIZE_FS, blocks.to_bytes(8, sys.byteorder))
except OSError as error:
    sys.exit(error.strerror)
"""


class FlushGuard:
    """Keeps flush requests away from one DRBD device, because a flush can hang a frozen device for good."""

    def __init__(self, host: Host, minor: int) -> None:
        self._host = host
        self._device = f"drbd{minor}"
        self._filter = f"kybern-drbd{minor}"

    async def disable_write_cache(self) -> None:
        """Switch the device's write cache off, so that the kernel drops all flushes.

        The setting lasts on Linux 6.1, but not on 6.12.
        """
        await self._host.write(_WRITE_CACHE.format(device=self._device), _WRITE_THROUGH)

    async def mount_sends_flushes(self) -> bool:
        """Whether the file system is mounted without `MOUNT_OPTIONS`. Touches no disk."""
        options = (await self._host.read(f"/proc/fs/ext4/{self._device}/options")).split()
        return any(option == "barrier" or option.startswith("init_itable") for option in options)

    async def can_hang(self) -> bool:
        """Whether the file system sends flushes, and the kernel passes them on to the device."""
        return await self.mount_sends_flushes() and await self._has_write_cache(self._device)

    async def remount(self, mount_point: str) -> None:
        """Give the mounted file system `MOUNT_OPTIONS`, also in containers. It hangs while the device is frozen."""
        await self._host.run("mount", "-o", f"remount,{MOUNT_OPTIONS}", mount_point)
        if await self.mount_sends_flushes():
            raise OSError(errno.EINVAL, f"the kernel ignores the mount options {MOUNT_OPTIONS}")

    async def resize(self, mount_point: str, size: int) -> None:
        """Grow the mounted file system to `size` bytes. resize2fs would flush the device before it asks the kernel."""
        arguments = (mount_point, f"/dev/{self._device}", str(size))
        result = await self._host.run(sys.executable, "-I", "-S", "-c", _RESIZE, *arguments, check=False)
        if result.returncode:
            raise OSError(errno.EIO, f"its file system cannot grow: {result.stderr}")

    async def run_filtered(self, *words: str, check: bool = True) -> CommandResult:
        """Run a program on the unmounted device, through a device-mapper device that drops flushes.

        The filter's path is added as the last argument. After an error the filter stays, until `remove_filter`.
        """
        host = self._host
        await self.remove_filter()
        sectors = (await host.read(f"/sys/block/{self._device}/size")).strip()
        table = f"0 {sectors} linear /dev/{self._device} 0"
        await host.run("dmsetup", "create", "--noudevsync", "--noudevrules", "--table", table, self._filter)
        holder = await self._holder()
        await host.write(_WRITE_CACHE.format(device=holder), _WRITE_THROUGH)
        if await self._has_write_cache(holder):
            raise OSError(errno.EINVAL, f"the kernel keeps the write cache of /dev/{holder} on")
        result = await host.run(*words, f"/dev/{holder}", check=check)
        await self._remove()
        return result

    async def remove_filter(self) -> None:
        """Remove a filter that an error or a killed agent has left. It fails while the filter's program runs."""
        if await self._holder():
            await self._remove()

    async def _remove(self) -> None:
        """Remove the device-mapper device that filters out flushes."""
        await self._host.run("dmsetup", "remove", "--noudevsync", "--retry", self._filter)

    async def _holder(self) -> str:
        """The kernel's name of the filter, such as dm-3; empty if there is no filter."""
        return (await self._host.run("ls", f"/sys/block/{self._device}/holders", check=False)).stdout.strip()

    async def _has_write_cache(self, device: str) -> bool:
        """Whether a block device has its write cache on, so that the kernel passes flushes to it."""
        return (await self._host.read(_WRITE_CACHE.format(device=device))).strip() != _WRITE_THROUGH
