"""The invariants of the rollback's state machine, on histories of one service whose image is a number."""

import ast
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cli import compose
from cli.compose.cluster.history import History
from cli.compose.cluster.objects import images_of
from cli.compose.cluster.revisions import Revision
from cli.compose.convert.conversion import Workload
from cli.compose.mounted import Record
from cli.compose.releases import state_machine as machine
from kybern.struct import replace


def revision(image, edit=0, replicas=1):
    container = {"name": "web", "image": f"web:{image}", "args": [str(edit)]}
    spec = {"replicas": replicas, "template": {"metadata": {}, "spec": {"containers": [container]}}}
    return Revision([], [Workload({"kind": "Deployment", "metadata": {"name": "web"}, "spec": spec}, {})], Record(), [])


@dataclass
class Project:
    """A model project that sends the events which the planners would.

    Each backup is named after the number of the command that has made it.
    """

    history: History = field(default_factory=History)
    running: Revision = field(default_factory=lambda: revision(1))
    image: int = 1
    command: int = 1
    now: datetime = datetime(2027, 1, 1, tzinfo=UTC)

    def __post_init__(self):
        self.send(machine.Begun(self.running, {}, 1), machine.Succeeded())

    def send(self, *events):
        for event in events:
            self.history = event.after(self.history)

    def back_up(self, wanted, *, is_run):
        self.command += 1
        update = machine.decide_update(self.history, self.running.documents, wanted.documents, self.now, is_run=is_run)
        assert update is not None
        backups = replace(update.backups, claims={"rows": str(self.command)} | update.backups.claims)
        self.send(machine.BackupsNoted(update.slot, backups))

    def run(self, *, is_harmless=False):
        self.back_up(revision(self.image + 1), is_run=True)
        if is_harmless:
            self.send(machine.RunWasHarmless({"rows": str(self.command)}))

    def update(self, *, works=True):
        self.image += 1
        self.back_up(wanted := revision(self.image), is_run=False)
        self._apply(wanted, has_new_images=True, works=works)

    def edit(self):
        self.command += 1
        self.send(*machine.keep_point_through_edit(self.history, self.running.documents))
        self._apply(revision(self.image, self.command), has_new_images=False, works=self.history.current.has_succeeded)

    def _apply(self, wanted, *, has_new_images, works):
        self.running = wanted
        self.send(machine.Begun(wanted, {}, self.command, has_new_images=has_new_images))
        self.send(*[machine.Succeeded()] * works)

    @property
    def point(self):
        """Return the image and the backup to which a rollback with the data returns."""
        entry = self.history.entries[machine.point_slot(self.history)]
        return images_of(entry.workloads).get("web"), entry.backups.claims.get("rows")


@given(st.lists(st.sampled_from(["update", "crash", "edit"]), max_size=12))
def test_the_point_is_from_before_the_first_release_since_the_last_good_one(steps):
    project, expected, is_broken = Project(), None, False
    for step in steps:
        if step == "edit":
            project.edit()
        else:
            expected = expected if is_broken else (f"web:{project.image}", str(project.command + 1))
            is_broken = step == "crash"
            project.update(works=not is_broken)
        assert expected is None or project.point == expected
        assert project.history.previous.has_succeeded or not project.history.previous.packed


@pytest.mark.parametrize(
    ("is_harmless", "hours", "replicas", "backup"),
    [
        pytest.param(False, 1, 1, "2", id="a migration just before the update"),
        pytest.param(True, 0, 1, "3", id="a command that has changed no file"),
        pytest.param(False, 25, 1, "3", id="the old release has served for a day since"),
        pytest.param(False, 25, 0, "2", id="the old release has been stopped"),
    ],
)
def test_a_run_with_the_next_image_is_the_point_while_it_may_have_migrated(is_harmless, hours, replicas, backup):
    project = Project()
    project.run(is_harmless=is_harmless)
    project.now += timedelta(hours=hours)
    project.running = revision(1, replicas=replicas)
    project.update()
    assert project.point == ("web:1", backup)


def test_a_harmless_run_does_not_excuse_the_migration_before_it():
    project = Project()
    project.run()
    project.run(is_harmless=True)
    project.update()
    assert project.point == ("web:1", "2")


def test_a_migration_after_a_harmless_run_gets_a_point_of_its_own():
    project = Project()
    project.run(is_harmless=True)
    project.run()
    project.update()
    assert project.point == ("web:1", "3")


def test_a_point_is_restored_once():
    project = Project()
    project.update()
    target = project.history.previous
    assert not machine.is_restored(target, project.running.documents)
    project.send(machine.return_to(project.history, target, "previous", 3, restores=True, keeps_backups=False))
    point = project.history.entries[machine.point_slot(project.history)]
    assert machine.is_restored(point, target.workloads)


@pytest.mark.parametrize("written", range(5))
def test_a_kill_between_two_slots_leaves_the_last_good_release(written):
    project = Project()
    project.update()
    before, event = project.history, machine.Begun(revision(3), {}, 3, has_new_images=True)
    after, stored = event.after(before), before
    for slot in event.write_order(before)[:written]:
        stored = stored.with_entry(slot, after.entries[slot]) if slot in after.entries else stored
    assert stored.entries[machine.last_good_slot(stored)].has(revision(2))


def test_no_other_module_reads_a_phase():
    def reads_phase(path):
        attributes = (node for node in ast.walk(ast.parse(path.read_text())) if isinstance(node, ast.Attribute))
        return any(ast.unparse(node).endswith("backups.phase") for node in attributes)

    assert [path.name for path in Path(compose.__file__).parent.rglob("*.py") if reads_phase(path)] == [
        "state_machine.py"
    ]
