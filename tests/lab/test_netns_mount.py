"""A run of the tests leaves the mounts of the machine as they were."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.lab

PROGRAM = """
import subprocess, sys
from lab.host.network import netns_mount_removed

def shell(line):
    return subprocess.run(line, shell=True, check=True, capture_output=True, text=True).stdout

shell("umount --recursive /run/netns; mount -t tmpfs none /run")
shell(sys.argv[1])
with netns_mount_removed():
    shell(sys.argv[2])
print(" /run/netns " in shell("cat /proc/self/mountinfo"))
"""
USED = "ip netns add a && ip netns delete a"


@pytest.mark.parametrize(
    ("before", "during", "stays"), [("", USED, False), (USED, USED, True), ("", "ip netns add b", True)]
)
def test_only_an_unused_mount_of_our_own_is_removed(before, during, stays):
    command = ["unshare", "--mount", "--propagation=private", sys.executable, "-c", PROGRAM, before, during]
    assert subprocess.run(command, check=True, capture_output=True, text=True).stdout == f"{stays}\n"
