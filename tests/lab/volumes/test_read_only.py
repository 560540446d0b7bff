"""A real ext4 that has stopped taking writes after an error."""

import subprocess
import sys

import pytest

_SCRIPT = """mkfs.ext4 -q image 8M >/dev/null; mkdir mount; mount -o loop,errors=$1 image mount
echo on purpose >/sys/fs/ext4/$(basename $(findmnt -no SOURCE mount))/trigger_fs_error; sync
$0 -c 'import pathlib; from node.disk.space import space_of; print(space_of(pathlib.Path("mount")).read_only)'"""


@pytest.mark.lab
@pytest.mark.parametrize(("on_errors", "read_only"), [("remount-ro", True), ("continue", False)])
def test_a_file_system_counts_as_read_only_although_its_mount_does_not_say_so(tmp_path, on_errors, read_only):
    command = ["unshare", "--mount", "sh", "-ec", _SCRIPT, sys.executable, on_errors]
    assert (
        subprocess.run(command, cwd=tmp_path, check=True, stdout=subprocess.PIPE, text=True).stdout == f"{read_only}\n"
    )
