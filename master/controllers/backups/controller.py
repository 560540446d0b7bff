"""The controller that triggers the work on backups: requests, schedules, and interrupted restores and moves.

Users ask for a backup, restore or move in an annotation of a claim, and for maintenance in the ConfigMap
`backup-state`. Each namespace has one restic repository at the destination, which is the directory, bucket or server
that holds the backups. This module only turns changes of watched objects into queue keys, one for each repository.
`worker.py` chooses and runs the operations, and is imported at the first use to save memory.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import TYPE_CHECKING

from kybern.api import resources
from kybern.api.kinds.apps import STATEFUL_SETS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.kinds.storage import STORAGE_CLASSES
from kybern.api.records.backups import backup_state
from kybern.api.records.backups.volume_backups import PASSWORD_SECRET
from kybern.api.records.backups.volume_transfers import PROVISIONAL, REQUEST, TRANSFER
from kybern.api.types import ConfigMap, Object
from kybern.api.types.workloads import StatefulSet
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.client.informer import Informer
from kybern.client.kinds import Kind
from kybern.key import Key
from kybern.rpc.agents import AgentDialer
from master.controllers.backups.caches import ClusterCaches
from master.controllers.util.volumes import Item

if TYPE_CHECKING:
    from master.controllers.backups.agents import AskNode
    from master.controllers.backups.restic_routes import Host
    from master.controllers.backups.worker import NamespaceWorker

# The queue key for the destination as a whole. It is the name of the repository that records the destination's owner.
_DESTINATION = Key("", "_owner")


class VolumeBackupController(Controller):
    """The controller for backups, restores and moves of volumes.

    Each queue key names one restic repository, so only one operation at a time runs in a repository.
    """

    name = "volume-backup-controller"
    # Most workers only wait, for a hook or for their turn on a node. There are many so that a restore can still start.
    workers = 512

    def __init__(
        self, context: ControllerContext, nodes: AgentDialer | AskNode | None = None, host: Host | None = None
    ) -> None:
        """Set up the informers. `nodes` connects to the node agents; tests pass fakes for `nodes` and `host`."""
        super().__init__(context)
        self._nodes = nodes
        self._host = host
        self._worker: NamespaceWorker | None = None
        self.settings_key = _DESTINATION
        # These informers watch one object each, because caching all ConfigMaps and Secrets could take much memory.
        self._state = Informer(context.client, kinds.CONFIG_MAPS, fields=_system_selector(backup_state.NAME))
        self._state.on_change(self._state_changed)
        self._password = Informer(
            context.client, Kind(resources.SECRETS, Object), fields=_system_selector(PASSWORD_SECRET)
        )
        self._password.on_change(lambda *_: self.queue.add(_DESTINATION))
        self._informers.append(self._state)
        self._caches = ClusterCaches(
            claims=self.watch(Kind(PERSISTENT_VOLUME_CLAIMS, Item), self._keys_for_claim),
            volumes=self.watch(Kind(PERSISTENT_VOLUMES, Item), self._keys_for_volume),
            classes=self.read(Kind(STORAGE_CLASSES, Item)),
            nodes=self.read(kinds.NODES),
            pods=self.read(kinds.PODS),
            namespaces=self.read(kinds.NAMESPACES),
            sets=self.read(Kind(STATEFUL_SETS, StatefulSet)),
        )

    @property
    def _enabled(self) -> bool:
        """Whether the settings name a backup destination."""
        return bool(self.context.settings.current.volume_backup.destination)

    def _keys_for_claim(self, claim: Item) -> Iterable[Key]:
        """Return the queue key of a changed claim's namespace, if backups are on or the claim has a request.

        A provisional claim counts too. It was created for a restore or import, and must be deleted if that has failed.
        """
        asks = REQUEST in claim.metadata.annotations or PROVISIONAL in claim.metadata.annotations
        return [Key("", claim.namespace)] if self._enabled or asks else ()

    def _keys_for_volume(self, volume: Item) -> Iterable[Key]:
        """Return the queue key of a changed volume's namespace, if backups are on or the volume is in a transfer."""
        namespace = (volume.spec.get("claimRef") or {}).get("namespace")
        return [Key("", namespace)] if namespace and (self._enabled or TRANSFER in volume.metadata.annotations) else ()

    def _state_changed(self, old: ConfigMap | None, new: ConfigMap | None) -> None:
        """Queue each repository that has a new request in the ConfigMap `backup-state`.

        If the ConfigMap was deleted, queue the destination as a whole.
        """
        if new is None:
            self.queue.add(_DESTINATION)
            return
        for key, request in backup_state.records(new.data, backup_state.REQUEST, backup_state.Request).items():
            if old is None or backup_state.REQUEST + key not in old.data:
                self.queue.add(Key("", request.repository))

    async def run(self) -> None:
        """Run the informers and the workers until cancelled, and requeue the namespaces when the settings change."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._state.run(), name=f"informer-{backup_state.NAME}")
            tasks.create_task(self._password.run(), name=f"informer-{PASSWORD_SECRET}")
            tasks.create_task(super().run(), name=self.name)
            while True:
                seen = self.context.settings.current
                for claim in self._caches.claims.all() if self._enabled else ():
                    self.queue.add(Key("", claim.namespace))
                await self.context.settings.changed(seen)

    async def reconcile(self, key: Key) -> float | None:
        """Run the most urgent operation in the key's repository, and return the seconds until the next is due."""
        stored = self._state.all()
        if self._nodes is None or (key == _DESTINATION and not self._enabled and not stored):
            return None
        if self._worker is None:
            from master.controllers.backups import agents, backup, repository, worker  # noqa: PLC0415

            ask = agents.over_grpc(self._nodes) if isinstance(self._nodes, AgentDialer) else self._nodes
            destinations = repository.Destinations(self.client, self.context.settings, self.clock, ask, self._host)
            self._worker = worker.NamespaceWorker(backup.Backups(self, self._caches, ask, destinations), self._state)
        return await self._worker.step(key.name)


def _system_selector(name: str) -> str:
    """Return the field selector for the object of this name in kube-system."""
    return f"metadata.namespace=kube-system,metadata.name={name}"
