"""What the owner of a Compose project does to it. Docker still has the volume from the day of the move."""

import asyncio
import functools
import tempfile
from dataclasses import dataclass, replace
from pathlib import Path

import msgspec

from cli.compose.cluster.objects import ProjectClient
from cli.compose.cluster.state import read_state
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.draft.options import Consent
from cli.compose.load.project import LoadOptions, load
from cli.compose.releases import deploy_list
from cli.compose.verbs.lifecycle import Lifecycle
from cli.compose.verbs.scope import Scope
from cli.compose.verbs.up import Applier, ApplyOptions
from cli.util.compose_project import TerminalOutput
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from tests.property.master.volumes import docker
from tests.property.master.volumes.ledger import listed, rows_in
from tests.property.master.volumes.tenants import Tenants

PROJECT = "shop"
_DATABASE = f"{PROJECT}:/var/lib/db"


@dataclass(frozen=True)
class File:
    service: str = "db"
    volume: str = "data"
    # The volume's `name:`, which is spelt out or not.
    name: str = ""
    version: int = 1
    # Whether the service `migrate` has the same image and volume.
    tool: bool = False

    @functools.cache  # noqa: B019
    def project(self):
        service = {"image": f"postgres:{self.version}", "volumes": [f"{self.volume}:/var/lib/db"]}
        services = dict.fromkeys([self.service, *(["migrate"] if self.tool else [])], service)
        text = {"services": services, "volumes": {self.volume: {"name": self.name} if self.name else {}}}
        with tempfile.TemporaryDirectory() as folder:
            (file := Path(folder, "compose.yaml")).write_bytes(msgspec.json.encode(text))
            return load(LoadOptions([file], name=PROJECT))


async def last_way_back(client):
    """The number of the deploy from before the last one that was no rollback."""
    history = (await read_state(client)).history
    position = deploy_list.before_last_deploy(history)
    return None if position is None else history.entries[position].number


class Shop(Tenants):
    """An owner who types `kybern compose up` and `down`."""

    def __init__(self, rig, rng, folder):
        super().__init__(rig, rng, folder)
        self.namespace = PROJECT
        self._file = File()

    def _claims(self):
        return {c["metadata"]["name"]: c["metadata"] for c in self._client.stored(PERSISTENT_VOLUME_CLAIMS, PROJECT)}

    def _claims_of_a_pod(self):
        return self._rng.sample(sorted(self._claims()), min(1, len(self._claims())))

    async def redeploy(self):
        await self._apply(self._file)

    async def _apply(self, file, **options):
        """An edit that is refused is taken back."""
        rig, before = self._rig, {claim["uid"] for claim in self._claims().values()}
        # Nobody can know of rows that the store, the trash and the backups have forgotten.
        later = rig.ledger.last_rows(_DATABASE) - {docker.MOVING_DAY}

        async def command(api):
            applier = Applier(
                ProjectClient(api, PROJECT, PROJECT),
                ApplyOptions(**options),
                TerminalOutput(all_notes=True),
            )
            await applier.apply(file.project(), ConvertOptions())

        outcome = await self.terminal.run(f"compose up {file} {options}", command)
        self._history.effects["compose: typed compose up"] += 1
        self._history.effects["compose: applied" if outcome.has_succeeded else "compose: stopped"] += 1
        self._file = file if outcome.has_succeeded else self._file
        is_refill = outcome.says("copying Docker") and any(c["uid"] not in before for c in self._claims().values())
        if is_refill and outcome.was_calm and "consent" not in options and (kept := later & self._everywhere()):
            self._history.violate(f"refilled from moving day: the cluster still has {listed(kept)}")
        return outcome

    def _everywhere(self):
        on_disks = (rows_in(directory) for each in self._rig.machines.values() for directory, _ in each.directories())
        return set[str]().union(*on_disks, *self._rig.snapshots().values())

    async def _edit(self, effect, file, renames):
        """The owner says that it is a rename, or prunes, or says nothing; and may insist after a refusal."""
        options = self._rng.choice([{"renames": renames}, {"prune": True}, {}, {}])
        outcome = await self._apply(file, **options)
        if outcome.says("--leave-behind") and self._rng.random() < 0.4:
            self._rig.ledger.leave(_DATABASE)
            outcome = await self._apply(file, prune=True, consent=Consent(leave_behind=list(self._claims())))
        self._history.effects[f"compose: {effect}"] += outcome.has_succeeded

    async def rename_service(self):
        old = self._file.service
        new = "database" if old == "db" else "db"
        await self._edit("service renamed", replace(self._file, service=new), {old: new})

    async def rename_volume(self):
        old = self._file.volume
        new = "pgdata" if old == "data" else "data"
        await self._edit("volume renamed", replace(self._file, volume=new), {old: new})

    async def spell_out_name(self):
        """Docker's name of the volume is written into the file, or taken out."""
        await self._edit("name spelt out", replace(self._file, name="" if self._file.name else docker.VOLUME), {})

    async def change_image(self):
        await self._edit("image changed", replace(self._file, version=3 - self._file.version), {})

    async def roll_back(self):
        """Most often an edit is regretted at once."""
        with_data = False
        if self._rng.random() < 0.7:
            edit = self._rng.choice([self.rename_service, self.rename_volume, self.spell_out_name, self.change_image])
            with_data = edit == self.change_image
            await edit()
            await asyncio.sleep(self._rng.choice([0, 3]))
        await self._go_back(with_data=with_data)

    async def undo_update(self):
        """An update is undone with the data, perhaps with a `down` before it."""
        await self.apply_again()
        await asyncio.sleep(3)
        for step in self._rng.choice([[self.change_image], [self.take_down, self.change_image]]):
            await step()
            await asyncio.sleep(self._rng.choice([0, 3]))
        await self._go_back(with_data=True)

    async def _go_back(self, *, with_data):
        async def command(api):
            client = ProjectClient(api, PROJECT, PROJECT)
            options = ApplyOptions(restore=with_data, to=await last_way_back(client) if with_data else None)
            await Applier(client, options, TerminalOutput(all_notes=True)).roll_back()

        outcome = await self.terminal.run(f"compose up --rollback {with_data=}", command)
        self._history.effects[f"compose: rolled back{' with data' if with_data else ''}"] += outcome.has_succeeded

    async def take_down(self):
        if volumes := self._rng.random() < 0.5:
            for claim in self._claims().values():
                self._rig.ledger.delete(claim["uid"])

        async def command(api):
            client = ProjectClient(api, PROJECT, PROJECT)
            lifecycle = Lifecycle(client, TerminalOutput(all_notes=True))
            await lifecycle.down(Scope((), self._file.project()), volumes=volumes, orphans=True)

        outcome = await self.terminal.run(f"compose down {volumes=}", command)
        self._history.effects["compose: deleted with volumes" if volumes else "compose: deleted"] += (
            outcome.has_succeeded
        )

    async def apply_again(self):
        """After a refusal, the owner may start empty, or take the data of moving day."""
        if (await self._apply(self._file)).says("--copy-again"):
            await self._apply(
                self._file,
                **self._rng.choice([{"with_data": False}, {"consent": Consent(copy_again=[self._file.volume])}]),
            )
