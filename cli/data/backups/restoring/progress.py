"""Follows the masters while they restore images and volumes. It only reads, so it can be interrupted at any time.

`kybern backup restore` calls `follow` once the objects exist. A claim is waiting while it has the annotation `AWAITED`,
which names its backup, and a hold, which keeps its pods from starting. The masters report each attempt in the claim's
result annotation, and the images' progress in the cluster's `Recovery` record.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, field

from cli.shared import reporting
from cli.shared.reporting import Report
from cli.shared.retrying import retried
from cli.shared.waiting import until
from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers.volume_binding import StorageObject
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, VOLUME_HOLD
from kybern.api.records.backups import recovery, volume_transfers
from kybern.api.records.backups.recovery import Recovery
from kybern.api.types import ConfigMap, Node, Object, decode
from kybern.client.objects import ObjectsClient
from kybern.errors import UserError

_POLL_INTERVAL = 1.0
# Seconds without progress after which the command gives up, if all remaining claims and images are failing.
_FAILURE_TIMEOUT = 45.0
_IMAGES = "pushed images"


@dataclass(slots=True)
class RestoreProgress:
    """The progress of a restore: a status line for the images and for each claim, and which are waiting or failing."""

    lines: dict[str, str] = field(default_factory=dict)
    waiting: set[str] = field(default_factory=set)
    failing: set[str] = field(default_factory=set)


def progress_of(
    record: Recovery | None, claims: Sequence[Object], ready_nodes: int, followed: set[str]
) -> RestoreProgress:
    """Compute the progress of a restore from the recovery record and the claims.

    `followed` names the claims that were waited for earlier. Pure.
    """
    progress = RestoreProgress()
    if record is not None and (record.master or record.images_message):
        progress.lines[_IMAGES] = record.images_message or (
            "restoring" if ready_nodes else "waiting for a node to join"
        )
        progress.waiting |= {_IMAGES} if record.master else set()
        progress.failing |= {_IMAGES} if record.images_failed else set()
    for claim in claims:
        name, values = f"claim {claim.key}", claim.metadata.annotations
        awaited, result = recovery.awaited_of(values), volume_transfers.result_of(values)
        details = "; ".join((result.message, *result.warnings)) if result is not None else ""
        if awaited is not None and VOLUME_HOLD in values and not claim.deleting:
            progress.waiting.add(name)
            progress.failing |= {name} if result is not None and result.phase == "Failed" else set()
            lacking = awaited.min_nodes - ready_nodes
            more = "a node" if lacking == 1 else f"{lacking} nodes"
            progress.lines[name] = f"waiting for {more} to join" if lacking > 0 else details or "waiting for its turn"
        elif name in followed or details.startswith(("restored", "the restore is done")):
            progress.lines[name] = details or "released"
            # The masters write the result after they release the claim, so the command waits until the request is gone.
            progress.waiting |= {name} if volume_transfers.REQUEST in values else set()
    return progress


async def read_record(api: ObjectsClient) -> Recovery | None:
    """Read the cluster's recovery record, or return None if the cluster was not restored. Raises StatusError."""
    try:
        stored = await api.read(resources.CONFIG_MAPS, recovery.RECOVERY, recovery.NAMESPACE)
    except StatusError as error:
        if error.reason != Reason.NOT_FOUND:
            raise
        return None
    return recovery.recovery_of(decode(stored, ConfigMap).data)


async def follow(api: ObjectsClient, namespace: str, tell: Report) -> None:
    """Report the progress of a restore until a namespace's claims have their data.

    An empty namespace means all claims and the pushed images.

    Raises:
        UserError: when all that is left keeps failing, or an image cannot be restored.
        StatusError: when the API stays away.
    """
    now = asyncio.get_running_loop().time
    progressed_at = now()
    printed: dict[str, set[str]] = {}

    async def read() -> tuple[list[StorageObject], RestoreProgress]:
        record = None if namespace else await read_record(api)
        listed = await api.list(PERSISTENT_VOLUME_CLAIMS, namespace)
        claims = [decode(item, StorageObject) for item in listed.items]
        ready = sum(decode(item, Node).ready for item in (await api.list(resources.NODES)).items)
        return claims, progress_of(record, claims, ready, set(printed))

    async def is_done() -> bool:
        nonlocal progressed_at
        claims, progress = await retried(read, every=_POLL_INTERVAL)
        for name, line in progress.lines.items():
            # Each line is printed only once, because every retry of the masters repeats the same steps.
            if line not in printed.setdefault(name, set()):
                printed[name].add(line)
                tell(f"{name}: {line}")
                progressed_at = now()
        if not progress.waiting:
            warn_of_held(claims, tell)
            if progress.failing:
                raise UserError("not all pushed images are back")
            return True
        if progress.waiting <= progress.failing and now() - progressed_at > _FAILURE_TIMEOUT:
            warn_of_held(claims, tell)
            raise UserError(
                f"not restored yet: {', '.join(sorted(progress.failing))}",
                "the masters keep trying, also when a node joins; type the command again to follow them",
            )
        return False

    # This polls: with a watch, each step of each claim would cause a list of all claims and nodes.
    await until(is_done, every=_POLL_INTERVAL)


def warn_of_held(claims: Sequence[StorageObject], tell: Report) -> None:
    """Warn of each claim that has a hold but no backup to restore, with the command that releases it."""
    for claim in claims:
        values = claim.metadata.annotations
        if VOLUME_HOLD in values and recovery.AWAITED not in values:
            how = "use it as it is" if claim.spec.get("volumeName") else "start with an empty volume"
            tell(reporting.warning(f"the pods of claim {claim.key} wait, because {values[VOLUME_HOLD]}. To {how}:"))
            tell(f"  kubectl annotate pvc {claim.name} -n {claim.namespace} {VOLUME_HOLD}-")
