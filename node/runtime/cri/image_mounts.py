"""Mounts an image's files from a view that containerd's snapshot service gives."""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import os
from collections.abc import AsyncIterator
from pathlib import Path

from kybern import linux
from kybern.command import CommandError, run_async
from kybern.linux import mount_points
from kybern.pb.cri import containerd_snapshots_pb2 as snapshots_pb
from node.runtime.interface import ContainerRuntimeError
from node.runtime.rpc.image_store import ImageStore

# An image volume may hold many gigabytes.
_COPY_TIMEOUT = 3600.0
# MS_RDONLY, MS_NOSUID, MS_NODEV and MS_NOEXEC.
_ONLY_FOR_READING = 1 | 2 | 4 | 8
_MS_REMOUNT = 32
_MS_BIND = 4096
_MNT_DETACH = 2


async def export_image(store: ImageStore, image_id: str, directory: Path) -> None:
    """Copy the files of an image into a directory; the image is mounted beside it meanwhile.

    Raises:
        ContainerRuntimeError: when the image cannot be mounted or copied.
    """
    view = directory.with_name(f"{directory.name}.view")
    async with mounted_image(store, image_id, view):
        try:
            await run_async(("cp", "--archive", "--reflink=auto", f"{view}/.", str(directory)), timeout=_COPY_TIMEOUT)
        except CommandError as error:
            raise ContainerRuntimeError(str(error)) from error


@contextlib.asynccontextmanager
async def mounted_image(store: ImageStore, image_id: str, target: Path) -> AsyncIterator[None]:
    """Mount the files of an image read-only on a new directory.

    Raises:
        ContainerRuntimeError: when containerd or the kernel refuses.
    """
    async with store.view(image_id) as mount:
        try:
            await asyncio.to_thread(_mount, mount, target)
            yield
        finally:
            await asyncio.to_thread(_unmount, target)


def _mount(mount: snapshots_pb.Mount, target: Path) -> None:
    # An agent may have died here, with another image mounted.
    _unmount(target)
    try:
        target.mkdir()
        if mount.type == "bind":
            _call("mount", os.fsencode(mount.source), bytes(target), None, _MS_BIND, None)
            _call("mount", None, bytes(target), None, _MS_BIND | _MS_REMOUNT | _ONLY_FOR_READING, None)
            return
        with contextlib.ExitStack() as stack:
            options = os.fsencode(",".join(_shortened(option, stack) for option in mount.options))
            if len(options) >= os.sysconf("SC_PAGE_SIZE"):
                raise ContainerRuntimeError("the image has too many layers to be mounted")
            _call("mount", b"overlay", bytes(target), b"overlay", _ONLY_FOR_READING, options)
    except OSError as error:
        raise ContainerRuntimeError(f"cannot mount the image on {target}: {error}") from error


def _shortened(option: str, stack: contextlib.ExitStack) -> str:
    """Name layers by descriptors. The kernel cuts options off after one page, which the paths of 50 layers fill."""
    if not option.startswith("lowerdir="):
        return option
    paths = []
    for layer in option.removeprefix("lowerdir=").split(":"):
        descriptor = os.open(layer, linux.O_PATH)
        stack.callback(os.close, descriptor)
        paths.append(f"/proc/self/fd/{descriptor}")
    return f"lowerdir={':'.join(paths)}"


def _unmount(target: Path) -> None:
    """Unmount and remove the directory, if it exists."""
    try:
        while mount_points(target.resolve()):
            _call("umount2", bytes(target), _MNT_DETACH)
        with contextlib.suppress(FileNotFoundError):
            target.rmdir()
    except OSError as error:
        raise ContainerRuntimeError(f"cannot unmount the image from {target}: {error}") from error


def _call(function: str, *arguments: bytes | int | None) -> None:
    if ctypes.CDLL(None, use_errno=True)[function](*arguments) != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
