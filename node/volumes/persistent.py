"""Persistent volumes on this node: from a pod's claim to the directory that holds its data.

Controllers bind claims; the node only follows them. The data outlives the pod.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, TypeAlias

from kybern.api.kinds.core_volumes import PROVISIONED_BY, PROVISIONER
from kybern.api.types import Pod
from kybern.api.types.pods import NfsSource, Volume
from node.volumes import csi, host_path
from node.volumes.csi import CsiVolumes
from node.volumes.interface import Blocking, Mounter, VolumeError

# Reads an object as a document: plural, name, namespace; None when there is none. Raises StatusError.
Read: TypeAlias = Callable[[str, str, str], Awaitable[Mapping[str, Any] | None]]

CLAIMS, VOLUMES = "persistentvolumeclaims", "persistentvolumes"


def claim_of(pod: Pod, volume: Volume) -> str:
    """The name of the claim behind a volume; empty when it has none."""
    if volume.persistent_volume_claim is not None:
        return volume.persistent_volume_claim.claim_name
    return f"{pod.name}-{volume.name}" if volume.ephemeral is not None else ""


def is_laid_out(volume: Volume) -> bool:
    """Whether the node writes the volume's files, from API objects or from an image."""
    sources = (volume.config_map, volume.secret, volume.downward_api, volume.projected, volume.image)
    return any(source is not None for source in sources)


def is_read_only(volume: Volume) -> bool:
    """Whether the whole volume is read-only: the pod wants it so, or it can be no other."""
    if is_laid_out(volume):
        return True
    sources = (volume.persistent_volume_claim, volume.nfs, volume.csi)
    return any(source is not None and source.read_only for source in sources)


class PersistentVolumes:
    """Makes volumes usable whose data outlives the pod."""

    def __init__(self, read: Read, mounter: Mounter, blocking: Blocking, csi: CsiVolumes) -> None:
        self._csi = csi
        self._read = read
        self._mounter = mounter
        self._blocking = blocking

    async def set_up(self, pod: Pod, volume: Volume, path: Path) -> Path:
        """The directory of the data; `path` is where something can be mounted.

        Raises:
            VolumeError: when the claim is not bound, or its volume cannot be had here.
            StatusError: when the API does not answer.
        """
        if volume.nfs is not None:
            return await self._nfs(volume.nfs, (), path)
        if volume.csi is not None:
            return await self._driven(pod, csi.of_pod(pod, volume))
        name = claim_of(pod, volume)
        claim = await self._read(CLAIMS, name, pod.namespace)
        if claim is None:
            raise VolumeError(f'persistentvolumeclaim "{name}" not found')
        named = str((claim.get("spec") or {}).get("volumeName") or "")
        found = await self._read(VOLUMES, named, "") if named else None
        spec = bound(pod, volume, claim, found)
        if "csi" in spec:
            return await self._driven(pod, csi.of_persistent(named, spec, read_only=is_read_only(volume)))
        if spec.get("volumeMode") == "Block":
            device = Path((spec.get("local") or spec.get("hostPath") or {}).get("path") or "/")
            # A link, such as one of /dev/disk/by-id, may lead to another device after the next start.
            return await self._blocking(lambda: host_path.prepare(device, "BlockDevice").resolve())
        if "hostPath" in spec:
            source = spec["hostPath"]
            if found is not None and is_provisioned_here(found):
                await self._blocking(lambda: _provision(Path(source["path"]), pod.spec.security_context.fs_group))
            return await self._blocking(lambda: host_path.prepare(Path(source["path"]), source.get("type", "")))
        if "local" in spec:
            place = Path(spec["local"]["path"])
            context = pod.spec.security_context

            def prepare() -> Path:
                found = host_path.prepare(place, "Directory")
                if context.fs_group is not None:
                    give(found, context.fs_group, always=context.fs_group_change_policy != "OnRootMismatch")
                return found

            return await self._blocking(prepare)
        if "nfs" in spec:
            nfs = spec["nfs"]
            read_only = bool(nfs.get("readOnly")) or is_read_only(volume)
            share = NfsSource(server=nfs["server"], path=nfs["path"], read_only=read_only)
            return await self._nfs(share, spec.get("mountOptions") or (), path)
        kind = next((name for name in spec if name in _KINDS), "of an unknown kind")
        raise VolumeError(f"persistent volumes of the kind {kind} are not supported on this node")

    async def _driven(self, pod: Pod, wanted: csi.Wanted) -> Path:
        path, owned = await self._csi.set_up(pod, wanted)
        context = pod.spec.security_context
        if owned and context.fs_group is not None:
            group, always = context.fs_group, context.fs_group_change_policy != "OnRootMismatch"
            await self._blocking(lambda: give(path, group, always=always))
        return path

    async def _nfs(self, source: NfsSource, options: Sequence[str], path: Path) -> Path:
        chosen = (*options, "ro") if source.read_only else tuple(options)

        def mount() -> Path:
            path.mkdir(parents=True, exist_ok=True)
            server = f"[{source.server}]" if ":" in source.server else source.server
            self._mounter.mount(f"{server}:{source.path}", path, "nfs", chosen)
            return path

        return await self._blocking(mount)


_KINDS = frozenset({
    "iscsi", "fc", "rbd", "cephfs", "glusterfs", "azureDisk", "azureFile", "awsElasticBlockStore",
    "gcePersistentDisk", "cinder", "vsphereVolume", "flexVolume", "portworxVolume", "scaleIO", "storageos",
})  # fmt: skip


def bound(pod: Pod, volume: Volume, claim: Mapping[str, Any], found: Mapping[str, Any] | None) -> Mapping[str, Any]:
    """The spec of the volume that a claim is bound to, if both agree. Pure.

    Raises:
        VolumeError: when they do not, or the claim is not this pod's.
    """
    meta = claim["metadata"]
    name = f"{meta['namespace']}/{meta['name']}"
    if volume.ephemeral is not None:
        owners = meta.get("ownerReferences") or ()
        if not any(owner.get("uid") == pod.uid for owner in owners):
            raise VolumeError(f"PVC {name} was not created for pod {pod.namespace}/{pod.name} (pod is not owner)")
    if not (claim.get("spec") or {}).get("volumeName") or (claim.get("status") or {}).get("phase") != "Bound":
        raise VolumeError(f"error processing PVC {name}: PVC is not bound")
    if found is None:
        raise VolumeError(f"error processing PVC {name}: its persistent volume does not exist")
    spec: Mapping[str, Any] = found.get("spec") or {}
    if (spec.get("claimRef") or {}).get("uid") != meta["uid"]:
        raise VolumeError(f"error processing PVC {name}: PV {found['metadata']['name']} is bound to another claim")
    return spec


def is_provisioned_here(volume: Mapping[str, Any]) -> bool:
    """Whether a PersistentVolume is a directory of the built-in provisioner."""
    return bool((volume["metadata"].get("annotations") or {}).get(PROVISIONED_BY) == PROVISIONER)


def _provision(path: Path, group: int | None) -> None:
    """Create a volume's directory for whatever user its pods run as. Its parent keeps the host's users out."""
    path.parent.mkdir(0o700, parents=True, exist_ok=True)
    path.mkdir(exist_ok=True)
    # Once a pod has put something there or has taken it over, its permissions are that pod's business.
    if path.stat().st_uid == os.geteuid() and not any(path.iterdir()):
        if group is not None:
            os.chown(path, -1, group)
        path.chmod(0o777 if group is None else 0o2777)


def give(root: Path, group: int, *, always: bool) -> None:
    """Apply fsGroup to a directory recursively, without following links."""
    top = root.stat()
    if not always and top.st_gid == group and top.st_mode & stat.S_ISGID:
        return
    for folder, _, files in os.walk(root, topdown=False):
        for name in files:
            _give(Path(folder, name), group, 0o660)
        # The root comes last: as long as it does not fit, the work is not done.
        _give(Path(folder), group, 0o2770)


def _give(path: Path, group: int, mode: int) -> None:
    found = path.lstat()
    if stat.S_ISLNK(found.st_mode):
        return
    if found.st_gid != group:
        os.chown(path, -1, group, follow_symlinks=False)
    wanted = stat.S_IMODE(found.st_mode) | mode
    if stat.S_IMODE(path.lstat().st_mode) != wanted:
        path.chmod(wanted)
