"""Sees to it that the replicated volumes of a machine that leaves the cluster have two copies again.

The masters make a new copy once the machine's Node is deleted. Its own copy stays on its disk, so whoever wipes or
returns the machine has to know when that copy is no longer needed.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Collection, Iterator

from cli.cluster.fleet.connection.shell import HostError, Shell
from cli.cluster.fleet.planning.inventory import Inventory
from cli.cluster.fleet.removal.volumes import Storage, read_storage
from cli.shared.reporting import Report
from cli.shared.waiting import until
from kybern.api.helpers.volume_binding import claim_key
from kybern.api.records import replication
from kybern.api.records.replication import Replication

_POLL_INTERVAL = 3.0
# Seconds in which some copy must be seen to catch up. The catching up itself takes as long as the data needs.
_START_TIMEOUT = 120.0


def _records(storage: Storage) -> Iterator[tuple[str, Replication]]:
    """Yield the claim and the record of each replicated volume that is in use."""
    for volume in storage.volumes:
        if (record := replication.of_volume(volume)) is not None and record.primary:
            yield claim_key(volume) or volume.name, record


def to_replace(storage: Storage, node: str) -> tuple[list[str], list[str]]:
    """Return the claims with a copy on a node: those for which a further node has DRBD, and the others. Pure."""
    able = {
        each.name
        for each in storage.nodes
        if each.ready and not each.spec.unschedulable and replication.FEATURE in each.status.declared_features
    }
    spare = {
        claim: bool(able - {record.primary, record.peer})
        for claim, record in _records(storage)
        if node in (record.primary, record.peer)
    }
    return sorted(filter(spare.get, spare)), sorted(claim for claim in spare if not spare[claim])


def warning(replaced: Collection[str], single: Collection[str]) -> Iterator[str]:
    """Yield the lines that tell what becomes of these claims."""
    if replaced:
        yield "These replicated volumes will get a new copy on another node:"
        yield from (f"  {claim}" for claim in replaced)
    if single:
        yield "These replicated volumes will have only one copy, until you add a machine with DRBD:"
        yield from (f"  {claim}" for claim in single)


async def wait_for(
    node: str, claims: Collection[str], master: Shell | None, inventory: Inventory, report: Report
) -> None:
    """Wait until the claims have two current copies without the node, or none of them is on its way there."""
    if not claims or master is None:
        return
    waiting = sorted(claims)
    report(f"Waiting for the new copies of {', '.join(waiting)}. They are also made if you press Ctrl-C.")
    now = asyncio.get_running_loop().time
    deadline = now() + _START_TIMEOUT

    async def is_over() -> bool:
        nonlocal waiting, deadline
        # The masters may be electing a leader, since one of them has just left.
        with contextlib.suppress(HostError):
            records = dict(_records(await read_storage(master, inventory)))
            waiting = [claim for claim in waiting if claim in records and not _is_replaced(records[claim], node)]
            if any(_is_catching_up(records[claim]) for claim in waiting):
                deadline = now() + _START_TIMEOUT
        return not waiting or now() >= deadline

    await until(is_over, every=_POLL_INTERVAL)
    if waiting:
        advice = f"Keep the disk of {node}, and see `kybern status`"
        report(f"No second copy of {', '.join(waiting)} is being made. {advice}.")


def _is_replaced(record: Replication, node: str) -> bool:
    return record.whole and node not in (record.primary, record.peer)


def _is_catching_up(record: Replication) -> bool:
    return bool(record.catching_up) and record.standing is replication.Standing.SYNCING
