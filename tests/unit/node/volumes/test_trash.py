"""The data of volumes leaves a node only through the trash, which keeps whatever may be the last copy."""

import ast
import errno
import shlex
from pathlib import Path

import pytest

from kybern import atomic_file
from kybern.clock import SystemClock
from kybern.formats.trash import FOLDER, RECORD, Removal, entries_in
from kybern.pb.v1 import node_agent_pb2 as pb
from node.backup import directories
from node.backup.steps import VolumeSteps
from node.health.trash import TrashCheck
from node.runtime.fake.runtime import FakeRuntime
from node.volumes import identity
from node.volumes.interface import run_in_thread
from node.volumes.reclaimer import remove_directory
from node.volumes.replicated.host import ThisHost
from node.volumes.trash import Trash
from tests.unit.node.agent.bench import scenario
from tests.unit.node.volumes.local_volumes import provision, runs, start, use

NODE = Path(__file__).parents[4] / "node"
_RECURSIVE = {"rmtree", "removedirs", "tree.remove", "rm", "-delete", "--delete", "shred", "wipefs", "blkdiscard"}
_SINGLE = {"unlink", "os.remove", "truncate", "ftruncate", "rename", "os.replace", "shutil.move", "mv"}
# By module, each use of these that is not the trash's, and what it is for. None of them may remove a volume's data.
ALLOWED = {
    "agent/images/volumes.py": ("tree.remove", "an unpacked image"),
    "backup/cache.py": ("tree.remove", "restic's cache"),
    "backup/directories.py": ("rename rename", "a restored or copied directory gets its place"),
    "backup/freezer.py": ("unlink", "the note of a paused container"),
    "backup/hooks.py": ("unlink", "the note of a post-hook"),
    "backup/archives/kept_imports.py": ("rename rename", "the unfinished copy of an import, which no claim has yet"),
    "backup/mirror.py": ("ftruncate tree.remove unlink", "what a backup's temporary copy has and its volume lacks"),
    "backup/scratch.py": ("tree.remove tree.remove unlink", "a backup's temporary copy, and the note of it"),
    "backup/volume_reader.py": ("unlink", "the note of mapped files"),
    "backup/single_files.py": ("rename unlink unlink", "a user replaces or deletes a file, and names its digest"),
    "health/trash.py": ("rm", "a command that a finding shows to the administrator"),
    "proxy/ingress/launcher.py": ("rmtree", "the Ingress proxy's configuration"),
    "runtime/cri/log_rotation.py": ("rmtree", "containers' logs"),
    "runtime/interface.py": ("rm", "the permissions of a device, not the program"),
    "volumes/csi.py": ("unlink unlink", "a driver's mount points, and the notes of them"),
    "volumes/filling.py": ("rename rename unlink", "the work folder with an image's files"),
    "volumes/fs/tree.py": ("rename unlink", "tree.remove itself"),
    "volumes/identity.py": ("unlink unlink", "marks and notes"),
    "volumes/kubelet_layout.py": ("unlink unlink", "mount points"),
    "volumes/manager.py": ("tree.remove tree.remove", "a pod's own directories, without what is mounted in them"),
    "volumes/projected/atomic_writer.py": (
        "tree.remove truncate unlink unlink",
        "files that are written from API objects",
    ),
    "volumes/sub_path.py": ("unlink", "mount points"),
}


def removals_in(source, words):
    """Each use of these functions and programs."""
    names = []
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Attribute):
            names += [node.attr, f"{getattr(node.value, 'id', '')}.{node.attr}"]
        elif isinstance(node, ast.ImportFrom):
            module = (node.module or "").rpartition(".")[2]
            names += [name for alias in node.names for name in (alias.name, f"{module}.{alias.name}")]
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            names.append(node.value)
    return " ".join(sorted(name for name in names if name in words))


def test_no_other_module_of_the_node_deletes_the_data_of_volumes():
    removals = {}
    for file in NODE.rglob("*.py"):
        name = str(file.relative_to(NODE))
        words = _RECURSIVE | _SINGLE if name.startswith(("volumes/", "backup/", "health/")) else _RECURSIVE
        if name != "volumes/trash.py" and (uses := removals_in(file.read_text(), words)):
            removals[name] = uses
    assert removals == {name: uses for name, (uses, _) in ALLOWED.items()}, "use node.volumes.trash, or list the use"


@pytest.mark.parametrize(
    "source", ["tree.remove(p)", "run(shutil.rmtree, p)", "run('rm', p)", "from node.volumes.fs.tree import remove"]
)
def test_removals_are_recognized(source):
    assert removals_in(source, _RECURSIVE)


@pytest.fixture
def trash(tmp_path):
    return Trash(tmp_path / "node", SystemClock())


@pytest.fixture
def data(tmp_path, trash):
    """A directory as a restore leaves it."""
    path = tmp_path / "disk/pvc-1_shop_data"
    atomic_file.write(directories.begin_restore(path) / "inner/rows", b"rows")
    directories.finish_restore(trash, path, "inner", "one")
    return path


async def ask(data, step, **fields):
    steps = VolumeSteps(data.parents[1] / "node", FakeRuntime(SystemClock(), 0))
    directory = pb.VolumeDirectory(path=str(data), identity="one")
    return await steps.run(pb.VolumeRequest(step=step, directory=directory, **fields))


async def test_a_finding_names_what_is_set_aside_until_it_is_taken_back(tmp_path, trash, data):
    await ask(data, pb.VolumeRequest.SET_ASIDE)
    (entry,) = entries_in(data.parent / FOLDER)
    assert entry.record is not None
    assert (entry.record.path, entry.record.identity, entry.record.reason) == (str(data), "one", Removal.UNVERIFIED)
    # Neither another path than the default nor a damaged record hides it.
    (entry.data.parent / RECORD).write_text("{")
    check = TrashCheck(trash, tmp_path / "volumes", None, run_in_thread)
    (finding,) = await check.look()
    assert str(entry.data) in shlex.split(finding.next.command)
    entry.data.rename(data)
    assert (data / "rows").read_text() == "rows"
    assert not await check.look()


async def test_a_copy_is_set_aside_and_purged_with_the_real_programs(tmp_path, trash):
    folder = str(tmp_path / "pvc-1_replicated")
    atomic_file.write(Path(folder, "data"), b"blocks")
    entry = await trash.discard_copy(ThisHost(), folder, Removal.SUPERSEDED, "one")
    for name in ("", f"../{FOLDER}"):
        await trash.purge_copy(ThisHost(), folder, name)
    (finding,) = await TrashCheck(trash, tmp_path, None, run_in_thread).look()
    assert f"mount -o loop {entry}/pvc-1_replicated/data " in finding.next.command
    await trash.purge_copy(ThisHost(), folder, entry.name)
    assert not entry.exists()


def test_data_stays_in_place_if_its_record_cannot_be_written(trash, data, monkeypatch):
    def refuse(*_):
        raise OSError(errno.ENOSPC, "full")

    monkeypatch.setattr(atomic_file, "write", refuse)
    with pytest.raises(OSError, match="full"):
        trash.discard(data, Removal.UNKNOWN)
    assert (data / "rows").exists()
    trash.discard(data, Removal.ERASED)
    assert not data.exists()


async def test_a_target_is_unconfirmed_until_the_master_confirms_it(data):
    answers = [await ask(data, pb.VolumeRequest.INSPECT, confirm=confirm) for confirm in (False, True, False)]
    assert [answer.confirmed for answer in answers] == [False, True, True]


def test_a_target_is_confirmed_before_a_pod_gets_it(tmp_path):
    async def steps(node):
        await start(node)
        path = provision(node, tmp_path / "volumes")
        identity.mark_unconfirmed(path)
        use(node, "db")
        await runs(node, "db")
        assert identity.is_confirmed(path)

    scenario(tmp_path / "node", steps)


@pytest.mark.parametrize(("deleted", "kept"), [("first", 1), ("rescuer", 0)])
def test_a_released_volume_is_set_aside_if_a_later_claim_has_used_it(trash, data, deleted, kept, monkeypatch):
    # Only root may write trusted attributes.
    attributes: dict[str, str] = {"trusted.kybern.volume": f"{data.name}/one"}
    monkeypatch.setattr("os.setxattr", lambda _, name, value: attributes.update({name: value}))
    monkeypatch.setattr("os.getxattr", lambda _, name: attributes.get(name, ""))
    for claim in ("first", "rescuer", "first"):
        identity.note_use(data, "one", claim)
    remove_directory(trash, data, "one", deleted)
    assert (data.exists(), len(entries_in(data.parent / FOLDER))) == (False, kept)
