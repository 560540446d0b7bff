"""Configures a node to have its pods wired by CNI plugins."""

from __future__ import annotations

import json
from pathlib import Path


def configure(folder: Path, *chained: dict[str, object]) -> None:
    ipam = {"type": "host-local", "subnet": "10.244.1.0/24", "routes": [{"dst": "0.0.0.0/0"}], "dataDir": str(folder)}
    config = {"cniVersion": "0.4.0", "name": "theirs", "plugins": [{"type": "ptp", "ipam": ipam}, *chained]}
    (folder / "net.d").mkdir(exist_ok=True)
    (folder / "net.d/10-theirs.conflist").write_text(json.dumps(config), encoding="utf-8-sig")
