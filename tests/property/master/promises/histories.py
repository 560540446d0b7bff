"""Chooses a random history of one project, and plays it in a world."""

import contextlib
import random
from typing import Any

from tests.property.master.promises.administrator import Administrator
from tests.property.master.promises.judge import EndOfHistoryError
from tests.property.master.promises.owner import Owner

LENGTH = 9
_OF_THE_OWNER: dict[Any, float] = {
    Owner.release: 8, Owner.edit: 8, Owner.change_port: 1, Owner.start_profile: 1, Owner.switch_maintenance: 2,
    Owner.rename_service: 1.5, Owner.run: 2.5, Owner.try_next_release: 1.5, Owner.up_service: 2,
    Owner.use_old_checkout: 2.5, Owner.forget_variable: 1, Owner.take_down: 2, Owner.stop_and_start: 0.5,
    Owner.roll_back: 3, Owner.roll_back_with_data: 3, Owner.copy: 1.5, Owner.update_copy: 0.7, Owner.rename_project: 1,
}  # fmt: skip
_OF_THE_ADMINISTRATOR: dict[Any, float] = {
    Administrator.add_password: 1.5, Administrator.remove_user: 0.7, Administrator.reserve_hosts: 2,
    Administrator.back_up: 0.5, Administrator.pin_backup: 1, Administrator.restore: 2,
    Administrator.import_into_use: 1.5, Administrator.import_copy: 0.5,
}  # fmt: skip
_WEIGHTS: dict[Any, float] = {**_OF_THE_OWNER, **_OF_THE_ADMINISTRATOR}
# These do nothing unless another operation has come before. The history gets that one in addition to its length.
_NEEDS = {
    Owner.update_copy: Owner.copy,
    Administrator.remove_user: Administrator.add_password,
    Administrator.pin_backup: Administrator.back_up,
    Administrator.restore: Administrator.back_up,
    Administrator.import_into_use: Administrator.export,
    Administrator.import_copy: Administrator.export,
}
# What a team often does next.
_SEQUELS = {
    Owner.release: (Owner.release, Owner.roll_back_with_data, Owner.roll_back_with_data, Owner.switch_maintenance),
    Owner.try_next_release: (Owner.release,),
    Owner.switch_maintenance: (Owner.run, Owner.roll_back, Owner.roll_back_with_data),
    Owner.edit: (Owner.roll_back, Administrator.restore),
}
_SEQUEL_ODDS = 0.4


def choose(rng, length):
    """Each history favours a few operations, since most faults need several of the same few kinds to meet."""
    weights = [weight * rng.choice([0.3, 1, 1, 4]) for weight in _WEIGHTS.values()]
    operations = list[Any]()
    for _ in range(length):
        sequels = _SEQUELS.get(operations[-1]) if operations and rng.random() < _SEQUEL_ODDS else None
        operation = rng.choice(sequels) if sequels else rng.choices(list(_WEIGHTS), weights)[0]
        if (needed := _NEEDS.get(operation)) and needed not in operations:
            operations.insert(rng.choice([0, rng.randint(0, len(operations))]), needed)
        operations.append(operation)
    return operations


async def play(seed, world, judge, length=LENGTH):
    """The judge has the broken promises afterwards."""
    rng = random.Random(seed)
    operations, owner = choose(rng, length), Owner(world, judge, rng)
    administrator = Administrator(world, judge, rng, owner)
    with contextlib.suppress(EndOfHistoryError):
        await owner.begin()
        for operation in operations:
            world.tell(f"--- {operation.__name__}")
            await operation(owner if operation in _OF_THE_OWNER else administrator)
