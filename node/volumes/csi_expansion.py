"""Grows the file systems of CSI volumes that are in use here. Writes the status of their claims.

A driver's resizer grows the volume itself and marks the claim as waiting for its node.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any

from grpc import StatusCode

from kybern.api import quantity
from kybern.api.errors import StatusError
from kybern.api.helpers import volume_binding
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.types import Pod
from kybern.api.types.pods import Volume
from kybern.client.events import WARNING, EventRecorder
from kybern.client.interface import Client
from node.volumes import csi
from node.volumes.csi import CsiVolumes
from node.volumes.interface import VolumeError
from node.volumes.persistent import CLAIMS, VOLUMES, Read, bound_volume_spec, claim_of, is_read_only

log = logging.getLogger(__name__)

INTERVAL = 30.0
_PENDING = "FileSystemResizePending"
_STAGES = ("NodeResizePending", "NodeResizeInProgress")
_ERROR = "NodeResizeError"
_RESIZE_CONDITIONS = (_PENDING, _ERROR, "Resizing", "ControllerResizeError")
_INFEASIBLE = (StatusCode.INVALID_ARGUMENT, StatusCode.OUT_OF_RANGE, StatusCode.NOT_FOUND)
# The driver may still be at work.
_UNDECIDED = (
    StatusCode.CANCELLED, StatusCode.DEADLINE_EXCEEDED, StatusCode.UNAVAILABLE, StatusCode.RESOURCE_EXHAUSTED,
    StatusCode.ABORTED,
)  # fmt: skip


def needs_node_expansion(claim: Mapping[str, Any]) -> bool:
    """Whether the claim's volume has grown and its file system has not. Pure."""
    status = claim.get("status") or {}
    stage = (status.get("allocatedResourceStatuses") or {}).get("storage")
    # Older resizers write only the condition.
    return stage in _STAGES if stage else any(c.get("type") == _PENDING for c in status.get("conditions") or ())


class NodeExpander:
    """`run` looks at the claims of running pods, on nodes with a driver that can grow volumes.

    It is the only periodic work on CSI volumes, so it repeats the report of those in use too.
    """

    def __init__(
        self, client: Client, read: Read, volumes: CsiVolumes, pods: Callable[[], Iterable[Pod]], events: EventRecorder
    ) -> None:
        self._client = client
        self._read = read
        self._csi = volumes
        self._pods = pods
        self._events = events
        # By pod uid and volume name, the size of its file system in bytes, as far as this agent has seen.
        self._sizes: dict[tuple[str, str], int] = {}

    async def run(self) -> None:
        """Look until cancelled."""
        while True:
            await asyncio.sleep(INTERVAL)
            await self._csi.resync()
            await self.check()

    async def check(self) -> None:
        """Look once."""
        uids = {pod.uid for pod in self._pods()}
        self._sizes = {key: size for key, size in self._sizes.items() if key[0] in uids}
        if not self._csi.can_expand():
            return
        async with asyncio.TaskGroup() as tasks:
            for pod in [pod for pod in self._pods() if pod.status.phase == "Running" and not pod.deleting]:
                # A slow driver goes on by itself while the next pod has its turn.
                await asyncio.wait([tasks.create_task(self.grow(pod), name=f"expand-{pod.key}")], timeout=1.0)

    async def grow(self, pod: Pod) -> None:
        """Grow those of a pod's published volumes that need it. A failure is an event, and `run` tries again."""
        if not self._csi.can_expand():
            return
        for volume in pod.spec.volumes:
            try:
                if claim_of(pod, volume) and not is_read_only(volume):
                    await self._expand(pod, volume)
            except VolumeError as error:
                text = f'MountVolume.NodeExpandVolume failed for volume "{volume.name}" : {error}'
                self._events.record(pod, "FileSystemResizeFailed", text, type=WARNING)
            except StatusError as error:
                log.info("cannot check whether volume %s of pod %s must grow: %s", volume.name, pod.key, error)

    async def _expand(self, pod: Pod, volume: Volume) -> None:
        claim = await self._read(CLAIMS, claim_of(pod, volume), pod.namespace)
        if claim is None:
            return
        pending = needs_node_expansion(claim)
        if not pending and not self._grew_elsewhere(pod, volume, claim):
            return
        volume_name = claim["spec"].get("volumeName", "")
        spec = bound_volume_spec(pod, volume, claim, await self._read(VOLUMES, volume_name, ""))
        if "csi" not in spec or spec["csi"].get("readOnly"):
            return
        size = quantity.whole(spec["capacity"]["storage"])
        if pending or self._csi.can_expand(spec["csi"]["driver"]):
            try:
                await self._csi.expand(pod, csi.of_persistent(volume_name, spec, read_only=False), size)
            except csi.DriverError as error:
                if pending and error.code not in _UNDECIDED:
                    await self._write(claim, _failed(claim, error))
                raise
            text = f'MountVolume.NodeExpandVolume succeeded for volume "{volume.name}"'
            self._events.record(pod, "FileSystemResizeSuccessful", text)
        self._sizes[pod.uid, volume.name] = size
        if pending:
            others = _conditions_besides(claim, _RESIZE_CONDITIONS) or None
            await self._write(
                claim, {"capacity": spec["capacity"], "conditions": others, "allocatedResourceStatuses": None}
            )

    def _grew_elsewhere(self, pod: Pod, volume: Volume, claim: Mapping[str, Any]) -> bool:
        """Whether another node has finished the expansion of a shared volume, which every node must grow."""
        size = volume_binding.size((claim.get("status") or {}).get("capacity"))
        shared = "ReadWriteMany" in (claim["spec"].get("accessModes") or ())
        return self._sizes.setdefault((pod.uid, volume.name), size) < size and shared

    async def _write(self, claim: Mapping[str, Any], status: Mapping[str, Any]) -> None:
        meta = claim["metadata"]
        patch = {"metadata": {"resourceVersion": meta["resourceVersion"]}, "status": status}
        await self._client.patch(PERSISTENT_VOLUME_CLAIMS, meta["name"], patch, meta["namespace"], subresource="status")


def _conditions_besides(claim: Mapping[str, Any], types: Collection[str]) -> list[Any]:
    return [condition for condition in claim["status"].get("conditions") or () if condition.get("type") not in types]


def _failed(claim: Mapping[str, Any], error: csi.DriverError) -> dict[str, Any]:
    """The patch of a claim's status. An infeasible expansion is not tried again until the resizer asks for it."""
    condition = {"type": _ERROR, "status": "True", "message": f"failed to expand pvc with {error}"}
    status: dict[str, Any] = {"conditions": [*_conditions_besides(claim, [_ERROR]), condition]}
    # Older resizers write no stages, and would never take this one back.
    if error.code in _INFEASIBLE and claim["status"].get("allocatedResourceStatuses"):
        status["allocatedResourceStatuses"] = {"storage": "NodeResizeInfeasible"}
    return status
