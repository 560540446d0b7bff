"""An owner who updates a Compose project, takes it to Docker and back, and copies it. It has a per-node volume too."""

import asyncio
import json

from kybern.api.kinds.apps import STATEFUL_SETS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from tests.property.master.volumes.compose import PROJECT
from tests.property.master.volumes.exports import Exporter
from tests.property.master.volumes.ledger import listed, rows_of

_DATABASE = f"{PROJECT}:/var/lib/db"


class Leaver(Exporter):
    def __init__(self, rig, rng, folder):
        super().__init__(rig, rng, folder)
        self.namespace = PROJECT
        self._version = 1

    async def compose(self, line):
        services = {
            "db": {"image": f"postgres:{self._version}", "volumes": ["data:/var/lib/db"]},
            "collector": {"image": "collector:1", "volumes": ["spool:/spool"], "deploy": {"mode": "global"}},
        }
        file = self._folder / "compose.yaml"
        file.write_text(json.dumps({"name": PROJECT, "services": services, "volumes": {"data": {}, "spool": {}}}))
        outcome = await self.terminal.type(f"compose -f {file} {line}")
        self._history.effects[f"compose {line}"] += outcome.has_succeeded
        return outcome

    async def redeploy(self):
        await self.compose("up -d")

    async def update(self):
        """The new image may start only after the command has given up."""
        rig, rows = self._rig, self._rows_in_use(PROJECT)
        self._version += 1
        usual, rig.start_time = rig.start_time, self._rng.choice([rig.start_time, 8])
        outcome = await self.compose("up --wait --wait-timeout 5")
        rig.start_time = usual
        await asyncio.sleep(6)
        images = {each.image for machine in rig.machines.values() for each in machine.containers.values()}
        if outcome.was_calm and rows and f"postgres:{self._version}" in images:
            self._history.effects["compose: updated" if outcome.has_succeeded else "compose: updated slowly"] += 1
            if not any(rows <= files.keys() for files in rig.snapshots().values()):
                self._history.violate(f"update without a backup: none has all of {listed(rows)}")

    async def move_out(self):
        rig, rows = self._rig, self._rows_in_use(PROJECT)
        outcome = await self.compose("move-out --set-aside")
        if outcome.has_succeeded and outcome.was_calm and outcome.says("copied data"):
            if missing := rows - rows_of(rig.docker.files):
                self._history.violate(f"move lacks rows: Docker has not got {listed(missing)}")
            rig.docker.files[row := rig.ledger.new_row()] = 0
            rig.ledger.elsewhere[_DATABASE] = row

    async def move_in(self):
        """Follow the advice of the refusal."""
        if not (await self.compose("up -d")).says("--copy-again") or not (await self.compose("down")).has_succeeded:
            return
        if claim := self._rig.claim("data", PROJECT):
            self._rig.ledger.delete(claim["metadata"]["uid"])
            await self._client.delete(PERSISTENT_VOLUME_CLAIMS, "data", PROJECT)
        await asyncio.sleep(3)
        await self.compose("up -d --copy-again data")

    async def start(self):
        """Both verbs go on with the cluster's copy."""
        self._rig.ledger.elsewhere.clear()
        await self.compose(self._rng.choice(["start", "restart"]))

    async def remove(self):
        await self.compose("rm --stop --force --volumes")

    async def scale_up(self):
        """kubectl and older clients know nothing of a move."""
        if self._client.read(STATEFUL_SETS, "db", PROJECT):
            self._history.did("scaled up by hand")
            await self._client.patch(STATEFUL_SETS, "db", {"spec": {"replicas": 1}}, PROJECT)

    async def copy(self):
        await self.export()
        await self.import_copy()
