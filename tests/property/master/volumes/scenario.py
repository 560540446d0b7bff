"""One run: databases, random actions at random moments, and then time for the cluster to recover."""

import asyncio
import contextlib
import logging
import os
import random
import tempfile
import traceback
from pathlib import Path

from kybern.clock import run_virtual
from master.apiserver.bootstrap.default_classes import classes
from tests.property.master.volumes import edges, invariant, mixtures, stand_ins
from tests.property.master.volumes.cluster import DiskRig
from tests.property.master.volumes.history import History
from tests.property.master.volumes.store import VOLUMES_DIR

# This is longer than the interval at which the leader tries a removal again.
_RECOVERY_INTERVAL = 35.0
_MAX_RECOVERY_INTERVALS = 6
_TMPFS = "/dev/shm"


def play(seed, script=None, mixture=None):
    """Returns the run's history. Raises AssertionError with the broken promise and the run's story.

    `script` gets the rig and the actions of an empty cluster, and takes the place of the random steps.
    """
    parent = _TMPFS if os.access(_TMPFS, os.W_OK) else None
    with tempfile.TemporaryDirectory(prefix="kybern-", dir=parent) as folder:
        return run_virtual(_play(seed, Path(folder), script, mixture or mixtures.of_seed(seed)))


async def _play(seed, folder, script, mixture):
    edges.assign_tasks_to_processes()
    rng, history = random.Random(seed), History()
    rig = DiskRig(folder, history, mixture.traits(rng))
    actions = mixture.actor(rig, rng, folder)
    history.tell(f"{mixture.name}: {rig.traits.describe()}")
    try:
        with _logging_to(history), stand_ins.in_place(seed, rig.trash_promises.removing, rig.docker):
            try:
                await _start(rig)
                await (script(rig, actions) if script else _act_at_random(rig, actions, rng, mixture))
                await _recover(rig, actions)
            finally:
                await rig.stop()
    except Exception as error:
        reason = str(error) if isinstance(error, AssertionError) else f"crash: {traceback.format_exc()}"
        story = "\n".join([reason, *history.story])
        raise AssertionError(story.replace(f"{folder}/", "").replace(f"{VOLUMES_DIR}/", "")) from None
    return history


async def _start(rig):
    for resource, document in classes()[:2]:
        parameters = document.get("parameters", {})
        rig.client.put(resource, {**document, "parameters": parameters and {**parameters, "rebuildAfter": "10s"}})
    await rig.new_leader()
    for name in rig.machines:
        rig.start_agent(name)
    await asyncio.sleep(0.1)


async def _act_at_random(rig, actions, rng, mixture):
    await mixture.begin(rig, actions, rng)
    for _ in range(mixture.steps):
        await _step(rig, actions, rng, mixture)


async def _step(rig, actions, rng, mixture):
    if not rig.live_agents or rng.random() < 0.35:
        await actions.bring_one_back()
    (action,) = rng.choices(list(mixture.weights), list(mixture.weights.values()))
    await actions.take(action)
    # The next action strikes between any two calls of the daemons, or just as a volume changes, or after a while.
    if (draw := rng.random()) < 0.2:
        await rig.history.after("call", rng.randint(1, 120), within=6)
    elif draw < 0.5:
        await rig.history.after("volume", rng.randint(1, 3), within=12)
    else:
        await asyncio.sleep(rng.choice([3, 6, 12, 12, 25]))
    for machine in rig.machines.values():
        rig.commit_on(machine)
    invariant.check_existence(rig)


async def _recover(rig, actions):
    rig.history.tell("the faults end")
    await actions.bring_all_back()
    for _ in range(_MAX_RECOVERY_INTERVALS):
        await asyncio.sleep(_RECOVERY_INTERVAL)
        invariant.check_existence(rig)
        if not (hidden := await invariant.hidden(rig)):
            break
    assert not hidden, f"row hidden: neither in use nor named by a finding: {hidden}"
    await invariant.check_early_purges_are_findings(rig)
    rig.history.effects["run ends with data that only a finding names"] += bool(invariant.unused(rig))


@contextlib.contextmanager
def _logging_to(history):
    root, of_volumes = logging.getLogger(), logging.getLogger("node.volumes")
    level = of_volumes.level
    root.addHandler(history)
    of_volumes.setLevel(logging.INFO)
    try:
        yield
    finally:
        of_volumes.setLevel(level)
        root.removeHandler(history)
