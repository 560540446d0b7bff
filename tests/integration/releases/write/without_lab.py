"""Writes the formats that a lab cannot produce. It runs as a script, and all its imports come from the release.

A lab has no DRBD and no sshd. So the release's controllers and agents run on its fake DRBD, whose metadata is not ours.
"""

from __future__ import annotations

import json
import sys
from importlib import import_module, util
from pathlib import Path

from kybern.api.kinds.apps import STATEFUL_SETS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.resources import NODES
from kybern.clock import run_virtual
from tests.unit.node.volumes.replicated_site import Site

# The module has moved after 0.4.0.
_FLEET = "cli.cluster.fleet.planning" if util.find_spec("cli.cluster.fleet.planning") else "cli.cluster.fleet"
inventory = import_module(f"{_FLEET}.inventory")


async def _replicated_volume() -> dict[str, object]:
    async with Site(nodes=2).working() as site:
        for name in site.machines:
            site.power_off(name)
        kinds = (NODES, PERSISTENT_VOLUMES, PERSISTENT_VOLUME_CLAIMS, STATEFUL_SETS)
        return {
            "objects": {resource.plural: site.client.all(resource) for resource in kinds},
            "machines": {name: {"files": host.files, "sizes": host.sizes} for name, host in site.machines.items()},
        }


def write_replication(path: Path) -> None:
    path.write_text(json.dumps(run_virtual(_replicated_volume())))


def write_cluster_file(path: Path) -> None:
    machines = inventory.Inventory(
        name="shop",
        hosts={
            "m1": inventory.Host("admin@192.0.2.1", "master", "10.0.0.1"),
            "n1": inventory.Host("192.0.2.2", "node"),
        },
        identity="~/.ssh/shop",
        network="10.0.0.0/24",
        runtime="containerd",
        settings={"node_grace_period": 90},
    )
    inventory.save(path, machines)


if __name__ == "__main__":
    {"replication": write_replication, "cluster-file": write_cluster_file}[sys.argv[1]](Path(sys.argv[2]))
