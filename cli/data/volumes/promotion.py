"""`kybern volume promote`: makes one copy of a replicated volume the primary, even if that loses writes.

A replicated volume has a copy on each of two nodes, and pods use that of the primary. The cluster fails over by itself
only to a copy that is known to have every write. If no such copy is available, or the nodes dispute which one is newer,
a user chooses with this command.
"""

from __future__ import annotations

from collections.abc import Container
from datetime import UTC, datetime

from msgspec.structs import replace

from kybern import reasons
from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers.volume_binding import StorageObject, is_reserved_for
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUMES
from kybern.api.records import replication
from kybern.api.records.replication import INCOMPLETE, Move, Replication, Standing
from kybern.api.types import Node, decode
from kybern.claims.descriptions import describe_claim
from kybern.client.objects import ObjectsClient
from kybern.errors import UserError
from kybern.explain.replication import can_be_promoted, findings
from kybern.findings import Ref


def promoted(record: Replication, claim: Ref, node: str, ready: Container[str]) -> Replication:
    """Return the replication record with `node` as the primary, and the other copy marked as stale. Pure.

    Raises:
        UserError: when the volume needs no such choice, or the node has no copy to go on with.
    """
    if node not in (*record.nodes, record.disputed):
        raise UserError(f"--to: the copies of {claim.name} are on {record.primary} and {record.peer}, not on {node}")
    if not any(
        f.reason in (reasons.VOLUME_UNAVAILABLE, reasons.VOLUME_DISPUTED) for f in findings(record, claim, ready)
    ):
        raise UserError(
            f"{claim.name} has a current copy, and needs no promotion", "to move its pods, drain their node"
        )
    if node not in ready:
        raise UserError(f"--to: node {node} is not ready")
    if not can_be_promoted(record, node):
        hint = "bring the other back, or restore a backup"
        raise UserError(f"--to: node {node} says: {record.faults.get(node, INCOMPLETE).message}", hint)
    peer = record.peer if node == record.primary else record.primary
    # The recorded identity of the node's copy is dropped, so that whatever files the node has are accepted.
    copies = {name: identity for name, identity in record.copies.items() if name != node}
    return replace(
        record.settled(Standing.STALE), primary=node, peer=peer, move=Move.NONE, term=record.term + 1,
        disputed="", faults={}, copies=copies, retired=tuple({*record.nodes} - {node, peer}),
    )  # fmt: skip


async def promote(api: ObjectsClient, claim: StorageObject, node: str, *, accept: bool) -> None:
    """Promote the copy of a claim's volume on `node`, by patching the volume's record with the user's own rights.

    Raises:
        UserError: as `promoted`, or when the loss is not accepted.
        StatusError: when the API refuses.
    """
    name, about = claim.spec.get("volumeName"), Ref("PersistentVolumeClaim", claim.name, claim.namespace)
    while True:
        volume = decode(await api.read(PERSISTENT_VOLUMES, name), StorageObject) if name else StorageObject()
        if (record := replication.of_volume(volume)) is None or not is_reserved_for(volume, claim):
            raise UserError(f"claim {claim.name} has no replicated volume")
        nodes = (decode(item, Node) for item in (await api.list(resources.NODES)).items)
        record = promoted(record, about, node, {one.name for one in nodes if one.ready})
        if not accept:
            hint = "repair it first. If it is gone for good, make sure that it is off, and add --accept-data-loss"
            at_stake = describe_claim(claim, datetime.now(UTC))
            raise UserError(f"{at_stake}: writes that only node {record.peer} has would be lost", hint)
        try:
            await api.patch(PERSISTENT_VOLUMES, volume.name, replication.patch_for(volume, record))
        except StatusError as error:
            if error.reason != Reason.CONFLICT:
                raise
        else:
            return
