"""A volume on an overlay, whose files have another st_dev than their directories, with something mounted in it."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.lab

MOUNTS = """
mkdir lower layers root; mount -t tmpfs none lower; mount -t tmpfs none layers; mkdir layers/upper layers/work
mount -t overlay -o lowerdir=lower,upperdir=layers/upper,workdir=layers/work,xino=off none root
mkdir -p 'root/old/[a]*' root/old/ab; mount -t tmpfs none 'root/old/[a]*'
echo foreign > 'root/old/[a]*/.file'; echo rows > root/old/ab/file
test "$(stat -c %d root/old/ab)" != "$(stat -c %d root/old/ab/file)"
"$0" -c "$1"
cd root/new; find . -mindepth 1 | LC_ALL=C sort; cat ab/file
"""
STEPS = """
import asyncio, pathlib
from kybern.pb.v1.node_agent_pb2 import VolumeRequest as Step
from node.backup.steps import VolumeSteps
from node.volumes import identity

here = pathlib.Path.cwd()

def step(step, name="old", **fields):
    repository = {"location": f"{here}/repository", "password": "secret"}
    directory = {"path": f"{here}/root/{name}", "identity": "one"}
    request = Step(step=step, repository=repository, directory=directory, claim="data", **fields)
    return asyncio.run(VolumeSteps(here, None).run(request))

identity.write(here / "root/old", "one")
step(Step.INIT)
step(Step.RESTORE, "new", backup=step(Step.BACK_UP).backups[0].id)
"""


def test_the_files_of_an_overlay_are_backed_up_and_a_mount_is_not(tmp_path):
    command = ["unshare", "--mount", "--net", "sh", "-ec", MOUNTS, sys.executable, STEPS]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (done.stdout.splitlines(), done.stderr) == (["./[a]*", "./ab", "./ab/file", "rows"], "")
