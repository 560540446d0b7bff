"""Which of the machine's mounts a host gets an overlay of, and what that takes."""

from __future__ import annotations

import importlib
from pathlib import Path

import pytest

from lab import system
from lab.cluster import filesystem
from lab.cluster.filesystem import other_disks, parse_mounts
from lab.cluster.state import Lab, LabFile
from lab.errors import LabError
from lab.host.names import Names

MOUNTINFO = r"""32 2 254:0 / / rw shared:1 - ext4 /dev/vda rw
33 32 0:24 / /proc rw - proc proc rw
34 32 254:1 / /home rw shared:2 master:3 - xfs /dev/vdb rw
35 34 254:2 / /home/jö/my\040disk rw - btrfs /dev/vdc rw
36 34 254:1 /jö/kybern/.kybern/lab /home/jö/kybern/.kybern/lab rw - xfs /dev/vdb rw
37 32 254:0 /run/netns /run/netns rw - ext4 /dev/vda rw
38 32 0:50 / /var/lib/docker/overlay2/a/merged rw - overlay overlay rw
39 32 254:3 / /var/log rw - ext4 /dev/vdd rw
"""


def test_separate_disks_get_an_overlay_unless_they_are_shared_or_replaced() -> None:
    disks = other_disks(parse_mounts(MOUNTINFO), [Path("/home/jö/kybern")])
    assert disks == [Path("/home"), Path("/home/jö/my disk")]


@pytest.mark.parametrize(("absent", "hint"), [("pivot_root", "is missing: util-linux-extra"), ("", "needs overlayfs")])
def test_a_missing_program_is_not_blamed_on_the_kernel(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, absent: str, hint: str
) -> None:
    def run(program: str, *_: str, stdin: str = "") -> str:
        if program == "taskset":
            raise LabError("unshare failed")
        return ""

    monkeypatch.setattr(filesystem, "run", run)
    monkeypatch.setattr(Names, "mount_namespace", lambda _, host: tmp_path / host)
    monkeypatch.setattr(system, "find_program", lambda name: None if name == absent else name)
    with pytest.raises(LabError) as refused:
        filesystem.create(Lab(Names("small"), tmp_path, LabFile("small", "10.0.0.0/24", ["m1"], [])), "m1")
    assert hint in refused.value.hint


def test_hosts_share_the_code_of_every_daemon() -> None:
    # Through an overlay, a daemon that starts again would still see a file that git or an editor has replaced.
    for package in ("kybern", "master", "node", "store", "cli"):
        folder = Path(importlib.import_module(package).__path__[0]).resolve()
        assert folder.parent in filesystem.shared_folders()
