"""Follows the replicated volumes that this node has a copy of, and says when pods can have them."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable
from functools import partial

from kybern.api.helpers.volume_binding import StorageObject, claim_key
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUMES
from kybern.api.records import replication
from kybern.api.records.nodes.volume_faults import VolumeFault
from kybern.api.records.replication import Replication
from kybern.client.informer import Informer
from kybern.client.kinds import Kind
from kybern.tasks import supervise
from node.volumes.interface import VolumeError
from node.volumes.replicated import drbd
from node.volumes.replicated.flushes import FlushGuard
from node.volumes.replicated.replica import POLL_INTERVAL, NodeParts, Replica

log = logging.getLogger(__name__)

# Seconds that a pod waits before it is told why. A handover takes a few.
_MOUNT_TIMEOUT = 20.0
_MOUNT_INTERVAL = 0.2
_SHUTDOWN_TIMEOUT = 8.0
# systemd gives a stopping agent 30 seconds.
_HAND_OVER_TIMEOUT = 20.0
_SWEEP_INTERVAL = 30.0


class Replicator:
    """Watches the replicated volumes with a copy on this node, and runs a `Replica` for each of them.

    A volume that disappears from the API keeps its files, because a restore may bring the volume back.
    """

    def __init__(self, node: NodeParts) -> None:
        self._node = node
        kind = Kind(PERSISTENT_VOLUMES, StorageObject)
        self.volumes = Informer(node.client, kind, labels=replication.label_of(node.name))
        self._changed = asyncio.Event()
        self.volumes.on_change(lambda *_: self._changed.set())
        # By uid and minor: a volume whose conversion has failed gets another record with the next.
        self._replicas: dict[tuple[str, int], tuple[Replica, asyncio.Task[None]]] = {}
        self._closing = False

    def records(self) -> list[tuple[StorageObject, Replication]]:
        """Return each replicated volume that has a copy on this node, with its replication record."""
        found = ((volume, replication.record_of(volume.metadata.annotations)) for volume in self.volumes.all())
        return [(v, record) for v, record in found if record and record.minor >= 0 and self._node.name in record.nodes]

    async def run(self) -> None:
        """Watch the volumes, run their control loops, and remove stray devices, until cancelled."""
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self.volumes.run(), name="replicated-volumes")
                tasks.create_task(supervise("devices without a volume", self._sweep), name="replicated-strays")
                while not self._closing:
                    self._changed.clear()
                    self._sync_replicas(tasks)
                    await self._poll()
        finally:
            self._replicas.clear()

    async def _devices(self) -> dict[int, drbd.Status]:
        """Read the state of all DRBD devices from /proc/drbd, by minor number."""
        return drbd.parse_status(await self._node.host.read("/proc/drbd"))

    async def _poll(self) -> None:
        """Poll /proc/drbd and pass each device's state to its `Replica`, until a volume changes in the API."""
        while not self._changed.is_set():
            with contextlib.suppress(OSError):
                devices = await self._devices()
                for (_, minor), (replica, _) in self._replicas.items():
                    replica.polled(devices.get(minor), self.volumes.revision)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(POLL_INTERVAL if self._replicas else None):
                    await self._changed.wait()

    async def _sweep(self) -> None:
        """Remove the devices that no record names, as after the Node was deleted. Nobody would ever thaw them."""
        await self.volumes.synced()
        suspects: set[int] = set()
        while True:
            await asyncio.sleep(_SWEEP_INTERVAL)
            with contextlib.suppress(OSError):
                before, suspects = suspects, set(filter(self._is_stray, await self._devices()))
                devices = await drbd.all_devices(self._node.host) if before & suspects else {}
                await asyncio.gather(
                    *(self._remove_stray(*devices[m]) for m in before & devices.keys() if self._is_stray(m))
                )

    def _is_stray(self, minor: int) -> bool:
        """Whether a DRBD minor number belongs to none of this node's volumes."""
        return all(known != minor for _, known in self._replicas)

    async def _remove_stray(self, name: str, device: drbd.Device) -> None:
        """Remove a device that no record names, unless its peer is the primary or pods can still use it."""
        folder, around = name + replication.FOLDER_SUFFIX, self._node.surroundings
        try:
            if (status := await device.status()) is None or status.peer_is_primary:
                return
            if status.copy.frozen or not await around.in_use(folder):
                # A hung device must not keep the next sweep from removing other devices.
                async with asyncio.timeout(drbd.REMOVAL_TIMEOUT):
                    await device.stop(partial(around.kill, folder))
                log.info("removed the device of volume %s, of which this node should have no copy", name)
        except OSError as error:
            log.warning("cannot remove the device of volume %s yet: %s", name, str(error) or "it hangs")

    def _sync_replicas(self, tasks: asyncio.TaskGroup) -> None:
        """Start, update and cancel the `Replica` tasks to match the watched volumes."""
        present = {(volume.uid, record.minor): (volume, record) for volume, record in self.records()}
        for key in self._replicas.keys() - present.keys():
            self._replicas.pop(key)[1].cancel()
        for key, (volume, record) in present.items():
            if key not in self._replicas:
                replica, name = Replica(self._node, volume, record), f"the copy of volume {volume.name}"
                self._replicas[key] = replica, tasks.create_task(supervise(name, replica.run), name=name)
            elif self._replicas[key][0].volume.metadata.resource_version != volume.metadata.resource_version:
                self._replicas[key][0].changed(volume, record)

    async def taking_flushes(self) -> list[StorageObject]:
        """The volumes whose devices here get flushes, and so can hang when they freeze."""
        volumes = []
        for volume, record in self.records():
            # The device may be going away.
            with contextlib.suppress(OSError):
                if await FlushGuard(self._node.host, record.minor).can_hang():
                    volumes.append(volume)
        return volumes

    def is_usable(self, volume: StorageObject) -> bool:
        """Whether a volume is mounted here, and takes writes. Any thread may ask."""
        replicas = list(self._replicas.values())
        return any(replica.volume.uid == volume.uid and replica.usable for replica, _ in replicas)

    async def wait_until_usable(self, volume: StorageObject, record: Replication) -> None:
        """Return once a pod can start with a volume.

        Raises:
            VolumeError: when it cannot yet, with the reason.
        """
        name = self._node.name
        if name in (record.primary, record.peer):
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_MOUNT_TIMEOUT):
                    while not self.is_usable(volume):  # noqa: ASYNC110 - the kernel's state is polled too
                        await asyncio.sleep(_MOUNT_INTERVAL)
                    return
        record = next((latest for known, latest in self.records() if known.uid == volume.uid), record)
        if name not in (record.primary, record.peer):
            why = f"its copies are on {record.primary} and {record.peer}, so the pod must not name this node"
        elif (fault := record.faults.get(name)) is not None:
            why = fault.message
        elif record.primary == name:
            why = "it is being checked and mounted" if record.whole else "it waits for its second copy"
        else:
            has = "pods that use it" if record.whole else "the only current copy"
            why = f"node {record.primary} has {has}"
        raise VolumeError(
            f"the replicated volume {volume.name} is not mounted on node {name}: {why}",
            VolumeFault("VolumeNotMounted", volume.name, name, found=why, claim=claim_key(volume)),
        )

    async def shut_down(self) -> None:
        """Stop all control loops and remove their devices, because the machine is shutting down."""
        await self._close(Replica.shut_down, _SHUTDOWN_TIMEOUT, "is not stopped")

    async def hand_over(self) -> None:
        """Stop all control loops, and leave the devices running for the next agent.

        Legacy (0.6.0): after a rollback, that agent would never resume a paused resynchronization.
        """
        await self._close(Replica.lift_pause, _HAND_OVER_TIMEOUT, "keeps its resynchronization paused")

    async def _close(self, last_step: Callable[[Replica], Awaitable[None]], seconds: float, failure: str) -> None:
        """Cancel each replica's control loop and take its last step. `failure` tells the log what an error means."""
        self._closing = True

        async def close(replica: Replica, task: asyncio.Task[None]) -> None:
            """Close one replica, and log a failure."""
            task.cancel()
            try:
                async with asyncio.timeout(seconds):
                    await last_step(replica)
            except OSError as error:
                log.warning("volume %s %s: %s", replica.volume.name, failure, str(error) or "it takes too long")

        await asyncio.gather(*(close(*one) for one in self._replicas.values()))
