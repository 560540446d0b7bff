"""A pod swaps directories and files for links while root works in its volume. Nothing outside is read or written.

The links lead to a tree of the same shape, in which inotify reports every open, read and change. An operation may fail
under the race, but not every time. `KYBERN_SEED` picks other swaps.
"""

import ctypes
import itertools
import os
import re
import subprocess
import sys
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import pytest

from kybern.api.errors import StatusError
from kybern.pb.v1.node_agent_pb2 import VolumeRequest as Step
from node.agent.containers import files, log_links
from node.backup import contents, directories
from node.runtime.interface import LogOptions, Mount
from node.runtime.logs import reader
from node.serving import host_logs
from node.volumes import nested_mounts, sub_path
from node.volumes.fs import tree
from node.volumes.fs.mounts import LinuxMounter
from node.volumes.interface import VolumeError
from node.volumes.ownership import set_volume_ownership
from node.volumes.projected import atomic_writer

pytestmark = pytest.mark.lab

SEED = os.environ.get("KYBERN_SEED", "1")
SWAPS = 300
_IN_ALL_EVENTS = 0xFFF


def fill(root, text, names=("0", "0.log"), depth=2):
    root.mkdir(parents=True, exist_ok=True)
    for name in names:
        (root / name).write_text(f"2026-01-01T00:00:00Z stdout F {text}\n")
    for name in ("a", "b") if depth else ():
        fill(root / name, text, names, depth - 1)


@contextmanager
def racing(volume, outside):
    """Runs the pod for the block, and fails if anything happens outside. Yields the count of its swaps."""
    libc = ctypes.CDLL(None)
    with open(libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC), "rb", buffering=0) as events:  # noqa: PTH123
        for folder in [outside, *(path for path in outside.rglob("*") if path.is_dir())]:
            assert libc.inotify_add_watch(events.fileno(), bytes(folder), _IN_ALL_EVENTS) > 0
        command = [sys.executable, "-IS", *map(str, (Path(__file__).with_name("pod.py"), volume, outside, SEED))]
        with subprocess.Popen(command, cwd=outside.parent, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as pod:
            assert pod.stdout is not None
            pod.stdout.readline()
            yield lambda: outside.with_name("swaps").stat().st_size
        assert not events.read(4096), "something outside the volume was opened, read or changed"
    assert outside.with_name("swaps").stat().st_size


def fs_group(volume, turn):
    set_volume_ownership(volume, 2000 + turn % 2, always=True)


def sub_path_mount(volume, turn):
    target = volume.with_name("sub-path")
    try:
        sub_path.pin(volume, ("a", "a/b", "b/0", f"a/a/new{turn % 8}")[turn % 4], target, LinuxMounter())
        # Shows outside, if that is what was mounted.
        os.utime(target)
    finally:
        LinuxMounter().unmount_below(target)


def nested_mount_point(volume, turn):
    nested_mounts.make_mount_points(Mount(volume, "/v"), [Mount(volume, f"/v/a/b/new{turn % 8}")])


def usage(volume, _):
    tree.usage(volume)
    contents.measure(volume)


def removal(volume, turn):
    # Filled where the pod cannot reach it, or the test itself would follow a link.
    fill(volume.with_name("next"), "inside", depth=1)
    volume.with_name("next").rename(volume / f"pod{turn}")
    tree.remove(volume / f"pod{turn}")


def projected_files(volume, turn):
    entry = atomic_writer.FileEntry(b"%d" % (turn // 2), 0o644)
    atomic_writer.write(volume, dict.fromkeys(("0", "a/0", "a/new", "b/a/new"), entry))


def termination_message(volume, _):
    files.make_message_file(volume.parent.parent, "main", 0)
    files.read_message(volume.parent.parent, "main", 0)


def etc_files(volume, turn):
    files.write_etc(volume.parent, hosts=str(turn), resolv="", hostname="web")


def container_log(volume, _):
    with closing(reader.LogReader(volume / "a/b/0.log", reader.cri, LogOptions())) as log:
        log.read()


def links_to_logs(volume, turn):
    log_links.apply({volume / "a/b/0.log": volume.with_name(f"log{turn}"), volume / "b/a/1.log": volume}, volume)


def node_logs(volume, turn):
    host_logs.read(volume, ("a", "a/b/0", "b/0.log")[turn % 3])


# Where each operation finds the directory, and whether it has the usual tree in it.
OPERATIONS = [
    pytest.param(fs_group, "volume", True),
    pytest.param(sub_path_mount, "volume", True, id="sub_path_mount-CVE-2021-25741"),
    pytest.param(nested_mount_point, "volume", True),
    pytest.param(usage, "volume", True),
    pytest.param(removal, "volume", False),
    pytest.param(projected_files, "volume", False, id="projected_files-CVE-2017-1002102"),
    pytest.param(termination_message, "containers/main", False),
    pytest.param(etc_files, "etc", False),
    pytest.param(container_log, "pods", True),
    pytest.param(links_to_logs, "pods", True),
    pytest.param(node_logs, "log", True),
]


@pytest.mark.parametrize(("operation", "place", "filled"), OPERATIONS)
def test_the_agent_stays_inside_while_a_pod_swaps_links(tmp_path, operation, place, filled):
    volume, outside = tmp_path / place, tmp_path / "outside"
    volume.mkdir(parents=True)
    if filled:
        fill(volume, "inside")
    fill(outside, "outside")
    with racing(volume, outside) as swaps:
        for turn in itertools.count():
            with suppress(OSError, VolumeError):
                operation(volume, turn)
                if swaps() >= SWAPS:
                    break


MANY = [str(number) for number in range(40)]


def wide(root, text):
    """Only directories at the top, so that most swaps hit one that restic is in."""
    fill(root / "a", text, MANY, depth=1)
    fill(root / "b", text, MANY, depth=1)


async def test_a_backup_stays_inside_while_a_pod_swaps_links(step, tmp_path):
    wide(tmp_path / "volumes/old", "inside")
    fill(tmp_path / "outside", "outside", MANY, depth=1)
    refusal = ""
    with racing(tmp_path / "volumes/old", tmp_path / "outside"):
        try:
            await step(Step.BACK_UP)
        except StatusError as error:
            refusal = error.message
    # restic has walked the volume, and may have missed what was swapped.
    assert re.search(r"^$|cannot be read|restic saved", refusal)


async def test_a_restore_stays_inside_even_if_a_pod_had_its_directory(step, tmp_path):
    old, new = tmp_path / "volumes/old", tmp_path / "volumes/new"
    wide(old, "inside")
    fill(tmp_path / "outside", "outside", MANY, depth=1)
    backup = (await step(Step.BACK_UP)).backups[0].id
    with (
        racing(directories.staging_of(new) / old.relative_to("/"), tmp_path / "outside"),
        suppress(StatusError, OSError),
    ):
        await step(Step.RESTORE, "new", "two", backup=backup)
