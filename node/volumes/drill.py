"""Keeps the pods of a drill from the volumes outside the cluster that they name without a claim.

The original may still use those volumes. Claims need no such check, because the restore has held them.
"""

from __future__ import annotations

from kybern.api.errors import Reason, StatusError
from kybern.api.helpers.backups import drills
from kybern.api.types import Pod
from kybern.api.types.pods import Volume
from kybern.config import settings
from node.volumes.interface import Sources, VolumeError
from node.volumes.placement import has_started


async def admit(pod: Pod, sources: Sources) -> None:
    """Check that a pod may have its volumes.

    Raises:
        VolumeError: when a volume must wait for the end of the drill, or the settings cannot be read.
    """
    volume = next(filter(_is_shared, pod.spec.volumes), None)
    if volume is None or has_started(pod):
        return
    try:
        is_drill = await _is_drill(sources)
    except (StatusError, ValueError) as error:
        raise VolumeError(f'volume "{volume.name}" waits until the node can read the settings: {error}') from error
    if is_drill:
        raise VolumeError(f'volume "{volume.name}" waits: {drills.withheld(drills.NO_SHARED_VOLUMES)}')


def _is_shared(volume: Volume) -> bool:
    # Read-only CSI volumes bring secrets and certificates. A reader of an NFS share can still hold locks there.
    return volume.nfs is not None or (volume.csi is not None and not volume.csi.read_only)


async def _is_drill(sources: Sources) -> bool:
    """Ask the API, because a node that has just joined may get its pods before it gets the stored settings."""
    try:
        stored = await sources.config_map(settings.NAMESPACE, settings.NAME)
    except StatusError as error:
        # Legacy (0.1.0): its masters, which have no drills, do not let nodes read the settings.
        if error.reason == Reason.FORBIDDEN:
            return False
        raise
    return stored is not None and bool(settings.parse(stored.data.get(settings.KEY, "")).get("drill"))
