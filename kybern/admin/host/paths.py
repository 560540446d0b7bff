"""The default folders of a host's configuration and data, and of a user's cache."""

from __future__ import annotations

import os
from pathlib import Path

CONFIG_DIR = Path("/etc/kybern")
DATA_DIR = Path("/var/lib/kybern")
# Where `kybern cluster upgrade` saves its snapshots of the store.
UPGRADE_SNAPSHOTS = DATA_DIR / "before-upgrade"


def cache_folder() -> Path:
    """Where this user's commands keep what may be deleted at any time. Raises RuntimeError without a home."""
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "kybern"
