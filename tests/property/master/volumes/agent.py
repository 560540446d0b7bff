"""A node agent: the real code for volumes, around pods whose containers only write files."""

import asyncio
import contextlib
import shutil
from functools import partial
from pathlib import Path
from typing import Any, cast

import msgspec

from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers import replication
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.client import kinds
from kybern.client.events import EventRecorder
from kybern.client.informer import Informer
from kybern.config.live import LiveSettings
from kybern.config.models import Cluster
from node.backup.steps import VolumeSteps
from node.disk.owner import DiskOwner
from node.disk.space import Space
from node.health.copies import StrayCopyCheck
from node.health.directories import StrayDirectoryCheck
from node.health.trash import TrashCheck
from node.volumes.interface import VolumeError
from node.volumes.persistent import CLAIMS, PersistentVolumes
from node.volumes.placement import Placement, read_uses
from node.volumes.reclaimer import Reclaimer, pods_using
from node.volumes.replicated.replica import NodeParts
from node.volumes.replicated.replicator import Replicator
from node.volumes.trash_gate import volumes_of
from node.volumes.trash_keeper import TrashKeeper
from tests.property.master.volumes.edges import FakeRestic, FakeTar, Process, blocking, names_in
from tests.property.master.volumes.store import NodeClient
from tests.unit.master.cluster import node, ready_condition, running
from tests.unit.node.volumes.test_replicated import Around

_TRASH_TTL = 30
_MOUNT_RETRY_INTERVAL = 10.0
# Provisioned volumes without hooks need no container runtime, no mounter and no CSI driver.
_UNUSED: Any = None


class Agent(Around):
    """One run of the daemon, from its start until it is killed."""

    def __init__(self, rig, machine):
        super().__init__(rig, machine.name)
        self._rig = rig
        self._machine = machine
        self.process = Process(rig.history.count_call)
        self.client = cast("Any", NodeClient(rig.client, machine.volumes_dir))
        name, client, clock, data_dir = machine.name, self.client, rig.clock, machine.data_dir
        sources: Any = self
        settings = LiveSettings(Cluster(volumes_dir=str(machine.volumes_dir), volume_trash_ttl=_TRASH_TTL))
        self.disk_is_short = False
        disk = DiskOwner({}, self._space)
        self.keeper = TrashKeeper(data_dir, settings, disk, partial(volumes_of, client, name), clock)
        self.replicator = Replicator(NodeParts(name, client, clock, machine, self, data_dir, self.keeper))
        self._placement = Placement(name, data_dir, sources, clock, blocking)
        self._volumes = PersistentVolumes(self._read, _UNUSED, blocking, _UNUSED, self._placement)
        self._volumes.replicator = self.replicator
        self._steps = cast("Any", VolumeSteps(data_dir, _UNUSED, keeper=self.keeper))
        self._steps._restic = lambda request: FakeRestic(rig, request)
        self._steps._imports = FakeTar()
        self._pods = Informer(rig.client, kinds.PODS, fields=f"spec.nodeName={name}")
        self._node = Informer(rig.client, kinds.NODES, fields=f"metadata.name={name}")
        self._changed = asyncio.Event()
        self._pods.on_change(lambda *_: self._changed.set())
        self._node.on_change(lambda *_: self._changed.set())
        self._starting = {}
        events = EventRecorder(client, "kubelet", clock)
        reclaimer = Reclaimer(client, name, self._pods, events, blocking, self._placement, self.keeper)
        for part in (self._pods, self._node, disk, self.keeper, self.replicator, reclaimer, self):
            self.process.start(part.run())

    async def _space(self, path):
        return Space(1, 0 if self.disk_is_short else 1 << 40, 1 << 40, 0, 0)

    async def findings(self):
        root = self._machine.volumes_dir
        checks = (
            StrayCopyCheck(self.replicator, root, blocking),
            StrayDirectoryCheck(self.client, self._name, self._placement, root, self.replicator),
            TrashCheck(self._placement.trash, root, self.replicator, blocking),
        )
        # The first look tells a check which folders there are.
        for check in checks:
            await check.look()
        return [finding for check in checks for finding in await check.look()]

    async def step(self, request):
        """The response to a master's request, or the error."""
        directory = self._machine.path(request.directory.path)
        request.directory.path = str(directory)
        await self._thawed(directory)
        try:
            response = await self._steps.run(request)
        except StatusError as error:
            return error
        await self._thawed(directory)
        return response

    async def _thawed(self, directory):
        while self._machine.is_frozen(directory):  # noqa: ASYNC110
            await asyncio.sleep(2)

    # --- the node and its pods

    async def run(self):
        await self._node.synced()
        await self._pods.synced()
        while True:
            self._changed.clear()
            with contextlib.suppress(StatusError):
                await self._register()
            with contextlib.suppress(StatusError):
                await self._sync_pods()
            await self._changed.wait()

    async def _register(self):
        now = self._rig.clock.now()
        if not self._node.all():
            document = node(self._name, now)
            document["status"]["declaredFeatures"].append(replication.FEATURE)
            await self.client.create(resources.NODES, document)
        elif not all(own.ready for own in self._node.all()):
            status = {"conditions": [ready_condition(now)]}
            await self.client.patch(resources.NODES, self._name, {"status": status}, subresource="status")

    async def _sync_pods(self):
        machine, pods = self._machine, list(self._pods.all())
        wanted = {pod.uid: pod for pod in pods if not pod.deleting and not pod.finished}
        for uid in sorted({*names_in(machine.data_dir / "pods"), *self._starting} - wanted.keys()):
            if uid in self._starting:
                self._starting.pop(uid).cancel()
            self._rig.write_in(machine, machine.containers.pop(uid, {}))
            shutil.rmtree(machine.data_dir / "pods" / uid, ignore_errors=True)
        for uid, pod in wanted.items():
            if not (pod.ready and uid in machine.containers) and (uid not in self._starting):
                self._starting[uid] = self.process.start(self._start(pod))
        for pod in pods:
            if pod.deleting:
                await self.client.delete(resources.PODS, pod.name, pod.namespace, uid=pod.uid, grace_seconds=0)

    async def _start(self, pod):
        while True:
            try:
                if pod.uid not in self._machine.containers:
                    await self._start_container(pod)
                status = {
                    "phase": "Running",
                    "containerStatuses": [running("c", "v1", self._rig.clock.now())],
                    "conditions": [{"type": "Ready", "status": "True"}],
                }
                patch = {"metadata": {"uid": pod.uid}, "status": status}
                await self.client.patch(resources.PODS, pod.name, patch, pod.namespace, subresource="status")
            except (VolumeError, StatusError, OSError):
                await asyncio.sleep(_MOUNT_RETRY_INTERVAL)
            else:
                del self._starting[pod.uid]
                return

    async def _start_container(self, pod):
        await asyncio.sleep(0.2)
        for volume in pod.spec.volumes:
            await self._volumes.set_up(pod, volume, _UNUSED)
        mounts = dict(sorted((use.claim_uid, Path(use.path)) for use in self._uses() if use.pod == pod.uid))
        self._machine.containers[pod.uid] = mounts
        self._rig.write_in(self._machine, mounts)

    async def _read(self, plural, name, namespace):
        resource = PERSISTENT_VOLUME_CLAIMS if plural == CLAIMS else PERSISTENT_VOLUMES
        try:
            return msgspec.json.decode(await self.client.get(resource, name, namespace))
        except StatusError as error:
            if error.reason != Reason.NOT_FOUND:
                raise
            return None

    def _uses(self):
        return read_uses(self._machine.data_dir / "pods")

    # --- what replicas need

    def _users(self, folder):
        return [use.pod for use in self._uses() if f"{folder}/" in use.path]

    async def in_use(self, folder):
        return bool(self._users(folder))

    def is_needed(self, volume):
        return not self._pods.has_synced or any(not pod.deleting for pod in pods_using(volume, self._pods.all()))

    async def kill(self, folder):
        for uid in self._users(folder):
            self._machine.containers.pop(uid, None)
        self._changed.set()
