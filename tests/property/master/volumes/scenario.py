"""One run: a database, random actions at random moments, and then time for the cluster to recover."""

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
from tests.property.master.volumes import edges, invariant
from tests.property.master.volumes.actions import Actions
from tests.property.master.volumes.cluster import DiskRig
from tests.property.master.volumes.history import History
from tests.property.master.volumes.store import VOLUMES_DIR

_STEPS = 10
# The seeds take turns at three mixtures: everything, mostly transfers, and mostly replicas. An even mixture alone
# would rarely put three or four related faults in a row.
_REPLICATED_SHARES = (0.15, 0.0, 0.9)
_WEIGHTS = {
    Actions.move: (10, 14, 1),
    Actions.convert: (4, 4, 3),
    Actions.import_: (5, 6, 2),
    Actions.restore: (6, 5, 1),
    Actions.back_up: (3, 0, 0),
    Actions.fill_new_claim: (2, 1, 0),
    Actions.cancel: (2, 2, 0),
    Actions.promote: (4, 1, 6),
    Actions.delete_claims: (3, 0, 0),
    Actions.purge_deleted: (2, 0, 0),
    Actions.fill_disks: (1, 1, 1),
    Actions.crash_master: (3, 2, 1),
    Actions.crash_agent: (5, 5, 5),
    Actions.cut_power: (4, 5, 14),
    Actions.reboot: (3, 0, 4),
    Actions.remove_node: (3, 1, 3),
    Actions.set_store_back: (9, 20, 14),
    Actions.drill: (1.5, 0, 0),
    Actions.replace_cluster: (1.5, 0, 0.5),
}
# This is longer than the interval at which the leader tries a removal again.
_RECOVERY_INTERVAL = 35.0
_MAX_RECOVERY_INTERVALS = 6
_TMPFS = "/dev/shm"


def play(seed, script=None):
    """Returns the run's history. Raises AssertionError with the run's story.

    `script` gets the rig and the actions of an empty cluster, and takes the place of the random steps.
    """
    parent = _TMPFS if os.access(_TMPFS, os.W_OK) else None
    with tempfile.TemporaryDirectory(prefix="kybern-", dir=parent) as folder, edges.replaced(seed):
        return run_virtual(_play(seed, Path(folder), script))


async def _play(seed, folder, script):
    rng, mixture = random.Random(seed), seed % len(_REPLICATED_SHARES)
    history = History()
    rig = DiskRig(folder, history, ("n1", "n2", "n3"))
    actions = Actions(rig, rng, folder)
    try:
        with _logging_to(history):
            try:
                await _start(rig)
                await (script(rig, actions) if script else _act_at_random(rig, actions, rng, mixture))
                await _recover(rig, actions)
            finally:
                await rig.stop()
    except Exception as error:
        reason = str(error) if isinstance(error, AssertionError) else traceback.format_exc()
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
    claims = ["data", "log"] if rng.random() < 0.15 else ["data"]
    await actions.deploy("db", claims, "replicated" if rng.random() < _REPLICATED_SHARES[mixture] else "local")
    await rig.until(rig.history.owed)
    await actions.back_up()
    await asyncio.sleep(5)
    for _ in range(_STEPS):
        await _step(rig, actions, rng, mixture)


async def _step(rig, actions, rng, mixture):
    if not rig.live_agents or rng.random() < 0.35:
        await actions.bring_one_back()
    (action,) = rng.choices(list(_WEIGHTS), [weights[mixture] for weights in _WEIGHTS.values()])
    await action(actions)
    # The next action strikes between any two calls of the daemons, or just as a volume changes, or after a while.
    if (draw := rng.random()) < 0.2:
        await rig.history.after("call", rng.randint(1, 120), within=6)
    elif draw < 0.5:
        await rig.history.after("volume", rng.randint(1, 3), within=12)
    else:
        await asyncio.sleep(rng.choice([3, 6, 12, 12, 25]))
    for machine in rig.machines.values():
        for mounts in machine.containers.values():
            rig.write_in(machine, mounts)
    invariant.check_existence(rig)


async def _recover(rig, actions):
    rig.history.tell("the faults end")
    await actions.bring_all_back()
    for _ in range(_MAX_RECOVERY_INTERVALS):
        await asyncio.sleep(_RECOVERY_INTERVAL)
        invariant.check_existence(rig)
        if not (hidden := await invariant.hidden(rig)):
            break
    assert not hidden, f"neither in use nor named by a finding: {hidden}"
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
