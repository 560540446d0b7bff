"""Generated histories of typed Compose commands, with failed requests, kills, and two commands at once."""

import asyncio
import itertools
import random
from collections import Counter
from types import SimpleNamespace

import pytest

from cli.compose.cluster.lock import read_journal
from cli.compose.cluster.state import read_state
from cli.compose.execute.base import Plan
from tests.property.master.volumes import scenario
from tests.property.master.volumes.compose import PROJECT
from tests.property.master.volumes.mixtures import COMPOSE
from tests.property.master.volumes.typed_commands import Connection, Owner, _folder  # noqa: F401 - a fixture

LENGTH = 8
VERBS = [
    *["up -d", "up --wait", "up --atomic"] * 2,
    *["up --rollback", "up --rollback --to FIRST --with-data", "up --rollback --to FIRST", "up -d --no-deps web"],
    *["stop", "start", "restart", "down", "down web", "rm --stop web"],
]


def play(seed, folder, fault=""):
    """The outcome of each command of a history, and how often the fault has struck."""
    outcomes, strikes = [], Counter[str]()

    async def script(rig, _shop):
        rng, luck, owner = random.Random(seed), random.Random(seed + 1), Owner(rig, folder)
        file = {"db": 1, "web": 1, "debug": 0}
        for step in range(LENGTH):
            file[rng.choice(sorted(file))] += 1
            owner.edit(**file)
            verb, before = rng.choice(VERBS) if step else "up -d", owner.rows()
            # A deploy that is cut off takes a number too.
            deploys = (await read_journal(owner.client))[0].deploys
            line = verb.replace("FIRST", str(next((each.number for each in deploys if each.result != "cut off"), 0)))
            announced = await owner.type(f"--dry-run {line}") if not fault else []
            connection = Connection(rig, fault, luck.randint(1, 50 if fault == "lost request" else 16))
            said = await owner.type(line, connection)
            strikes[fault] += connection.has_struck
            if "killed" in said:
                await finish(owner, line, connection)
            elif not fault and not (said and said[-1].startswith("error")):
                executed = list(Plan(connection.executed).describe())  # type: ignore[arg-type]
                assert [each for each in announced if " would " in each] == [e for e in executed if " would " in e]
            outcomes.append((verb, await owner.outcome()))
            assert "--with-data" in line or before <= owner.rows()

    scenario.play(0, script, COMPOSE)
    return outcomes, strikes[fault]


async def finish(owner, line, connection):
    """Type what the finding names. Without one, the command has done nothing or all."""
    if cut_off := (await read_journal(owner.client))[0].abandoned().unfinished:
        assert cut_off.command.has_known_options
        await owner.type(" ".join(cut_off.command.words(PROJECT, PROJECT)[2:]))
        assert not (await read_journal(owner.client))[0].abandoned().unfinished
    elif "--rollback" not in line or not connection.executed:
        await owner.type(line)


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 30))])
def test_the_dry_run_is_what_happens_and_no_fault_changes_the_outcome(seed, tmp_path, monkeypatch):
    # The keys of variables depend on the project's random salt.
    monkeypatch.setattr("cli.compose.verbs.preparation.secrets", SimpleNamespace(token_hex=lambda _: "salt"))
    expected, _ = play(seed, tmp_path)
    for fault in ("lost request", "lost answer", "kill"):
        outcomes, strikes = play(seed, tmp_path, fault)
        assert strikes
        for number, outcome in enumerate(outcomes):
            assert outcome == expected[number], f"{fault}: {[line for line, _ in outcomes[: number + 1]]}"


@pytest.mark.parametrize("is_new", [True, False])
def test_two_applies_at_once_take_turns(tmp_path, is_new):
    async def script(rig, _shop):
        owner = Owner(rig, tmp_path)
        if not is_new:
            owner.edit()
            await owner.type("up --wait")
        before, commands = owner.rows(), []
        for version in (2, 3):
            owner.edit(version, version)
            commands.append(owner.type("up --atomic"))
        said = await asyncio.gather(*commands)
        assert [lines[-1] for lines in said] == ["shop is up"] * 2
        assert sum("waiting for `up` by admin" in lines[0] for lines in said) == 1
        runs, claims, back = await owner.outcome()
        (last,) = {containers[0]["image"][-1] for containers, _ in runs}
        assert claims == ["data", "uploads"]
        assert {last, back["db"][-1]} == {"2", "3"}
        assert before <= owner.rows()

    scenario.play(0, script, COMPOSE)


@pytest.mark.parametrize("line", ["down web", "rm --stop web"])
def test_a_removal_that_is_killed_at_any_write_can_be_finished(tmp_path, line):
    async def script(rig, _shop):
        owner = Owner(rig, tmp_path)
        owner.edit()
        for writes in itertools.count(1):
            await owner.type("up --wait")
            await owner.type(line, connection := Connection(rig, "kill", writes))
            await finish(owner, line, connection)
            owned = (await read_state(owner.client)).owned
            assert not {("StatefulSet", "web"), ("Service", "web-stable-ip")} & owned.keys()
            if not connection.has_struck:
                break

    scenario.play(0, script, COMPOSE)


def test_each_deploy_has_its_own_way_back(tmp_path):
    async def script(rig, _shop):
        owner = Owner(rig, tmp_path)
        for db, debug in ((1, 0), (2, 0), (2, 1), (2, 2)):
            owner.edit(db, debug=debug)
            await owner.type("up --wait")
        await owner.type("up --rollback --to 1 --with-data")
        assert (await owner.outcome())[0][0][0][0]["image"] == "postgres:1"
        # A rollback has a backup from before it too, so undoing it keeps what was written since the restore.
        before = owner.rows()
        await owner.type("up --rollback --to 4 --wait")
        await owner.type("up --rollback --to 5 --with-data --wait")
        assert before <= owner.rows()
        owner.edit(3)
        await owner.type("up --wait --no-backup")
        owner.edit(4)
        await owner.type("up --wait")
        assert "no backup was made of data" in (await owner.type("up --rollback --to 7 --with-data"))[-1]
        *listed, error = await owner.type("up --rollback --with-data")
        assert "--with-data needs --to" in error
        assert [line.split(":")[0][:30] for line in listed[1:4:2]] == [
            "    --with-data gives up what ",
            "    --with-data is not possibl",
        ]

    scenario.play(0, script, COMPOSE)
