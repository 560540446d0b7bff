"""The identity of a provisioned volume's directory, which tells it from an empty one or another in its place.

The directory itself holds only the pods' files. Its identity is in an extended attribute that containers cannot see,
and in a marker file next to it. The marker serves where the attribute cannot: on file systems without extended
attributes, and after all volumes were copied with a tool that drops them.

A directory also remembers what a restored store may have forgotten: whether the transfer that made it took effect,
and which claims have used it. `decide` and `with_claim` are pure; the rest blocks.
"""

from __future__ import annotations

import errno
import hashlib
import os
import secrets
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import msgspec

from kybern import atomic_file, presence
from node.volumes.fs import tree

_ATTRIBUTE = "trusted.kybern.volume"
_CLAIMS_ATTRIBUTE = "trusted.kybern.claims"
_MAX_CLAIMS = 16
_NO_ATTRIBUTES = (errno.ENOTSUP, errno.EPERM)
# Stands in for the identity of a volume that was used before it had one.
UNKNOWN = "unknown"


class _Marker(msgspec.Struct):
    identity: str
    # The directory's inode number, if it has no attribute. Weaker: a new directory may get the same number.
    directory_inode: int | None
    # The marker's own. If that has changed, the marker is a copy, and so is the directory next to it.
    marker_inode: int
    # Whether the agent that wrote the marker also marks the targets of transfers as unconfirmed.
    marks_targets: bool = False


@dataclass(frozen=True, slots=True)
class DirectoryState:
    """What is at a volume's path."""

    exists: bool
    # The directory's identity, if it was made or adopted for this path.
    identity: str = ""
    # The name that it had, if it is the directory of another volume.
    other: str = ""
    # The identity in the marker, whatever has become of the directory.
    marked: str = ""
    # Whether `write` would change nothing.
    complete: bool = False


@dataclass(frozen=True, slots=True)
class DataLoss:
    """A volume's data is not at its path. `identity` is the value that accepts this loss, and no later one."""

    identity: str
    reason: str


def decide(disk: DirectoryState, *, recorded: str, accepted: str, used: bool, fresh: str) -> str | DataLoss:
    """The identity that the directory has or gets, or why it must not be used.

    `recorded` and `accepted` are the volume's annotations. `used` says whether a volume without a record may have
    held data. `fresh` is a new identity.
    """
    expected = recorded if recorded not in ("", UNKNOWN) else disk.identity or disk.marked
    if expected and disk.identity == expected:
        return expected
    if disk.other:
        reason = f"is the directory of another volume, {disk.other}"
    elif disk.exists and expected:
        reason = "is not the directory that held its data"
    elif not disk.exists and (expected or recorded or used):
        reason = "does not exist"
    else:
        return fresh
    if accepted != (expected or UNKNOWN):
        return DataLoss(expected or UNKNOWN, reason)
    # Derived, so that acting twice on one acceptance gives the same.
    return hashlib.sha256(expected.encode()).hexdigest()[:16] if expected else fresh


def read(path: Path) -> DirectoryState:
    """Look at a volume's path.

    Raises:
        OSError: when the disk fails.
    """
    marker, copied = _read_marker(path)
    marked = marker.identity if marker is not None else ""
    if not presence.is_dir(path):
        return DirectoryState(exists=False, marked=marked)
    if label := _read_attribute(path):
        name, _, identity = label.rpartition("/")
        if name != path.name:
            return DirectoryState(exists=True, other=name, marked=marked)
        return DirectoryState(exists=True, identity=identity, marked=marked, complete=marked == identity and not copied)
    if marker is None:
        return DirectoryState(exists=True)
    same = not tree.is_empty(path) if copied else marker.directory_inode == path.stat().st_ino
    return DirectoryState(exists=True, identity=marked if same else "", marked=marked, complete=same and not copied)


def write(path: Path, identity: str) -> None:
    """Give a directory its identity, durably. A missing one is created, for whatever user its pods run as.

    Raises:
        OSError: when the disk refuses.
    """
    if not presence.is_dir(path):
        # The parent keeps the host's users out.
        atomic_file.make_directories(path.parent, mode=0o700)
        path.mkdir()
        path.chmod(0o777)
    inode = None
    try:
        os.setxattr(path, _ATTRIBUTE, os.fsencode(f"{path.name}/{identity}"))
    except OSError as error:
        if error.errno not in _NO_ATTRIBUTES:
            raise
        inode = path.stat().st_ino
    atomic_file.sync_directory(path)
    with atomic_file.replacing(marker_of(path)) as file:
        file.write(msgspec.json.encode(_Marker(identity, inode, os.fstat(file.fileno()).st_ino, marks_targets=True)))


def marker_of(path: Path) -> Path:
    """The marker file of a directory, whose name begins with the unique name of its volume."""
    return path.with_name(f".{path.name[:200]}.identity")


def _unconfirmed_mark(path: Path) -> Path:
    # The directories of one volume differ in the last characters of their names.
    return path.with_name(f".{path.name[-200:]}.unconfirmed")


def marks_of(path: Path) -> tuple[Path, ...]:
    """The files next to a directory that belong to it. They need not exist."""
    return marker_of(path), _unconfirmed_mark(path)


def mark_unconfirmed(path: Path, origin: Path | None = None) -> None:
    """Note that a directory is the target of a transfer that has not taken effect. It may come from an `origin`."""
    atomic_file.write(_unconfirmed_mark(path), os.fsencode(origin or ""))


def origin_of(path: Path) -> Path | None:
    """The place in the trash from which an unconfirmed directory was renamed. Such a directory is the only copy."""
    try:
        noted = _unconfirmed_mark(path).read_bytes()
    except (FileNotFoundError, NotADirectoryError):
        return None
    return Path(os.fsdecode(noted)) if noted else None


def is_confirmed(path: Path) -> bool:
    """Whether a directory is or was its volume's own, so that pods may have written to it."""
    return not presence.exists(_unconfirmed_mark(path))


def confirmation_of(path: Path) -> bool | None:
    """As `is_confirmed`; None if the directory may be a target that was filled without a mark."""
    if not is_confirmed(path):
        return False
    # Stored (0.2.0): its agents do not mark the targets of transfers as unconfirmed.
    marker, _ = _read_marker(path)
    if marker is not None and presence.is_dir(path) and (marker.marks_targets or claims_of(path, marker.identity)):
        return True
    return None


def confirm(path: Path) -> None:
    """Note durably that a directory has become its volume's own. This needs no free room on the disk."""
    if not is_confirmed(path):
        _unconfirmed_mark(path).unlink(missing_ok=True)
        atomic_file.sync_directory(path.parent)


def with_claim(claims: tuple[str, ...], uid: str) -> tuple[str, ...]:
    """The uids of the claims that have had some data, the newest last. One that a restore brings back stays old."""
    return claims if uid in claims else (*claims, uid)[-_MAX_CLAIMS:]


def claims_of(path: Path, identity: str) -> tuple[str, ...]:
    """The claims whose pods have used a directory, as far as they are noted."""
    noted_for, *claims = _read_attribute(path, _CLAIMS_ATTRIBUTE).split(" ")
    # A backup carries the attribute into a directory with another identity.
    return tuple(claims) if noted_for == identity else ()


def note_use(path: Path, identity: str, claim_uid: str) -> None:
    """Note that a pod of a claim gets a directory.

    Raises:
        OSError: when the directory cannot be confirmed.
    """
    confirm(path)
    # A disk that is full, read-only or without extended attributes must not keep the volume from its pod.
    with suppress(OSError):
        if claim_uid not in (claims := claims_of(path, identity)):
            os.setxattr(path, _CLAIMS_ATTRIBUTE, " ".join((identity, *with_claim(claims, claim_uid))).encode())
            atomic_file.sync_directory(path)


def looks_unmounted(path: Path) -> bool:
    """Whether the nearest existing directory above a path is empty, as the mount point of an absent disk is."""
    return tree.is_empty(next(parent for parent in path.parents if presence.is_dir(parent)))


class _LastSeen(msgspec.Struct):
    claim_uid: str
    inode: int
    mount_point: bool
    identity: str


def check_static(path: Path, record: Path, claim_uid: str, accepted: str) -> DataLoss | None:
    """Notice an empty directory in the place of a `local` volume's, such as the mount point of its absent disk.

    Such a volume is not ours to write to, so what its claim saw last is kept in `record`, a file of the node.

    Raises:
        OSError: when the path is missing or a disk fails.
    """
    real = path.resolve()
    now = _LastSeen(claim_uid, real.stat().st_ino, tree.is_mount_point(real), secrets.token_hex(8))
    with suppress(FileNotFoundError, msgspec.DecodeError):
        last = msgspec.json.decode(record.read_bytes(), type=_LastSeen)
        if last.claim_uid == claim_uid:
            if (last.inode, last.mount_point) == (now.inode, now.mount_point):
                return None
            if not now.mount_point and tree.is_empty(real) and accepted != last.identity:
                return DataLoss(last.identity, "is empty and not the directory that held its data")
    atomic_file.write(record, msgspec.json.encode(now))
    return None


def check_blank(record: Path, claim_uid: str, accepted: str) -> DataLoss | None:
    """Notice a blank device in the place of one that `check_static` has seen mounted, as when disks swap names."""
    with suppress(FileNotFoundError, msgspec.DecodeError):
        last = msgspec.json.decode(record.read_bytes(), type=_LastSeen)
        if last.claim_uid == claim_uid and accepted != last.identity:
            return DataLoss(last.identity, "is blank and not the device that held its data")
    # The new file system gets a new identity, so that the annotation accepts one loss only.
    record.unlink(missing_ok=True)
    return None


def _read_attribute(path: Path, name: str = _ATTRIBUTE) -> str:
    try:
        return os.fsdecode(os.getxattr(path, name))
    except OSError as error:
        if error.errno in (errno.ENODATA, *_NO_ATTRIBUTES):
            return ""
        raise


def _read_marker(path: Path) -> tuple[_Marker | None, bool]:
    """The marker, and whether it is a copy."""
    try:
        with marker_of(path).open("rb") as file:
            marker = msgspec.json.decode(file.read(4096), type=_Marker)
            return marker, marker.marker_inode != os.fstat(file.fileno()).st_ino
    except (FileNotFoundError, NotADirectoryError, msgspec.DecodeError):
        return None, False
