"""Makes very deep trees of directories."""

from __future__ import annotations

import os
from pathlib import Path


def nest(root: Path, depth: int) -> None:
    """A chain of directories with a file in the last."""
    descriptor = os.open(root, os.O_RDONLY)
    for _ in range(depth):
        os.mkdir("level", dir_fd=descriptor)
        below = os.open("level", os.O_RDONLY, dir_fd=descriptor)
        os.close(descriptor)
        descriptor = below
    os.close(os.open("file", os.O_CREAT | os.O_WRONLY, 0o600, dir_fd=descriptor))
    os.close(descriptor)
