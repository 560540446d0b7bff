"""A cluster on virtual time with a database, whose nodes keep volumes and repositories in dictionaries."""

import asyncio
import contextlib
import itertools
import random
from collections import defaultdict
from datetime import UTC, datetime
from pathlib import Path

from kybern.api import resources
from kybern.api.defaults import apply_defaults
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers.volume_binding import path_in
from kybern.api.kinds.apps import STATEFUL_SETS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, VOLUME_IDENTITY
from kybern.api.records import record_json
from kybern.api.records.backups import volume_backups, volume_transfers
from kybern.backups.errors import (
    BackupError,
    LockedError,
    NoRepositoryError,
    WrongPasswordError,
    from_message,
    to_status,
)
from kybern.backups.repository import TURNS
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


MASTER = "master"


class FakeRepository:
    """What restic keeps, and the steps that need no volume."""

    def __init__(self, ids, password):
        self._ids = ids
        self.keys = {self._id(): password}
        # Each with its content.
        self.snapshots = []
        # By id, whether it is exclusive.
        self.locks = {}
        self.damaged = False
        # The ids of the snapshots that lack data.
        self.broken = []

    def _id(self):
        return f"{next(self._ids):08}"

    def _lacking(self):
        return [snapshot.id for snapshot, _ in self.snapshots if snapshot.id in self.broken]

    def _prune(self, ids):
        self.snapshots[:] = [entry for entry in self.snapshots if entry[0].id not in ids]
        if self._lacking():
            raise BackupError("restic: packs from index missing in repo")

    def _open(self, request):
        if request.repository.password not in self.keys.values():
            raise WrongPasswordError("wrong password")
        excluding = request.step in (Step.PRUNE, Step.REMOVE_KEY)
        locking = excluding or request.step in (Step.BACK_UP, Step.MARK, Step.ADD_KEY)
        if locking and any(excluding or exclusive for exclusive in self.locks.values()):
            raise LockedError("restic: repository is already locked")

    def _find(self, backup):
        if backup and all(snapshot.id != backup for snapshot, _ in self.snapshots):
            raise NoRepositoryError("there is no such snapshot")
        return pb.VolumeResponse()

    def do(self, request):
        if request.step == Step.FIND:
            return self._find(request.backup)
        self._open(request)
        ids = []
        match request.step:
            case Step.SNAPSHOTS:
                return pb.VolumeResponse(backups=[snapshot for snapshot, _ in self.snapshots])
            case Step.MARK:
                ids = [self._id()]
                self.snapshots.append((pb.VolumeBackup(id=ids[0], tags=request.tags, time=request.time), None))
            case Step.PRUNE:
                self._prune(request.ids)
            case Step.CHECK if self.damaged:
                return pb.VolumeResponse(warnings=["files with data are damaged"])
            case Step.CHECK | Step.REPAIR:
                self.damaged, ids = False, self._lacking()
            case Step.FIND_KEY:
                ids = sorted(self.keys, key=lambda key: self.keys[key] != request.repository.password)
            case Step.ADD_KEY:
                ids = [self._id()]
                self.keys[ids[0]] = request.new_password
            case Step.REMOVE_KEY:
                del self.keys[request.ids[0]]
            case Step.LOCKS:
                ids = list(self.locks)
            case Step.UNLOCK:
                self.locks.clear()
            case _:
                return None
        return pb.VolumeResponse(ids=ids)


class Master:
    """The leader's machine."""

    cache = Path("/cache")

    def __init__(self, rig):
        self._rig = rig
        # Whether it has the nodes' share.
        self.mounts = True

    async def run(self, request):
        self._rig.asked.append((MASTER, request))
        return await self._rig.step_on(MASTER, request)

    async def can_write(self, directory):
        return True

    @contextlib.asynccontextmanager
    async def decoy(self, directory):
        where = f"{directory}/.probe", self._rig.machine(MASTER)
        self._rig.repositories[where] = FakeRepository(itertools.count(), "")
        try:
            yield where[0]
        finally:
            del self._rig.repositories[where]


class Rig(World):
    def __init__(self):
        super().__init__()
        self.cluster = Cluster()
        self.settings = LiveSettings(Cluster(volume_backup=VolumeBackup("/mnt/backup", schedule="never")))
        # By node and path: identity and content.
        self.disks: dict[str, dict[str, tuple[str, str]]] = defaultdict(dict)
        # The paths that are not confirmed, and the contents that nodes have set aside.
        self.unconfirmed: set[str] = set()
        self.trash: list[str] = []
        # By location, and by machine unless `shared`.
        self.repositories: dict[tuple[str, str], FakeRepository] = {}
        self.shared = True
        self.master = Master(self)
        self.asked = []
        # By step: the text that it fails with, and the seconds that it takes.
        self.failing = {}
        self.slow = {}
        # Whether pods write during backups, and whether the agents know nothing of consistency.
        self.busy = False
        self.old_agents = False
        self._ids = itertools.count(1)
        self._controller = None

    @contextlib.asynccontextmanager
    async def database(self, annotations=None, nodes=3, volumes=("data",)):
        """A StatefulSet of one pod, whose volumes hold "rows"."""
        # An earlier test's locks belong to its event loop, and stay until the garbage collector comes.
        TURNS.clear()
        self.client.put(*classes()[0])
        document = deployment("db", 1)
        document["spec"]["template"]["metadata"]["annotations"] = annotations or {}
        document["spec"]["template"]["spec"]["containers"][0]["volumeMounts"] = [
            {"name": name, "mountPath": f"/{name}"} for name in volumes
        ]
        spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
        document["spec"]["volumeClaimTemplates"] = [
            {"metadata": {"name": name}, "spec": spec | {"storageClassName": "local"}} for name in volumes
        ]
        apply_defaults(STATEFUL_SETS, document)
        async with self.running(nodes):
            await self.client.create(STATEFUL_SETS, document, NAMESPACE)
            await self.until(lambda: bool(self.ready()))
            for claim in (f"{name}-db-0" for name in volumes):
                self.disks[self.node(claim)][self.path(claim)] = ("first", "rows")
                patch = {"metadata": {"annotations": {VOLUME_IDENTITY: "first"}}}
                await self.client.patch(PERSISTENT_VOLUMES, self.volume(claim)["metadata"]["name"], patch)
            await self.new_leader()
            try:
                yield self
            finally:
                await self.stop_leader()

    async def stop_leader(self):
        if self._controller is not None:
            self._controller.cancel()
            await asyncio.gather(self._controller, return_exceptions=True)

    async def new_leader(self):
        await self.stop_leader()
        rng = random.Random(next(self._ids))
        context = ControllerContext(
            self.client, Informers(self.client), self.cluster, self.clock, rng, live=self.settings
        )
        controller = VolumeBackupController(context, self.ask, self.master)

        async def lead():
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(context.informers.run())
                tasks.create_task(controller.run())

        self._controller = asyncio.create_task(lead())

    async def ask(self, node, request):
        self.asked.append((node.name, request))
        if node.name in self.agents.down:
            raise StatusError(502, Reason.INTERNAL, "its agent does not answer")
        try:
            return await self.step_on(node.name, request)
        except BackupError as error:
            raise to_status(error) from error

    def machine(self, name):
        """Whose directories a machine has."""
        return "" if self.shared and (name != MASTER or self.master.mounts) else name

    async def step_on(self, name, request):
        await asyncio.sleep(self.slow.get(request.step, 0.1))
        if request.step in self.failing:
            raise from_message(self.failing[request.step])
        if not request.HasField("repository"):
            return self.do_step(self.disks[name], [], request)
        location, machine = request.repository.location, self.machine(name)
        if request.step == Step.REPOSITORIES:
            here = (Path(where) for where, owner in self.repositories if owner == machine)
            return pb.VolumeResponse(ids=[path.name for path in here if path.parent == Path(location)])
        if request.step == Step.INIT:
            assert (location, machine) not in self.repositories
            self.repositories[location, machine] = FakeRepository(self._ids, request.repository.password)
        if (repository := self.repositories.get((location, machine))) is None:
            raise NoRepositoryError("there is no repository")
        return repository.do(request) or self.do_step(self.disks[name], repository.snapshots, request)

    def do_step(self, disk, snapshots, request):
        path, identity = request.directory.path, request.directory.identity
        present = path in disk and disk[path][0] == identity
        if request.step == Step.INSPECT:
            if request.confirm:
                self.unconfirmed.discard(path)
            return pb.VolumeResponse(
                has_files=path in disk,
                missing="" if present else "does not exist",
                has_digests=True,
                confirmed=path not in self.unconfirmed,
            )
        if request.step == Step.DIGEST:
            return pb.VolumeResponse(digest=disk[path][1])
        if request.step == Step.BACK_UP:
            if not present:
                raise BackupError("the volume's data is missing")
            return self._back_up(disk, snapshots, request)
        if request.step == Step.RESTORE:
            assert path not in disk
            disk[path] = (identity, next(content for backup, content in snapshots if backup.id == request.backup))
            self.unconfirmed.add(path)
        if request.step == Step.COPY:
            assert path not in disk
            assert disk[request.source.path][0] == request.source.identity
            disk[path] = (identity, disk[request.source.path][1])
            self.unconfirmed.add(path)
        if request.step == Step.SET_ASIDE and present:
            self.trash.append(disk.pop(path)[1])
        if request.step == Step.REMOVE and present:
            del disk[path]
        return pb.VolumeResponse()

    def _back_up(self, disk, snapshots, request):
        def save(part):
            if (path := part.directory.path) not in disk:
                return pb.VolumeResponse(missing="the volume's data is missing")
            backup = pb.VolumeBackup(id=f"{next(self._ids):08}", claim=part.claim, tags=part.tags, path=path)
            backup.time.FromDatetime(self.clock.now())
            snapshots.append((backup, disk[path][1]))
            return pb.VolumeResponse(backups=[backup])

        response = save(request)
        response.changed = self.busy and not any(
            h.pause or (h.may_pause and not self.old_agents) for h in request.hooks
        )
        if not self.old_agents:
            response.consistent = not response.changed
            response.others.extend(map(save, request.others))
        return response

    def steps(self, step):
        return [request for _, request in self.asked if request.step == step]

    def claim(self, name=CLAIM, namespace=NAMESPACE):
        return self.client.read(PERSISTENT_VOLUME_CLAIMS, name, namespace)

    def annotations(self, name=CLAIM, namespace=NAMESPACE):
        return self.claim(name, namespace)["metadata"].get("annotations") or {}

    def last_backup(self, name=CLAIM):
        return volume_backups.last_backup(self.annotations(name))

    def volume(self, name=CLAIM):
        return self.client.read(PERSISTENT_VOLUMES, self.claim(name)["spec"]["volumeName"])

    def node(self, name=CLAIM):
        return PERSISTENT_VOLUMES.definition.fields["spec.nodeName"](self.volume(name))

    def other_node(self):
        return "n2" if self.node() == "n1" else "n1"

    def path(self, name=CLAIM):
        return path_in(self.volume(name)["spec"])

    def data(self, name=CLAIM):
        """What a pod would find, if the identity is right."""
        identity, content = self.disks[self.node(name)][self.path(name)]
        assert identity == self.volume(name)["metadata"]["annotations"][VOLUME_IDENTITY]
        return content

    def write(self, content):
        self.unconfirmed.discard(self.path())
        self.disks[self.node()][self.path()] = (self.disks[self.node()][self.path()][0], content)

    def directories(self):
        return sum(map(len, self.disks.values()))

    async def annotate(self, key, value, name=CLAIM, namespace=NAMESPACE):
        await self.client.patch(PERSISTENT_VOLUME_CLAIMS, name, {"metadata": {"annotations": {key: value}}}, namespace)

    async def submit(self, action, name=CLAIM, namespace=NAMESPACE, **fields):
        uid = self.claim(name, namespace)["metadata"]["uid"]
        request = volume_transfers.Request(str(next(self._ids)), action, **{"claim_uid": uid, **fields})
        await self.annotate(volume_transfers.REQUEST, record_json.encode(request), name, namespace)

    async def result(self, name=CLAIM, namespace=NAMESPACE):
        await self.until(lambda: volume_transfers.REQUEST not in self.annotations(name, namespace), 1000)
        await asyncio.sleep(2)
        return volume_transfers.result_of(self.annotations(name, namespace))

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


NOW = datetime(2030, 5, 5, 12, tzinfo=UTC)
