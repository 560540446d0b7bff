"""Which of the machine's mounts a host gets an overlay of."""

from __future__ import annotations

from pathlib import Path

from lab.cluster.filesystem import other_disks, parse_mounts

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
