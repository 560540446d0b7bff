"""`kybern upgrade --here`: another version on this machine."""

from __future__ import annotations

import asyncio
from contextlib import nullcontext
from typing import Annotated

import typer

from cli.cluster.fleet.connection.shell import Shell
from cli.cluster.fleet.upgrades import package, rolling_upgrade, version_jumps
from cli.cluster.host.draining import while_drained
from cli.cluster.host.paths import CONFIG_DIR
from kybern.bootstrap import membership
from kybern.bootstrap.bundles import load_config
from kybern.config.models import NodeConfig
from kybern.daemon import require_root
from kybern.errors import UserError


def upgrade(
    source: Annotated[str, typer.Argument(help="A wheel, a checkout, or git+https://HOST/kybern.git.")],
    here: Annotated[bool, typer.Option("--here", help="Upgrade this machine. Required.")] = False,
    drain: Annotated[
        bool, typer.Option("--drain", help="Move the node's pods elsewhere first, as disruption budgets allow.")
    ] = False,
) -> None:
    """Upgrade this machine, without ssh.

    Pods keep running. If its daemons do not serve within three minutes, it gets its old version back.

    On your own computer, `kybern cluster upgrade` upgrades all machines.
    """
    if not CONFIG_DIR.exists():
        raise UserError("this machine belongs to no cluster", "on your own computer, use `kybern cluster upgrade`")
    if not here:
        raise UserError("add --here to upgrade this machine", "`kybern cluster upgrade` upgrades all machines")
    require_root("upgrading")
    node = load_config(CONFIG_DIR / "node.yaml", NodeConfig)
    name = membership.local_master_name(CONFIG_DIR) or (node.name if node is not None else "this machine")
    wheel = package.build(source)
    version_jumps.refuse_target(wheel.version)
    drained = while_drained(node, typer.echo) if drain and node is not None else nullcontext()
    asyncio.run(rolling_upgrade.upgrade([Shell(name)], wheel, typer.echo, lambda _: drained))
