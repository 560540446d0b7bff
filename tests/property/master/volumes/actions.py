"""What users, administrators and bad luck do to a cluster."""

import asyncio
import contextlib
import shutil

import msgspec

from cli.cluster.fleet.removal.volumes import Storage
from cli.data.volumes.promotion import promoted
from kybern.api import resources
from kybern.api.defaults import apply_defaults
from kybern.api.kinds.apps import STATEFUL_SETS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, VOLUME_HOLD
from kybern.api.records import record_json, replication
from kybern.api.records.backups import backup_state, volume_backups, volume_transfers
from kybern.api.records.backups.recovery import Awaited
from kybern.api.records.backups.volume_transfers import PROVISIONAL, REQUEST, TRANSFER, Request
from kybern.backups.restore.new_cluster import NewCluster
from kybern.client.encrypted import Keyring
from kybern.errors import UserError
from kybern.findings import Ref
from kybern.key import Key
from kybern.struct import replace
from tests.property.master.volumes.cluster import DiskRig, Traits, describe
from tests.property.master.volumes.history import History
from tests.property.master.volumes.store import annotations_of, node_of, record_of
from tests.unit.master.cluster import NAMESPACE, deployment
from tests.unit.master.controllers.backups.rig import CLAIM, Step

_DRILL_TIME = 8.0
_NO_ENCRYPTION = Keyring([])


def keys_of(state):
    """A state as the store's keys, and the object's key for each."""
    names = {f"/registry/{resource.plural}/{key}".encode(): (resource, key) for resource, key in state}
    return {name: msgspec.json.encode(state[key]) for name, key in names.items()}, names


class Actions:
    """An action that does not apply does nothing. The rig counts a request once that has taken effect."""

    def __init__(self, rig, rng, folder):
        self._rig = rig
        self._client = rig.client
        self._history = rig.history
        self._rng = rng
        self._folder = folder
        self._removed = set()
        self.namespace = NAMESPACE
        # The first of the store's states that can be restored.
        self._first_state = 0

    async def take(self, action):
        await action(self)

    def forget_earlier_states(self):
        self._first_state = len(self._client.states)

    async def deploy(self, name, claims, storage_class):
        self._first_state = self._first_state or len(self._client.states)
        size = str(self._rig.sizes[self.namespace]) if self._rig.traits.claims_are_tight else "1Gi"
        templates = [volume_transfers.new_claim(claim, size, storage_class) for claim in claims]
        document = deployment(name, 1, volumeClaimTemplates=templates)
        document["metadata"]["namespace"] = self.namespace
        mounts = [{"name": claim, "mountPath": f"/{name}/{claim}"} for claim in claims]
        document["spec"]["template"]["spec"]["containers"][0]["volumeMounts"] = mounts
        apply_defaults(STATEFUL_SETS, document)
        await self._client.create(STATEFUL_SETS, document, self.namespace)

    # --- requests

    def _claims_of_a_pod(self):
        groups: dict[str, list[str]] = {}
        for claim in self._client.stored(PERSISTENT_VOLUME_CLAIMS, self.namespace):
            groups.setdefault(claim["metadata"]["name"].partition("-")[2], []).append(claim["metadata"]["name"])
        return self._rng.choice(list(groups.values()) or [[]])

    def _new_request(self, action, names, fields):
        request = Request(str(next(self._rig._ids)), action, "", group=tuple(names) * (len(names) > 1), **fields)
        self._history.tell(f"request {request.id}: {action} {' '.join(names)} {fields}")
        return request

    async def _request(self, action, names, **fields):
        if not names or any(REQUEST in self._rig.annotations(name) for name in names):
            return
        request = self._new_request(action, names, fields)
        for name in names:
            own = msgspec.structs.replace(request, claim_uid=self._rig.claim(name)["metadata"]["uid"])
            values = {REQUEST: record_json.encode(own)}
            await self._client.patch(
                PERSISTENT_VOLUME_CLAIMS, name, {"metadata": {"annotations": values}}, self.namespace
            )

    async def back_up(self):
        for name in self._claims_of_a_pod():
            await self._request("backup", [name])

    async def move(self):
        homes = set(map(node_of, self._client.all(PERSISTENT_VOLUMES)))
        if targets := sorted(self._rig.live_agents.keys() - homes):
            await self._request("move", self._claims_of_a_pod(), node=self._rng.choice(targets))

    async def convert(self):
        """Claims that are replicated already get one copy again."""
        if any(replication.RECORD in annotations_of(volume) for volume in self._client.all(PERSISTENT_VOLUMES)):
            await self._request("move", self._claims_of_a_pod(), to_class="local")
        else:
            await self._request("convert", self._claims_of_a_pod(), storage_class="replicated")

    async def restore(self):
        await self._request("restore", self._claims_of_a_pod(), overwrite=self._rng.random() < 0.8)

    async def import_(self):
        await self._request("import", self._claims_of_a_pod()[:1], overwrite=self._rng.random() < 0.8)

    async def fill_new_claim(self):
        name, storage_class = "data-copy-0", self._rng.choice(["local", "local", "replicated"])
        if self._rig.claim(name) or self._client.read(STATEFUL_SETS, "copy", self.namespace):
            return
        action, fields = self._rng.choice([("import", {}), ("restore", {"source": CLAIM})])
        await self.create_filled(name, storage_class, action, fields)
        await self.deploy("copy", ["data"], storage_class)

    async def create_filled(self, name, storage_class, action, fields):
        request = record_json.encode(self._new_request(action, [name], fields))
        claim = volume_transfers.new_claim(name, "1Gi", storage_class)
        claim["metadata"]["annotations"] = {REQUEST: request, PROVISIONAL: "true", VOLUME_HOLD: "it waits"}
        await self._client.create(PERSISTENT_VOLUME_CLAIMS, claim, self.namespace)

    async def cancel(self):
        for name in self._claims_of_a_pod():
            if REQUEST in self._rig.annotations(name):
                self._history.did("request withdrawn", name)
                await self._rig.annotate(REQUEST, None, name)

    async def promote(self):
        """Follow the advice of the finding VolumeDisputed, which gives up what only the other copies have."""
        rig = self._rig
        for volume in self._client.all(PERSISTENT_VOLUMES):
            record = replication.in_force(annotations_of(volume), volume["spec"])
            if record is None or not record.disputed or rig.agents.down:
                continue
            with contextlib.suppress(UserError):
                name, uid = volume["metadata"]["name"], volume["spec"]["claimRef"].get("uid")
                chosen = promoted(record, Ref("PersistentVolume", name), record.disputed, rig.live_agents)
                self._history.did("promotion", f"of {name} on {chosen.primary}")
                kept = rig.machines[chosen.primary].files_in_copy(record.folder)
                for other in chosen.nodes[1:]:
                    await rig.live_agents[other].kill(name + replication.FOLDER_SUFFIX)
                    rig.ledger.give_up(uid, rig.machines[other].files_in_copy(record.folder) - kept)
                values = {replication.RECORD: record_json.encode(chosen)}
                await self._client.patch(PERSISTENT_VOLUMES, name, {"metadata": {"annotations": values}})

    # --- deleting

    async def delete_claims(self):
        """The StatefulSet then makes new claims with the same names."""
        for name in (names := self._claims_of_a_pod()):
            self._history.did("claim deleted", name)
            self._rig.ledger.delete(self._rig.claim(name, self.namespace)["metadata"]["uid"])
            await self._client.delete(PERSISTENT_VOLUME_CLAIMS, name, self.namespace)
        if names and self._client.read(resources.PODS, pod := names[0].partition("-")[2], self.namespace):
            await self._client.delete(resources.PODS, pod, self.namespace)

    async def purge_deleted(self):
        for agent in self._rig.live_agents.values():
            for entry in (await agent.step(Step(step=Step.LIST_TRASH))).trash:
                if entry.reason == "Deleted":
                    self._rig.trash_promises.purged_by_hand.add(entry.name)
                    await agent.step(Step(step=Step.PURGE_TRASH, entry=entry.name))

    async def fill_disks(self):
        for machine in self._rig.machines.values():
            machine.disk.fill_until(5)

    # --- machines

    def _victim(self):
        """A machine that runs, and most often one with a volume."""
        homes = [node_of(volume) for volume in self._client.all(PERSISTENT_VOLUMES)]
        return self._rng.choice([name for name in (*homes, *self._rig.machines) if name in self._rig.live_agents])

    async def crash_master(self):
        self._history.did("master crashed")
        await self._rig.new_leader()

    async def crash_agent(self):
        if not self._rig.live_agents:
            return
        self._history.did("agent crashed", name := self._victim())
        await self._rig.kill_agent(name)
        if self._rng.random() < 0.6:
            self._rig.start_agent(name)

    async def cut_power(self):
        self._history.did("power cut", name := self._victim())
        await self._rig.power_off(name)
        if self._rng.random() < 0.3 and self._client.read(resources.NODES, name):
            self._history.did("node fenced", name)
            await self._rig.fence(name)

    async def reboot(self):
        self._history.did("reboot", name := self._victim())
        await self._drain_and_shut_down(name)
        await asyncio.sleep(2)
        await self._bring_back(name)

    async def _drain_and_shut_down(self, name):
        if self._client.read(resources.NODES, name):
            await self._client.patch(resources.NODES, name, {"spec": {"unschedulable": True}})
        for pod in self._rig.pods():
            if pod["spec"].get("nodeName") == name:
                await self._client.delete(resources.PODS, pod["metadata"]["name"], self.namespace)
        await asyncio.sleep(4)
        await self._rig.live_agents[name].replicator.shut_down()
        await self._rig.power_off(name)

    async def remove_node(self):
        """Move a node's claims as `kybern cluster remove` does, and reset the machine without deleting its volumes."""
        name, kinds = self._victim(), (PERSISTENT_VOLUMES, PERSISTENT_VOLUME_CLAIMS, resources.NODES, resources.PODS)
        storage = msgspec.convert({kind.plural: self._client.all(kind) for kind in kinds}, Storage)
        if storage.last_copies(name) or not self._client.read(resources.NODES, name):
            return
        for move in storage.moves(name):
            if move.targets:
                await self._request("move", move.claims, node=move.targets[0])
        await asyncio.sleep(4)
        await self._drain_and_shut_down(name)
        self._history.did("node removed", name)
        await self._client.delete(resources.NODES, name)
        self._reset(name)

    def _reset(self, name):
        shutil.rmtree(data_dir := self._rig.machines[name].data_dir)
        data_dir.mkdir()
        self._removed.add(name)
        self._rig.trash_promises.early.pop(name, None)

    async def _bring_back(self, name):
        spec = (self._client.read(resources.NODES, name) or {}).get("spec", {})
        taints = [taint for taint in spec.get("taints") or () if "out-of-service" not in taint["key"]]
        if spec.get("unschedulable") or spec.get("taints"):
            await self._client.patch(resources.NODES, name, {"spec": {"unschedulable": None, "taints": taints}})
        if name not in self._rig.live_agents:
            self._history.did("node rejoined" if name in self._removed else "node started", name)
            self._removed.discard(name)
            self._rig.start_agent(name)

    async def bring_one_back(self):
        await self._bring_back(self._rng.choice(sorted(self._rig.agents.down or self._rig.machines)))

    async def bring_all_back(self):
        for name in self._rig.machines:
            await self._bring_back(name)

    # --- restoring the store or the cluster

    def _earlier_state(self):
        """Any state of this cluster. Recent changes of volumes are the most likely."""
        count = len(self._client.states)
        every = range(min(self._first_state, count - 1), count)
        of_storage = [index for index in self._client.storage_states if index in every]
        return self._rng.choice(self._rng.choice([every, of_storage, of_storage[-12:], of_storage[-5:]]) or every)

    async def set_store_back(self):
        self._history.did("store set back", f"to state {(index := self._earlier_state())}")
        state = self._client.states[index]
        volumes = [document for (resource, _), document in state.items() if resource is PERSISTENT_VOLUMES]
        for volume in volumes:
            self._history.tell(f"    which has {describe(volume)}")
        self._history.effects["store set back into a transfer"] += any(TRANSFER in annotations_of(v) for v in volumes)
        self._history.effects["store set back with replicas"] += any(map(record_of, volumes))
        await self._rig.restore_store(state)

    def _restored_cluster(self):
        """The objects that `kybern backup restore` makes of an earlier state."""
        keys, names = keys_of(self._client.states[self._earlier_state()])
        cluster = NewCluster(keys, _NO_ENCRYPTION, self._rig.clock.now())
        cluster.undelete_claims_in_use()
        cluster.leave_machines_behind()
        saved = [c for c in cluster.all("persistentvolumeclaims") if volume_backups.last_backup(c.annotations)]
        cluster.hold_claims({Key(self.namespace, claim.name): Awaited(source=claim.name) for claim in saved})
        return {names[name]: stored.document for name, stored in cluster.objects.items()}

    async def drill(self):
        """Restore the cluster on other machines, which share its backup destination, while the original goes on."""
        self._history.did("drill")
        traits = Traits(("d1", "d2"), replace(self._rig.traits.settings, drill=True))
        drill = DiskRig(self._folder / f"drill{next(self._rig._ids)}", History(), traits)
        drill.repositories, drill.history.violations = self._rig.repositories, self._history.violations
        drill.ledger._numbers = self._rig.ledger._numbers
        try:
            await drill.restore_store(self._restored_cluster())
            actions = Actions(drill, self._rng, self._folder)
            await actions.bring_all_back()
            await asyncio.sleep(_DRILL_TIME)
            await actions.back_up()
            await asyncio.sleep(1)
        finally:
            await drill.stop()
        self._history.effects["restore in a drill"] += drill.history.effects["restore"]

    async def replace_cluster(self):
        """Restore the cluster and take over. Its old machines join with what they have on their disks."""
        self._history.did("cluster restored")
        objects = self._restored_cluster()
        await self._rig.stop()
        for name in self._rig.machines:
            self._reset(name)
        self.forget_earlier_states()
        await self._rig.restore_store(objects)
        await self.bring_one_back()
        await self.bring_one_back()
        await asyncio.sleep(0.5)
        data = {backup_state.REQUEST + "1": record_json.encode(backup_state.Request("take-over", "_owner"))}
        await self._client.patch(resources.CONFIG_MAPS, backup_state.NAME, {"data": data}, "kube-system")
        for claim in self._client.all(PERSISTENT_VOLUME_CLAIMS):
            if not volume_backups.last_backup(annotations_of(claim)):
                await self._rig.annotate(VOLUME_HOLD, None, claim["metadata"]["name"])
