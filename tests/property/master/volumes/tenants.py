"""What happens to tenants' namespaces, to the trash and to retention. The commands are the product's own."""

import asyncio
from typing import Any

import msgspec

from cli.commands import backup_volume, volume
from cli.data.backups.restoring import namespace as restoring
from cli.data.backups.restoring.namespace_plan import Choice
from cli.data.backups.restoring.source import Source
from cli.util.claims import tell
from kybern.api import resources
from kybern.api.kinds.apps import STATEFUL_SETS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.records.backups.volume_backups import Backup
from kybern.backups.cluster_state import SavedState
from kybern.backups.destination import Destination, access_to
from kybern.backups.keys import Password
from tests.property.master.volumes.actions import Actions, keys_of
from tests.property.master.volumes.decisions import KEEP_LAST, TRASH_TTL
from tests.property.master.volumes.disks import BLOCK, PAGES
from tests.property.master.volumes.ledger import is_torn, listed, number_of, rows_in
from tests.property.master.volumes.store import is_deleting, node_of
from tests.property.master.volumes.terminal import Terminal
from tests.property.master.volumes.trash_promises import deleted_in

LONG_TTL = 3600
# A node looks at its disks within this time.
ROUND = 11.0
_NO_CACHE: Any = None


class Tenants(Actions):
    def __init__(self, rig, rng, folder):
        super().__init__(rig, rng, folder)
        self.terminal = Terminal(rig)
        # The backups of the cluster's state, newest first, each with its objects.
        self._saved = list[tuple[Backup, Any]]()
        self._saved_at_row = 0
        # By namespace, the claim templates of its database.
        self._templates = {}

    async def add_tenant(self, namespace, percent, claims=("data",)):
        self._rig.sizes[namespace], self._templates[namespace] = percent * BLOCK, claims
        self.namespace = namespace
        await self.redeploy()

    async def take(self, action):
        """Actions often concern the same tenant, because a loss needs a chain of them. Faults strike commands too."""
        if self._templates and self._rng.random() < 0.3:
            self.namespace = self._rng.choice(list(self._templates))
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(action(self))
            await asyncio.sleep(0)
            if self.terminal.is_busy and self._rng.random() < 0.15:
                await self._history.after("call", self._rng.randint(1, 80), within=3)
                await self._rng.choice([self.crash_master, self.crash_agent, self.set_store_back])()

    def _is_there(self):
        namespace = self._client.read(resources.NAMESPACES, self.namespace)
        return namespace is not None and not is_deleting(namespace)

    async def _create_namespace(self):
        """Returns whether the namespace can be used."""
        if self._client.read(resources.NAMESPACES, self.namespace) is None:
            await self._client.create(resources.NAMESPACES, {"metadata": {"name": self.namespace}})
        return self._is_there()

    async def redeploy(self):
        if await self._create_namespace() and not self._client.stored(STATEFUL_SETS, self.namespace):
            self._history.tell(f"the database of {self.namespace} is deployed")
            await self.deploy("db", self._templates[self.namespace], "local")

    # --- backups

    async def save_state(self):
        backup = Backup(f"{len(self._saved):08}", "cluster", self._rig.clock.now())
        self._saved.insert(0, (backup, self._client.states[-1]))
        self._saved_at_row = number_of(self._rig.ledger.new_row())
        await asyncio.sleep(0.1)

    async def back_up_all(self):
        """Back up a claim, which takes the pod's others along, and then the cluster's state."""
        if names := self._claims_of_a_pod():
            await self.terminal.volume_command(
                "backup volume run", backup_volume.run_backup, names[:1], namespace=self.namespace
            )
            await self.save_state()

    async def restore_claims(self):
        if not self._is_there() or not (names := self._claims_of_a_pod()):
            return
        outcome = await self.terminal.volume_command(
            "backup volume restore", backup_volume.restore, names, namespace=self.namespace, overwrite=True
        )
        self._check_torn_was_announced(outcome, names)

    def _check_torn_was_announced(self, outcome, names):
        """Whichever backup the command has chosen was torn if all are."""
        own = [files for _, files in self._backups() if files]
        if outcome.has_succeeded and len(names) == 1 and own and all(map(is_torn, own)):
            self._history.effects["restore of a torn backup"] += 1
            if not outcome.says("not consistent"):
                self._history.violate("torn and unannounced: the restore has not said that its backup is torn")

    def _backups(self):
        repository = self._rig.repositories.get((f"/mnt/backup/{self.namespace}", ""))
        return repository.snapshots if repository else []

    # --- deleting, and bringing back

    async def delete_namespace(self):
        if self._is_there():
            self._history.did("namespace deleted", self.namespace)
            for claim in self._client.stored(PERSISTENT_VOLUME_CLAIMS, self.namespace):
                self._rig.ledger.delete(claim["metadata"]["uid"])
            await self._client.delete(resources.NAMESPACES, self.namespace)

    def _in_trash(self):
        """The tenant's claims in the trash, each with its machine and its directory."""
        return [
            (claim.partition("/")[2], machine, data)
            for machine in self._rig.machines.values()
            for claim, data in deleted_in(machine)
            if claim.startswith(f"{self.namespace}/")
        ]

    async def bring_back(self):
        """Do what an administrator does for a tenant that has lost its namespace."""
        gone = [name for name in self._templates if self._client.read(resources.NAMESPACES, name) is None]
        self.namespace = self._rng.choice(gone or [self.namespace])
        await self._rng.choice([self.restore_namespace, self.undelete] * 2 + [self.redeploy])()

    async def restore_namespace(self):
        rig, name = self._rig, self.namespace
        if self._client.read(resources.NAMESPACES, name) is not None:
            return
        newer = {data for *_, data in self._in_trash() if any(number_of(r) > self._saved_at_row for r in rows_in(data))}

        async def command(api):
            await restoring.restore(api, self.source(), Choice(name, name, "", foreign=False), tell)

        outcome = await self.terminal.run(f"backup restore --namespace {name}", command)
        if outcome.has_succeeded:
            self._history.effects["namespace restored"] += 1
            newer = {data for data in newer if data.exists()}
            is_named = outcome.says("--from-trash") or outcome.says("leaves out newer files")
            if self._backups() and newer and outcome.was_calm and not is_named:
                rig.history.violate(f"back in time: the restore has not named the newer rows in {min(newer)}")
            await asyncio.sleep(ROUND)

    def source(self):
        """The destination, with the cluster's states from memory."""
        rig, saved = self._rig, list(self._saved)

        class Saved(Source):
            destination = Destination(access_to("/mnt/backup", {}), Password("password", private=True), rig.master.run)

            async def states(self, prefix=""):
                return [backup for backup, _ in saved]

            async def read(self, backup):
                return SavedState(keys=keys_of(next(state for one, state in saved if one is backup))[0])

        return Saved("/mnt/backup", "password", {}, _NO_CACHE)

    async def undelete(self):
        if not (entries := self._in_trash()) or not await self._create_namespace():
            return
        name, machine, data = self._rng.choice(entries)
        rows, claim = rows_in(data), self._rig.claim(name, self.namespace)
        volumes = self._client.stored(PERSISTENT_VOLUMES)
        # A StatefulSet would make the claim, and might be the quicker.
        is_gone = claim is None and not self._client.stored(STATEFUL_SETS, self.namespace)
        homes = {
            node_of(one) for one in volumes if claim and one["metadata"]["name"] == claim["spec"].get("volumeName")
        }
        if homes - {machine.name}:
            self._rig.trash_promises.read_from.add(self.namespace)
        outcome = await self.terminal.volume_command(
            "volume import", volume.import_, name, from_trash=data.parent.name, namespace=self.namespace,
            overwrite=claim is not None,
        )  # fmt: skip
        self._history.effects["undelete"] += outcome.has_succeeded
        if outcome.has_succeeded and outcome.was_calm:
            self._rig.ledger.undelete(rows)
        if is_gone and outcome.was_calm:
            self._check_undeleted(outcome, name, data, rows)
        await self.redeploy()

    def _check_undeleted(self, outcome, name, data, rows):
        """An undelete needs no room. It may only come too late."""
        rig = self._rig
        if not outcome.has_succeeded:
            if data.exists():
                rig.history.violate(f"undelete fails: {data} is in the trash")
            return
        volume = rig.client.read(PERSISTENT_VOLUMES, rig.claim(name, self.namespace)["spec"].get("volumeName", ""))
        if volume is not None and (missing := rows - rig.rows_of(volume, node_of(volume))):
            rig.history.violate(f"undelete fails: the claim lacks {listed(missing)}")

    async def overwrite(self):
        """Import files of the database's size, once or several times."""
        for _ in range(self._rng.choice([1, 1, 3])):
            if self._is_there() and (names := self._claims_of_a_pod()):
                file = self._folder / "archive"
                file.write_bytes(
                    msgspec.json.encode({self._rig.ledger.new_row(): 0, PAGES: self._rig.sizes[self.namespace]})
                )
                await self.terminal.volume_command(
                    "volume import", volume.import_, names[0], str(file), namespace=self.namespace, overwrite=True
                )

    # --- disks and settings

    async def _fill(self, effect, image=""):
        machines = list(self._rig.machines.values())
        machine = self._rng.choice([each for each in machines if any(deleted_in(each))] or machines)
        if machine.disk.fill_until(free := self._rng.choice([25, 16, 16, 14, 10, 2]), image=image):
            self._history.did(effect, f"until {machine.name} has {free} % free")
            await asyncio.sleep(ROUND * self._rng.random() * 2)

    async def pull_image(self):
        await self._fill("image pulled", f"image{next(self._rig._ids)}")

    async def write_other_files(self):
        await self._fill("disk filled")

    async def delete_other_files(self):
        for machine in self._rig.machines.values():
            machine.disk.other_files = 0

    async def _decide(self, name, value):
        self._history.did("setting changed", f"{name}={value}")
        await self._rig.decisions.decide(name, value)

    async def change_trash_ttl(self):
        await self._decide(TRASH_TTL, self._rng.choice([0, 20, LONG_TTL, LONG_TTL]))

    async def change_keep_last(self):
        await self._decide(KEEP_LAST, self._rng.choice([1, 2, 3, 3]))

    async def change_load(self):
        self._rig.is_busy = not self._rig.is_busy
        await self.back_up_all()

    async def wait_long(self):
        """A node looks for what has expired once a minute."""
        await asyncio.sleep(65)
