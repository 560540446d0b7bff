"""A node agent: the real code for volumes, around pods whose containers only commit rows."""

import asyncio
import contextlib
import copy
import shutil
from functools import partial
from pathlib import Path
from typing import Any, cast

import msgspec

from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.records import replication
from kybern.client import kinds
from kybern.client.events import EventRecorder
from kybern.client.informer import Informer
from kybern.config.live import LiveSettings
from kybern.struct import replace
from node.agent.images.gc import ImageGC
from node.backup.steps import VolumeSteps
from node.disk.owner import DiskOwner
from node.health.copies import StrayCopyCheck
from node.health.directories import StrayDirectoryCheck
from node.health.trash import TrashCheck, shortages
from node.volumes.interface import VolumeError
from node.volumes.persistent import CLAIMS, PersistentVolumes, claim_of, writes_to
from node.volumes.placement import Placement, read_uses
from node.volumes.reclaimer import Reclaimer, pods_using
from node.volumes.replicated.replica import NodeParts
from node.volumes.replicated.replicator import Replicator
from node.volumes.trash_gate import volumes_of
from node.volumes.trash_keeper import TrashKeeper
from tests.property.master.volumes.disks import usage_of
from tests.property.master.volumes.edges import Process, blocking, names_in
from tests.property.master.volumes.ledger import Container, Mount
from tests.property.master.volumes.programs import FakeRestic, FakeTar
from tests.property.master.volumes.store import NodeClient
from tests.unit.master.cluster import node, ready_condition, running
from tests.unit.node.volumes.replicated_site import Around

_MOUNT_RETRY_INTERVAL = 10.0
# Provisioned volumes without hooks need no mounter and no CSI driver.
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
        settings = LiveSettings(replace(rig.traits.settings, volumes_dir=str(machine.volumes_dir)))
        owner = DiskOwner({}, machine.disk.measure)
        self.keeper = TrashKeeper(data_dir, settings, owner, partial(volumes_of, client, name), clock, usage=usage_of)
        self.replicator = Replicator(NodeParts(name, client, clock, machine, self, data_dir, self.keeper))
        self._placement = Placement(name, data_dir, sources, clock, blocking)
        self._volumes = PersistentVolumes(self._read, _UNUSED, blocking, _UNUSED, self._placement)
        self._volumes.replicator = self.replicator
        self._volumes.refusal, self.keeper.overfull.stop = self.keeper.overfull.refusal, self._evict_writers
        self._steps = cast("Any", VolumeSteps(data_dir, machine, keeper=self.keeper))
        self._steps._restic = partial(FakeRestic, rig, machine.disk)
        self._steps._imports = FakeTar(rig, machine.disk)
        self._pods = Informer(rig.client, kinds.PODS, fields=f"spec.nodeName={name}")
        self._node = Informer(rig.client, kinds.NODES, fields=f"metadata.name={name}")
        self._changed = asyncio.Event()
        self._pods.on_change(lambda *_: self._changed.set())
        self._node.on_change(lambda *_: self._changed.set())
        self._starting = {}
        events = EventRecorder(client, "kubelet", clock)
        reclaimer = Reclaimer(client, name, self._pods, events, blocking, self._placement, self.keeper)
        parts: list[Any] = [self._pods, self._node, self.keeper, reclaimer, self]
        if rig.traits.has_replicas:
            parts.append(self.replicator)
        if rig.traits.disks_fill:
            owner.add(ImageGC(machine.disk, clock, machine.disk.folder_of_images, machine.disk))
            parts.append(owner)
        self.process.start(self._boot(settings, parts))

    async def _boot(self, settings, parts):
        await self._rig.decisions.follow(self.process, settings, self._machine)
        for part in parts:
            self.process.start(part.run())

    async def findings_of_purges(self):
        return await shortages(self.keeper, blocking)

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
        request = copy.deepcopy(request)
        for part in (request, *request.others):
            if part.HasField("directory"):
                part.directory.path = str(self._machine.path(part.directory.path))
        if request.HasField("source"):
            request.source.path = str(self._machine.path(request.source.path))
        directory = Path(request.directory.path)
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
            if container := machine.containers.pop(uid, None):
                # A container is thawed so that it can stop.
                container.is_paused = False
                self._rig.commit(machine, container)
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
                await self._report(pod)
            except (VolumeError, StatusError, OSError):
                await asyncio.sleep(_MOUNT_RETRY_INTERVAL)
            else:
                del self._starting[pod.uid]
                return

    async def _report(self, pod):
        status = {
            "phase": "Running",
            "containerStatuses": [running(pod.spec.containers[0].name, "v1", self._rig.clock.now())],
            "conditions": [{"type": "Ready", "status": "True"}],
        }
        patch = {"metadata": {"uid": pod.uid}, "status": status}
        await self.client.patch(resources.PODS, pod.name, patch, pod.namespace, subresource="status")

    async def _start_container(self, pod):
        epoch = self._rig.ledger.epoch
        await asyncio.sleep(self._rig.start_time)
        volumes = [volume for volume in pod.spec.volumes if volume.config_map is None and volume.secret is None]
        for volume in volumes:
            if volume.host_path is not None:
                self._rig.ledger.write_to_folder(self._name, volume.host_path.path, pod.namespace)
            else:
                await self._volumes.set_up(pod, volume, _UNUSED)
        paths = {mount.name: mount.mount_path for mount in pod.spec.containers[0].volume_mounts}
        databases = {claim_of(pod, volume): f"{pod.namespace}:{paths[volume.name]}" for volume in volumes}
        uses = sorted((use.claim_uid, Path(use.path)) for use in self._uses() if use.pod == pod.uid)
        mounts = [Mount(databases[path.name.split("_")[2]], claim_uid, path) for claim_uid, path in uses]
        self._machine.containers[pod.uid] = container = Container(
            str(pod.key), self._open(pod, mounts), epoch, pod.spec.containers[0].image
        )
        self._rig.commit(self._machine, container)

    def _open(self, _pod, mounts):
        """Return the mounts to which a new container commits rows."""
        return mounts

    def _evict_writers(self, culprit):
        async def evict(pod):
            with contextlib.suppress(StatusError):
                await self.client.delete(resources.PODS, pod.name, pod.namespace, uid=pod.uid)

        for pod in (pod for pod in self._pods.all() if writes_to(pod, culprit.excess.claim)):
            self._rig.history.did("pod of an overfull claim evicted", pod.name)
            self.process.start(evict(pod))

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
