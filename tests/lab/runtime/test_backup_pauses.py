"""Backups of two volumes that a real container writes to through mappings, with the real restic and freezer."""

import asyncio
import contextlib
import json
import mmap
import subprocess
import sys

import pytest

from kybern.api.errors import StatusError
from kybern.backups import restic_program
from kybern.backups.restic import Restic
from kybern.pb.v1 import node_agent_pb2 as pb
from master.controllers.backups.barrier import Meeting
from node.agent.prober.pauses import Pauses
from node.backup import STATE, contents, processes, scratch, volume_reader
from node.backup.barrier import Stage
from node.backup.freezer import ContainerFreezer
from node.backup.steps import VolumeSteps
from node.volumes import identity

pytestmark = pytest.mark.lab

Step = pb.VolumeRequest
NAMES = ("data", "log")
# It joins the container's cgroup, and writes each number to one file after the other. With the step 0 it writes only
# once: after the kernel has flushed a page, even writing the same bytes changes the file's time.
WRITER = """
import itertools, mmap, os, sys, time
with open(sys.argv[1], "w") as members:
    members.write("0")
files = [mmap.mmap(os.open(path, os.O_RDWR), 0) for path in sys.argv[3:]]
for turn in itertools.count():
    for file in files:
        file[:8] = (turn * int(sys.argv[2])).to_bytes(8)
    if turn == 0:
        print(flush=True)
    time.sleep(0.005 if int(sys.argv[2]) else 3600)
"""


class Disks:
    has_room = True

    def add(self, holder):
        pass

    @contextlib.asynccontextmanager
    async def scratch(self, path, size):
        yield self.has_room

    async def is_short(self, path):
        return False


class Node:
    """A node's steps, with a container and its two volumes."""

    def __init__(self, folder, runtime, container):
        self.folder, self.container, self.disks, self.pauses = folder, container, Disks(), Pauses()
        self.freezer = next(iter(processes.of_container(container.id).values()))
        self.steps = VolumeSteps(folder / "node", runtime)
        self.steps.reader = volume_reader.Reader(folder / "node" / STATE, runtime, self.pauses, self.disks)
        self.repository = pb.BackupRepository(location=str(folder / "repository"), password="secret")
        for name in NAMES:
            identity.write(folder / "volumes" / name, name)
            (folder / "volumes" / name / "counter").write_bytes(bytes(4096))

    @contextlib.contextmanager
    def writing(self, step=1):
        files = [self.folder / "volumes" / name / "counter" for name in NAMES]
        command = [
            sys.executable,
            "-IS",
            "-c",
            WRITER,
            self.freezer.control.with_name("cgroup.procs"),
            str(step),
            *files,
        ]
        with subprocess.Popen(list(map(str, command)), stdout=subprocess.PIPE) as writer:
            try:
                assert writer.stdout is not None
                writer.stdout.readline()
                yield
            finally:
                writer.kill()

    def _part(self, name):
        directory = pb.VolumeDirectory(path=str(self.folder / "volumes" / name), identity=name)
        return Step(repository=self.repository, directory=directory, claim=name, tags=["partial"])

    async def back_up(self, **hook):
        request, ref = (
            self._part("data"),
            pb.ContainerRef(pod_uid=self.container.pod.uid, container=self.container.name),
        )
        request.step = Step.BACK_UP
        request.others.append(self._part("log"))
        if hook:
            request.hooks.add(container=ref, **hook)
        return await self.steps.run(request)

    async def attend(self, meeting, name, passing):
        """Back one volume up in a meeting. Only `data` has a pod to pause. `passing` learns of each point."""
        request = self._part(name)
        request.step, request.meeting = Step.BACK_UP, "one"
        if name == "data":
            ref = pb.ContainerRef(pod_uid=self.container.pod.uid, container=self.container.name)
            request.hooks.add(container=ref, may_pause=True, timeout=120)

        async def exchange(answer):
            passing(name, answer.number)
            step = Step(step=Step.MEET, meeting="one", directory=request.directory, point=answer)
            return (await self.steps.run(step)).point

        async with meeting.attending(name, exchange):
            return await self.steps.run(request)

    async def counters(self, response):
        numbers = []
        for name, part in zip(NAMES, (response, *response.others), strict=True):
            request = self._part(f"restored-{name}")
            request.step, request.backup = Step.RESTORE, part.backups[0].id
            await self.steps.run(request)
            numbers.append(int.from_bytes((self.folder / f"volumes/restored-{name}/counter").read_bytes()[:8]))
        return numbers

    def is_frozen(self):
        return self.freezer.frozen in self.freezer.state.read_text()

    def leftovers(self):
        return [*self.folder.rglob("*.reading"), *self.folder.rglob("*.frozen")]


@pytest.fixture
async def node(pods, tmp_path):
    container = await pods.start("sleep 1000 & wait")
    node = Node(tmp_path, pods.runtime, await pods.show(container))
    await Restic(node.repository, tmp_path / "cache").run("init")
    yield node
    assert not node.is_frozen()
    assert node.leftovers() == []


@pytest.fixture
def stalled_uplink(node, tmp_path, monkeypatch):
    """A restic that gets nowhere while the container is frozen."""
    (program := tmp_path / "bin/restic").parent.mkdir()
    wait = f"while grep -q '{node.freezer.frozen}' {node.freezer.state}; do sleep 0.1; done"
    program.write_text(f'#!/bin/sh\n{wait}\nexec {restic_program.find()} "$@"\n')
    program.chmod(0o755)
    monkeypatch.setattr("kybern.backups.restic.find_program", lambda: program)


async def test_without_room_for_a_copy_restic_reads_the_mapped_files_again_during_the_pause(node):
    node.disks.has_room = False
    with node.writing():
        response = await node.back_up(may_pause=True, timeout=120)
    data, log = await node.counters(response)
    assert response.consistent is True
    assert response.paused > 0
    assert data - log in (0, 1)
    assert log > 1


async def test_the_processes_of_the_host_are_not_read_during_a_pause(node, monkeypatch):
    mapped_files, frozen = processes.mapped_files, []

    def observed(*arguments):
        frozen.append(node.is_frozen())
        return mapped_files(*arguments)

    monkeypatch.setattr(processes, "mapped_files", observed)
    with node.writing():
        response = await node.back_up(may_pause=True, timeout=120)
    assert response.consistent is True
    assert response.paused > 0
    assert not any(frozen)


async def test_a_short_pause_that_times_out_is_tried_again(node, monkeypatch):
    update, stalls = scratch.Copy.update, [asyncio.Event()]

    async def stalling(copy, *arguments):
        if node.is_frozen() and stalls:
            await stalls.pop().wait()
        await update(copy, *arguments)

    monkeypatch.setattr(scratch.Copy, "update", stalling)
    with node.writing():
        response = await node.back_up(may_pause=True, timeout=4)
    assert response.consistent is True
    assert stalls == []


async def test_a_mapping_that_another_process_makes_just_before_the_pause_is_noticed(node, monkeypatch):
    paused = ContainerFreezer.paused
    with contextlib.ExitStack() as stack:

        def mapping_first(*arguments):
            file = stack.enter_context((node.folder / "volumes/data/counter").open("r+b"))
            stack.enter_context(mmap.mmap(file.fileno(), 0))
            return paused(*arguments)

        monkeypatch.setattr(ContainerFreezer, "paused", mapping_first)
        with node.writing():
            assert not (await node.back_up(may_pause=True, timeout=120)).consistent


@pytest.mark.parametrize("is_large", [False, True])
@pytest.mark.usefixtures("stalled_uplink")
async def test_a_copy_makes_the_pause_independent_of_the_uplink(node, monkeypatch, is_large):
    monkeypatch.setattr(volume_reader, "is_cheap_to_copy", lambda _: not is_large)
    with node.writing():
        response = await node.back_up(may_pause=True, timeout=5)
    data, log = await node.counters(response)
    assert response.consistent is True
    assert data - log in (0, 1)
    assert log > 1


@pytest.mark.usefixtures("stalled_uplink")
async def test_a_pause_that_times_out_leaves_a_marked_backup_unless_the_pod_demands_the_pause(node):
    node.disks.has_room = False
    with node.writing():
        response = await node.back_up(may_pause=True, timeout=1)
        with pytest.raises(StatusError, match="may be paused for 1 s"):
            await node.back_up(pause=True, timeout=1)
    assert response.consistent is False
    assert response.changed is True
    assert len(await node.counters(response)) == 2
    assert all(words in response.pause_failure for words in ("may be paused for 1 s", "to spare for a copy"))


@pytest.mark.parametrize(("step", "hook"), [(0, {"may_pause": True, "timeout": 10}), (1, {})])
async def test_without_a_pause_only_an_idle_volume_is_consistent(node, step, hook):
    with node.writing(step):
        response = await node.back_up(**hook)
    assert response.consistent == (step == 0)
    assert response.paused == 0


async def test_a_backup_whose_master_dies_during_the_pause_thaws_the_container_and_removes_its_copy(node, monkeypatch):
    update, is_paused = scratch.Copy.update, asyncio.Event()

    async def hanging(copy, *arguments):
        await update(copy, *arguments)
        if node.is_frozen():
            is_paused.set()
            await asyncio.Event().wait()

    monkeypatch.setattr(scratch.Copy, "update", hanging)
    with node.writing():
        backup = asyncio.create_task(node.back_up(may_pause=True, timeout=600))
        await is_paused.wait()
        assert node.pauses.is_paused(node.container.pod.uid), "its probes are suspended"
        assert node.leftovers()
        backup.cancel()
        await asyncio.wait([backup])


async def test_a_volume_that_cannot_be_read_does_not_keep_the_first_from_its_backup(node, monkeypatch):
    backup = Restic.backup

    async def failing(restic, volume, host, *arguments, **options):
        if host == "log":
            raise OSError("its disk fails")
        return await backup(restic, volume, host, *arguments, **options)

    monkeypatch.setattr(Restic, "backup", failing)
    response = await node.back_up()
    assert response.consistent is True
    assert len(response.backups) == 1
    assert response.others[0].missing == "its disk fails"


@pytest.fixture
def table(node, monkeypatch):
    """A large file that is at rest, in a volume whose counter changes only after restic has read it once."""
    (file := node.folder / "volumes/data/base/table").parent.mkdir()
    file.write_bytes(b"old " * (1 << 18))
    save_running = volume_reader._Part.save_running

    async def then_writing(part):
        await save_running(part)
        (node.folder / "volumes/data/counter").write_bytes((7).to_bytes(8))

    monkeypatch.setattr(volume_reader._Part, "save_running", then_writing)
    monkeypatch.setattr(volume_reader, "is_recent", lambda _: False)
    monkeypatch.setattr(contents, "CLOCK_LAG_NS", 0)
    return file


@pytest.mark.usefixtures("stalled_uplink")
async def test_a_write_during_a_backup_does_not_have_the_unchanged_files_read_again(node, table):
    response = await node.back_up(may_pause=True, timeout=120)
    described = await Restic(node.repository, node.folder / "cache").run("cat", "snapshot", response.backups[0].id)
    assert response.consistent is True
    assert json.loads(described)["summary"]["files_unmodified"] == 1
    assert await node.counters(response) == [7, 0]
    assert (node.folder / "volumes/restored-data/base/table").read_bytes() == table.read_bytes()


@pytest.mark.parametrize("change", ["written", "deleted"])
async def test_a_borrowed_file_that_changes_after_the_pause_costs_another_round_of_the_meeting(node, table, change):
    meeting, changes = (
        Meeting(NAMES),
        [table.unlink if change == "deleted" else lambda: table.write_bytes(b"new " * (1 << 18))],
    )

    def passing(name, number):
        if name == "data" and number == Stage.THAWED and changes:
            (node.folder / "volumes/data/counter").write_bytes((8).to_bytes(8))
            changes.pop()()

    data, log = await asyncio.gather(*(node.attend(meeting, name, passing) for name in NAMES))
    assert data.consistent is True
    assert data.held_at == log.held_at == len(Stage) + Stage.HELD
    data.others.append(log)
    assert await node.counters(data) == [8, 0]
    restored = [file.read_bytes()[:3] for file in (node.folder / "volumes/restored-data/base").iterdir()]
    assert restored == ([] if change == "deleted" else [b"new"])


async def test_a_paused_and_an_idle_volume_meet_without_those_that_change_and_cannot_be_paused(node):
    meeting = Meeting(names := (*NAMES, "idle", "stirring"))
    for name in names[2:]:
        identity.write(node.folder / "volumes" / name, name)

    def passing(name, number):
        if name == "stirring" and number == Stage.READY:
            (node.folder / "volumes/stirring/row").touch()

    with node.writing():
        data, log, idle, stirring = await asyncio.gather(*(node.attend(meeting, name, passing) for name in names))
    assert data.held_at == idle.held_at != 0
    assert [(each.consistent, each.held_at) for each in (log, stirring)] == [(False, 0), (True, 0)]
