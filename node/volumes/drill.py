"""Keeps the pods of a drill from the volumes outside the cluster that they name without a claim.

The original may still use those volumes. Claims need no such check, because the restore has held them.
A cloud's controller waits too: it would point the original's load balancers at the drill's nodes.
"""

from __future__ import annotations

import os
from functools import partial
from pathlib import Path

from kybern.api.errors import StatusError
from kybern.api.records.backups import drills
from kybern.api.types import Pod
from kybern.api.types.cluster import CLOUD_UNINITIALIZED
from kybern.api.types.pods import Volume
from kybern.config import settings
from kybern.linux import file_systems_in
from node.volumes import host_path
from node.volumes.interface import Sources, VolumeError
from node.volumes.manager import VolumeManager
from node.volumes.placement import has_started

_MOUNTINFO = Path("/proc/self/mountinfo")
_NETWORK_FILE_SYSTEMS = frozenset({
    "nfs", "nfs4", "cifs", "smb3", "ceph", "lustre", "gfs2", "ocfs2",
    "fuse.ceph-fuse", "fuse.glusterfs", "fuse.juicefs", "fuse.rclone", "fuse.s3fs", "fuse.sshfs",
})  # fmt: skip


async def admit(pod: Pod, volumes: VolumeManager) -> None:
    """Check that a pod may have its volumes.

    Raises:
        VolumeError: when a volume must wait for the end of the drill, or the settings cannot be read.
    """
    if has_started(pod):
        return
    if _is_cloud_controller(pod):
        subject, withheld = "the pod", drills.NO_CLOUD_CONTROLLER
    elif (volume := await _first_shared(pod, volumes)) is not None:
        subject, withheld = f'volume "{volume.name}"', drills.NO_SHARED_VOLUMES
    else:
        return
    try:
        is_drill = await _is_drill(volumes.sources)
    except (StatusError, ValueError) as error:
        raise VolumeError(f"{subject} waits until the node can read the settings: {error}") from error
    if is_drill:
        raise VolumeError(f"{subject} waits: {drills.withheld(withheld)}")


def _is_cloud_controller(pod: Pod) -> bool:
    """The toleration alone would not tell, because network plugins have it too."""
    is_named = any("cloud-controller-manager" in f"{each.name} {each.image}" for each in pod.spec.containers)
    # A toleration without a key is for every taint.
    return is_named and any(toleration.key in (CLOUD_UNINITIALIZED, "") for toleration in pod.spec.tolerations)


async def _first_shared(pod: Pod, volumes: VolumeManager) -> Volume | None:
    containers = (*pod.spec.init_containers, *pod.spec.containers)
    written = {mount.name for container in containers for mount in container.volume_mounts if not mount.read_only}
    for volume in pod.spec.volumes:
        if _is_shared(volume):
            return volume
        if volume.host_path is not None:
            path = Path(volume.host_path.path)
            if await volumes.probe(path, partial(_leads_to_share, path, written=volume.name in written)):
                return volume
    return None


def _leads_to_share(path: Path, *, written: bool) -> bool:
    """Whether a host path is on a network file system, or is written and contains such a file system. Blocks.

    Other host paths belong to the drill's own machine. Network plugins need them, and monitoring reads all of `/`.
    """
    # This makes an automounter mount the share.
    host_path.responds(path)
    real, types = Path(os.path.realpath(path)), file_systems_in(_MOUNTINFO.read_bytes())
    own = next((point for point in (real, *real.parents) if point in types), None)
    shares = (point for point, kind in types.items() if kind in _NETWORK_FILE_SYSTEMS)
    return any(share == own or (written and real in share.parents) for share in shares)


def _is_shared(volume: Volume) -> bool:
    # Read-only CSI volumes bring secrets and certificates. A reader of an NFS share can still hold locks there.
    return volume.nfs is not None or (volume.csi is not None and not volume.csi.read_only)


async def _is_drill(sources: Sources) -> bool:
    """Ask the API, because a node that has just joined may get its pods before it gets the stored settings."""
    stored = await sources.config_map(settings.NAMESPACE, settings.NAME)
    return stored is not None and bool(settings.parse(stored.data.get(settings.KEY, "")).get("drill"))
