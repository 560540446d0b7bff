"""Decides whether a bound volume may be used on this node, and keeps track of which pod uses which.

Reads the Node. Writes the identity annotation of provisioned volumes, and in each pod's directory a record of its
claims, which stays until its containers have ended, even if the Pod object is gone before.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
import os
import secrets
from collections.abc import Iterator, Mapping
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import Any
from weakref import WeakValueDictionary

import msgspec

from kybern import atomic_file
from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers.pods import node_affinity
from kybern.api.helpers.volume_binding import StorageObject, host_path_of
from kybern.api.kinds.core.volumes import (
    ACCEPT_DATA_LOSS,
    PERSISTENT_VOLUMES,
    SELECTED_NODE,
    VOLUME_HOLD,
    VOLUME_IDENTITY,
)
from kybern.api.records.import_marks import MOVED_OUT
from kybern.api.records.nodes.volume_faults import VolumeFault
from kybern.api.syntax.file_names import FileName, below
from kybern.api.types import Node, Pod, decode
from kybern.api.wellknown import LABEL_COMPOSE_PROJECT
from kybern.clock import Clock
from kybern.formatting import kubectl
from node.volumes import identity
from node.volumes.fs.prober import PathProber
from node.volumes.interface import Blocking, Sources, VolumeError
from node.volumes.trash import Trash

log = logging.getLogger(__name__)

_MAX_CONFLICTS = 5


class ClaimUse(msgspec.Struct, frozen=True):
    """A pod's use of a claim. `path` is empty unless the volume is a path of the node."""

    pod: str
    claim_uid: str
    path: str


def has_started(pod: Pod) -> bool:
    """Whether a container of the pod has run, which none does before all of its volumes are set up."""
    statuses = (*pod.status.init_container_statuses, *pod.status.container_statuses)
    return any(s.container_id or s.restart_count or s.state.running or s.last_state.terminated for s in statuses)


class Placement:
    """The checks that tie volumes to this node."""

    def __init__(self, node: str, data_dir: Path, sources: Sources, clock: Clock, blocking: Blocking) -> None:
        self._node = node
        self._pods = data_dir / "pods"
        # Holds a time. Any use here of a volume that was created after it is recorded in the API.
        self._since_file = data_dir / "volume-identities-since"
        self._static = data_dir / "local-volumes"
        self._sources = sources
        self._clock = clock
        self._blocking = blocking
        self.prober = PathProber(blocking)
        self.trash = Trash(data_dir, clock)
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def admit(self, pod: Pod, name: str, claim: StorageObject, volume: StorageObject, *, writes: bool) -> None:
        """Check what the scheduler does, which a pod with a nodeName bypasses, and record the use as volume `name`.

        Raises:
            VolumeError: when the volume is elsewhere, is moving or has moved out, or is ReadWriteOncePod and in use.
            StatusError: when the API does not answer.
        """
        hold = volume.metadata.annotations.get(VOLUME_HOLD) or claim.metadata.annotations.get(VOLUME_HOLD)
        if hold and not has_started(pod):
            raise VolumeError(f"claim {claim.name} is not available: {hold}")
        # A command may still fetch files from the older copy.
        project = claim.metadata.annotations.get(MOVED_OUT) if writes or pod.controller else ""
        if project and project == pod.metadata.labels.get(LABEL_COMPOSE_PROJECT) and not has_started(pod):
            release = kubectl(claim.namespace, "annotate", "pvc", claim.name, f"{MOVED_OUT}-")
            message = f"the data of claim {claim.name} has moved out. To start on this older copy: {release}"
            raise VolumeError(message, VolumeFault("VolumeMovedOut", claim=str(claim.key)))
        required = (volume.spec.get("nodeAffinity") or {}).get("required")
        if required is not None:
            node = decode(await self._sources.client.get(resources.NODES, self._node), Node)
            if not node_affinity.matches(required, node):
                fault = VolumeFault("VolumeElsewhere", volume.name, self._node)
                raise VolumeError(f"node {self._node} does not match the node affinity of volume {volume.name}", fault)
        exclusive = "ReadWriteOncePod" in (claim.spec.get("accessModes") or ()) and not has_started(pod)
        use = ClaimUse(pod.uid, claim.uid, host_path_of(volume))

        def record() -> None:
            if exclusive and any(u.claim_uid == claim.uid and u.pod != pod.uid for u in read_uses(self._pods)):
                raise VolumeError(f"claim {claim.name} is ReadWriteOncePod and already in use by another pod")
            file = below(self._pods, FileName(pod.uid), FileName("claims"), FileName(name))
            if _read_use(file) != use:
                # No fsync: a power cut ends the use too.
                file.parent.mkdir(parents=True, exist_ok=True)
                file.write_bytes(msgspec.json.encode(use))

        async with self._lock(claim.uid):
            await self._blocking(record)

    async def paths_in_use(self) -> set[Path]:
        """The node's paths behind the claims of pods that are not torn down yet."""
        return await self._blocking(lambda: {Path(use.path) for use in read_uses(self._pods) if use.path})

    async def check_static(self, claim: StorageObject, volume: StorageObject, path: Path) -> None:
        """Check the existing directory of a `local` volume, or the one where its device is mounted.

        Raises:
            VolumeError: when an empty one has taken its place; the message says how to accept that.
            OSError: when the disk fails.
        """
        record, accepted = self._record_of(volume), volume.metadata.annotations.get(ACCEPT_DATA_LOSS, "")
        async with self._lock(volume.uid):
            loss = await self.prober.run(path, lambda: identity.check_static(path, record, claim.uid, accepted))
        if loss is not None:
            raise self._missing(volume, loss, "an empty directory")

    def check_blank(self, claim: StorageObject, volume: StorageObject) -> None:
        """Before the blank device of a `local` volume is formatted. Blocks.

        Raises:
            VolumeError: when the claim had data there; the message says how to accept the loss.
            OSError: when the disk fails.
        """
        accepted = volume.metadata.annotations.get(ACCEPT_DATA_LOSS, "")
        if (loss := identity.check_blank(self._record_of(volume), claim.uid, accepted)) is not None:
            raise self._missing(volume, loss, "a new file system")

    def _record_of(self, volume: StorageObject) -> Path:
        return self._static / hashlib.sha256(os.fsencode(Path(host_path_of(volume)))).hexdigest()

    def _missing(self, volume: StorageObject, loss: identity.DataLoss, instead: str) -> VolumeError:
        found = f"{host_path_of(volume)} on node {self._node} {loss.reason}"
        return VolumeError(
            f"its data is missing: {found}. "
            f"Mount its disk or restore the directory. To accept the loss and start with {instead}: "
            f"kubectl annotate pv {volume.name} --overwrite {ACCEPT_DATA_LOSS}={loss.identity}",
            VolumeFault("VolumeDataMissing", volume.name, found=found, instead=instead, identity=loss.identity),
        )

    # --- provisioned volumes

    async def provide(self, pod: Pod, claim: StorageObject, volume: StorageObject) -> str:
        """Verify a provisioned volume's directory, or create it for its first use; returns its identity.

        Raises:
            VolumeError: when its data is missing; the message says how to accept that.
            StatusError: when the use cannot be recorded.
            OSError: when the disk fails.
        """
        async with self._lock(volume.uid):
            for _ in range(_MAX_CONFLICTS):
                try:
                    return await self._provide(pod, claim, volume)
                except StatusError as error:
                    if error.reason != Reason.CONFLICT:
                        raise
                latest = decode(await self._sources.client.get(PERSISTENT_VOLUMES, volume.name), StorageObject)
                if latest.uid != volume.uid:
                    break
                volume = latest
        raise VolumeError(f"volume {volume.name} changed while its use was being recorded")

    async def _provide(self, pod: Pod, claim: StorageObject, volume: StorageObject) -> str:
        path, annotations = Path(host_path_of(volume)), volume.metadata.annotations
        recorded = annotations.get(VOLUME_IDENTITY, "")
        disk = await self.prober.run(path, lambda: identity.read(path))
        verdict = identity.decide(
            disk,
            recorded=recorded,
            accepted=annotations.get(ACCEPT_DATA_LOSS, ""),
            used=not recorded and not disk.exists and await self._may_have_been_used(pod, claim, volume),
            fresh=secrets.token_hex(8),
        )
        if isinstance(verdict, identity.DataLoss):
            raise self._missing(volume, verdict, "what is there" if disk.exists else "an empty directory")
        await self._establish(volume, disk, verdict)
        await self.prober.run(path, lambda: identity.note_use(path, verdict, claim.uid))
        return verdict

    async def _may_have_been_used(self, pod: Pod, claim: StorageObject, volume: StorageObject) -> bool:
        """For a volume with neither a record nor a directory. Stored (0.1.0): it used volumes without a record."""
        if has_started(pod):
            return True
        created = volume.metadata.creation_timestamp
        if created is None or created > await self.since():
            return False
        if SELECTED_NODE in claim.metadata.annotations:
            # It was provisioned for a pod. If not for this one, then an earlier one had it.
            return (pod.metadata.creation_timestamp or created) > created
        path = Path(host_path_of(volume))
        return await self.prober.run(path, lambda: identity.looks_unmounted(path))

    async def adopt(self, volume: StorageObject, *, used: bool) -> None:
        """Give an identity to the directory of a volume that has none recorded; if it is missing, note a known use.

        Raises:
            VolumeError, StatusError, OSError: when the disk or the API fails.
        """
        path = Path(host_path_of(volume))
        async with self._lock(volume.uid):
            disk = await self.prober.run(path, lambda: identity.read(path))
            verdict = identity.decide(disk, recorded="", accepted="", used=True, fresh=secrets.token_hex(8))
            if not isinstance(verdict, identity.DataLoss):
                await self._establish(volume, disk, verdict)
            elif used:
                await self._record(volume, verdict.identity)

    async def _establish(self, volume: StorageObject, disk: identity.DirectoryState, expected: str) -> None:
        """The disk comes first: after a crash in between, the directory is there to be adopted."""
        path = Path(host_path_of(volume))
        if disk.identity != expected or not disk.complete:
            try:
                await self.prober.run(path, lambda: identity.write(path, expected))
            except OSError:
                # A full or read-only disk must not keep a verified volume from its pod.
                disk = await self.prober.run(path, lambda: identity.read(path))
                if disk.identity != expected:
                    raise
        await self._record(volume, expected)

    async def _record(self, volume: StorageObject, value: str) -> None:
        if volume.metadata.annotations.get(VOLUME_IDENTITY) == value:
            return
        version = volume.metadata.resource_version
        metadata: Mapping[str, Any] = {
            "uid": volume.uid, "resourceVersion": version, "annotations": {VOLUME_IDENTITY: value}
        }  # fmt: skip
        await self._sources.client.patch(PERSISTENT_VOLUMES, volume.name, {"metadata": metadata})

    async def since(self) -> datetime:
        """The time after which this node has recorded the use of every new volume; the first call sets it."""
        now = self._clock.now()

        def read() -> datetime:
            with suppress(FileNotFoundError, ValueError):
                return datetime.fromisoformat(self._since_file.read_text())
            atomic_file.write(self._since_file, now.isoformat().encode())
            return now

        return await self._blocking(read)

    def _lock(self, uid: str) -> asyncio.Lock:
        return self._locks.setdefault(uid, asyncio.Lock())


def read_uses(pods: Path) -> Iterator[ClaimUse]:
    """The claims of the pods that are not torn down yet; `pods` holds their directories. Blocks."""
    return filter(None, map(_read_use, pods.glob("*/claims/*")))


def _read_use(file: Path) -> ClaimUse | None:
    try:
        return msgspec.json.decode(file.read_bytes(), type=ClaimUse)
    except (FileNotFoundError, msgspec.DecodeError):
        return None
