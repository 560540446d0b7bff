"""Wakes the backup work of a namespace: for a request, a schedule, or a restore or move that was interrupted."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import TYPE_CHECKING

from kybern.api.helpers.volume_backups import REQUEST, TRANSFER
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.kinds.storage import STORAGE_CLASSES
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.client.kinds import Kind
from kybern.key import Key
from kybern.rpc.agents import AgentDialer
from master.controllers.backups.state import ClusterCaches
from master.controllers.util.volumes import Item

if TYPE_CHECKING:
    from master.controllers.backups.repository import AskNode
    from master.controllers.backups.worker import NamespaceWorker


class VolumeBackupController(Controller):
    """One key is one namespace. It has its own repository, in which one thing happens at a time."""

    name = "volume-backup-controller"

    def __init__(self, context: ControllerContext, nodes: AgentDialer | AskNode | None = None) -> None:
        """`nodes` connects to their agents, or in tests stands in for them."""
        super().__init__(context)
        self._nodes = nodes
        self._worker: NamespaceWorker | None = None
        self._caches = ClusterCaches(
            claims=self.watch(Kind(PERSISTENT_VOLUME_CLAIMS, Item), self._of_claim),
            volumes=self.watch(Kind(PERSISTENT_VOLUMES, Item), self._of_volume),
            classes=self.read(Kind(STORAGE_CLASSES, Item)),
            nodes=self.read(kinds.NODES),
            pods=self.read(kinds.PODS),
        )

    @property
    def _enabled(self) -> bool:
        return bool(self.context.settings.current.volume_backup.destination)

    def _of_claim(self, claim: Item) -> Iterable[Key]:
        return [Key("", claim.namespace)] if self._enabled or REQUEST in claim.metadata.annotations else ()

    def _of_volume(self, volume: Item) -> Iterable[Key]:
        namespace = (volume.spec.get("claimRef") or {}).get("namespace")
        return [Key("", namespace)] if namespace and (self._enabled or TRANSFER in volume.metadata.annotations) else ()

    async def run(self) -> None:
        """Reconcile, and follow the settings, until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(super().run(), name=self.name)
            while True:
                seen = self.context.settings.current
                if self._enabled:
                    # With or without claims: the password must be there for the user to copy.
                    for namespace in {"kube-system", *(claim.namespace for claim in self._caches.claims.all())}:
                        self.queue.add(Key("", namespace))
                await self.context.settings.changed(seen)

    async def reconcile(self, key: Key) -> float | None:
        """Do the most urgent thing in a namespace."""
        if self._nodes is None:
            return None
        if self._worker is None:
            from master.controllers.backups import repository, worker  # noqa: PLC0415

            ask = repository.over_grpc(self._nodes) if isinstance(self._nodes, AgentDialer) else self._nodes
            self._worker = worker.NamespaceWorker(self, self._caches, ask)
        return await self._worker.step(key.name)
