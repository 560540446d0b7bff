"""The record of a replicated volume, in an annotation of its PersistentVolume, and its class's parameters. Pure.

The volume is a directory of the built-in provisioner, in a file system of which DRBD keeps a copy on each of two nodes:
the primary, which mounts it, and the peer. docs/design/replication.md says who may change which field.

The primary's role passes to the peer by a `Move`. A copy that is replaced is retired: its node keeps the files until
the new peer has caught up.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Mapping
from datetime import datetime
from enum import StrEnum
from pathlib import PurePath, PurePosixPath
from typing import Annotated, Any

import msgspec
from msgspec.structs import replace

from kybern.api import quantity
from kybern.api.helpers.volume_binding import StorageObject, path_in
from kybern.api.records.record_json import Record, decode, encode
from kybern.document import Document
from kybern.duration import parse_duration

PROVISIONER = "kybern.io/replicated"
RECORD = "kybern.io/replication"
# A finalizer on the PersistentVolume, which is removed once both nodes have given up their copies.
FINALIZER = "kybern.io/replicated-copies"
# An annotation on a pod, "true" or "false", that overrides the parameter `failover` of the volume's class.
FAILOVER = "kybern.io/volume-failover"
# Nodes that have DRBD list this in `status.declaredFeatures`.
FEATURE = "ReplicatedVolumes"
INSTALL = (
    "apt-get install drbd-utils dmsetup e2fsprogs procps; on Ubuntu, if `modinfo drbd` fails, also linux-image-generic"
)
# A volume's replication port is this number plus the minor number of its DRBD device.
FIRST_PORT = 22300
MAX_VOLUMES = 1000
# The limits of a volume's size. The upper one is the size of the largest file that ext4 allows.
MIN_SIZE = 16 << 20
MAX_SIZE = (16 << 40) - (1 << 20)
# The name of the link to the mounted file system, in a copy's folder. The link dangles while nothing is mounted, so
# that nothing can write files outside the replicated file system by mistake.
FILES = "files"
FOLDER_SUFFIX = "_replicated"
MAX_FAULT_LENGTH = 500

_LABEL = "copy.kybern.io/"
_MAX_LABEL_NAME = 63


class Standing(StrEnum):
    """The state of the peer's copy, compared with the primary's."""

    # Only the primary's copy has every acknowledged write.
    STALE = "Stale"
    # The two nodes may connect. Either copy may have writes that the other lacks.
    SYNCING = "Syncing"
    # The primary acknowledges no write before the peer has it too.
    CURRENT = "Current"


class Move(StrEnum):
    """The way in which the peer is to become the primary."""

    NONE = ""
    HANDOVER = "Handover"
    TAKEOVER = "Takeover"


class Fault(Record, frozen=True):
    """A problem that a node reports about a replicated volume.

    `of_copy` means that the problem lies in this node's copy, so the other node is not affected.
    """

    message: Annotated[str, msgspec.Meta(max_length=MAX_FAULT_LENGTH)]
    of_copy: bool = False
    no_room: bool = False
    of_disk: bool = False


INCOMPLETE = Fault("its copy is incomplete, and cannot catch up without the other", of_copy=True)
OTHER_FILES = Fault("its files are not the copy that held the data; is the right disk mounted?", of_copy=True)
UNCONNECTED = Fault("its copy cannot connect to the other", of_copy=True)
UNCONFIRMED = Fault("the store may have been restored, and its copy has not met the other since", of_copy=True)
DISK_HANGS = Fault("the disk of its copy does not answer", of_copy=True, of_disk=True)
DEVICE_HANGS = Fault("its DRBD device hangs, although the disk answers", of_copy=True)
# A fault's message begins with this text if the copy's files are missing or damaged. The path of their folder follows.
FILES_FAULT_PREFIX = "the files in"


class Policy(Record, frozen=True):
    """The parameters of a replicated storage class. Times are in seconds, and the rate in bytes per second."""

    failover: bool = False
    min_copies: int = 1
    rebuild_after: float = 600.0
    rebuild_rate: int = 40 << 20
    verify_every: float = 30 * 86400.0


class Replication(Record, frozen=True):
    """The state of a replicated volume, shared by the controller and the nodes.

    It is changed only by compare-and-swap (`patch_for`), so that of two nodes that both want to be the primary, only
    one succeeds.
    """

    # The folder in which each node keeps its copy, and the size in bytes that the copy must have.
    folder: str
    size: int
    storage_class: str
    policy: Policy
    # The names of the two nodes. Both are empty once the copies are being given up.
    primary: str
    peer: str = ""
    # The minor number of the DRBD device; -1 until the controller has chosen one.
    minor: Annotated[int, msgspec.Meta(ge=-1, lt=MAX_VOLUMES)] = -1
    # `epoch` grows with every change of the record, and `term` with every change of the primary.
    epoch: int = 0
    term: int = 0
    standing: Standing = Standing.STALE
    # The peer has restarted its device and asks to connect. It must not take over meanwhile.
    waiting: bool = False
    # DRBD's current UUID and bitmap UUID of the peer's copy, when it asked. Empty if they are not known.
    generations: tuple[int, ...] = ()
    # The primary's disk has failed while it served, so the peer may have acknowledged writes that only the peer has.
    failed: bool = False
    move: Move = Move.NONE
    # The volume has no file system yet, so there is no data to lose.
    blank: bool = False
    # By node: the identity of its copy's files, and the fault that it reports.
    copies: dict[str, str] = {}
    faults: dict[str, Fault] = {}
    # The node whose copy is being overwritten with the other's. This is for users and for safety checks; the nodes'
    # protocol asks the kernel instead.
    catching_up: str = ""
    # The size in bytes to which the file system has been grown so far.
    grown: int = 0
    # When the copies were last compared, and the bytes that differed.
    verified: Annotated[datetime, msgspec.Meta(tz=True)] | None = None
    differed: int = 0
    # The peer that the controller wants to replace although it works. The primary then goes on without it.
    leaving: str = ""
    # The nodes that are to give up their copies.
    retired: tuple[str, ...] = ()
    # If set, no copy's files are removed or replaced, because the volume is retained or they may be the best data that
    # is left.
    keep_files: bool = False
    # The claim has moved to a local directory, which was seen to have all of its files.
    vacated: bool = False
    # The node that probably has the newest copy, when the record cannot tell, as after a restore of the store. While
    # this is set, no node acts on the record.
    disputed: str = ""
    # Why pods that ask for a failover would not get one; empty if nothing prevents it.
    hindrance: str = ""

    @property
    def whole(self) -> bool:
        """Whether the peer has every acknowledged write and can take over as the primary."""
        return self.standing is Standing.CURRENT and not self.waiting and not self.disputed

    @property
    def holds_retired(self) -> bool:
        """Whether retired nodes must keep their files for now, as the best fallback until the peer is current."""
        return bool(self.primary) and not (self.whole or self.blank)

    @property
    def current(self) -> tuple[str, ...]:
        """The nodes whose copies are current, and on which pods can therefore use the volume."""
        return (self.primary, self.peer) if self.whole else (self.primary,)

    @property
    def nodes(self) -> tuple[str, ...]:
        """All nodes that have files of the volume, including the retired ones."""
        return tuple(filter(None, (self.primary, self.peer, *self.retired)))

    @property
    def mount_point(self) -> PurePosixPath:
        """The path at which the replicated file system appears, which is the parent of the volume's directory."""
        return PurePosixPath(self.folder) / FILES

    def other(self, node: str) -> str:
        """Return the node with the other copy."""
        return self.peer if node == self.primary else self.primary

    def needs(self, node: str) -> bool:
        """Return whether a node's copy may have writes that no other copy has, so that removing it could lose data."""
        lost = self.is_broken(node) and not self.hangs(node)
        if self.blank or lost or node not in (self.primary, self.peer):
            return False
        if self.disputed or self.is_broken(self.other(node)) or self.is_incomplete(self.other(node)):
            return True
        if UNCONFIRMED in self.faults.values():
            return True
        return node == self.primary and not self.whole

    def hangs(self, node: str) -> bool:
        """Return whether a node has reported that its copy does not answer.

        Such a copy may still have all of its data.
        """
        # Both faults count, because an agent that is not upgraded yet may report a hung device as a hung disk.
        return self.faults.get(node) in (DEVICE_HANGS, DISK_HANGS)

    def is_incomplete(self, node: str) -> bool:
        """Return whether a node's copy is a mix of old and new blocks, and so unusable until it has caught up."""
        return node in self.nodes and (node == self.catching_up or self.faults.get(node) == INCOMPLETE)

    def is_broken(self, node: str) -> bool:
        """Return whether a node reports its copy as unusable, other than for a missing connection to the other node."""
        return (fault := self.faults.get(node)) is not None and fault.of_copy and not self.is_cut_off(node)

    def is_cut_off(self, node: str) -> bool:
        """Return whether a node reports that its copy is unusable until it has met the other."""
        return self.faults.get(node) in (INCOMPLETE, UNCONNECTED, UNCONFIRMED)

    def settled(self, standing: Standing) -> Replication:
        """Return the record with a new standing that has been established, and without the questions before it."""
        return replace(self, standing=standing, waiting=False, generations=(), failed=False)

    def swapped(self, standing: Standing) -> Replication:
        """Return the record with the roles of primary and peer exchanged, in a new term."""
        return replace(self.settled(standing), primary=self.peer, peer=self.primary, move=Move.NONE, term=self.term + 1)


def record_of(annotations: Mapping[str, str]) -> Replication | None:
    """Return the record in a volume's annotations, if there is a valid one."""
    return decode(annotations.get(RECORD), Replication)


def in_force(annotations: Mapping[str, str], spec: Mapping[str, Any]) -> Replication | None:
    """Return a volume's replication record if its directory is in the replicated file system, and otherwise None.

    A volume that is still being converted has a record, but its data is not there yet.
    """
    record = record_of(annotations)
    return record if record is not None and PurePosixPath(path_in(spec)).parent == record.mount_point else None


def of_volume(volume: StorageObject) -> Replication | None:
    """Return a volume's replication record if that is `in_force`, and otherwise None."""
    return in_force(volume.metadata.annotations, volume.spec)


def is_replicated(path: PurePath) -> bool:
    """Return whether a volume's directory is in a replicated file system, by its path alone."""
    return path.parent.match(f"*{FOLDER_SUFFIX}/{FILES}")


def label_of(node: str) -> str:
    """Return the label that a volume has while this node has files of it.

    The node may watch volumes with that label.
    """
    return _LABEL + (node if len(node) <= _MAX_LABEL_NAME else hashlib.sha256(node.encode()).hexdigest()[:40])


def patch_for(volume: StorageObject, record: Replication) -> Document:
    """Return the patch that stores a record only if the volume is unchanged since it was read.

    The patch raises `epoch`, so it is always a real write. An earlier, delayed attempt thus cannot succeed afterwards.
    """
    annotations = {RECORD: encode(replace(record, epoch=record.epoch + 1))}
    version = volume.metadata.resource_version
    return {"metadata": {"uid": volume.uid, "resourceVersion": version, "annotations": annotations}}


def label_changes(volume: StorageObject, nodes: tuple[str, ...]) -> dict[str, str | None]:
    """Return the labels for a merge patch after which exactly these nodes can watch the volume."""
    present, wanted = {key for key in volume.metadata.labels if key.startswith(_LABEL)}, set(map(label_of, nodes))
    return {**dict.fromkeys(present - wanted), **dict.fromkeys(wanted - present, "")}


def size_for(requested: int) -> int:
    """Return the size of the device for a claim that requests these bytes: whole MiB, and at least `MIN_SIZE`."""
    return max(MIN_SIZE, -(-requested >> 20) << 20)


def _choice(values: Mapping[str, Any]) -> Callable[[str], Any]:
    def read(text: str) -> Any:
        if text not in values:
            raise ValueError(f"must be {' or '.join(values)}")
        return values[text]

    return read


def _duration(text: str) -> float:
    if (seconds := parse_duration(text)) < 1:
        raise ValueError("must be at least 1s")
    return seconds


def _rate(text: str) -> int:
    if not 1 << 20 <= (rate := quantity.whole(text)) <= 4 << 30:
        raise ValueError("must be between 1Mi and 4Gi")
    return rate


def _path(text: str) -> str:
    if not text.startswith("/") or ".." in text.split("/"):
        raise ValueError("must be an absolute path without ..")
    return text


# The parameters of a replicated class. Each function parses a value, or raises ValueError with the rule that it breaks.
PARAMETERS: Mapping[str, Callable[[str], Any]] = {
    "failover": _choice({"true": True, "false": False}),
    "minCopies": _choice({"1": 1, "2": 2}),
    "rebuildAfter": _duration,
    "rebuildRate": _rate,
    "verifyEvery": _duration,
    "path": _path,
}


def policy_of(parameters: Mapping[str, str]) -> Policy:
    """Parse the parameters of a replicated storage class.

    Raises:
        ValueError: for a class that was stored before its parameters were checked.
    """
    return msgspec.convert(
        {key: read(parameters[key]) for key, read in PARAMETERS.items() if key in parameters}, Policy
    )
