"""Chooses a random history of one project, and plays it in a world."""

import contextlib
import random
from typing import Any

from tests.property.master.promises import edits
from tests.property.master.promises.administrator import Administrator
from tests.property.master.promises.judge import EndOfHistoryError
from tests.property.master.promises.owner import Owner
from tests.property.master.promises.team import Team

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
# In the history of a team's project, these make about two thirds of the operations.
_OF_THE_TEAM: dict[Any, float] = {
    Team.ship: 14, Team.ship_and_exec: 7, Team.ship_and_wait: 7, Team.migrate_first: 6, Team.reconfigure: 8,
    Team.up_again: 5, Team.restart: 12, Team.scale: 12, Team.exec_after_an_edit: 3, Team.stop_and_start: 3,
    Team.roll_back_to: 6, Team.forget_target: 1, Team.suspend_tasks: 3,
}  # fmt: skip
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
_AFTER_A_RELEASE = (Owner.roll_back, Owner.roll_back, Owner.roll_back_with_data, Team.restart, Team.stop_and_start)
_SEQUELS_OF_A_TEAM: dict[Any, tuple[Any, ...]] = {
    **_SEQUELS,
    **dict.fromkeys((Team.ship, Team.ship_and_exec, Team.ship_and_wait), _AFTER_A_RELEASE),
    Team.migrate_first: (Owner.roll_back_with_data,),
    Team.reconfigure: (Owner.roll_back,),
    Team.up_again: (Owner.roll_back,),
    Team.scale: (Team.scale, Owner.roll_back),
    Owner.roll_back: (Owner.roll_back, Owner.roll_back_with_data),
}
_SEQUEL_ODDS = 0.4


def choose(rng, length, has_team):
    """Each history favours a few operations, since most faults need several of the same few kinds to meet."""
    usual = _OF_THE_OWNER | _OF_THE_ADMINISTRATOR | (_OF_THE_TEAM if has_team else {})
    weights = [weight * rng.choice([0.3, 1, 1, 4]) for weight in usual.values()]
    all_sequels = _SEQUELS_OF_A_TEAM if has_team else _SEQUELS
    operations = list[Any]()
    for _ in range(length):
        sequels = all_sequels.get(operations[-1]) if operations and rng.random() < _SEQUEL_ODDS else None
        operation = rng.choice(sequels) if sequels else rng.choices(list(usual), weights)[0]
        if (needed := _NEEDS.get(operation)) and needed not in operations:
            operations.insert(rng.choice([0, rng.randint(0, len(operations))]), needed)
        operations.append(operation)
    return operations


async def play(seed, world, judge, length=LENGTH, has_team=None):
    """The judge has the broken promises afterwards. Unless `has_team` decides, two of three seeds have a team."""
    rng, has_team = random.Random(seed), bool(seed % 3) if has_team is None else has_team
    operations, file = choose(rng, length, has_team), edits.first_file(rng)
    owner = Owner(world, judge, rng, edits.with_team(file, rng) if has_team else file)
    actors = {
        **dict.fromkeys(_OF_THE_OWNER, owner),
        **dict.fromkeys(_OF_THE_TEAM, Team(world, judge, rng, owner)),
    }
    administrator = Administrator(world, judge, rng, owner)
    with contextlib.suppress(EndOfHistoryError):
        await owner.begin()
        for operation in operations:
            world.tell(f"--- {operation.__name__}")
            await operation(actors.get(operation, administrator))
