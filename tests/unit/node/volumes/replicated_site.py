"""Controllers, a scheduler and agents with replicated volumes, on a fake DRBD."""

import asyncio
import contextlib
from pathlib import Path

from msgspec.structs import replace

from cli.data.volumes.promotion import promoted
from kybern.api import resources, wellknown
from kybern.api.kinds.apps import STATEFUL_SETS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.kinds.storage import STORAGE_CLASSES
from kybern.api.records import replication
from kybern.api.records.record_json import encode
from kybern.config.models import Cluster
from kybern.explain.replication import findings
from kybern.findings import Ref
from master.apiserver.bootstrap.default_classes import classes
from node.volumes.replicated.drbd import Endpoints
from node.volumes.replicated.replica import NodeParts
from node.volumes.replicated.replicator import Replicator
from tests.unit.master.cluster import NAMESPACE, World, deployment, node
from tests.unit.node.volumes.fake_drbd import SECRET, FakeMachine

CLAIM = Ref("PersistentVolumeClaim", "data-db-0", NAMESPACE)


class Around:
    def __init__(self, site, name):
        self._site, self._name = site, name

    async def endpoints(self, record):
        return Endpoints(self._name, record.other(self._name), SECRET)

    async def in_use(self, _record):
        return any(pod["spec"].get("nodeName") == self._name for pod in self._site.client.all(resources.PODS))

    def is_needed(self, _volume):
        return True

    async def kill(self, _record):
        self._site.machines[self._name].commands.append("kill")


class Site(World):
    def __init__(self, nodes=3, zones="", without="", keeper=None, **parameters):
        super().__init__()
        self._keeper = keeper
        self.cluster, self._replicators = Cluster(), {}
        self.machines: dict[str, FakeMachine] = {}
        self.replicators: dict[str, Replicator] = {}
        kind = next(document for _, document in classes() if document["metadata"]["name"] == "replicated")
        self.client.put(STORAGE_CLASSES, {**kind, "parameters": {**kind["parameters"], **parameters}})
        for number in range(nodes):
            name = f"n{number + 1}"
            self.machines[name] = FakeMachine(name, self.machines)
            document = node(name, self.clock.now(), labels={wellknown.LABEL_ZONE: zones[number]} if zones else {})
            document["status"]["declaredFeatures"] += [replication.FEATURE] * (name not in without)
            self.client.put(resources.NODES, document)

    @contextlib.asynccontextmanager
    async def working(self, claims=("data",), *, whole=True, modes=("ReadWriteOnce",), pod=None, **annotations):
        async def kernels():
            while True:
                for machine in self.machines.values():
                    machine.tick()
                await asyncio.sleep(0.3)

        async with self.agents_running(), self.leading(), asyncio.TaskGroup() as self._tasks:
            ticking = self._tasks.create_task(kernels())
            for name in self.machines:
                self.power_on(name)
            await self.client.create(STATEFUL_SETS, database(claims, modes, annotations, pod or {}), NAMESPACE)
            if whole:
                await self.until(self.is_whole)
            yield self
            for task in (ticking, *self._replicators.values()):
                task.cancel()

    def power_on(self, name):
        parts = NodeParts(
            name, self.client, self.clock, self.machines[name], Around(self, name), Path("/node"), self._keeper
        )
        self.replicators[name] = Replicator(parts)
        self._replicators[name] = self._tasks.create_task(self.replicators[name].run())
        self.agents.down.discard(name)

    def kill_agent(self, name):
        self._replicators.pop(name).cancel()
        self.agents.down.add(name)

    def power_off(self, name):
        self.kill_agent(name)
        self.machines[name].power_cut()

    @property
    def records(self):
        return [replication.record_of(v["metadata"]["annotations"]) for v in self.client.all(PERSISTENT_VOLUMES)]

    @property
    def record(self):
        return self.records[0]

    def runs_on(self, name):
        mounted = len(self.machines[name].mounted()) == len(self.records)
        return mounted and [pod["spec"].get("nodeName") for pod in self.ready()] == [name]

    def is_whole(self):
        settled = (
            r.whole and not r.blank and r.faults.keys() <= set(r.retired) and self.runs_on(r.primary)
            for r in self.records
        )
        return bool(self.records) and all(settled)

    def findings(self):
        return {f.reason: f for f in findings(self.record, CLAIM, self.machines.keys() - self.agents.down)}

    async def store(self, record):
        record = replace(record, epoch=self.record.epoch + 1)
        patch = {"metadata": {"annotations": {replication.RECORD: encode(record)}}}
        await self.client.patch(PERSISTENT_VOLUMES, self.client.all(PERSISTENT_VOLUMES)[0]["metadata"]["name"], patch)

    def snapshot(self):
        return self.client.all(PERSISTENT_VOLUMES)[0]

    def restore(self, snapshot):
        """Put a volume back, in a new epoch of the store."""
        self.client.revision += 10**9
        self.client.put(PERSISTENT_VOLUMES, snapshot)

    async def promote(self, name):
        await self.store(promoted(self.record, CLAIM, name, self.machines.keys() - self.agents.down))


def database(claims, modes, annotations, pod):
    spec = {"accessModes": list(modes), "storageClassName": "replicated", "resources": {"requests": {"storage": "1Gi"}}}
    document = deployment("db", 1, volumeClaimTemplates=[{"metadata": {"name": c}, "spec": spec} for c in claims])
    document["spec"]["template"]["metadata"]["annotations"] = annotations
    document["spec"]["template"]["spec"] |= pod
    return document


async def request(site, size):
    patch = {"spec": {"resources": {"requests": {"storage": size}}}}
    await site.client.patch(PERSISTENT_VOLUME_CLAIMS, CLAIM.name, patch, NAMESPACE)
