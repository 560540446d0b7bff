"""Finding the mount points below a folder in the kernel's table."""

from pathlib import Path

import pytest

from kybern.linux import mount_points_in

POINTS = (b"/", b"/pods/a", b"/pods/a/token", b"/pods/ab", b"/other/pods/a", rb"/my\040pods/a/token")
MOUNTINFO = b"".join(b"2 1 0:9 /pods/a " + point + b" rw - tmpfs tmpfs rw\n" for point in POINTS)


@pytest.mark.parametrize(
    ("root", "points"),
    [("/pods/a", ["/pods/a", "/pods/a/token"]), ("/my pods", ["/my pods/a/token"]), ("/pods/b", [])],
)
def test_only_mount_points_on_or_below_the_root_are_found(root, points):
    assert mount_points_in(MOUNTINFO, Path(root)) == [Path(point) for point in points]


def test_all_mount_points_are_below_the_root_directory():
    assert len(mount_points_in(MOUNTINFO, Path("/"))) == len(POINTS)
