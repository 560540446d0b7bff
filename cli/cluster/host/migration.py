"""Stored (0.1.0): updates cluster settings that still have that version's defaults.

`kybern init` writes every setting into the files, so a better default would never reach an existing cluster. Values
that a user has chosen are kept.

`kybern install` calls `migrate_defaults` on a host that is in a cluster already.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

from kybern.bootstrap import bundles
from kybern.bootstrap.bundles import CLUSTER_FILE, load_config
from kybern.bootstrap.certificates import Files
from kybern.config.models import SHUTDOWN_GRACE, Cluster, MasterConfig, NodeConfig
from kybern.struct import replace

# Settings that belong together, with the values that version 0.1.0 gave them.
_OLD_DEFAULTS: tuple[dict[str, object], ...] = (
    {"node_lease_interval": 5.0, "node_grace_period": 20.0},
    {"default_toleration_seconds": 60},
)
# Stored (0.4.0): the line that it and earlier releases wrote. A user who chooses that time writes `30`.
_OLD_SHUTDOWN_GRACE = re.compile(rb"^shutdown_grace_seconds: 30\.0\r?$", re.MULTILINE)


def with_current_defaults(cluster: Cluster) -> Cluster:
    """Return the settings with the current defaults in place of `_OLD_DEFAULTS`. Pure."""
    defaults = Cluster()
    if cluster.node_lease_interval == defaults.node_lease_interval:
        # A later version wrote this file, so a value that equals an old default was chosen by the user.
        return cluster
    fields: dict[str, object] = {}
    for group in _OLD_DEFAULTS:
        if all(getattr(cluster, name) == value for name, value in group.items()):
            fields |= {name: getattr(defaults, name) for name in group}
    updated: Cluster = replace(cluster, **fields)
    return updated


def migrate_defaults(folder: Path) -> list[str]:
    """Write the current defaults into a host's files and return those that changed. Daemons read them at startup.

    Nodes tell masters how long to wait for them, so old and new settings can coexist.

    Raises:
        UserError: when a file cannot be read or written.
    """
    configs: dict[str, Any] = {
        CLUSTER_FILE: bundles.read_cluster(folder),
        "master.yaml": load_config(folder / "master.yaml", MasterConfig),
        "node.yaml": load_config(folder / "node.yaml", NodeConfig),
    }
    files: Files = {}
    for name, config in configs.items():
        if config is None:
            continue
        updated = replace(config, cluster=with_current_defaults(config.cluster))
        if isinstance(config, NodeConfig) and _OLD_SHUTDOWN_GRACE.search((folder / name).read_bytes()):
            updated = replace(updated, shutdown_grace_seconds=SHUTDOWN_GRACE)
        if updated != config:
            files[name] = bundles.edit_config(folder / name, updated)
    if files:
        bundles.write(folder, files, force=True)
    return list(files)
