"""The rig of the backups' tests, with nodes that have disks and a store that can be set back."""

import asyncio
import random
from dataclasses import dataclass
from typing import Any

from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers.volume_binding import path_in
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.records.backups import volume_transfers
from kybern.client.controller import ControllerContext
from kybern.client.informer import Informers
from kybern.client.interface import EventType
from kybern.config.live import LiveSettings
from kybern.config.models import Cluster, VolumeBackup
from master.controllers.backups.controller import VolumeBackupController
from master.controllers.backups.recovery import RecoveryController
from master.controllers.nodes.lifecycle import NodeLifecycleController
from master.controllers.nodes.taint_eviction import TaintEvictionController
from master.controllers.storage.persistent_volumes import PersistentVolumeController
from master.controllers.storage.protection import ClaimProtectionController, VolumeProtectionController
from master.controllers.storage.replicated.controller import ReplicatedVolumeController
from master.controllers.workloads.daemonsets import DaemonSetController
from master.controllers.workloads.deployments.controller import DeploymentController
from master.controllers.workloads.finished_workloads import FinishedWorkloadController
from master.controllers.workloads.jobs.controller import JobController
from master.controllers.workloads.pod_gc import PodGarbageCollector
from master.controllers.workloads.replicasets import ReplicaSetController
from master.controllers.workloads.statefulsets import StatefulSetController
from master.scheduler.main import run_scheduler
from master.simulation.agents import SimulatedHeartbeats
from tests.property.master.volumes.agent import Agent
from tests.property.master.volumes.backup_promises import BackupPromises
from tests.property.master.volumes.decisions import Decisions
from tests.property.master.volumes.disks import LARGE, PAGES
from tests.property.master.volumes.docker import Docker
from tests.property.master.volumes.edges import Process, system_call
from tests.property.master.volumes.ledger import Ledger, rows_in
from tests.property.master.volumes.machine import Machine
from tests.property.master.volumes.programs import COPY_TIME, FILLING, transfer_into
from tests.property.master.volumes.store import Collector, Store, annotations_of, is_deleting, node_of, record_of
from tests.property.master.volumes.trash_promises import TrashPromises
from tests.unit.master.controllers.backups.rig import Rig, Step

_BACKUPS = VolumeBackup("/mnt/backup", schedule="never", keep_last=1, keep_daily=0, keep_weekly=0, keep_monthly=0)
SETTINGS = Cluster(volume_backup=_BACKUPS, volume_trash_ttl=30)
_CONTROLLERS = (
    StatefulSetController, PersistentVolumeController, ClaimProtectionController, VolumeProtectionController,
    RecoveryController,
)  # fmt: skip
_WRITING_STEPS = (Step.INIT, Step.BACK_UP, Step.MARK, Step.PRUNE, Step.ADD_KEY, Step.REMOVE_KEY, Step.REPAIR)
_STEPS_OF_THE_TRASH = (Step.LIST_TRASH, Step.MEASURE_TRASH, Step.READ_TRASH, Step.PURGE_TRASH, Step.COMPARE)
_UNTOLD_STEPS = (Step.INSPECT, Step.DIGEST, Step.RECEIVE, Step.LIST_TRASH, Step.COMPARE, Step.FORECAST)
# The seconds between two commits of a busy database, which is busy only while it is backed up.
_COMMIT_INTERVAL = 0.7


@dataclass(frozen=True)
class Traits:
    """What a run's cluster is like. Loops that have nothing to do in it are not started, because they cost time."""

    nodes: tuple[str, ...] = ("n1", "n2", "n3")
    settings: Cluster = SETTINGS
    has_replicas: bool = True
    nodes_leave: bool = True
    has_commands: bool = False
    settings_change: bool = False
    disks_fill: bool = False
    disk_size: int = LARGE
    # Whether a claim is only as large as its database is at first.
    claims_are_tight: bool = False
    has_daemon_sets: bool = False
    has_deployments: bool = False
    has_tasks: bool = False
    agent: type[Agent] = Agent
    is_busy: bool = False
    upload_time: float = COPY_TIME

    def describe(self):
        others = {name: value for name, value in vars(self).items() if name not in ("settings", "agent")}
        return f"{others}, trash for {self.settings.volume_trash_ttl} s, pause {self.settings.volume_backup_pause}"


class DiskRig(Rig):
    client: Store

    def __init__(self, folder, history, traits):
        super().__init__()
        self.history = history
        self.traits = traits
        namespaces, self.client = self.client._objects, Store(self.clock, self._changed)
        self.client.restore(namespaces)
        self.machines: dict[str, Machine] = {}
        self.machines.update({name: Machine(name, self.machines, folder, traits.disk_size) for name in traits.nodes})
        self.live_agents = {}
        self.ledger = Ledger(history)
        self.decisions = Decisions(self)
        self.trash_promises = TrashPromises(self)
        self.backup_promises = BackupPromises(self)
        # By namespace, the bytes with which its databases start.
        self.sizes = {}
        self.docker = Docker()
        # The seconds that a container takes to start.
        self.start_time = 0.2
        self.is_busy = traits.is_busy
        # By request id, what was asked for. The ids in `overwrites` were given out in this epoch of the store.
        self.requests = {}
        self.overwrites = set()
        self._leader = Process(history.count_call)
        self._collector = Collector(self.client)

    # --- daemons

    async def new_leader(self):
        self.history.faults += 1
        await self._leader.kill()
        self._leader = Process(self.history.count_call)
        self.settings = LiveSettings(self.traits.settings)
        await self.decisions.follow(self._leader, self.settings)
        rng = random.Random(next(self._ids))
        context = ControllerContext(
            self.client, Informers(self.client), self.cluster, self.clock, rng, live=self.settings
        )
        self._heartbeats = SimulatedHeartbeats(context)
        for name in self.agents.down:
            self._heartbeats.stop(name, self.clock.monotonic())
        controllers: list[Any] = [self._collector, *(kind(context) for kind in _CONTROLLERS)]
        controllers.append(VolumeBackupController(context, self.ask, self.master))
        if self.traits.has_daemon_sets:
            controllers.append(DaemonSetController(context))
        if self.traits.has_deployments:
            controllers += [DeploymentController(context), ReplicaSetController(context)]
        if self.traits.has_tasks:
            controllers += [JobController(context), FinishedWorkloadController(context)]
        if self.traits.has_replicas:
            controllers.append(ReplicatedVolumeController(context))
        if self.traits.nodes_leave:
            controllers.append(NodeLifecycleController(context, self._heartbeats))
            controllers += [TaintEvictionController(context), PodGarbageCollector(context)]
        for controller in controllers:
            self._leader.start(controller.run())
        self._leader.start(run_scheduler(context))
        self._leader.start(context.informers.run())
        await asyncio.sleep(0.01)

    def start_agent(self, name):
        self.agents.down.discard(name)
        self._heartbeats.begin(name)
        self.live_agents[name] = self.traits.agent(self, self.machines[name])

    async def kill_agent(self, name):
        if name in self.live_agents:
            self.history.faults += 1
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
        self.ledger.set_store_back()
        self.trash_promises.set_store_back()
        self.client.restore(objects)
        await self.new_leader()

    # --- the masters' calls

    async def step_on(self, name, request):
        await system_call()
        if self.traits.settings.drill and request.step in _WRITING_STEPS:
            self.history.violate(f"a drill writes: it has taken the step {Step.Step.Name(request.step)}")
        if request.HasField("directory") or request.step in _STEPS_OF_THE_TRASH:
            return await self._step_in_agent(name, request)
        with self.backup_promises.repository_step(request):
            return await super().step_on(name, request)

    async def _step_in_agent(self, name, request):
        await asyncio.sleep(0.05)
        if request.step not in _UNTOLD_STEPS:
            self.history.tell(f"    {name} is asked to {Step.Step.Name(request.step)} {request.directory.path}")
        answer: object = StatusError(502, Reason.INTERNAL, "its agent does not answer")
        if (agent := self.live_agents.get(name)) is not None:
            filling = dict.fromkeys((Step.RESTORE, Step.IMPORT, Step.COPY), self._fill)
            work = {Step.BACK_UP: self._back_up, **filling}.get(request.step)
            call = agent.process.start(work(agent, self.machines[name], request) if work else agent.step(request))
            try:
                await asyncio.wait([call])
            finally:
                call.cancel()
            answer = answer if call.cancelled() else call.result()
        if isinstance(answer, StatusError):
            raise answer
        return answer

    async def _back_up(self, agent, machine, request):
        async def keep_busy():
            while self.is_busy:
                await asyncio.sleep(_COMMIT_INTERVAL * self.traits.upload_time)
                self.commit_on(machine)

        busy, judge = asyncio.create_task(keep_busy()), self.backup_promises.reading(machine, request)
        try:
            response = await agent.step(request)
        finally:
            busy.cancel()
        if not isinstance(response, StatusError):
            judge(response)
        return response

    async def _fill(self, agent, machine, request):
        transfers, identity = machine.disk.transfers, request.directory.identity
        transfers[identity] = transfer_into(machine.path(request.directory.path), self.snapshots().get(request.backup))
        FILLING.set((machine.disk, transfers[identity]))
        try:
            return await agent.step(request)
        finally:
            transfers.pop(identity, None)

    # --- data

    def snapshots(self):
        """By the id of each snapshot that is no mark, its files."""
        return {one.id: files for each in self.repositories.values() for one, files in each.snapshots if files}

    def commit_on(self, machine):
        for container in machine.containers.values():
            self.commit(machine, container)

    def commit(self, machine, container):
        """A container commits a row to each of its volumes that takes writes."""
        if container.is_paused:
            return
        live = {one["metadata"]["uid"] for one in self.client.stored(PERSISTENT_VOLUME_CLAIMS) if not is_deleting(one)}
        container.commits.append(set())
        for mount in container.mounts:
            if not machine.is_frozen(mount.directory) and mount.directory.is_dir():
                size, pages = self.sizes.get(mount.database.partition(":")[0]), mount.directory / PAGES
                if size and not pages.exists():
                    machine.disk.allocate(pages, min(size, machine.disk.free))
                container.commits[-1].add(self.ledger.commit(container, mount, claim_is_live=mount.claim_uid in live))

    def rows_of(self, volume, name):
        """What a machine has in a volume's directory, even if that is in a copy which is not mounted."""
        path = path_in(volume["spec"]).replace("_replicated/", "_replicated/data/")
        return rows_in(self.machines[name].path(path)) if name in self.machines else set()

    def _changed(self, change):
        # A controller may create a dependent just after its owner has gone.
        if change.type is EventType.ADDED and change.new["metadata"].get("ownerReferences"):
            self._collector.due.set()
        if change.type is EventType.DELETED or is_deleting(change.new):
            self._collector.due.set()
            self.ledger.begins_to_go(change.new["metadata"]["uid"])
        if change.resource is PERSISTENT_VOLUMES:
            self._volume_changed(change.old, change.new)
        elif change.resource is PERSISTENT_VOLUME_CLAIMS:
            self._claim_changed(annotations_of(change.old) if change.old else {}, annotations_of(change.new))

    def _claim_changed(self, old, new):
        if (request := volume_transfers.request_of(new)) is not None and request.id not in self.requests:
            self.requests[request.id] = request.action
            self.overwrites |= {request.id} if request.overwrite else set()
        result = volume_transfers.result_of(new)
        if result is not None and result.phase != "Running" and result != volume_transfers.result_of(old):
            self.history.tell(f"    request {result.id}: {result.phase}: {result.message}")

    def _volume_changed(self, old, new):
        self.history.tell(f"    state {len(self.client.states) - 1}: {describe(new)}")
        self.history.count("volume")
        if old is None:
            return
        if path_in(old["spec"]) != path_in(new["spec"]):
            transfer = volume_transfers.transfer_of(annotations_of(new))
            assert transfer is not None
            self.history.effects[self.requests[transfer.request]] += 1
            if transfer.request in self.overwrites:
                self._replace_group(old, transfer)
            elif self.requests[transfer.request] in ("restore", "import") and self._is_lost(node_of(old)):
                self.ledger.go_back(old["spec"]["claimRef"].get("uid"))
        if (before := record_of(old)) and (after := record_of(new)) and after.primary:
            self.history.effects["change of the primary"] += after.primary != before.primary
            self.history.effects["replica placed anew"] += not before.blank and after.peer not in (
                before.primary,
                before.peer,
            )

    def _is_lost(self, name):
        """Whether a person has deleted or fenced a node. A restore of its claims needs no --overwrite then."""
        node = self.client.read(resources.NODES, name)
        return node is None or any(
            t["key"].endswith("/out-of-service") for t in node.get("spec", {}).get("taints") or ()
        )

    def _replace_group(self, first, transfer):
        """The change of its first volume decides an overwrite of the whole group."""
        for volume in filter(None, (first, *(self.client.read(PERSISTENT_VOLUMES, name) for name in transfer.volumes))):
            own = volume_transfers.transfer_of(annotations_of(volume))
            if own is not None and own.target.path != path_in(volume["spec"]):
                self.ledger.replace(volume["spec"]["claimRef"].get("uid"), self.rows_of(volume, node_of(volume)))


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
