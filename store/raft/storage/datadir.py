"""A member's data directory: ownership, locking, term and vote.

lock            held with flock(2) while a process uses the directory
identity.json   the cluster and member that own the directory
id              the member's id in the group, once known
directory_id    a random id, to detect a wiped or replaced directory
vote            term and vote, replaced atomically and fsynced
owed            acknowledged state lost in a rollback (see `durable_state`)
log/            the journal's segments
restoring       marks an unfinished restore, which blocks startup
joining         marks a member joining a running group, like initial_state: existing
"""

from __future__ import annotations

import os
import secrets
import shutil
import struct
import zlib
from pathlib import Path
from typing import TypeVar

import msgspec

from kybern import atomic_file, presence
from kybern.atomic_file import sync_directory
from kybern.daemon import StartupError, data_dir_error, lock_data_dir
from kybern.struct import Frozen
from store.raft import failpoints
from store.raft.storage.durable_state import DurableState

# The remedy for a missing or damaged file.
ADVICE = (
    "bring it back as it was; or, if the other members are a majority, `kybern store join` on this host lets this one "
    "rejoin with their data"
)

_RESTORING = "restoring"
_JOINING = "joining"
# Allowed in an "empty" directory; a file system's root has lost+found.
_IGNORED_NAMES = {"lock", "lost+found"}

_MAGIC = b"KYVO"
_HEADER = struct.Struct("<4sII")


Content = TypeVar("Content")


class Identity(Frozen, forbid_unknown_fields=True):
    """The owner of a data directory."""

    cluster: str
    member: str
    format: int = 1


class Vote(Frozen, array_like=True):
    """What a member must not forget: the term, and whom it voted for in it (empty: nobody)."""

    term: int = 0
    voted_for: str = ""


class LostState(Frozen, array_like=True):
    """Acknowledged state that a member has lost."""

    group: str
    durable_state: DurableState


class DataDir:
    """A locked data directory."""

    def __init__(self, path: Path, lock: int) -> None:
        self.path = path
        self.log_path = path / "log"
        self._lock = lock
        self._vote_path = path / "vote"

    @classmethod
    def open(cls, path: Path, identity: Identity) -> DataDir:
        """Lock the directory for this process, creating it if needed.

        Raises:
            StartupError: another process uses it, it belongs to another member, restoring it was interrupted, or it
                cannot be read or written.
        """
        return cls._locked(path, identity, restoring=False)

    @classmethod
    def begin(cls, path: Path, identity: Identity) -> DataDir:
        """Lock an empty or partly restored directory. Its contents are invalid until `complete`.

        Raises:
            StartupError: it is not empty, another process uses it, or it cannot be written.
        """
        require_empty(path)
        return cls._locked(path, identity, restoring=True)

    def complete(self) -> None:
        """After `begin`: mark the contents as valid.

        Raises:
            OSError: when the write fails.
        """
        (self.path / _RESTORING).unlink()
        failpoints.hit("restore.unmarked")
        sync_directory(self.path)

    def abandon(self) -> None:
        """After `begin`: remove what was written.

        Raises:
            OSError: when the write fails.
        """
        self._clear()
        (self.path / _RESTORING).unlink(missing_ok=True)
        sync_directory(self.path)

    @classmethod
    def _locked(cls, path: Path, identity: Identity, *, restoring: bool) -> DataDir:
        lock = lock_data_dir(path)
        try:
            directory = cls(path, lock)
            directory._mark(restoring=restoring)
            directory._claim(identity)
        except OSError as error:
            os.close(lock)
            raise data_dir_error(path, error) from error
        except StartupError:
            os.close(lock)
            raise
        return directory

    def close(self) -> None:
        """Let another process use the directory."""
        lock, self._lock = self._lock, -1
        if lock >= 0:
            os.close(lock)

    def load_vote(self) -> Vote:
        """Term and vote as last saved.

        Raises:
            StartupError: when they cannot be read: without them the member could vote twice in a term.
        """
        try:
            data = self._vote_path.read_bytes()
        except FileNotFoundError:
            raise StartupError(
                f"{self._vote_path} is missing: without term and vote this member could vote twice; {ADVICE}"
            ) from None
        except OSError as error:
            raise StartupError(f"cannot read {self._vote_path}: {error.strerror}") from error
        try:
            vote = _unframed(data, Vote)
        except ValueError:
            raise StartupError(
                f"{self._vote_path} is corrupt at offset 0: it does not match its checksum; {ADVICE}"
            ) from None
        # After a kill between rename and fsync, the file may be only in the page cache.
        try:
            sync_file(self._vote_path)
            sync_directory(self.path)
        except OSError as error:
            raise data_dir_error(self.path, error) from error
        return vote

    def save_vote(self, vote: Vote) -> None:
        """Make term and vote durable before this returns.

        Raises:
            OSError: when the write fails; what was saved before is then still there.
        """
        replace_durably(self._vote_path, _framed(vote))

    def load_lost_state(self) -> LostState | None:
        """The member's lost state; None when it has none.

        Raises:
            StartupError: when that cannot be read.
        """
        path = self.path / "owed"
        try:
            data = path.read_bytes()
        except FileNotFoundError:
            return None
        except OSError as error:
            raise StartupError(f"cannot read {path}: {error.strerror}") from error
        try:
            return _unframed(data, LostState)
        except ValueError:
            raise StartupError(f"{path} is corrupt at offset 0: it does not match its checksum; {ADVICE}") from None

    def save_lost_state(self, lost_state: LostState | None) -> None:
        """Persist the member's lost state; None clears it.

        Raises:
            OSError: when the write fails.
        """
        path = self.path / "owed"
        if lost_state is not None:
            replace_durably(path, _framed(lost_state))
        else:
            path.unlink(missing_ok=True)
            sync_directory(self.path)

    def load_id(self) -> int:
        """The member's id; 0 when it is not known yet.

        Raises:
            StartupError: when the file is there and holds something else.
        """
        return self._load_number("id")

    def load_directory_id(self) -> int:
        """The directory's id, generated if it has none.

        Raises:
            StartupError: when the file is there and holds something else.
            OSError: when the write fails.
        """
        directory_id = self._load_number("directory_id")
        if not directory_id:
            # It must fit into an int64, and never be the 0 that means none.
            directory_id = secrets.randbits(62) + 1
            replace_durably(self.path / "directory_id", b"%d\n" % directory_id)
        return directory_id

    def _load_number(self, name: str) -> int:
        file = self.path / name
        try:
            text = file.read_text("ascii")
            return int(text)
        except FileNotFoundError:
            return 0
        except (OSError, ValueError) as error:
            raise StartupError(f"{file} does not hold a number: {error}; {ADVICE}") from error

    def save_id(self, member_id: int) -> None:
        """Persist the member's id.

        Raises:
            OSError: when the write fails.
        """
        replace_durably(self.path / "id", b"%d\n" % member_id)

    def _mark(self, *, restoring: bool) -> None:
        mark = self.path / _RESTORING
        if not restoring:
            if presence.exists(mark):
                raise StartupError(
                    f"restoring the data directory {self.path} from a file was interrupted; restore it again, or "
                    "empty it"
                )
            return
        require_empty(self.path)
        if presence.exists(mark):
            self._clear()
        # An empty file cannot be half written.
        mark.touch(mode=0o600)
        sync_file(mark)
        sync_directory(self.path)
        failpoints.hit("restore.marked")

    def _clear(self) -> None:
        """Remove all that a restore may have written, but not the mark, nor the lock that this process holds."""
        for path in self.path.iterdir():
            if path.name in (_RESTORING, *_IGNORED_NAMES):
                continue
            if presence.is_dir(path) and not path.is_symlink():
                shutil.rmtree(path)
            else:
                path.unlink()
        sync_directory(self.path)

    def _claim(self, identity: Identity) -> None:
        file = self.path / "identity.json"
        try:
            stored = msgspec.json.decode(file.read_bytes(), type=Identity)
        except FileNotFoundError:
            stored = None
        except msgspec.MsgspecError as error:
            raise StartupError(f"{file} is corrupt at offset 0: {error}; {ADVICE}") from error
        if stored is None:
            self._initialise(file, identity)
            return
        if stored.format != identity.format:
            raise StartupError(f"{file} names format {stored.format}, which this version does not know")
        if stored != identity:
            raise StartupError(
                f"the data directory {self.path} belongs to member {stored.member!r} of cluster {stored.cluster!r}, "
                f"not to {identity.member!r} of {identity.cluster!r}; name another data_dir"
            )

    def _initialise(self, file: Path, identity: Identity) -> None:
        """Claim an empty directory. The identity comes last: without it nothing in here has been used yet."""
        if presence.is_dir(self.log_path) and any(self.log_path.iterdir()):
            raise StartupError(f"{file} is missing although {self.log_path} holds a log; {ADVICE}")
        self.log_path.mkdir(mode=0o700, exist_ok=True)
        self.save_vote(Vote())
        replace_durably(file, msgspec.json.encode(identity))
        sync_directory(self.path.parent)


def is_joining(path: Path) -> bool:
    """Whether the directory is marked for joining a running group.

    Raises:
        StartupError: when the directory cannot be looked into.
    """
    try:
        return presence.exists(path / _JOINING)
    except OSError as error:
        raise data_dir_error(path, error) from error


def prepare_to_join(path: Path, aside: str) -> Path | None:
    """Prepare the directory for joining by moving its contents into the subfolder `aside`; returns that path.

    Raises:
        StartupError: a process uses the directory, or the write fails; it can be tried again.
    """
    lock = lock_data_dir(path)
    try:
        held = [entry.name for entry in path.iterdir() if entry.name not in (*_IGNORED_NAMES, _JOINING)]
        held = [name for name in held if not name.startswith("before-")]
        moved_to = path / aside if held else None
        if moved_to is not None:
            moved_to.mkdir(mode=0o700, exist_ok=True)
            # Move the directory id first: without it, peers reject a half-emptied directory.
            for name in sorted(held, key=lambda name: name != "directory_id"):
                (path / name).rename(moved_to / name)
                sync_directory(path)
            sync_directory(moved_to)
        (path / _JOINING).touch(mode=0o600)
        sync_directory(path)
        return moved_to
    except OSError as error:
        raise StartupError(f"cannot empty the data directory {path}: {error}") from error
    finally:
        os.close(lock)


def require_empty(path: Path) -> None:
    """Refuse a directory that holds anything but what an interrupted restore left there; it need not exist.

    Raises:
        StartupError: it is not empty, or cannot be read.
    """
    try:
        names = {entry.name for entry in path.iterdir()} - _IGNORED_NAMES
    except FileNotFoundError:
        return
    except OSError as error:
        raise StartupError(f"cannot use the data directory {path}: {error.strerror}") from error
    if names and _RESTORING not in names:
        raise StartupError(
            f"the data directory {path} is not empty (it has {', '.join(sorted(names)[:3])}); nothing was changed: "
            "move its contents away, or choose another one"
        )


def replace_durably(path: Path, data: bytes) -> None:
    """Replace a file as a whole: after a crash it holds either the old or the new bytes."""
    atomic_file.write(path, data, after=lambda step: failpoints.hit(f"vote.{step}"))


def write_all(descriptor: int, data: bytes) -> None:
    """write(2) until all is written: a signal or a full disk may cut one call short."""
    view = memoryview(data)
    while view:
        view = view[os.write(descriptor, view) :]


def sync_file(path: Path) -> None:
    """Make what a file holds durable, whoever wrote it."""
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _framed(content: Vote | LostState) -> bytes:
    body = msgspec.msgpack.encode(content)
    return _HEADER.pack(_MAGIC, len(body), zlib.crc32(body)) + body


def _unframed(data: bytes, content: type[Content]) -> Content:
    """The inverse of `_framed`; raises ValueError on corrupt input."""
    if len(data) < _HEADER.size:
        raise ValueError("it is too short")
    magic, length, crc = _HEADER.unpack_from(data)
    body = data[_HEADER.size :]
    if magic != _MAGIC or len(body) != length or zlib.crc32(body) != crc:
        raise ValueError("the checksum does not match")
    decoded: Content = msgspec.msgpack.decode(body, type=content)
    return decoded
