"""Updates cluster settings that still have an earlier version's default.

`kybern init` writes every setting out, so a better default would never reach a cluster that exists. What somebody chose
themselves stays.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec

from kybern.cli import files as on_disk
from kybern.cli.files import CLUSTER
from kybern.cli.hosts import configured
from kybern.cli.issuing import Files
from kybern.config.models import Cluster, MasterConfig, NodeConfig

# Settings that belong together, with the values that an earlier version gave them.
_EARLIER: tuple[dict[str, object], ...] = (
    {"node_lease_interval": 5.0, "node_grace_period": 20.0},
    {"default_toleration_seconds": 60},
)


def renewed(cluster: Cluster) -> Cluster:
    """The settings, with today's defaults in place of earlier ones. Pure."""
    today = Cluster()
    fields: dict[str, object] = {}
    for group in _EARLIER:
        if all(getattr(cluster, name) == value for name, value in group.items()):
            fields |= {name: getattr(today, name) for name in group}
    found: Cluster = _with(cluster, **fields)
    return found


def renew_defaults(folder: Path) -> list[str]:
    """Write the current defaults into a host's files and return those that changed. Daemons read them at startup.

    Nodes tell masters how long to wait for them, so old and new settings can coexist.

    Raises:
        CliError: when a file cannot be read or written.
    """
    configs: dict[str, Any] = {
        CLUSTER: on_disk.read_cluster(folder),
        "master.yaml": configured(folder / "master.yaml", MasterConfig),
        "node.yaml": configured(folder / "node.yaml", NodeConfig),
    }
    files: Files = {}
    for name, config in configs.items():
        if config is not None and (cluster := renewed(config.cluster)) != config.cluster:
            files[name] = on_disk.configuration(_with(config, cluster=cluster))
    if files:
        on_disk.write(folder, files, force=True)
    return list(files)


def _with(config: Any, **fields: object) -> Any:
    replace: Callable[..., object] = msgspec.structs.replace
    return replace(config, **fields)
