"""The rig of the backups' tests, with nodes that have disks and a store that can be set back."""

import asyncio
import copy
import random

from kybern.api.errors import Reason, StatusError
from kybern.api.helpers import replication
from kybern.api.helpers.backups import volume_transfers
from kybern.api.helpers.volume_binding import path_in
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.client.controller import ControllerContext
from kybern.client.informer import Informers
from kybern.config.models import Cluster, VolumeBackup
from master.controllers.backups.controller import VolumeBackupController
from master.controllers.backups.recovery import RecoveryController
from master.controllers.nodes.lifecycle import NodeLifecycleController
from master.controllers.nodes.taint_eviction import TaintEvictionController
from master.controllers.storage.persistent_volumes import PersistentVolumeController
from master.controllers.storage.protection import ClaimProtectionController, VolumeProtectionController
from master.controllers.storage.replicated.controller import ReplicatedVolumeController
from master.controllers.workloads.pod_gc import PodGarbageCollector
from master.controllers.workloads.statefulsets import StatefulSetController
from master.scheduler.main import run_scheduler
from master.simulation.agents import SimulatedHeartbeats
from tests.property.master.volumes.agent import Agent
from tests.property.master.volumes.edges import Process, names_in, system_call
from tests.property.master.volumes.machine import Machine
from tests.property.master.volumes.store import Store
from tests.unit.master.controllers.backups.rig import Rig, Step

BACKUPS = VolumeBackup("/mnt/backup", schedule="never", keep_last=1, keep_daily=0, keep_weekly=0, keep_monthly=0)
_CONTROLLERS = (
    StatefulSetController, PersistentVolumeController, ReplicatedVolumeController, ClaimProtectionController,
    VolumeProtectionController, RecoveryController, TaintEvictionController, PodGarbageCollector,
)  # fmt: skip
_WRITING_STEPS = (Step.INIT, Step.BACK_UP, Step.MARK, Step.PRUNE, Step.ADD_KEY, Step.REMOVE_KEY, Step.REPAIR)


class DiskRig(Rig):
    client: Store

    def __init__(self, folder, history, names):
        super().__init__()
        self.history = history
        namespaces, self.client = self.client._objects, Store(self.clock, self._changed)
        self.client.restore(namespaces)
        self.set_drill(drill=False)
        self.machines: dict[str, Machine] = {}
        self.machines.update({name: Machine(name, self.machines, folder) for name in names})
        self.live_agents = {}
        # By request id, what was asked for. The ids in `overwrites` were given out in this epoch of the store.
        self.requests = {}
        self.overwrites = set()
        self._leader = Process(history.count_call)

    def set_drill(self, *, drill):
        self.settings.set(Cluster(volume_backup=BACKUPS, drill=drill))

    # --- daemons

    async def new_leader(self):
        await self._leader.kill()
        self._leader = Process(self.history.count_call)
        rng = random.Random(next(self._ids))
        context = ControllerContext(
            self.client, Informers(self.client), self.cluster, self.clock, rng, live=self.settings
        )
        self._heartbeats = SimulatedHeartbeats(context)
        for name in self.agents.down:
            self._heartbeats.stop(name, self.clock.monotonic())
        for controller in (
            *(kind(context) for kind in _CONTROLLERS),
            NodeLifecycleController(context, self._heartbeats),
            VolumeBackupController(context, self.ask, self.master),
        ):
            self._leader.start(controller.run())
        self._leader.start(run_scheduler(context))
        self._leader.start(context.informers.run())
        await asyncio.sleep(0.01)

    def start_agent(self, name):
        self.agents.down.discard(name)
        self._heartbeats.begin(name)
        self.live_agents[name] = Agent(self, self.machines[name])

    async def kill_agent(self, name):
        if name in self.live_agents:
            self.agents.down.add(name)
            self._heartbeats.stop(name, self.clock.monotonic())
            await self.live_agents.pop(name).process.kill()

    async def power_off(self, name):
        await self.kill_agent(name)
        self.machines[name].power_cut()

    async def stop(self):
        await self._leader.kill()
        for name in self.machines:
            await self.power_off(name)

    async def restore_store(self, objects):
        await self._leader.kill()
        self.overwrites.clear()
        self.client.restore(objects)
        await self.new_leader()

    # --- the masters' calls

    async def step_on(self, name, request):
        await system_call()
        if self.settings.current.drill and request.step in _WRITING_STEPS:
            self.history.violations.append(f"a drill has taken the step {Step.Step.Name(request.step)}")
        if request.HasField("directory"):
            return await self._step_in_agent(name, request)
        before = self._count_backups()
        response = await super().step_on(name, request)
        self.history.effects["backup removed by retention"] += max(0, before - self._count_backups())
        return response

    def _count_backups(self):
        return sum(files is not None for one in self.repositories.values() for _, files in one.snapshots)

    async def _step_in_agent(self, name, request):
        await asyncio.sleep(0.05)
        if request.step not in (Step.INSPECT, Step.DIGEST):
            self.history.tell(f"    {name} is asked to {Step.Step.Name(request.step)} {request.directory.path}")
        answer: object = StatusError(502, Reason.INTERNAL, "its agent does not answer")
        if (agent := self.live_agents.get(name)) is not None:
            call = agent.process.start(agent.step(copy.deepcopy(request)))
            try:
                await asyncio.wait([call])
            finally:
                call.cancel()
            answer = answer if call.cancelled() else call.result()
        if isinstance(answer, StatusError):
            raise answer
        return answer

    # --- data

    def write_in(self, machine, mounts):
        """A container writes a new file to each of its volumes that takes writes."""
        for claim_uid, directory in mounts.items():
            if not machine.is_frozen(directory) and directory.is_dir():
                self.history.write(claim_uid, directory)

    def files_of(self, volume, name):
        """What a machine has in a volume's directory, even if that is in a copy which is not mounted."""
        path = path_in(volume["spec"]).replace("_replicated/", "_replicated/data/")
        return set(names_in(self.machines[name].path(path))) if name in self.machines else set()

    def _changed(self, change):
        if change.resource is PERSISTENT_VOLUMES:
            self._volume_changed(change.old, change.new)
        elif change.resource is PERSISTENT_VOLUME_CLAIMS and change.old is not None:
            old, new = (volume_transfers.result_of(annotations_of(claim)) for claim in (change.old, change.new))
            if new is not None and new != old and new.phase != "Running":
                self.history.tell(f"    request {new.id}: {new.phase}: {new.message}")
                if new.phase == "Succeeded" and self.requests.get(new.id) == "backup":
                    self.history.effects["backup"] += 1

    def _volume_changed(self, old, new):
        self.history.tell(f"    state {len(self.client.states) - 1}: {describe(new)}")
        self.history.count("volume")
        if old is None:
            return
        if path_in(old["spec"]) != path_in(new["spec"]):
            transfer = volume_transfers.transfer_of(annotations_of(new))
            assert transfer is not None
            self.history.effects[self.requests.get(transfer.request, "restore in a restored cluster")] += 1
            if transfer.request in self.overwrites:
                self._give_up_group(old, transfer)
        if (before := record_of(old)) and (after := record_of(new)) and after.primary:
            self.history.effects["change of the primary"] += after.primary != before.primary
            self.history.effects["replica placed anew"] += not before.blank and after.peer not in (
                before.primary,
                before.peer,
            )

    def _give_up_group(self, first, transfer):
        """The change of its first volume decides an overwrite of the whole group."""
        for volume in filter(None, (first, *(self.client.read(PERSISTENT_VOLUMES, name) for name in transfer.volumes))):
            own = volume_transfers.transfer_of(annotations_of(volume))
            if own is not None and own.target.path != path_in(volume["spec"]):
                self.history.give_up(volume["spec"]["claimRef"].get("uid"), self.files_of(volume, node_of(volume)))


def annotations_of(document):
    return document["metadata"].get("annotations") or {}


def record_of(volume):
    return replication.record_of(annotations_of(volume))


def node_of(volume):
    record = replication.in_force(annotations_of(volume), volume["spec"])
    return record.primary if record else PERSISTENT_VOLUMES.definition.fields["spec.nodeName"](volume)


def describe(volume):
    words = [f"{path_in(volume['spec'])} on {node_of(volume)}"]
    if transfer := volume_transfers.transfer_of(annotations_of(volume)):
        words.append(
            f"transfer to {transfer.target.identity[:8]} on {transfer.target.node}" + " ended" * transfer.ended
        )
    if record := record_of(volume):
        words.append(f"copies {'+'.join(record.nodes)} {record.standing} term {record.term}")
        words += [name for name in ("blank", "waiting", "move", "disputed", "faults") if getattr(record, name)]
    return ", ".join(words + ["deleted"] * ("deletionTimestamp" in volume["metadata"]))
