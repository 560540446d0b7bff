"""The default folders of a host's configuration and data."""

from __future__ import annotations

from pathlib import Path

CONFIG_DIR = Path("/etc/kybern")
DATA_DIR = Path("/var/lib/kybern")
# Where `kybern cluster upgrade` saves its snapshots of the store.
UPGRADE_SNAPSHOTS = DATA_DIR / "before-upgrade"
