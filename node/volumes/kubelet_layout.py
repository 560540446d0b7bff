"""Shows pods' volumes where a kubelet has them, for backup tools: `KUBELET_DIR/pods/UID/volumes/PLUGIN/NAME`.

The data stays where it is, and containers do not depend on this folder. It holds only bind mounts, links to devices
and empty directories, so nothing in it is removed recursively: that could delete a volume's data through a mount.
Storage drivers mount their volumes here themselves (`node.volumes.csi`). Everything here blocks.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from kybern.api.syntax.file_names import FileName, below
from kybern.api.types.pods import Volume
from node.volumes.interface import Mounter, VolumeError

LOCAL = "volumes/kubernetes.io~local-volume"
NFS = "volumes/kubernetes.io~nfs"
LOCAL_DEVICES = "volumeDevices/kubernetes.io~local-volume"
CSI_DEVICES = "volumeDevices/kubernetes.io~csi"
# By the field of a pod's volume.
_OF_POD = {
    "empty_dir": "volumes/kubernetes.io~empty-dir",
    "config_map": "volumes/kubernetes.io~configmap",
    "secret": "volumes/kubernetes.io~secret",
    "downward_api": "volumes/kubernetes.io~downward-api",
    "projected": "volumes/kubernetes.io~projected",
}
_DEVICES = (LOCAL_DEVICES, CSI_DEVICES)
# Secrets are below, and volumes that anybody may write to.
_MODE = 0o750


def place_of(volume: Volume) -> str:
    """`volumes/PLUGIN/NAME` for a volume that the node makes; empty for others. Pure."""
    return next(
        (f"{folder}/{volume.name}" for field, folder in _OF_POD.items() if getattr(volume, field) is not None), ""
    )


class KubeletLayout:
    """All calls are idempotent."""

    def __init__(self, kubelet_dir: Path, mounter: Mounter) -> None:
        self._pods = kubelet_dir / "pods"
        self._mounter = mounter

    def add(self, uid: str) -> None:
        """Make a pod's folder. Velero does not start on a node where a running pod has none.

        Raises:
            OSError: when the disk refuses.
        """
        below(self._pods, FileName(uid)).mkdir(_MODE, parents=True, exist_ok=True)

    def show(self, uid: str, place: str, source: Path) -> None:
        """Let a place in the pod's folder lead to a volume's directory or device, and no longer to an earlier one.

        Raises:
            VolumeError, OSError: when that fails. The place is then missing, so no tool takes it for an empty volume.
        """
        target = below(self._pods, FileName(uid), *map(FileName, place.split("/")))
        with suppress(OSError):
            if target.samefile(source):
                return
        for folder in reversed(target.parents[:3]):
            folder.mkdir(_MODE, exist_ok=True)
        if place.startswith(_DEVICES):
            target.unlink(missing_ok=True)
            target.symlink_to(source)
            return
        try:
            target.mkdir(_MODE)
        except FileExistsError:
            self._mounter.unmount_below(target)
        try:
            self._mounter.bind(source, target, slave=True)
        except VolumeError:
            target.rmdir()
            raise

    def remove(self, uid: str) -> None:
        """Remove a pod's folder, except for what drivers and others have put into it.

        Raises:
            VolumeError: when something cannot be unmounted.
        """
        root = below(self._pods, FileName(uid))
        for name in (*_OF_POD.values(), LOCAL, NFS, *_DEVICES):
            folder = below(root, *map(FileName, name.split("/")))
            with suppress(OSError):
                entries = list(folder.iterdir())
                self._mounter.unmount_below(folder)
                for entry in entries:
                    (entry.unlink if name in _DEVICES else entry.rmdir)()
                folder.rmdir()
        for folder in (root / "volumes", root / "volumeDevices", root):
            with suppress(OSError):
                folder.rmdir()
