"""Works on this host's stopped store member: joins it to the others, or runs an offline command on its data.

The store is Kybern's replacement for etcd, and a member is one of its processes. `join` serves `kybern store join` and
a host that joins as a master. An offline command is a subcommand of kybern-store, such as `restore` or `recover`, that
works on the data directory while the member does not run. It is started as a child process.
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

from cli.cluster.store import etcd_admin
from cli.cluster.store.etcd_admin import MemberRow, StoreEndpoints
from kybern.config.loading import load
from kybern.config.models import StoreConfig
from kybern.errors import UserError


def find_local_member(members: Sequence[MemberRow], config: StoreConfig) -> MemberRow | None:
    """Return the member that a configuration describes, or None. One that never started is found by its address.

    Raises:
        UserError: when its address is another member's, or the other way round.
    """
    matches = [m for m in members if m.name == config.name or m.peer_address == config.peer_address]
    for candidate in matches:
        if len(matches) > 1 or candidate.name not in ("", config.name):
            raise UserError(
                f"the store has the member {candidate.name or candidate.id} at {candidate.peer_address}, "
                f"and this one is to be {config.name} at {config.peer_address}",
                "`kybern store member list` shows them, `kybern store member remove` removes one that is gone",
            )
    return matches[0] if matches else None


async def join(config_file: Path, configured: StoreEndpoints, ask: Callable[[], None] = lambda: None) -> MemberRow:
    """Move this member's data aside, and add it to the running store as a new member.

    If the store has this member already, `ask` is called first, and may raise to cancel.

    Raises:
        UserError: when the store does not accept the member, or its data cannot be moved aside.
    """
    config = load(config_file, StoreConfig)
    others = [address for name, address in sorted(config.clients.items()) if name != config.name]
    access = StoreEndpoints([a for a in configured.addresses if a != config.client_address] or others, configured.tls)
    # Check that the store can accept the member before moving any data aside.
    existing = find_local_member(await etcd_admin.members(access, linearizable=True), config)
    if existing is not None:
        ask()
    # The data is moved aside before the old member is removed. An interruption in between is safe, because the group
    # does not admit an emptied member while it still lists the old one.
    if not run_offline("join", config_file):
        raise UserError(f"{config.name} was not added to the store")
    if existing is not None:
        await etcd_admin.remove_member(access, int(existing.id, 16))
    return await etcd_admin.add_member(access, config.peer_address, learner=False)


def run_offline(command: str, config_file: Path, arguments: Sequence[str] = ()) -> bool:
    """Run an offline command of kybern-store, which prints its own errors. Return whether it succeeded."""
    sys.stdout.flush()
    return subprocess.run([*_offline(command, config_file), *arguments], check=False).returncode == 0


def read_offline(command: str, config_file: Path) -> bytes:
    """Run kybern-store like `run_offline`, and return its output.

    Raises:
        UserError: when it fails.
    """
    done = subprocess.run(_offline(command, config_file), check=False, stdout=subprocess.PIPE)
    if done.returncode != 0:
        raise UserError(f"`kybern-store {command}` has failed")
    return done.stdout


def _offline(command: str, config_file: Path) -> list[str]:
    # -P keeps the current folder off sys.path.
    return [sys.executable, "-P", "-m", "store.main", command, f"--config={config_file.absolute()}"]
