"""The program that finds out whether the disk of a replicated volume answers."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from node.volumes.replicated.drbd import DIRECT_READ


def test_the_direct_read_is_one_that_the_kernel_accepts(tmp_path: Path) -> None:
    # Its exit code is ignored, so a read that is refused for its buffer would silently check nothing.
    (disk := tmp_path / "disk").write_bytes(b"x" * 8192)
    try:
        os.close(os.open(disk, os.O_RDONLY | os.O_DIRECT))
    except OSError:
        pytest.skip("the temporary folder's file system has no direct reads")
    subprocess.run([sys.executable, "-I", "-S", "-c", DIRECT_READ, disk], check=True)
