"""Removes the directories of local volumes that are deleted.

Only a PersistentVolume that is being deleted gives its directory up, and its finalizer stays until that is gone. So a
directory without an object is never touched: an older backup may bring the object back.
"""

from __future__ import annotations

import asyncio
import logging
import shutil
from collections.abc import Callable, Collection, Iterable
from pathlib import Path
from typing import Any

from kybern.api.errors import Reason, StatusError
from kybern.api.kinds.core_volumes import LOCAL_FINALIZER, PERSISTENT_VOLUMES
from kybern.api.types import Object, Pod
from kybern.client.events import WARNING, EventRecorder
from kybern.client.informer import Informer
from kybern.client.interface import Client
from kybern.client.kinds import Kind
from node.volumes.interface import Blocking
from node.volumes.persistent import claim_of

log = logging.getLogger(__name__)

_RETRY = 10.0


class LocalVolume(Object):
    """A PersistentVolume; its parts stay JSON."""

    spec: dict[str, Any] = {}
    status: dict[str, Any] = {}


def due(volume: LocalVolume, pods: Iterable[Pod]) -> bool:
    """Whether a volume can go: it is deleted, and neither a claim nor a pod has it."""
    if not volume.deleting or LOCAL_FINALIZER not in volume.metadata.finalizers:
        return False
    if volume.status.get("phase") == "Bound":
        return False
    owner = volume.spec.get("claimRef") or {}
    return not any(
        (pod.namespace, claim_of(pod, mounted)) == (owner.get("namespace"), owner.get("name"))
        for pod in pods
        if not pod.finished
        for mounted in pod.spec.volumes
    )


def directory_of(volume: LocalVolume, others: Collection[LocalVolume]) -> Path | None:
    """The directory to remove for a deleted volume; None if its data must stay."""
    path = Path((volume.spec.get("hostPath") or {}).get("path") or "/")
    kept = volume.spec.get("persistentVolumeReclaimPolicy") != "Delete"
    shared = any((v.spec.get("hostPath") or {}).get("path") == str(path) for v in others if v.uid != volume.uid)
    # The provisioner names directories after their volumes; any other path is not ours.
    ours = path.is_absolute() and ".." not in path.parts and path.name.startswith(f"{volume.name}_")
    return path if ours and not kept and not shared else None


class Reclaimer:
    """Follows the local volumes of this node."""

    def __init__(
        self, client: Client, node: str, pods: Callable[[], Iterable[Pod]], events: EventRecorder, blocking: Blocking
    ) -> None:
        self._client = client
        self._pods = pods
        self._events = events
        self._blocking = blocking
        self._volumes = Informer(client, Kind(PERSISTENT_VOLUMES, LocalVolume), fields=f"spec.nodeName={node}")
        self._changed = asyncio.Event()
        self._volumes.on_change(lambda *_: self._changed.set())

    async def run(self) -> None:
        """Remove what is due until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._volumes.run(), name="local-volumes")
            while True:
                self._changed.clear()
                left = [v for v in self._volumes.all() if v.deleting and LOCAL_FINALIZER in v.metadata.finalizers]
                for volume in left:
                    if due(volume, self._pods()):
                        await self._remove(volume)
                try:
                    async with asyncio.timeout(_RETRY if left else None):
                        await self._changed.wait()
                except TimeoutError:
                    pass

    async def _remove(self, volume: LocalVolume) -> None:
        path = directory_of(volume, self._volumes.all())
        try:
            if path is not None:
                await self._blocking(lambda: shutil.rmtree(path) if path.exists() else None)
                log.info("removed %s: its volume is deleted", path)
            left = [f for f in volume.metadata.finalizers if f != LOCAL_FINALIZER]
            version = volume.metadata.resource_version
            patch = {"metadata": {"uid": volume.uid, "resourceVersion": version, "finalizers": left}}
            await self._client.patch(PERSISTENT_VOLUMES, volume.name, patch)
        except OSError as error:
            text = f"cannot remove {error.filename}: {error.strerror}"
            self._events.record(volume, "VolumeFailedDelete", text, type=WARNING)
        except StatusError as error:
            if error.reason not in (Reason.NOT_FOUND, Reason.CONFLICT):
                log.warning("volume %s cannot be let go: %s", volume.name, error)
