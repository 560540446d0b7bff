"""Generated histories of typed Compose commands, with failed requests, kills, and two commands at once."""

import asyncio
import json
import random
from collections import Counter
from unittest import mock

import pytest

from kybern.admin.compose.cluster.lock import read_journal
from kybern.admin.compose.cluster.objects import ProjectClient, images_of, replicas_of
from kybern.admin.compose.cluster.state import read_state
from kybern.admin.compose.operations.base import Plan
from kybern.admin.compose.session import Session
from kybern.api import errors
from kybern.cli.main import run
from kybern.cli.util.compose_selection import Selection
from kybern.errors import UserError
from tests.property.master.volumes import scenario
from tests.property.master.volumes.compose import PROJECT
from tests.property.master.volumes.ledger import rows_in
from tests.property.master.volumes.mixtures import COMPOSE
from tests.property.master.volumes.rest import Rest

LENGTH = 8
VERBS = [
    *["up -d", "up --wait", "up --atomic"] * 2,
    *["up --rollback", "up --rollback --with-data", "up --rollback --to FIRST", "up -d --no-deps web"],
    *["stop", "start", "restart", "down", "down web", "rm --stop web"],
]


class Killed(BaseException):
    pass


class Connection(Rest):
    """One command's way to the API. `fault` strikes at its request or write with the number `at`."""

    def __init__(self, rig, fault="", at=0):
        super().__init__(rig)
        self.fault, self.at, self.counts = fault, at, Counter[str]()
        self.executed, self.is_executing, self.has_struck = list[object](), False, False

    async def ask(self, method, path, query, body=None, media_type="application/json", seconds=0.0):
        is_write = method != "GET" and "dryRun" not in query and not path.endswith("reviews")
        self.counts.update(requests=1, writes=int(is_write))
        if self.fault == "kill" and self.counts["writes"] > self.at:
            self.has_struck = True
            raise Killed
        is_preparation = b".deploys" in path.encode() + (body or b"") or path.endswith(f"/namespaces/{PROJECT}")
        # The empty claim of a copy that was cut off is discarded before the project is observed.
        is_preparation |= method == "DELETE" and b"preconditions" in (body or b"")
        assert self.is_executing or is_preparation or not is_write, f"{method} {path} is no part of an operation"
        if self.fault == "lost request" and self.counts["requests"] == self.at:
            self.has_struck = True
            raise errors.unavailable("the request is lost")
        loses_answer = self.fault == "lost answer" and is_write and self.counts["writes"] == self.at
        answer = await super().ask(method, path, query, body, media_type, seconds)
        if loses_answer:
            self.has_struck = True
            raise errors.unavailable("the answer is lost")
        return answer


class Noted:
    """An operation that notes when it runs."""

    def __init__(self, operation, connection):
        self.operation, self.connection = operation, connection

    def __getattr__(self, name):
        return getattr(self.operation, name)

    async def run(self, context):
        self.connection.executed.append(self.operation)
        self.connection.is_executing = True
        try:
            await self.operation.run(context)
        finally:
            self.connection.is_executing = False


@pytest.fixture(autouse=True)
def _folder(tmp_path, monkeypatch):
    execute = Session.execute

    async def noting(session, plan, state):
        operations = [Noted(each, session.client.api._api) for each in plan.operations]
        await execute(session, Plan(**vars(plan) | {"operations": operations}), state)

    monkeypatch.setattr(Session, "execute", noting)
    monkeypatch.chdir(tmp_path)


class Owner:
    def __init__(self, rig, folder):
        self.rig, self.folder = rig, folder
        self.client = ProjectClient(Rest(rig), PROJECT, PROJECT)

    def edit(self, db=1, web=1, debug=0):
        common = {"environment": {"DEBUG": debug}, "restart": "always"}
        services = {
            "db": {"image": f"postgres:{db}", "volumes": ["data:/var/lib/db"], **common},
            "web": {"image": f"web:{web}", "volumes": ["uploads:/uploads"], "depends_on": ["db"], **common},
        }
        file = {"name": PROJECT, "services": services, "volumes": {"data": {}, "uploads": {}}}
        (self.folder / "compose.yaml").write_text(json.dumps(file))

    def type(self, line, connection=None):
        """The file is read at once, and the result is a coroutine for the printed lines."""
        with mock.patch.object(Selection, "act") as act:
            assert run(["compose", *line.split()]) == 0
        self.rig.history.tell(f"$ {line}")
        return self._work(act.call_args.args[1], connection or Connection(self.rig))

    async def _work(self, work, connection):
        lines = list[str]()
        try:
            await work(ProjectClient(connection, PROJECT, PROJECT), mock.Mock(line=lines.append))
        except UserError as error:
            lines.append(f"error: {error}")
        except Killed:
            lines.append("killed")
        self.rig.history.tell(f"    > {lines}")
        return lines

    async def outcome(self):
        """What runs once all has settled, and where the two rollbacks lead."""
        await asyncio.sleep(15)
        state = await read_state(self.client)
        history = state.history
        assert not history.unfinished
        runs = [(each["spec"]["template"]["spec"]["containers"], replicas_of(each)) for each in state.workloads]
        source = history.entries[history.data_source]
        return runs, sorted(source.backups.claims), images_of(source.workloads) if source.backups.claims else None

    def rows(self):
        paths = (path for machine in self.rig.machines.values() for path, _ in machine.directories())
        return {row for path in paths if "trash" not in str(path) for row in rows_in(path)}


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
def test_the_dry_run_is_what_happens_and_no_fault_changes_the_outcome(seed, tmp_path):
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
        assert (claims, {last, back["db"][-1]}) == (["data", "uploads"], {"2", "3"})
        assert before <= owner.rows()

    scenario.play(0, script, COMPOSE)


def test_the_way_back_lasts_until_the_next_image(tmp_path):
    async def script(rig, _shop):
        owner = Owner(rig, tmp_path)
        for db, debug in ((1, 0), (2, 0), (2, 1), (2, 2)):
            owner.edit(db, debug=debug)
            await owner.type("up --wait")
        await owner.type("up --rollback --with-data")
        assert (await owner.outcome())[0][0][0][0]["image"] == "postgres:1"
        # Undoing a rollback is an update, whose way back keeps what was written since the restore.
        before = owner.rows()
        await owner.type("up --rollback --wait")
        await owner.type("up --rollback --with-data --wait")
        assert before <= owner.rows()
        for db, debug, option in ((2, 0, ""), (2, 1, ""), (3, 1, "--no-backup")):
            owner.edit(db, debug=debug)
            await owner.type(f"up --wait {option}")
        assert "no backup was made" in (await owner.type("up --rollback --with-data"))[-1]

    scenario.play(0, script, COMPOSE)
