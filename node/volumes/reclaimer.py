"""Removes the directories of local volumes that are deleted, and adopts those that have no identity yet.

Only a PersistentVolume that is being deleted gives its directory up, and its finalizer stays until that is gone. So a
directory without an object is never touched: an older backup may bring the object back.
"""

from __future__ import annotations

import asyncio
import errno
import logging
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from kybern import presence
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers.volume_binding import StorageObject, host_path_of
from kybern.api.kinds.core.volumes import LOCAL_FINALIZER, PERSISTENT_VOLUMES, VOLUME_IDENTITY
from kybern.api.records import replication
from kybern.api.types import Pod, decode
from kybern.api.types.base import Object, ObjectMeta
from kybern.client.events import WARNING, EventRecorder
from kybern.client.informer import Informer
from kybern.client.interface import Client
from kybern.client.kinds import Kind
from kybern.formats.trash import FOLDER, Claim, Removal, entries_in
from node.volumes import identity
from node.volumes.fs import tree
from node.volumes.interface import Blocking, VolumeError
from node.volumes.persistent import claim_of
from node.volumes.placement import Placement, has_started
from node.volumes.trash import Trash, claim_to_keep
from node.volumes.trash_keeper import TrashKeeper

log = logging.getLogger(__name__)

_RETRY_INTERVAL = 10.0
_ADOPT_INTERVAL = 30.0
# Directories on one disk that are removed at the same time.
_MAX_REMOVALS = 4


def pods_using(volume: StorageObject, pods: Iterable[Pod]) -> Iterator[Pod]:
    """The pods that name the volume's claim."""
    owner = volume.spec.get("claimRef") or {}
    for pod in pods:
        if pod.namespace == owner.get("namespace") and any(
            claim_of(pod, mounted) == owner.get("name") for mounted in pod.spec.volumes
        ):
            yield pod


def is_reclaimable(volume: StorageObject, pods: Iterable[Pod]) -> bool:
    """Whether a volume can go: it is deleted, and neither a claim nor a pod has it."""
    if not volume.deleting or LOCAL_FINALIZER not in volume.metadata.finalizers:
        return False
    if volume.status.get("phase") == "Bound":
        return False
    return all(pod.finished for pod in pods_using(volume, pods))


def directory_of(volume: StorageObject, others: Collection[StorageObject]) -> Path | None:
    """The directory to remove for a deleted volume; None if its data must stay."""
    path = Path(host_path_of(volume) or "/")
    kept = volume.spec.get("persistentVolumeReclaimPolicy") != "Delete"
    shared = any(Path(host_path_of(other)).is_relative_to(path) for other in others if other.uid != volume.uid)
    # The provisioner names directories after their volumes; any other path is not ours.
    ours = path.is_absolute() and ".." not in path.parts and path.name.startswith(f"{volume.name}_")
    # A replicated one goes with its file system.
    return path if ours and not kept and not shared and replication.of_volume(volume) is None else None


def remove_directory(trash: Trash, path: Path, recorded: str, claim_uid: str, kept: Claim | None = None) -> str:
    """Remove a volume's directory if it is the one that was made for it; otherwise say why it stays. Blocks.

    With `kept`, its files go to the trash as those of that claim.

    Raises:
        OSError: when it cannot be removed yet.
    """
    if path.is_symlink():
        return "it is a symbolic link"
    disk = identity.read(path)
    if disk.exists:
        verdict = identity.decide(disk, recorded=recorded, accepted="", used=True, fresh="")
        if isinstance(verdict, identity.DataLoss):
            return f"it {verdict.reason}"
        claims = identity.claims_of(path, disk.identity)
        # A restored store may have forgotten that the volume was rescued and bound to another claim.
        if claims and claims[-1] != claim_uid:
            return f"another claim has used it last, so it is set aside in {trash.discard(path, Removal.UNKNOWN)}"
    if disk.exists and kept is not None and not tree.is_empty(path):
        trash.discard(path, Removal.DELETED, kept)
    elif disk.exists or not presence.exists(path):
        trash.discard(path, Removal.ERASED)
    if recorded and not disk.exists and not disk.marked and not _is_in_trash(path, recorded):
        return "it does not exist; if its disk is not mounted, the data is still there"
    return ""


def _is_in_trash(path: Path, recorded: str) -> bool:
    records = (entry.record for entry in entries_in(path.parent / FOLDER))
    return any(record is not None and (record.path, record.identity) == (str(path), recorded) for record in records)


class Reclaimer:
    """Follows the local volumes of this node."""

    def __init__(
        self,
        client: Client,
        node: str,
        pods: Informer[Pod],
        events: EventRecorder,
        blocking: Blocking,
        placement: Placement,
        keeper: TrashKeeper | None,
    ) -> None:
        self._keeper = keeper
        if keeper is not None:
            keeper.on_shortage = self._report_shortage
        self._node = node
        self._client = client
        self._pods = pods
        self._events = events
        self._blocking = blocking
        self._placement = placement
        self._volumes = Informer(client, Kind(PERSISTENT_VOLUMES, StorageObject), fields=f"spec.nodeName={node}")
        self._changed = asyncio.Event()
        self._volumes.on_change(lambda *_: self._changed.set())
        # The uids of the volumes whose directories are dealt with, and whose finalizers are still to be removed.
        self._removed: set[str] = set()
        # By parent directory, so that a disk that hangs holds up only its own volumes.
        self._removal_limits: defaultdict[Path, asyncio.Semaphore] = defaultdict(
            lambda: asyncio.Semaphore(_MAX_REMOVALS)
        )

    async def run(self) -> None:
        """Adopt volumes and remove what is due, until cancelled."""
        # Early, so that fewer volumes count as old. A full disk must not keep volumes from being removed.
        with suppress(OSError):
            await self._placement.since()
        await self._pods.synced()
        removing: dict[str, asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._volumes.run(), name="local-volumes")
            tasks.create_task(self._adopt(), name="adopt-volumes")
            while True:
                self._changed.clear()
                removing = {uid: task for uid, task in removing.items() if not task.done()}
                left = [v for v in self._volumes.all() if v.deleting and LOCAL_FINALIZER in v.metadata.finalizers]
                self._removed &= {volume.uid for volume in left}
                for volume in left:
                    if volume.uid not in removing and is_reclaimable(volume, self._pods.all()):
                        removing[volume.uid] = tasks.create_task(self._reclaim(volume), name=f"reclaim-{volume.name}")
                with suppress(TimeoutError):
                    async with asyncio.timeout(_RETRY_INTERVAL if left else None):
                        await self._changed.wait()

    def _report_shortage(self, claim: str) -> None:
        # As in a kubelet's events, the node's name stands for its uid.
        node = Object(api_version="v1", kind="Node", metadata=ObjectMeta(self._node, uid=self._node))
        text = f"The deleted files of {claim} were purged before their time, because their disk is low on space"
        self._events.record(node, "TrashPurged", text, type=WARNING)

    async def _adopt(self) -> None:
        """Stored (0.1.0): protects the volumes that have no record yet, whether a pod uses them or not."""
        await self._volumes.synced()
        while True:
            for volume in list(self._volumes.all()):
                recorded = volume.metadata.annotations.get(VOLUME_IDENTITY, identity.UNKNOWN)
                if (
                    recorded == identity.UNKNOWN
                    and not volume.deleting
                    and host_path_of(volume)
                    and not replication.of_volume(volume)
                ):
                    try:
                        await self._placement.adopt(
                            volume, used=any(map(has_started, pods_using(volume, self._pods.all())))
                        )
                    except (VolumeError, StatusError, OSError) as error:
                        log.info("cannot adopt volume %s yet: %s", volume.name, error)
            await asyncio.sleep(_ADOPT_INTERVAL)

    async def _reclaim(self, cached: StorageObject) -> None:
        try:
            async with self._removal_limits[Path(host_path_of(cached)).parent]:
                # The cache may miss a change to Retain, or that another volume has taken the name.
                volume = decode(await self._client.get(PERSISTENT_VOLUMES, cached.name), StorageObject)
                if volume.uid == cached.uid and is_reclaimable(volume, self._pods.all()):
                    await self._remove(volume)
        except OSError as error:
            text = f"cannot remove {error.filename}: {error.strerror}"
            self._events.record(cached, "VolumeFailedDelete", text, type=WARNING)
        except StatusError as error:
            if error.reason not in (Reason.NOT_FOUND, Reason.CONFLICT):
                log.warning("volume %s cannot be let go: %s", cached.name, error)
                self._events.record(cached, "VolumeFailedDelete", f"cannot release it: {error}", type=WARNING)

    async def _remove(self, volume: StorageObject) -> None:
        path = directory_of(volume, self._volumes.all())
        if path is not None and volume.uid not in self._removed:
            if any(used.is_relative_to(path) for used in await self._paths_in_use()):
                raise OSError(errno.EBUSY, "a pod still uses it", str(path))
            recorded = volume.metadata.annotations.get(VOLUME_IDENTITY, "")
            trash, claim_uid = self._placement.trash, (volume.spec.get("claimRef") or {}).get("uid", "")
            kept = claim_to_keep(volume, self._keeper.retention if self._keeper else 0)
            if reason := await self._blocking(lambda: remove_directory(trash, path, recorded, claim_uid, kept)):
                log.warning("%s is not removed: %s", path, reason)
                self._events.record(volume, "VolumeFailedDelete", f"{path} is not removed: {reason}", type=WARNING)
            else:
                log.info("removed %s: its volume is deleted", path)
            self._removed.add(volume.uid)
        left = [f for f in volume.metadata.finalizers if f != LOCAL_FINALIZER]
        version = volume.metadata.resource_version
        patch = {"metadata": {"uid": volume.uid, "resourceVersion": version, "finalizers": left}}
        await self._client.patch(PERSISTENT_VOLUMES, volume.name, patch)

    async def _paths_in_use(self) -> set[Path]:
        volumes = [volume for pod in self._pods.all() if not pod.finished for volume in pod.spec.volumes]
        direct = {Path(volume.host_path.path) for volume in volumes if volume.host_path is not None}
        return direct | await self._placement.paths_in_use()
