"""The kinds of runs. One even mixture of all actions would rarely put three or four related ones in a row."""

import asyncio
import random
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any

from kybern.struct import replace
from tests.property.master.volumes.actions import Actions
from tests.property.master.volumes.cluster import SETTINGS, Traits
from tests.property.master.volumes.compose import Shop
from tests.property.master.volumes.disks import LARGE, SMALL
from tests.property.master.volumes.exports import Exporter
from tests.property.master.volumes.leaving import Leaver
from tests.property.master.volumes.tenants import LONG_TTL, Tenants

_SLOW_UPLOAD = 12.0


@dataclass(frozen=True)
class Mixture:
    name: str
    actor: type[Actions]
    traits: Callable[[random.Random], Traits]
    begin: Callable[[Any, Any, random.Random], Awaitable[None]]
    steps: int
    weights: Mapping[Any, float]


async def _first_rows(rig, databases):
    await rig.until(lambda: sum(len(machine.containers) for machine in rig.machines.values()) == databases)


def _one_database(replicated_share):
    async def begin(rig, actions, rng):
        claims = ["data", "log"] if rng.random() < 0.15 else ["data"]
        await actions.deploy("db", claims, "replicated" if rng.random() < replicated_share else "local")
        await _first_rows(rig, 1)
        await actions.back_up()
        await asyncio.sleep(5)

    return begin


async def _two_tenants(rig, tenants, rng):
    """The first has a backup and newer rows, and the second has often deleted a claim already."""
    await tenants.add_tenant("red", rng.choice([3, 8, 15]))
    await tenants.add_tenant("blue", rng.choice([15, 20, 30, 44, 55]))
    await _first_rows(rig, 2)
    await tenants.back_up_all()
    if rng.random() < 0.6:
        tenants.namespace = "red"
        await tenants.delete_namespace()
        tenants.namespace = "blue"


async def _busy_database(rig, tenants, rng):
    await tenants.add_tenant("blue", 5, ["data", "log"] if rng.random() < 0.25 else ["data"])
    await _first_rows(rig, 1)
    await tenants.back_up_all()


async def _moved_project(rig, shop, _rng):
    await shop.redeploy()
    await _first_rows(rig, 1)
    shop.forget_earlier_states()


async def _exported_tenant(rig, exporter, rng):
    await exporter.add_tenant("blue", rng.choice([5, 15, 29, 32]), ["data", "log"])
    await exporter.confine()
    await _first_rows(rig, 1)
    await exporter.back_up_all()
    await exporter.export()


async def _global_project(rig, leaver, _rng):
    await leaver.redeploy()
    await _first_rows(rig, 1 + len(rig.machines))
    leaver.forget_earlier_states()


def _small(rng, **traits):
    nodes = ("n1", "n2") if rng.random() < 0.2 else ("n1",)
    return Traits(nodes, has_replicas=False, nodes_leave=False, has_commands=True, **traits)


def _for_trash(rng, **traits):
    settings = replace(SETTINGS, volume_trash_ttl=LONG_TTL)
    return _small(rng, settings=settings, disks_fill=True, disk_size=SMALL, **traits)


def _for_retention(rng):
    pause = rng.choice(["auto", "auto", "auto", "never"])
    return _small(
        rng,
        settings=replace(SETTINGS, volume_backup_pause=pause, volume_trash_ttl=rng.choice([0, 20, LONG_TTL])),
        settings_change=True,
        disk_size=rng.choice([SMALL, LARGE]),
        is_busy=rng.random() < 0.6,
        upload_time=rng.choice([1, 1, _SLOW_UPLOAD]),
    )


def _for_compose(rng, **traits):
    traits = {"has_deployments": True, "has_daemon_sets": True, **traits}
    return _small(rng, settings=replace(SETTINGS, volume_trash_ttl=rng.choice([20, LONG_TTL, LONG_TTL])), **traits)


_EVERYTHING = {
    Actions.move: 10, Actions.convert: 4, Actions.import_: 5, Actions.restore: 6, Actions.back_up: 3,
    Actions.fill_new_claim: 2, Actions.cancel: 2, Actions.promote: 4, Actions.delete_claims: 3,
    Actions.purge_deleted: 2, Actions.fill_disks: 1, Actions.crash_master: 3, Actions.crash_agent: 5,
    Actions.cut_power: 4, Actions.reboot: 3, Actions.remove_node: 3, Actions.set_store_back: 9, Actions.drill: 1.5,
    Actions.replace_cluster: 1.5,
}  # fmt: skip
_TRANSFERS = {
    Actions.move: 14, Actions.convert: 4, Actions.import_: 6, Actions.restore: 5, Actions.fill_new_claim: 1,
    Actions.cancel: 2, Actions.promote: 1, Actions.fill_disks: 1, Actions.crash_master: 2, Actions.crash_agent: 5,
    Actions.cut_power: 5, Actions.remove_node: 1, Actions.set_store_back: 20,
}  # fmt: skip
_REPLICAS = {
    Actions.move: 1, Actions.convert: 3, Actions.import_: 2, Actions.restore: 1, Actions.promote: 6,
    Actions.fill_disks: 1, Actions.crash_master: 1, Actions.crash_agent: 5, Actions.cut_power: 14, Actions.reboot: 4,
    Actions.remove_node: 3, Actions.set_store_back: 14, Actions.replace_cluster: 0.5,
}  # fmt: skip
_TRASH = {
    Tenants.delete_namespace: 5, Tenants.delete_claims: 2, Tenants.bring_back: 6, Tenants.undelete: 1,
    Tenants.restore_claims: 2, Tenants.overwrite: 3, Tenants.back_up_all: 0.5, Tenants.pull_image: 2,
    Tenants.write_other_files: 3, Tenants.delete_other_files: 0.5, Tenants.purge_deleted: 0.3,
    Tenants.set_store_back: 2, Tenants.crash_agent: 1,
}  # fmt: skip
_RETENTION = {
    Tenants.back_up_all: 6, Tenants.change_keep_last: 3, Tenants.change_trash_ttl: 3, Tenants.set_store_back: 4,
    Tenants.delete_claims: 2, Tenants.delete_namespace: 0.5, Tenants.bring_back: 1, Tenants.restore_claims: 1.5,
    Tenants.change_load: 2, Tenants.wait_long: 2, Tenants.crash_agent: 1, Tenants.crash_master: 0.5,
}  # fmt: skip
_COMPOSE = {
    Shop.rename_service: 4, Shop.rename_volume: 3, Shop.spell_out_name: 3, Shop.change_image: 1, Shop.roll_back: 2,
    Shop.take_down: 3, Shop.apply_again: 4, Shop.delete_namespace: 1, Shop.back_up_all: 1, Shop.restore_namespace: 1,
    Shop.undelete: 0.5, Shop.set_store_back: 0.7, Shop.crash_agent: 0.5,
}  # fmt: skip
_EXPORTS = {
    Exporter.import_again: 6, Exporter.import_copy: 2, Exporter.export: 2, Exporter.undelete: 1,
    Exporter.remove_backup: 1, Exporter.pull_image: 1, Exporter.set_store_back: 1, Exporter.crash_agent: 1,
}  # fmt: skip
_LEAVING = {
    Leaver.update: 5, Leaver.move_out: 4, Leaver.move_in: 3, Leaver.start: 1, Leaver.scale_up: 1.5, Leaver.remove: 0.5,
    Leaver.copy: 2, Leaver.set_store_back: 0.5, Leaver.crash_agent: 0.5,
}  # fmt: skip
_RENAMES = {Leaver.rename: 4, Leaver.stage: 4, Leaver.update: 1, Leaver.set_store_back: 0.5, Leaver.crash_agent: 0.5}

EVERYTHING = Mixture("everything", Actions, lambda _: Traits(disks_fill=True), _one_database(0.15), 10, _EVERYTHING)
TRANSFERS = Mixture("transfers", Actions, lambda _: Traits(disks_fill=True), _one_database(0), 10, _TRANSFERS)
REPLICAS = Mixture("replicas", Actions, lambda _: Traits(disks_fill=True), _one_database(0.9), 10, _REPLICAS)
TRASH = Mixture("trash", Tenants, _for_trash, _two_tenants, 5, _TRASH)
RETENTION = Mixture("retention", Tenants, _for_retention, _busy_database, 7, _RETENTION)
COMPOSE = Mixture("compose", Shop, _for_compose, _moved_project, 5, _COMPOSE)
EXPORTS = Mixture("exports", Exporter, _for_trash, _exported_tenant, 3, _EXPORTS)
OVERFULL = Mixture(
    "overfull", Exporter, partial(_for_trash, claims_are_tight=True), _two_tenants, 5, {**_TRASH, Exporter.overfill: 12}
)
LEAVING = Mixture("leaving", Leaver, partial(_for_compose, has_daemon_sets=True), _global_project, 5, _LEAVING)
RENAMES = Mixture("renames", Leaver, LEAVING.traits, _global_project, 3, _RENAMES)
UPDATES = Mixture(
    "updates", Shop, _for_compose, _moved_project, 5, {**_COMPOSE, Shop.undo_update: 12, Shop.take_down: 3}
)

# The seeds take turns at these.
TURNS = (
    TRASH, RETENTION, COMPOSE, EVERYTHING, EXPORTS, LEAVING, UPDATES, TRANSFERS, OVERFULL, RENAMES, TRASH, REPLICAS,
)  # fmt: skip


def of_seed(seed):
    return TURNS[seed % len(TURNS)]
