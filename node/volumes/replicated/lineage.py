"""Compares what a copy remembers of itself with the volume's record, which may be older than the copy. Pure."""

from __future__ import annotations

from msgspec.structs import replace

from kybern.api.helpers.volume_binding import StorageObject
from kybern.api.records import replication
from kybern.api.records.replication import Replication, Standing
from kybern.formats.trash import Removal
from node.volumes import identity
from node.volumes.replicated import protocol
from node.volumes.replicated.files import Memory
from node.volumes.replicated.protocol import Copy, Disk, Link

# A new epoch of the store skips a revision for each microsecond since the last epoch began.
_MIN_EPOCH_JUMP = 1_000_000
# A node notes the revision again after this many, so that ordinary writes never add up to such a jump.
REVISION_STEP = 100_000


def _claim_uid(volume: StorageObject, record: Replication) -> str:
    """The claim whose data the copies hold, according to the API; empty if they hold none yet."""
    if record.blank or replication.of_volume(volume) is None:
        return ""
    return str((volume.spec.get("claimRef") or {}).get("uid") or "")


def is_foreign(memory: Memory, volume: StorageObject, record: Replication, node: str) -> bool:
    """Whether a copy was made for another volume. In a restored cluster, a new volume has its predecessor's name."""
    if record.copies.get(node) == memory.identity:
        return False
    return memory.volume != volume.uid if memory.volume else record.blank


def with_claim(memory: Memory, volume: StorageObject, record: Replication) -> Memory:
    """Return the history of an up-to-date copy, with the volume's current claim added to it."""
    if not (claim := _claim_uid(volume, record)):
        return memory
    claims = identity.with_claim(memory.claims, claim)
    # No change of term announces the first primary.
    return replace(memory, volume=volume.uid, claims=claims, primary=memory.primary or record.primary)


def is_unconfirmed(memory: Memory | None, revision: int) -> bool:
    """Whether the store, now at `revision`, may have been restored since the node last confirmed its record."""
    if memory is None or not memory.revision:
        return False
    return not 0 <= revision - memory.revision < _MIN_EPOCH_JUMP


def has_other_partner(memory: Memory | None, record: Replication, node: str) -> bool:
    """Whether a primary has last shared the volume with another node than the record's peer."""
    return memory is not None and node == record.primary and memory.partner not in ("", record.peer)


def newest_holder(memory: Memory, record: Replication, node: str, copy: Copy | None) -> str:
    """Return the node that has the newest copy, as far as a copy knows whose term is later than the record's.

    A primary's lost peer may have taken over. One that the record does not name never sees it, and so cannot say that.
    """
    may_be_deposed = memory.primary == node and not memory.alone and (copy is None or copy.link is not Link.CONNECTED)
    return memory.partner if may_be_deposed and memory.partner not in ("", *record.nodes) else memory.primary


def confirmed(memory: Memory, record: Replication, node: str, copy: Copy | None, revision: int) -> Memory:
    """Return a copy's history with what a later restore is judged by, unless the record is in doubt itself."""
    unconfirmed = is_unconfirmed(memory, revision)
    if unconfirmed and not protocol.confirms(record, node, copy, memory.term, memory.base):
        return memory
    if unconfirmed or not memory.revision or revision - memory.revision >= REVISION_STEP:
        memory = replace(memory, revision=revision)
    if copy is None or copy.link is Link.STANDALONE or not has_other_partner(memory, record, node):
        memory = replace(memory, partner=record.other(node))
    if copy is not None and copy.base and node == record.primary and record.standing is Standing.STALE:
        memory = replace(memory, base=copy.base)
    return memory


def is_alone(memory: Memory, record: Replication, node: str, copy: Copy | None, *, unconfirmed: bool) -> bool:
    """Whether a copy may have writes that no other copy has. That ends only when DRBD reports an up-to-date peer."""
    if copy is not None and copy.link is Link.CONNECTED and copy.peer_disk is Disk.UP_TO_DATE:
        return False
    # A primary does not go on alone under a record that may be a restored one.
    is_allowed = node == record.primary and record.standing is Standing.STALE and not (record.blank or unconfirmed)
    return memory.alone or is_allowed


def is_passed_over(memory: Memory | None, record: Replication, node: str) -> bool:
    """Whether another copy has become the primary without this copy's last writes.

    A failover never does that. A restored store or `kybern volume promote` does.
    """
    return memory is not None and memory.alone and record.primary not in ("", node)


def was_last_primary(memory: Memory | None, record: Replication, node: str) -> bool:
    """Whether this node was the volume's last primary, so that its copy has every write.

    The record of a deleted volume keeps its term, but names no primary.
    """
    return memory is not None and memory.primary == node and memory.term >= record.term


def removal_of(memory: Memory | None, volume: StorageObject, record: Replication, node: str) -> Removal:
    """Return the reason for discarding a copy, which decides whether the copy is deleted or kept in the trash.

    A copy is discarded when its node is retired, or has to make a new copy.
    """
    if memory is None or is_passed_over(memory, record, node):
        return Removal.UNKNOWN
    if record.vacated and record.copies.get(node) == memory.identity:
        return Removal.SURPLUS
    if memory.claims and memory.claims[-1] != _claim_uid(volume, record):
        return Removal.UNKNOWN
    if memory.volume == volume.uid and not memory.claims:
        return Removal.UNUSED
    recorded = record.copies.get(node) == memory.identity
    if node not in record.retired:
        return Removal.SUPERSEDED if memory.volume == volume.uid or (recorded and not record.blank) else Removal.UNKNOWN
    if not record.primary:
        return Removal.DELETED if recorded or memory.volume == volume.uid else Removal.UNKNOWN
    # A copy that the record does not name was made after the primary had seen the two others.
    return Removal.SURPLUS if recorded and record.whole else Removal.UNKNOWN
