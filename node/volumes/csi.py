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
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from weakref import WeakValueDictionary

import grpc
import grpc.aio

from kybern import atomic_file
from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.helpers.volume_binding import unique_name
from kybern.api.syntax.file_names import FileName, below
from kybern.api.types import Node, Pod, decode
from kybern.api.types.pods import Volume
from kybern.pb.csi import csi_pb2 as pb
from kybern.pb.csi import csi_pb2_grpc
from node.volumes.csi_drivers import Driver, DriverRegistry, channel, error_message
from node.volumes.interface import Blocking, Sources, VolumeError
from node.volumes.staleness import report_stale

log = logging.getLogger(__name__)

_RPC_TIMEOUT = 120.0
_VOLUME_DATA_FILE = "vol_data.json"
_PLUGINS = Path("plugins", "kubernetes.io", "csi")
_MODES = {
    "ReadWriteOnce": pb.VolumeCapability.AccessMode.SINGLE_NODE_WRITER,
    "ReadWriteOncePod": pb.VolumeCapability.AccessMode.SINGLE_NODE_WRITER,
    "ReadOnlyMany": pb.VolumeCapability.AccessMode.MULTI_NODE_READER_ONLY,
    "ReadWriteMany": pb.VolumeCapability.AccessMode.MULTI_NODE_MULTI_WRITER,
}
# For drivers that tell them apart, and may refuse a second pod otherwise.
_MODES_BY_POD = _MODES | {
    "ReadWriteOnce": pb.VolumeCapability.AccessMode.SINGLE_NODE_MULTI_WRITER,
    "ReadWriteOncePod": pb.VolumeCapability.AccessMode.SINGLE_NODE_SINGLE_WRITER,
}


class DriverError(VolumeError):
    """A call to a driver has failed."""

    def __init__(self, message: str, code: grpc.StatusCode) -> None:
        super().__init__(message)
        self.code = code


@dataclass(frozen=True, slots=True)
class CsiVolumeSpec:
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

    @property
    def lifecycle(self) -> str:
        """As a CSIDriver's `volumeLifecycleModes` names it."""
        return "Ephemeral" if self.ephemeral else "Persistent"


def of_persistent(name: str, spec: Mapping[str, Any], *, read_only: bool) -> CsiVolumeSpec:
    """What the spec of a PersistentVolume asks for. Pure."""
    csi = spec["csi"]

    def secret(key: str) -> tuple[str, str] | None:
        reference = csi.get(key)
        return (reference.get("namespace", ""), reference.get("name", "")) if reference else None

    return CsiVolumeSpec(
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


def of_pod(pod: Pod, volume: Volume) -> CsiVolumeSpec:
    """What a pod's own volume asks for; the driver makes it, and it goes with the pod. Pure."""
    source = volume.csi
    assert source is not None  # noqa: S101 - asked before
    handle = "csi-" + hashlib.sha256(f"{pod.namespace}{pod.uid}{volume.name}".encode()).hexdigest()
    secret = source.node_publish_secret_ref
    return CsiVolumeSpec(
        driver=source.driver,
        handle=handle,
        name=volume.name,
        attributes=source.volume_attributes,
        fs_type=source.fs_type,
        read_only=source.read_only,
        ephemeral=True,
        publish_secret=(pod.namespace, secret.name) if secret is not None else None,
    )


def capability(volume_spec: CsiVolumeSpec, group: int | None = None, *, by_pod: bool = False) -> pb.VolumeCapability:
    """The CSI capability for a volume; `by_pod` as in `Driver.counts_writers`. Pure."""
    modes = _MODES_BY_POD if by_pod else _MODES
    mode = pb.VolumeCapability.AccessMode(mode=modes.get(volume_spec.modes[0], pb.VolumeCapability.AccessMode.UNKNOWN))
    if volume_spec.block:
        return pb.VolumeCapability(block=pb.VolumeCapability.BlockVolume(), access_mode=mode)
    mount_group = "" if group is None else str(group)
    mount = pb.VolumeCapability.MountVolume(
        fs_type=volume_spec.fs_type, mount_flags=volume_spec.options, volume_mount_group=mount_group
    )
    return pb.VolumeCapability(mount=mount, access_mode=mode)


def _pod_info(pod: Pod, volume_spec: CsiVolumeSpec) -> dict[str, str]:
    return {
        "csi.storage.k8s.io/pod.name": pod.name,
        "csi.storage.k8s.io/pod.namespace": pod.namespace,
        "csi.storage.k8s.io/pod.uid": pod.uid,
        "csi.storage.k8s.io/serviceAccount.name": pod.spec.service_account_name,
        "csi.storage.k8s.io/ephemeral": str(volume_spec.ephemeral).lower(),
    }


def attachment_name(handle: str, driver: str, node: str) -> str:
    """The name of the VolumeAttachment of a volume to a node."""
    return "csi-" + hashlib.sha256(f"{handle}{driver}{node}".encode()).hexdigest()


def supports_fs_group(volume_spec: CsiVolumeSpec, policy: str) -> bool:
    """Whether the driver's fsGroupPolicy gives the files to the pod's fsGroup. Pure."""
    if volume_spec.read_only:
        return False
    if policy == "File":
        return True
    single_node = not {"ReadWriteOnce", "ReadWriteOncePod"}.isdisjoint(volume_spec.modes)
    return policy in ("", "ReadWriteOnceWithFSType") and bool(volume_spec.fs_type) and single_node


class CsiVolumes:
    """Sets up and tears down volumes; all calls are idempotent."""

    def __init__(
        self, drivers: DriverRegistry, sources: Sources, read: Any, blocking: Blocking, root: Path, node: str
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
        self._reporting = asyncio.Lock()
        # A driver may refuse to stage a volume again for a pod with another fsGroup. One that has restarted is asked
        # again, since its mounts may have died with it.
        self._staged_by: dict[Path, Driver] = {}
        # By pod uid and name, the volumes whose driver has `requiresRepublish`.
        self._republished: dict[str, dict[str, CsiVolumeSpec]] = {}

    async def set_up(self, pod: Pod, volume_spec: CsiVolumeSpec) -> tuple[Path, bool]:
        """Publish a volume; returns its path and whether the pod's fsGroup should own the files.

        Raises:
            VolumeError: with the driver's message.
            StatusError: when the API does not answer.
        """
        driver = self._drivers.get(volume_spec.driver)
        settings = ((await self._read("csidrivers", volume_spec.driver, "")) or {}).get("spec") or {}
        if volume_spec.lifecycle not in (settings.get("volumeLifecycleModes") or ("Persistent",)):
            text = f"volume mode {volume_spec.lifecycle} not supported by driver {volume_spec.driver}"
            raise VolumeError(f"{text} (no CSIDriver object that allows it)")
        published: Mapping[str, str] = {}
        attaches = not volume_spec.ephemeral and settings.get("attachRequired", True)
        if attaches:
            published = await self._attached(volume_spec)
        context = {**volume_spec.attributes, **(_pod_info(pod, volume_spec) if settings.get("podInfoOnMount") else {})}
        secrets: dict[str, str] = {}
        # Drivers log the context, so newer ones want their tokens among the secrets.
        (secrets if settings.get("serviceAccountTokenInSecrets") else context).update(await self._tokens(pod, settings))
        group = pod.spec.security_context.fs_group if driver.sets_group else None
        use = capability(volume_spec, group, by_pod=driver.counts_writers)
        target, staged = self._target(pod.uid, volume_spec), self._staged(volume_spec)
        stages = driver.stages and not volume_spec.ephemeral
        async with self._lock(volume_spec.driver, volume_spec.handle):
            await self._blocking(
                lambda: self._save_volume_data(pod.uid, volume_spec, target, staged if stages else None, attaches)
            )
            if attaches:
                await self.report_in_use()
                # Only now is the attachment safe from the controller, which may have deleted it meanwhile.
                published = await self._attached(volume_spec)
            # After any failure below, the next attempt stages again.
            is_staged = self._staged_by.pop(staged, None) is driver
            if stages and not is_staged:
                request = pb.NodeStageVolumeRequest(
                    volume_id=volume_spec.handle,
                    publish_context=published,
                    staging_target_path=str(staged),
                    volume_capability=use,
                    secrets=await self.secrets(volume_spec.stage_secret),
                    volume_context=volume_spec.attributes,
                )
                await self._call(driver, "NodeStageVolume", request)
            publish = pb.NodePublishVolumeRequest(
                volume_id=volume_spec.handle,
                publish_context=published,
                staging_target_path=str(staged) if stages else "",
                target_path=str(target),
                volume_capability=use,
                readonly=volume_spec.read_only,
                secrets=await self.secrets(volume_spec.publish_secret) | secrets,
                volume_context=context,
            )
            await self._call(driver, "NodePublishVolume", publish)
            if stages:
                self._staged_by[staged] = driver
        if settings.get("requiresRepublish"):
            self._republished.setdefault(pod.uid, {})[volume_spec.name] = volume_spec
        owned = (
            not volume_spec.block
            and group is None
            and supports_fs_group(volume_spec, settings.get("fsGroupPolicy", ""))
        )
        return target, owned

    async def republish(self, pod: Pod) -> None:
        """Publish the pod's volumes again where the driver asks for it, typically to rotate secrets."""
        for volume_spec in list(self._republished.get(pod.uid, {}).values()):
            try:
                await self.set_up(pod, volume_spec)
            except (VolumeError, StatusError, OSError) as error:
                log.warning("cannot republish volume %s of pod %s: %s", volume_spec.name, pod.key, error)
                report_stale(pod, f"volume {volume_spec.name}", error)

    def can_expand(self, driver: str = "") -> bool:
        """Whether `expand` can work for a driver's volumes, or for those of any."""
        return self._drivers.can_expand(driver)

    async def expand(self, pod: Pod, volume_spec: CsiVolumeSpec, size_bytes: int) -> None:
        """Grow the file system of a volume that is published for the pod.

        Raises:
            VolumeError: with the driver's message.
            StatusError: when the API does not answer.
        """
        driver = self._drivers.get(volume_spec.driver)
        request = pb.NodeExpandVolumeRequest(
            volume_id=volume_spec.handle,
            volume_path=str(self._target(pod.uid, volume_spec)),
            capacity_range=pb.CapacityRange(required_bytes=size_bytes),
            staging_target_path=str(self._staged(volume_spec)) if driver.stages else "",
            volume_capability=capability(volume_spec, by_pod=driver.counts_writers),
            secrets=await self.secrets(volume_spec.expand_secret),
        )
        async with self._lock(volume_spec.driver, volume_spec.handle):
            await self._call(driver, "NodeExpandVolume", request)

    async def tear_down(self, uid: str) -> None:
        """Unpublish all volumes of a pod.

        Raises:
            VolumeError: when a driver refuses or is gone; its volume is not forgotten then.
        """
        self._republished.pop(uid, None)
        root, failure = self._pod(uid), None
        for file in await self._blocking(lambda: sorted(root.glob(f"*/{_VOLUME_DATA_FILE}"))):
            try:
                await self._unpublish(file)
            except VolumeError as error:
                # One driver's trouble must not keep the other volumes from their next node.
                failure = failure or error
        if failure is not None:
            raise failure

    async def _unpublish(self, file: Path) -> None:
        data = json.loads(await self._blocking(file.read_text))
        driver, handle, target = self._drivers.get(data["driverName"]), data["volumeHandle"], Path(data["target"])
        async with self._lock(driver.name, handle):
            request = pb.NodeUnpublishVolumeRequest(volume_id=handle, target_path=str(target))
            await self._call(driver, "NodeUnpublishVolume", request)
            staged = data.get("staged")
            if staged and not await self._blocking(lambda: self._used(file, data)):
                # Before the call: one that times out may still succeed.
                self._staged_by.pop(Path(staged), None)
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
        if "inUse" in data:
            # It is unmounted whether or not the API hears of it; `resync` tells it later.
            with suppress(StatusError):
                await self.report_in_use()

    async def report_in_use(self) -> None:
        """Write the attached volumes that may be mounted to the Node's status.volumesInUse, which holds off detaching.

        Raises:
            StatusError: when the API does not answer.
        """
        client = self._sources.client
        async with self._reporting:
            names = await self._blocking(lambda: sorted({d["inUse"] for _, d in self._records() if "inUse" in d}))
            if decode(await client.get(resources.NODES, self._node), Node).status.volumes_in_use != tuple(names):
                patch = {"status": {"volumesInUse": names or None}}
                await client.patch(resources.NODES, self._node, patch, subresource="status")

    async def resync(self) -> None:
        """Make up for a report that failed, on a node that has drivers."""
        if self._drivers.registered():
            try:
                await self.report_in_use()
            except (StatusError, OSError) as error:
                log.info("cannot report the volumes in use: %s", error)

    def _lock(self, driver: str, handle: str) -> asyncio.Lock:
        return self._locks.setdefault((driver, handle), asyncio.Lock())

    # --- places

    def _pod(self, uid: str) -> Path:
        return below(self._root / "pods", FileName(uid)) / "volumes" / "kubernetes.io~csi"

    def _target(self, uid: str, volume_spec: CsiVolumeSpec) -> Path:
        if volume_spec.block:
            return below(self._root / _PLUGINS / "volumeDevices/publish", FileName(volume_spec.name), FileName(uid))
        return below(self._pod(uid), FileName(volume_spec.name)) / "mount"

    def _staged(self, volume_spec: CsiVolumeSpec) -> Path:
        if volume_spec.block:
            return below(self._root / _PLUGINS / "volumeDevices/staging", FileName(volume_spec.name))
        digest = hashlib.sha256(volume_spec.handle.encode()).hexdigest()
        return below(self._root / _PLUGINS, FileName(volume_spec.driver), FileName(digest)) / "globalmount"

    def _save_volume_data(
        self, uid: str, volume_spec: CsiVolumeSpec, target: Path, staged: Path | None, attached: bool
    ) -> None:
        folder = below(self._pod(uid), FileName(volume_spec.name))
        for path in (folder, target.parent, *([staged] if staged is not None else [])):
            # Not `exist_ok`, whose stat would hang on a staged volume whose server is down.
            atomic_file.make_directories(path.parent)
            with suppress(FileExistsError):
                path.mkdir(mode=0o750)
                atomic_file.sync_directory(path.parent)
        data = {"driverName": volume_spec.driver, "volumeHandle": volume_spec.handle, "target": str(target)}
        # What a kubelet's file has besides, which drivers and their tools read.
        data |= {"specVolID": volume_spec.name, "nodeName": self._node, "volumeLifecycleMode": volume_spec.lifecycle}
        data["attachmentID"] = attachment_name(volume_spec.handle, volume_spec.driver, self._node)
        if staged is not None:
            data["staged"] = str(staged)
        if attached:
            data["inUse"] = unique_name(volume_spec.driver, volume_spec.handle)
        # Must survive a power cut: without it the volume could never be unpublished.
        atomic_file.write(folder / _VOLUME_DATA_FILE, json.dumps(data).encode())

    def _used(self, own: Path, data: Mapping[str, str]) -> bool:
        """Whether another pod has the same volume staged."""
        return any(file != own and other.get("staged") == data["staged"] for file, other in self._records())

    def _records(self) -> Iterator[tuple[Path, Mapping[str, str]]]:
        for file in self._root.glob(f"pods/*/volumes/kubernetes.io~csi/*/{_VOLUME_DATA_FILE}"):
            # A pod that is torn down at the same time removes its own.
            with suppress(FileNotFoundError):
                yield file, json.loads(file.read_text())

    # --- what the driver is told

    async def _attached(self, volume_spec: CsiVolumeSpec) -> Mapping[str, str]:
        name = attachment_name(volume_spec.handle, volume_spec.driver, self._node)
        attachment = await self._read("volumeattachments", name, "") or {}
        if "deletionTimestamp" in (attachment.get("metadata") or {}):
            raise VolumeError(f"attachment {name} of volume {volume_spec.name}: the volume is being detached")
        status = attachment.get("status") or {}
        if not status.get("attached"):
            message = (status.get("attachError") or {}).get("message") or "the volume is not attached to this node yet"
            raise VolumeError(f"attachment {name} of volume {volume_spec.name}: {message}")
        metadata: Mapping[str, str] = status.get("attachmentMetadata") or {}
        return metadata

    async def _tokens(self, pod: Pod, settings: Mapping[str, Any]) -> dict[str, str]:
        tokens = {}
        for token_request in settings.get("tokenRequests") or ():
            audience = token_request.get("audience", "")
            token = await self._sources.token(pod, audience, int(token_request.get("expirationSeconds") or 3600))
            until = token.expires_at.isoformat().replace("+00:00", "Z")
            tokens[audience] = {"token": token.text, "expirationTimestamp": until}
        return {"csi.storage.k8s.io/serviceAccount.tokens": json.dumps(tokens)} if tokens else {}

    async def secrets(self, reference: tuple[str, str] | None) -> dict[str, str]:
        """The contents of the Secret with this namespace and name. Raises VolumeError if it is missing."""
        if reference is None:
            return {}
        secret = await self._sources.secret(*reference)
        if secret is None:
            raise VolumeError(f'secret "{reference[0]}/{reference[1]}" not found')
        return {key: base64.b64decode(value).decode(errors="replace") for key, value in secret.data.items()}

    async def _call(self, driver: Driver, method: str, request: Any) -> None:
        async with channel(driver.endpoint) as connection:
            try:
                await getattr(csi_pb2_grpc.NodeStub(connection), method)(request, timeout=_RPC_TIMEOUT)
            except grpc.aio.AioRpcError as error:
                raise DriverError(error_message(error), error.code()) from None


def _remove_empty(path: Path) -> None:
    """Remove a mount point that a driver left behind, unless it has contents."""
    try:
        if path.is_dir():
            path.rmdir()
        else:
            path.unlink(missing_ok=True)
    except OSError:
        pass
