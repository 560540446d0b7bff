"""Team A's day on the rig of the volumes' simulation, with or without team B beside it."""

import asyncio
import contextlib
import random
import tempfile
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from unittest import mock

import msgspec

from cli.data.volumes.volume_requests import VolumeRequests
from kybern.api import errors, resources
from kybern.api.kinds.apps import STATEFUL_SETS
from kybern.api.kinds.core.limits import RESOURCE_QUOTAS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.records.backups.volume_transfers import new_claim
from kybern.api.wellknown import LABEL_HOSTNAME
from kybern.backups.errors import BackupError
from kybern.clock import run_virtual
from kybern.struct import replace
from master.explain.cluster_state import AnyObject
from master.explain.kinds import backups
from node.backup.hooks import Hooks
from tests.property.master.neighbours import team_b
from tests.property.master.volumes import scenario, stand_ins
from tests.property.master.volumes.actions import Actions
from tests.property.master.volumes.cluster import SETTINGS, DiskRig, Traits
from tests.property.master.volumes.disks import BLOCK, PAGES, SMALL
from tests.property.master.volumes.history import History
from tests.property.master.volumes.rest import Rest
from tests.property.master.volumes.trash_promises import deleted_in

CLOSED = "n2"
_RULES = ("taint", "refusing policy", "mutating policy")
_SETTINGS = replace(SETTINGS, volume_trash_ttl=3600)
_TRAITS = Traits(
    settings=_SETTINGS, has_replicas=False, nodes_leave=False, has_commands=True, disks_fill=True, disk_size=SMALL
)


@dataclass
class Day:
    """`seen` must not depend on team B. `waits` are the seconds that each of team A's requests has taken."""

    seen: dict[str, Any] = field(default_factory=dict)
    waits: list[float] = field(default_factory=list)
    effects: Counter[str] = field(default_factory=Counter)
    story: list[str] = field(default_factory=list)


@contextlib.asynccontextmanager
async def _run_hook(_hooks, hook, _warnings):
    """A pre-hook that sleeps runs into its timeout."""
    if "sleep" in " ".join(hook.pre):
        await asyncio.sleep(hook.timeout)
        raise BackupError("the pre-hook has not ended")
    yield


def play(seed, *, with_b):
    with tempfile.TemporaryDirectory(prefix="kybern-") as folder:
        return run_virtual(_play(seed, Path(folder), with_b))


async def _play(seed, folder, with_b):
    rig = DiskRig(folder, history := History(), _TRAITS)
    day = Day(effects=history.effects, story=history.story)
    with (
        scenario._logging_to(history),
        stand_ins.in_place(seed, lambda _: None),
        mock.patch.object(Hooks, "around_one", _run_hook),
    ):
        try:
            await scenario._start(rig)
            await _prepare(rig, _RULES[seed % len(_RULES)], with_b)
            await _day_of_a(rig, seed, day, with_b)
            day.seen |= await _observe(rig)
        finally:
            await rig.stop()
            # Hooks outlive their backup, until their timeout.
            await asyncio.sleep(86_400)
    day.seen["errors in daemons"] = [text for text in history.violations if text.startswith("error in a daemon")]
    return day


async def _prepare(rig, rule, with_b):
    """Close a node to team B, whose database runs beside team A's data."""
    create = rig.client.create

    async def admit(resource, document, *arguments, options=None, **more):
        if options is None or not options.dry_run:
            return await create(resource, document, *arguments, **more)
        selector = document["spec"]["nodeSelector"]
        if rule == "refusing policy" and selector.get(LABEL_HOSTNAME) in (None, CLOSED):
            raise errors.forbidden("pods", "", "probe", "the policy denies it")
        selector = {**selector, LABEL_HOSTNAME: "n1"} if rule == "mutating policy" else selector
        return msgspec.json.encode({**document, "spec": {**document["spec"], "nodeSelector": selector}})

    rig.client.create = admit
    await rig.until(lambda: len(rig.client.stored(resources.NODES)) == len(rig.machines))
    if rule == "taint":
        await rig.client.patch(resources.NODES, CLOSED, {"spec": {"taints": [{"key": "a", "effect": "NoSchedule"}]}})
    for namespace in ("red", team_b.NAMESPACE):
        await create(resources.NAMESPACES, {"metadata": {"name": namespace}})
    if with_b:
        hard = {"requests.storage": str(len(team_b.CLAIMS) * team_b.CLAIM_SIZE)}
        await create(RESOURCE_QUOTAS, {"metadata": {"name": "storage"}, "spec": {"hard": hard}}, team_b.NAMESPACE)
        await create(
            PERSISTENT_VOLUME_CLAIMS, new_claim("data-db-0", str(team_b.CLAIM_SIZE), "local"), team_b.NAMESPACE
        )
        actions = Actions(rig, None, None)
        actions.namespace = team_b.NAMESPACE
        await actions.deploy("db", ["data"], "local")
        pinned = {"spec": {"template": {"spec": {"nodeSelector": {LABEL_HOSTNAME: "n1"}}}}}
        await rig.client.patch(STATEFUL_SETS, "db", pinned, team_b.NAMESPACE)
    await asyncio.sleep(20)


async def _day_of_a(rig, seed, day, with_b):
    rng, requests, now = random.Random(seed), VolumeRequests(Rest(rig), "red", rig.history.tell), rig.clock.monotonic

    async def ask(name, action, **fields):
        files = iter([msgspec.json.encode({PAGES: 3 * BLOCK, f"a{len(day.waits)}": 0})]) if action == "import" else None
        began, documents = now(), {name: new_claim(name, "1Gi", "local")}
        result = (await requests.run_together({name: {"action": action, **fields}}, documents, files))[name]
        day.waits.append(now() - began)
        day.seen.setdefault("results", []).append((action, result.phase))

    await ask("data", "import", node=rng.choice(["n1", CLOSED]))
    await ask("old", "import", node="n1")
    await rig.client.delete(PERSISTENT_VOLUME_CLAIMS, "old", "red")
    await ask("data", "backup")
    if rng.random() < 0.3:
        rig.history.did("the share is missing")
        rig.repositories.clear()
        await asyncio.sleep(65)
    neighbour = asyncio.create_task(team_b.TeamB(rig, random.Random(seed)).run() if with_b else asyncio.sleep(0))
    for action in rng.choices(["backup", "backup", "import", "restore"], k=4):
        await asyncio.sleep(30)
        await ask("data", action, overwrite=action != "backup")
    if neighbour.done():
        neighbour.result()
    neighbour.cancel()


async def _observe(rig):
    def files(directory):
        return sorted(path.name for path in directory.iterdir())

    def holds_data_of_a(directory):
        return any(name[0] == "a" and name[1:].isdecimal() for name in files(directory))

    machines, cluster = rig.machines.items(), rig.settings.current
    claims = [msgspec.convert(one, AnyObject) for one in rig.client.stored(PERSISTENT_VOLUME_CLAIMS, "red")]
    findings = backups.findings({}, claims, [], cluster.volume_backup, rig.clock.now())
    findings += [finding for agent in rig.live_agents.values() for finding in await agent.findings_of_purges()]
    repositories = {Path(location).name: each.snapshots for (location, _), each in rig.repositories.items()}
    return {
        # Team A's files must not turn up in a directory of team B either.
        "data": sorted(
            (name, path.name.split("_")[1:3], files(path))
            for name, machine in machines
            for path, _ in machine.directories()
            if holds_data_of_a(path)
        ),
        "trash": sorted(
            (name, claim, files(data))
            for name, machine in machines
            for claim, data in deleted_in(machine)
            if claim.startswith("red/")
        ),
        "backups": [sorted(content) for _, content in repositories.get("red", ()) if content],
        "findings": sorted(
            one.reason for one in findings if "red/" in f"{one.cause} {one.object and one.object.namespace}/"
        ),
        "owners": sum(tag.startswith("owner=") for one, _ in repositories.get("_owner", ()) for tag in one.tags),
        "closed node": sorted(path.name.split("_")[1] for path, _ in rig.machines[CLOSED].directories()),
    }
