"""The default folders of a host's configuration and data, and of a user's cache."""

from __future__ import annotations

import os
from pathlib import Path

CONFIG_DIR = Path("/etc/kybern")
DATA_DIR = Path("/var/lib/kybern")


def cache_folder() -> Path:
    """Return the folder for this user's cached files. Raises RuntimeError if the user has no home directory."""
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "kybern"
