"""A cluster on virtual time with a database, whose nodes keep volumes and repositories in dictionaries."""

import asyncio
import contextlib
import itertools
import random
from collections import defaultdict

from kybern.api import errors, resources
from kybern.api.defaults import apply_defaults
from kybern.api.helpers import volume_backups
from kybern.api.kinds.apps import STATEFUL_SETS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, VOLUME_IDENTITY
from kybern.client.controller import ControllerContext
from kybern.client.informer import Informers
from kybern.config.live import LiveSettings
from kybern.config.models import Cluster, VolumeBackup
from kybern.pb.v1 import node_agent_pb2 as pb
from master.apiserver.bootstrap.default_classes import classes
from master.controllers.backups.controller import VolumeBackupController
from tests.unit.master.cluster import NAMESPACE, World, deployment

Step = pb.VolumeRequest
CLAIM = "data-db-0"


class Rig(World):
    def __init__(self):
        super().__init__()
        self.cluster = Cluster()
        self.settings = LiveSettings(Cluster(volume_backup=VolumeBackup("/mnt/backup", schedule="never")))
        # By node and path: identity and content.
        self.disks: dict[str, dict[str, tuple[str, str]]] = defaultdict(dict)
        # By location (and node, unless `shared`): snapshots with their content.
        self.repositories = {}
        self.shared = True
        self.asked = []
        # By step: the text that it fails with, and the seconds that it takes.
        self.failing = {}
        self.slow = {}
        self._ids = itertools.count(1)
        self._controller = None

    @contextlib.asynccontextmanager
    async def database(self, annotations=None, nodes=3):
        """A StatefulSet of one pod, whose volume holds "rows"."""
        self.client.put(*classes()[0])
        document = deployment("db", 1)
        document["spec"]["template"]["metadata"]["annotations"] = annotations or {}
        document["spec"]["template"]["spec"]["containers"][0]["volumeMounts"] = [{"name": "data", "mountPath": "/d"}]
        spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
        template = {"metadata": {"name": "data"}, "spec": spec | {"storageClassName": "local"}}
        document["spec"]["volumeClaimTemplates"] = [template]
        apply_defaults(STATEFUL_SETS, document)
        async with self.running(nodes):
            await self.client.create(STATEFUL_SETS, document, NAMESPACE)
            await self.until(lambda: bool(self.ready()))
            self.disks[self.node()][self.path()] = ("first", "rows")
            patch = {"metadata": {"annotations": {VOLUME_IDENTITY: "first"}}}
            await self.client.patch(PERSISTENT_VOLUMES, self.volume()["metadata"]["name"], patch)
            await self.new_leader()
            try:
                yield self
            finally:
                await self._stop_leader()

    async def _stop_leader(self):
        if self._controller is not None:
            self._controller.cancel()
            await asyncio.gather(self._controller, return_exceptions=True)

    async def new_leader(self):
        await self._stop_leader()
        rng = random.Random(next(self._ids))
        context = ControllerContext(
            self.client, Informers(self.client), self.cluster, self.clock, rng, live=self.settings
        )
        controller = VolumeBackupController(context, self.ask)

        async def lead():
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(context.informers.run())
                tasks.create_task(controller.run())

        self._controller = asyncio.create_task(lead())

    async def ask(self, node, request):
        self.asked.append((node.name, request))
        await asyncio.sleep(self.slow.get(request.step, 0.1))
        if node.name in self.agents.down or request.step in self.failing:
            raise errors.bad_request(self.failing.get(request.step, "its agent does not answer"))
        where = (request.repository.location, "" if self.shared else node.name)
        if request.step == Step.INIT:
            self.repositories[where] = []
        if request.HasField("repository") and where not in self.repositories:
            raise errors.not_found("repositories", "", "")
        return self._do(self.disks[node.name], self.repositories.get(where, []), request)

    def _do(self, disk, snapshots, request):
        path, identity = request.directory.path, request.directory.identity
        present = path in disk and disk[path][0] == identity
        if request.step == Step.INSPECT:
            return pb.VolumeResponse(has_files=path in disk, missing="" if present else "does not exist")
        if request.step == Step.BACK_UP:
            if not present:
                raise errors.bad_request("the volume's data is missing")
            backup = pb.VolumeBackup(id=f"{next(self._ids):08}", claim=request.claim, tags=request.tags)
            backup.time.FromDatetime(self.clock.now())
            snapshots.append((backup, disk[path][1]))
            return pb.VolumeResponse(backups=[backup])
        if request.step == Step.RESTORE:
            assert path not in disk
            disk[path] = (identity, next(content for backup, content in snapshots if backup.id == request.backup))
        if request.step == Step.REMOVE and present:
            del disk[path]
        return pb.VolumeResponse(backups=[backup for backup, _ in snapshots])

    def steps(self, step):
        return [request for _, request in self.asked if request.step == step]

    def claim(self, name=CLAIM, namespace=NAMESPACE):
        return self.client.read(PERSISTENT_VOLUME_CLAIMS, name, namespace)

    def annotations(self, name=CLAIM, namespace=NAMESPACE):
        return self.claim(name, namespace)["metadata"].get("annotations") or {}

    def last_backup(self):
        return volume_backups.last_backup(self.annotations())

    def volume(self, name=CLAIM):
        return self.client.read(PERSISTENT_VOLUMES, self.claim(name)["spec"]["volumeName"])

    def node(self, name=CLAIM):
        return PERSISTENT_VOLUMES.definition.fields["spec.nodeName"](self.volume(name))

    def other_node(self):
        return "n2" if self.node() == "n1" else "n1"

    def path(self, name=CLAIM):
        return self.volume(name)["spec"]["hostPath"]["path"]

    def data(self, name=CLAIM):
        """What a pod would find, if the identity is right."""
        identity, content = self.disks[self.node(name)][self.path(name)]
        assert identity == self.volume(name)["metadata"]["annotations"][VOLUME_IDENTITY]
        return content

    def write(self, content):
        self.disks[self.node()][self.path()] = (self.disks[self.node()][self.path()][0], content)

    def directories(self):
        return sum(map(len, self.disks.values()))

    async def annotate(self, key, value, name=CLAIM, namespace=NAMESPACE):
        await self.client.patch(PERSISTENT_VOLUME_CLAIMS, name, {"metadata": {"annotations": {key: value}}}, namespace)

    async def submit(self, action, name=CLAIM, namespace=NAMESPACE, **fields):
        uid = self.claim(name, namespace)["metadata"]["uid"]
        request = volume_backups.Request(str(next(self._ids)), action, **{"claim_uid": uid, **fields})
        await self.annotate(volume_backups.REQUEST, volume_backups.encode(request), name, namespace)

    async def result(self, name=CLAIM, namespace=NAMESPACE):
        await self.until(lambda: volume_backups.REQUEST not in self.annotations(name, namespace), 1000)
        await asyncio.sleep(2)
        return volume_backups.result_of(self.annotations(name, namespace))

    async def run(self, action, name=CLAIM, namespace=NAMESPACE, **fields):
        await self.submit(action, name, namespace, **fields)
        return await self.result(name, namespace)

    async def lose(self, name):
        self.agents.down.add(name)
        await asyncio.sleep(20)

    async def fence(self, name):
        taints = (self.client.read(resources.NODES, name) or {})["spec"].get("taints") or []
        taint = {"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"}
        await self.client.patch(resources.NODES, name, {"spec": {"taints": [*taints, taint]}})

    async def runs_on(self, name):
        await self.until(lambda: [pod["spec"]["nodeName"] for pod in self.ready()] == [name], 400)
