"""containerd's store of images, through its own services: names, blobs and unpacked layers.

The CRI has no calls for these. containerd's tool `ctr` has, but it is no stable interface.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import re
import uuid
from collections.abc import AsyncGenerator, AsyncIterator, Mapping, Sequence
from datetime import timedelta
from pathlib import Path
from typing import TypeVar

import grpc.aio

from kybern.clock import Clock
from kybern.images.manifests import OCI_CONFIG, OCI_LAYER, OCI_MANIFEST, digest_of, is_digest
from kybern.pb.cri import containerd_content_pb2 as content_pb
from kybern.pb.cri import containerd_images_pb2 as images_pb
from kybern.pb.cri import containerd_leases_pb2 as leases_pb
from kybern.pb.cri import containerd_snapshots_pb2 as snapshots_pb
from kybern.pb.cri.containerd_diff_pb2 import ApplyRequest
from node.runtime.interface import ContainerRuntimeError
from node.runtime.layers import contents
from node.runtime.layers.model import Layer, chain_ids, make_folder
from node.runtime.rpc.client import REQUEST_TIMEOUT, CriClient, ExistsError, ignore_not_found

Q = TypeVar("Q")
A = TypeVar("A")

_SNAPSHOTTER = "overlayfs"
# A layer may hold many gigabytes.
_LAYER_TIMEOUT = 3600.0
# After this time, containerd deletes what an agent that has died was working on.
_LEASE_DURATION = timedelta(hours=3)
_EXPIRY_LABEL = "containerd.io/gc.expire"
# containerd deletes the blobs and snapshots that no such label refers to.
_KEEPS = "containerd.io/gc.ref"
_LOST_FOLDER = re.compile(r"failed to stat parent: stat (/.+/snapshots/\d+/fs): no such file")


class ImageStore:
    """One namespace of containerd. Methods raise ContainerRuntimeError."""

    def __init__(self, client: CriClient, clock: Clock, namespace: str = "k8s.io") -> None:
        self._client = client
        self._clock = clock
        self._namespace = namespace

    async def target(self, name: str) -> images_pb.Descriptor:
        """The manifest or index that a name stands for. In the CRI's namespace, an image's id is a name too."""
        return (await self._call(self._client.image_records.Get, images_pb.GetImageRequest(name=name))).image.target

    async def rename(self, current: str, new: str, aliases: Sequence[str]) -> None:
        """Give an image the name `new`, and take away `current` and its `aliases`."""
        await self._name(new, await self.target(current))
        for name in (current, *aliases):
            with ignore_not_found():
                await self._call(self._client.image_records.Delete, images_pb.DeleteImageRequest(name=name))

    async def add(self, name: str, config: bytes, layer: bytes) -> None:
        """Store and unpack a small image of one uncompressed layer."""
        parts = [
            {"mediaType": kind, "digest": digest_of(data), "size": len(data)}
            for kind, data in ((OCI_CONFIG, config), (OCI_LAYER, layer))
        ]
        document = {"schemaVersion": 2, "mediaType": OCI_MANIFEST, "config": parts[0], "layers": parts[1:]}
        manifest = json.dumps(document).encode()
        target = images_pb.Descriptor(media_type=OCI_MANIFEST, digest=digest_of(manifest), size=len(manifest))
        async with self._lease() as lease:
            for data in (config, layer, manifest):
                await self._write(data, lease)
            kept = {f"{_KEEPS}.content.config": digest_of(config), f"{_KEEPS}.content.l.0": digest_of(layer)}
            await self._label(target.digest, kept)
            await self._name(name, target)
            await self._unpack(await contents.read(self, target.digest, digest_of(config)), lease)

    @contextlib.asynccontextmanager
    async def view(self, image_id: str) -> AsyncIterator[snapshots_pb.Mount]:
        """How to mount the files of one of the CRI's images."""
        image = await contents.read(self, (await self.target(image_id)).digest, image_id)
        async with self._lease() as lease:
            # It may have been imported without unpacking, or been unpacked for another snapshotter.
            if not await self._is_unpacked(_top(image)):
                await self._unpack(image, lease)
            yield await self._view(_top(image), lease)

    async def layers(self, digest: str, image_id: str) -> list[Layer]:
        """See `LayerStore`. `digest` is that of the image's manifest or index."""
        image = await contents.read(self, digest, image_id)
        if not image.diff_ids or not await self._is_unpacked(_top(image)):
            return []
        async with self._lease() as lease:
            mount = await self._view(_top(image), lease)
        lower = next((o.removeprefix("lowerdir=") for o in mount.options if o.startswith("lowerdir=")), mount.source)
        return [
            Layer(diff_id, Path(folder), _blob_file(Path(folder), blob.digest))
            for diff_id, blob, folder in zip(image.diff_ids, image.layers, reversed(lower.split(":")), strict=True)
        ]

    async def upper_folder(self, container_id: str) -> Path | None:
        """See `DockerLike`."""
        request = snapshots_pb.MountsRequest(snapshotter=_SNAPSHOTTER, key=container_id)
        try:
            mounts = (await self._call(self._client.snapshots.Mounts, request)).mounts
        except ContainerRuntimeError as failure:
            # Another snapshotter may have the container, and containerd may then not have loaded this one.
            if failure.gone or "snapshotter not loaded" in str(failure):
                return None
            raise
        options = (option for mount in mounts for option in mount.options)
        return next((Path(o.removeprefix("upperdir=")) for o in options if o.startswith("upperdir=")), None)

    async def drop_interrupted_pulls(self) -> None:
        """Delete what pulls have left that began before containerd's start.

        A lease keeps their blobs and layers for a day, and the next pull builds on those. After a power cut, their
        files may be missing. What belongs to an image stays.
        """
        started = (await asyncio.to_thread(self._client.socket.stat)).st_mtime
        for lease in (await self._call(self._client.leases.List, leases_pb.ListRequest())).leases:
            if _EXPIRY_LABEL in lease.labels and lease.created_at.seconds + lease.created_at.nanos / 1e9 < started:
                with ignore_not_found():
                    await self._call(self._client.leases.Delete, leases_pb.DeleteRequest(id=lease.id, sync=True))

    async def manifest(self, digest: str) -> tuple[str, bytes]:
        """See `Source`. containerd keeps no media types with its blobs."""
        return "", await contents.document(self.blob(digest))

    async def blob(self, digest: str) -> AsyncGenerator[bytes, None]:
        """See `Source`."""
        with self._client.translate_errors():
            request = content_pb.ReadContentRequest(digest=digest)
            call = self._client.content.Read(request, metadata=self._metadata(), timeout=_LAYER_TIMEOUT)
            try:
                async for piece in call:
                    yield piece.data
            finally:
                call.cancel()

    async def _name(self, name: str, target: images_pb.Descriptor) -> None:
        record = images_pb.Image(name=name, target=target)
        try:
            await self._call(self._client.image_records.Create, images_pb.CreateImageRequest(image=record))
        except ExistsError:
            await self._call(self._client.image_records.Update, images_pb.UpdateImageRequest(image=record))

    async def _write(self, data: bytes, lease: str) -> None:
        digest = digest_of(data)
        request = content_pb.WriteContentRequest(
            action=content_pb.COMMIT, ref=f"{lease}-{digest}", total=len(data), expected=digest, data=data
        )
        with contextlib.suppress(ExistsError), self._client.translate_errors():
            call = self._client.content.Write(iter([request]), metadata=self._metadata(lease), timeout=REQUEST_TIMEOUT)
            async for _ in call:
                pass

    async def _label(self, digest: str, labels: Mapping[str, str]) -> None:
        request = content_pb.UpdateRequest(info=content_pb.Info(digest=digest, labels=labels))
        request.update_mask.paths.extend(f"labels.{key}" for key in labels)
        await self._call(self._client.content.Update, request)

    async def _is_unpacked(self, chain_id: str) -> bool:
        exists = False
        with ignore_not_found():
            request = snapshots_pb.StatSnapshotRequest(snapshotter=_SNAPSHOTTER, key=chain_id)
            await self._call(self._client.snapshots.Stat, request)
            exists = True
        return exists

    async def _unpack(self, image: contents.Contents, lease: str) -> None:
        chain = chain_ids(image.diff_ids)
        for blob, diff_id, name, parent in zip(image.layers, image.diff_ids, chain, ["", *chain], strict=False):
            if await self._is_unpacked(name):
                continue
            key = f"{lease}-{name}"
            prepare = snapshots_pb.PrepareSnapshotRequest(snapshotter=_SNAPSHOTTER, key=key, parent=parent)
            mounts = (await self._call(self._client.snapshots.Prepare, prepare, lease)).mounts
            diff = images_pb.Descriptor(media_type=blob.media_type, digest=blob.digest, size=blob.size)
            apply = ApplyRequest(diff=diff, mounts=mounts)
            # Other images with this id would get the layer too.
            if (await self._call(self._client.diff.Apply, apply, lease, _LAYER_TIMEOUT)).applied.digest != diff_id:
                raise ContainerRuntimeError(f"the layer {blob.digest} is not what its image says")
            with contextlib.suppress(ExistsError):
                commit = snapshots_pb.CommitSnapshotRequest(snapshotter=_SNAPSHOTTER, name=name, key=key)
                await self._call(self._client.snapshots.Commit, commit, lease, _LAYER_TIMEOUT)
        await self._label(image.config, {f"{_KEEPS}.snapshot.{_SNAPSHOTTER}": _top(image)})

    async def _view(self, chain_id: str, lease: str) -> snapshots_pb.Mount:
        request = snapshots_pb.ViewSnapshotRequest(snapshotter=_SNAPSHOTTER, key=lease, parent=chain_id)
        try:
            response = await self._call(self._client.snapshots.View, request, lease)
        except ContainerRuntimeError as failure:
            # A power cut has taken the top layer's folder, and only this error tells where to restore it.
            if not (lost := _LOST_FOLDER.search(str(failure))):
                raise
            with contextlib.suppress(OSError):
                await asyncio.to_thread(make_folder, Path(lost[1]))
            response = await self._call(self._client.snapshots.View, request, lease)
        if (kinds := [mount.type for mount in response.mounts]) not in (["bind"], ["overlay"]):
            raise ContainerRuntimeError(f"containerd asks for unsupported mounts: {kinds}", reason="RuntimeUnsuitable")
        return response.mounts[0]

    @contextlib.asynccontextmanager
    async def _lease(self) -> AsyncIterator[str]:
        """The name of a lease, and of the view that may be made under it."""
        name = f"kybern-{uuid.uuid4()}"
        expiry = (self._clock.now() + _LEASE_DURATION).isoformat(timespec="seconds")
        await self._call(self._client.leases.Create, leases_pb.CreateRequest(id=name, labels={_EXPIRY_LABEL: expiry}))
        try:
            yield name
        finally:
            # A failure must not hide the caller's result, and the lease expires anyway.
            with contextlib.suppress(ContainerRuntimeError):
                await self._call(self._client.leases.Delete, leases_pb.DeleteRequest(id=name))
                view = snapshots_pb.RemoveSnapshotRequest(snapshotter=_SNAPSHOTTER, key=name)
                await self._call(self._client.snapshots.Remove, view)

    async def _call(
        self,
        method: grpc.aio.UnaryUnaryMultiCallable[Q, A],
        request: Q,
        lease: str = "",
        seconds: float = REQUEST_TIMEOUT,
    ) -> A:
        with self._client.translate_errors():
            return await method(request, metadata=self._metadata(lease), timeout=seconds)

    def _metadata(self, lease: str = "") -> tuple[tuple[str, str], ...]:
        return (("containerd-namespace", self._namespace), *([("containerd-lease", lease)] if lease else []))


def _blob_file(snapshot: Path, digest: str) -> Path | None:
    """The API gives only a stream, and a copy of a large layer could fill the disk. No start depends on this path."""
    root = snapshot.parent.parent.parent.parent
    return root / "io.containerd.content.v1.content/blobs" / digest.replace(":", "/") if is_digest(digest) else None


def _top(image: contents.Contents) -> str:
    return chain_ids(image.diff_ids)[-1] if image.diff_ids else ""
