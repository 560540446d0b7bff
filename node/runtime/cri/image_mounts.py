"""Mounts an image's files from a view that containerd's snapshot service gives.

`ctr images mount` is no stable interface, and always fails in containerd 2.2.0 and 2.2.1.
"""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import json
import os
import uuid
from collections.abc import AsyncIterator
from datetime import datetime, timedelta
from pathlib import Path

from kybern.command import CommandError, run_async
from kybern.linux import mount_points
from kybern.pb.cri import containerd_leases_pb2 as leases_pb
from kybern.pb.cri import containerd_snapshots_pb2 as snapshots_pb
from kybern.pb.cri.containerd_images_pb2 import GetImageRequest
from kybern.pb.cri.runtime_pb2 import ImageSpec, ImageStatusRequest
from node.runtime.cri import ctr
from node.runtime.cri.client import REQUEST_TIMEOUT, CriClient
from node.runtime.cri.containerd_api import NAMESPACE
from node.runtime.interface import ContainerRuntimeError

_SNAPSHOTTER = "overlayfs"
# An image volume may hold many gigabytes.
_COPY_TIMEOUT = 3600.0
# After this time, containerd deletes the view of an agent that has died.
_LEASE_DURATION = timedelta(hours=3)
# MS_RDONLY, MS_NOSUID, MS_NODEV and MS_NOEXEC.
_ONLY_FOR_READING = 1 | 2 | 4 | 8
_MS_REMOUNT = 32
_MS_BIND = 4096
_MNT_DETACH = 2


async def export_image(client: CriClient, image_id: str, directory: Path, now: datetime) -> None:
    """Copy the files of an image into a directory; the image is mounted beside it meanwhile.

    Raises:
        ContainerRuntimeError: when the image cannot be mounted or copied.
    """
    view = directory.with_name(f"{directory.name}.view")
    async with mounted_image(client, image_id, view, now):
        try:
            await run_async(("cp", "--archive", "--reflink=auto", f"{view}/.", str(directory)), timeout=_COPY_TIMEOUT)
        except CommandError as error:
            raise ContainerRuntimeError(str(error)) from error


@contextlib.asynccontextmanager
async def mounted_image(client: CriClient, image_id: str, target: Path, now: datetime) -> AsyncIterator[None]:
    """Mount the files of an image read-only on a new directory.

    Raises:
        ContainerRuntimeError: when containerd or the kernel refuses.
    """
    key = f"kybern-view-{uuid.uuid4()}"
    expiry = (now + _LEASE_DURATION).isoformat(timespec="seconds")
    async with contextlib.AsyncExitStack() as stack:
        lease = leases_pb.CreateRequest(id=key, labels={"containerd.io/gc.expire": expiry})
        with client.translate_errors():
            await client.leases.Create(lease, metadata=NAMESPACE, timeout=REQUEST_TIMEOUT)
        stack.push_async_callback(_release, client, key)
        try:
            mount = await _view(client, image_id, key)
        except ContainerRuntimeError as error:
            if not error.gone:
                raise
            await _unpack(client, image_id)
            mount = await _view(client, image_id, key)
        stack.push_async_callback(asyncio.to_thread, _unmount, target)
        await asyncio.to_thread(_mount, mount, target)
        yield


async def _view(client: CriClient, image_id: str, key: str) -> snapshots_pb.Mount:
    """Create a view under the lease of the same name."""
    query = ImageStatusRequest(image=ImageSpec(image=image_id), verbose=True)
    status = await client.call(client.images.ImageStatus, query, seconds=REQUEST_TIMEOUT)
    chain_id = json.loads(status.info.get("info", "{}")).get("chainID")
    if chain_id is None:
        raise ContainerRuntimeError(f"containerd does not report the layers of the image {image_id}")
    request = snapshots_pb.ViewSnapshotRequest(snapshotter=_SNAPSHOTTER, key=key, parent=chain_id)
    with client.translate_errors():
        leased = (*NAMESPACE, ("containerd-lease", key))
        response = await client.snapshots.View(request, metadata=leased, timeout=REQUEST_TIMEOUT)
    if (kinds := [mount.type for mount in response.mounts]) not in (["bind"], ["overlay"]):
        raise ContainerRuntimeError(f"containerd asks for unsupported mounts: {kinds}", reason="RuntimeUnsuitable")
    return response.mounts[0]


async def _unpack(client: CriClient, image_id: str) -> None:
    """An image may have been imported without unpacking, or been unpacked for another snapshotter."""
    with client.translate_errors():
        request = GetImageRequest(name=image_id)
        response = await client.image_records.Get(request, metadata=NAMESPACE, timeout=REQUEST_TIMEOUT)
    await ctr.unpack_image(client.socket, response.image.target.digest, _SNAPSHOTTER)


async def _release(client: CriClient, key: str) -> None:
    """Delete a view and its lease. A failure must not hide the caller's result, and the lease expires anyway."""
    with contextlib.suppress(ContainerRuntimeError), client.translate_errors():
        await client.leases.Delete(leases_pb.DeleteRequest(id=key), metadata=NAMESPACE, timeout=REQUEST_TIMEOUT)
        request = snapshots_pb.RemoveSnapshotRequest(snapshotter=_SNAPSHOTTER, key=key)
        await client.snapshots.Remove(request, metadata=NAMESPACE, timeout=REQUEST_TIMEOUT)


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
        descriptor = os.open(layer, os.O_PATH)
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
