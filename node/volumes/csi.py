"""Volumes of storage drivers (CSI): staged on the host once, published for each pod.

Paths follow the kubelet's layout, which drivers expect. `vol_data.json` next to each published volume records how to
unpublish it.
"""

from __future__ import annotations

import asyncio
import base64
import hashlib
import json
import logging
import os
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from weakref import WeakValueDictionary

import grpc.aio

from kybern.api.errors import StatusError
from kybern.api.types import Pod
from kybern.api.types.pods import Volume
from kybern.pb.csi import csi_pb2 as pb
from kybern.pb.csi import csi_pb2_grpc
from node.volumes.csi_drivers import Driver, Drivers, channel, said
from node.volumes.interface import Blocking, Sources, VolumeError

log = logging.getLogger(__name__)

_SECONDS = 120.0
_DATA = "vol_data.json"
_PLUGINS = Path("plugins", "kubernetes.io", "csi")
_MODES = {
    "ReadWriteOnce": pb.VolumeCapability.AccessMode.SINGLE_NODE_WRITER,
    "ReadWriteOncePod": pb.VolumeCapability.AccessMode.SINGLE_NODE_WRITER,
    "ReadOnlyMany": pb.VolumeCapability.AccessMode.MULTI_NODE_READER_ONLY,
    "ReadWriteMany": pb.VolumeCapability.AccessMode.MULTI_NODE_MULTI_WRITER,
}


@dataclass(frozen=True, slots=True)
class Wanted:
    """A volume of a driver, as a PersistentVolume or a pod describes it."""

    driver: str
    handle: str
    # Names its folders: that of the PersistentVolume, or of the pod's volume.
    name: str
    attributes: Mapping[str, str] = field(default_factory=dict)
    fs_type: str = ""
    options: tuple[str, ...] = ()
    modes: tuple[str, ...] = ("ReadWriteOnce",)
    read_only: bool = False
    block: bool = False
    ephemeral: bool = False
    # Namespace and name of the Secrets for staging, publishing and growing.
    stage_secret: tuple[str, str] | None = None
    publish_secret: tuple[str, str] | None = None
    expand_secret: tuple[str, str] | None = None


def of_persistent(name: str, spec: Mapping[str, Any], *, read_only: bool) -> Wanted:
    """What the spec of a PersistentVolume asks for. Pure."""
    csi = spec["csi"]

    def secret(key: str) -> tuple[str, str] | None:
        found = csi.get(key)
        return (found.get("namespace", ""), found.get("name", "")) if found else None

    return Wanted(
        driver=csi["driver"],
        handle=csi["volumeHandle"],
        name=name,
        attributes=csi.get("volumeAttributes") or {},
        fs_type=csi.get("fsType", ""),
        options=tuple(spec.get("mountOptions") or ()),
        modes=tuple(spec.get("accessModes") or ("ReadWriteOnce",)),
        read_only=read_only or bool(csi.get("readOnly")),
        block=spec.get("volumeMode") == "Block",
        stage_secret=secret("nodeStageSecretRef"),
        publish_secret=secret("nodePublishSecretRef"),
        expand_secret=secret("nodeExpandSecretRef"),
    )


def of_pod(pod: Pod, volume: Volume) -> Wanted:
    """What a pod's own volume asks for; the driver makes it, and it goes with the pod. Pure."""
    source = volume.csi
    assert source is not None  # noqa: S101 - asked before
    handle = "csi-" + hashlib.sha256(f"{pod.namespace}{pod.uid}{volume.name}".encode()).hexdigest()
    secret = source.node_publish_secret_ref
    return Wanted(
        driver=source.driver,
        handle=handle,
        name=volume.name,
        attributes=source.volume_attributes,
        fs_type=source.fs_type,
        read_only=source.read_only,
        ephemeral=True,
        publish_secret=(pod.namespace, secret.name) if secret is not None else None,
    )


def capability(wanted: Wanted, group: int | None = None) -> pb.VolumeCapability:
    """The CSI capability for a volume. Pure."""
    mode = pb.VolumeCapability.AccessMode(mode=_MODES.get(wanted.modes[0], pb.VolumeCapability.AccessMode.UNKNOWN))
    if wanted.block:
        return pb.VolumeCapability(block=pb.VolumeCapability.BlockVolume(), access_mode=mode)
    given = "" if group is None else str(group)
    mount = pb.VolumeCapability.MountVolume(
        fs_type=wanted.fs_type, mount_flags=wanted.options, volume_mount_group=given
    )
    return pb.VolumeCapability(mount=mount, access_mode=mode)


def attachment_name(handle: str, driver: str, node: str) -> str:
    """The name of the VolumeAttachment of a volume to a node."""
    return "csi-" + hashlib.sha256(f"{handle}{driver}{node}".encode()).hexdigest()


def owns_files(wanted: Wanted, policy: str) -> bool:
    """Whether the driver's fsGroupPolicy gives the files to the pod's fsGroup. Pure."""
    if policy == "File":
        return True
    usual = bool(wanted.fs_type) and set(wanted.modes) <= {"ReadWriteOnce", "ReadWriteOncePod"}
    return policy in ("", "ReadWriteOnceWithFSType") and usual and not wanted.read_only


class CsiVolumes:
    """Sets up and tears down volumes; all calls are idempotent."""

    def __init__(
        self, drivers: Drivers, sources: Sources, read: Any, blocking: Blocking, root: Path, node: str
    ) -> None:
        """`read` as `node.volumes.persistent.Read`; `root` is the kubelet's folder."""
        self._drivers = drivers
        self._sources = sources
        self._read = read
        self._blocking = blocking
        self._root = root
        self._node = node
        # A volume is staged and unstaged by one pod at a time.
        self._locks: WeakValueDictionary[tuple[str, str], asyncio.Lock] = WeakValueDictionary()
        # By pod uid and name, the volumes whose driver has `requiresRepublish`.
        self._republished: dict[str, dict[str, Wanted]] = {}

    async def set_up(self, pod: Pod, wanted: Wanted) -> tuple[Path, bool]:
        """Publish a volume; returns its path and whether the pod's fsGroup should own the files.

        Raises:
            VolumeError: with the driver's message.
            StatusError: when the API does not answer.
        """
        driver = self._drivers.get(wanted.driver)
        settings = ((await self._read("csidrivers", wanted.driver, "")) or {}).get("spec") or {}
        if wanted.ephemeral and "Ephemeral" not in (settings.get("volumeLifecycleModes") or ()):
            text = f"volume mode Ephemeral not supported by driver {wanted.driver}"
            raise VolumeError(f"{text} (no CSIDriver object that allows it)")
        published: Mapping[str, str] = {}
        if not wanted.ephemeral and settings.get("attachRequired", True):
            published = await self._attached(wanted)
        context = {**wanted.attributes, **await self._about(pod, wanted, settings)}
        group = pod.spec.security_context.fs_group if driver.sets_group else None
        use = capability(wanted, group)
        target, staged = self._target(pod.uid, wanted), self._staged(wanted)
        stages = driver.stages and not wanted.ephemeral
        async with self._lock(wanted.driver, wanted.handle):
            await self._blocking(lambda: self._remember(pod.uid, wanted, target, staged if stages else None))
            if stages:
                request = pb.NodeStageVolumeRequest(
                    volume_id=wanted.handle,
                    publish_context=published,
                    staging_target_path=str(staged),
                    volume_capability=use,
                    secrets=await self._secrets(wanted.stage_secret),
                    volume_context=wanted.attributes,
                )
                await self._call(driver, "NodeStageVolume", request)
            publish = pb.NodePublishVolumeRequest(
                volume_id=wanted.handle,
                publish_context=published,
                staging_target_path=str(staged) if stages else "",
                target_path=str(target),
                volume_capability=use,
                readonly=wanted.read_only,
                secrets=await self._secrets(wanted.publish_secret),
                volume_context=context,
            )
            await self._call(driver, "NodePublishVolume", publish)
        if settings.get("requiresRepublish"):
            self._republished.setdefault(pod.uid, {})[wanted.name] = wanted
        owned = not wanted.block and group is None and owns_files(wanted, settings.get("fsGroupPolicy", ""))
        return target, owned

    async def republish(self, pod: Pod) -> None:
        """Publish the pod's volumes again where the driver asks for it, typically to rotate secrets."""
        for wanted in list(self._republished.get(pod.uid, {}).values()):
            try:
                await self.set_up(pod, wanted)
            except (VolumeError, StatusError, OSError) as error:
                log.warning("cannot republish volume %s of pod %s: %s", wanted.name, pod.key, error)

    def can_expand(self) -> bool:
        """Whether `expand` can work for any volume."""
        return self._drivers.can_expand()

    async def expand(self, pod: Pod, wanted: Wanted, size_bytes: int) -> None:
        """Grow the file system of a volume that is published for the pod.

        Raises:
            VolumeError: with the driver's message.
            StatusError: when the API does not answer.
        """
        driver = self._drivers.get(wanted.driver)
        request = pb.NodeExpandVolumeRequest(
            volume_id=wanted.handle,
            volume_path=str(self._target(pod.uid, wanted)),
            capacity_range=pb.CapacityRange(required_bytes=size_bytes),
            staging_target_path=str(self._staged(wanted)) if driver.stages else "",
            volume_capability=capability(wanted),
            secrets=await self._secrets(wanted.expand_secret),
        )
        async with self._lock(wanted.driver, wanted.handle):
            await self._call(driver, "NodeExpandVolume", request)

    async def tear_down(self, uid: str) -> None:
        """Unpublish all volumes of a pod.

        Raises:
            VolumeError: when a driver refuses or is gone; nothing is forgotten then.
        """
        self._republished.pop(uid, None)
        root = self._pod(uid)
        for file in await self._blocking(lambda: sorted(root.glob(f"*/{_DATA}"))):
            await self._take_away(file)

    async def _take_away(self, file: Path) -> None:
        data = json.loads(await self._blocking(file.read_text))
        driver, handle, target = self._drivers.get(data["driverName"]), data["volumeHandle"], Path(data["target"])
        async with self._lock(driver.name, handle):
            request = pb.NodeUnpublishVolumeRequest(volume_id=handle, target_path=str(target))
            await self._call(driver, "NodeUnpublishVolume", request)
            staged = data.get("staged")
            if staged and not await self._blocking(lambda: self._used(file, data)):
                unstage = pb.NodeUnstageVolumeRequest(volume_id=handle, staging_target_path=staged)
                await self._call(driver, "NodeUnstageVolume", unstage)
                await self._blocking(lambda: _remove_empty(Path(staged)))
                await self._blocking(lambda: _remove_empty(Path(staged).parent))

            def forget() -> None:
                _remove_empty(target)
                # Remove only our own files, in case the driver left something mounted.
                file.unlink()
                # The volume's folder, and those of the pod above it: `pods/UID/volumes/kubernetes.io~csi`.
                for folder in file.parents[:4]:
                    _remove_empty(folder)

            await self._blocking(forget)

    def _lock(self, driver: str, handle: str) -> asyncio.Lock:
        return self._locks.setdefault((driver, handle), asyncio.Lock())

    # --- places

    def _pod(self, uid: str) -> Path:
        return self._root / "pods" / uid / "volumes" / "kubernetes.io~csi"

    def _target(self, uid: str, wanted: Wanted) -> Path:
        if wanted.block:
            return self._root / _PLUGINS / "volumeDevices" / "publish" / wanted.name / uid
        return self._pod(uid) / wanted.name / "mount"

    def _staged(self, wanted: Wanted) -> Path:
        if wanted.block:
            return self._root / _PLUGINS / "volumeDevices" / "staging" / wanted.name
        digest = hashlib.sha256(wanted.handle.encode()).hexdigest()
        return self._root / _PLUGINS / wanted.driver / digest / "globalmount"

    def _remember(self, uid: str, wanted: Wanted, target: Path, staged: Path | None) -> None:
        folder = self._pod(uid) / wanted.name
        for path in (folder, target.parent, *([staged] if staged is not None else [])):
            path.mkdir(parents=True, exist_ok=True, mode=0o750)
        data = {"driverName": wanted.driver, "volumeHandle": wanted.handle, "target": str(target)}
        if staged is not None:
            data["staged"] = str(staged)
        # Must survive a power cut: without it the volume could never be unpublished.
        with (folder / f"{_DATA}.new").open("w") as file:
            json.dump(data, file)
            file.flush()
            os.fsync(file.fileno())
        Path(file.name).replace(folder / _DATA)

    def _used(self, own: Path, data: Mapping[str, str]) -> bool:
        """Whether another pod has the same volume staged."""
        others = (f for f in self._root.glob(f"pods/*/volumes/kubernetes.io~csi/*/{_DATA}") if f != own)
        return any(json.loads(f.read_text()).get("staged") == data["staged"] for f in others)

    # --- what the driver is told

    async def _attached(self, wanted: Wanted) -> Mapping[str, str]:
        name = attachment_name(wanted.handle, wanted.driver, self._node)
        status = ((await self._read("volumeattachments", name, "")) or {}).get("status") or {}
        if not status.get("attached"):
            trouble = (status.get("attachError") or {}).get("message") or "the volume is not attached to this node yet"
            raise VolumeError(f"attachment {name} of volume {wanted.name}: {trouble}")
        told: Mapping[str, str] = status.get("attachmentMetadata") or {}
        return told

    async def _about(self, pod: Pod, wanted: Wanted, settings: Mapping[str, Any]) -> dict[str, str]:
        about: dict[str, str] = {}
        if settings.get("podInfoOnMount"):
            about = {
                "csi.storage.k8s.io/pod.name": pod.name,
                "csi.storage.k8s.io/pod.namespace": pod.namespace,
                "csi.storage.k8s.io/pod.uid": pod.uid,
                "csi.storage.k8s.io/serviceAccount.name": pod.spec.service_account_name,
                "csi.storage.k8s.io/ephemeral": str(wanted.ephemeral).lower(),
            }
        tokens = {}
        for asked in settings.get("tokenRequests") or ():
            audience = asked.get("audience", "")
            token = await self._sources.token(pod, audience, int(asked.get("expirationSeconds") or 3600))
            until = token.expires_at.isoformat().replace("+00:00", "Z")
            tokens[audience] = {"token": token.text, "expirationTimestamp": until}
        return about | ({"csi.storage.k8s.io/serviceAccount.tokens": json.dumps(tokens)} if tokens else {})

    async def _secrets(self, reference: tuple[str, str] | None) -> dict[str, str]:
        if reference is None:
            return {}
        secret = await self._sources.secret(*reference)
        if secret is None:
            raise VolumeError(f'secret "{reference[0]}/{reference[1]}" not found')
        return {key: base64.b64decode(value).decode(errors="replace") for key, value in secret.data.items()}

    async def _call(self, driver: Driver, method: str, request: Any) -> None:
        async with channel(driver.endpoint) as connection:
            try:
                await getattr(csi_pb2_grpc.NodeStub(connection), method)(request, timeout=_SECONDS)
            except grpc.aio.AioRpcError as error:
                raise VolumeError(said(error)) from None


def _remove_empty(path: Path) -> None:
    """Remove a mount point that a driver left behind, unless it has contents."""
    try:
        if path.is_dir():
            path.rmdir()
        else:
            path.unlink(missing_ok=True)
    except OSError:
        pass
