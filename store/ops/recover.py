"""`kybern store recover`: after quorum is lost, continue with one member and all its data.

The member's whole log is replayed into a snapshot that lists it as the only member. Like a leader's snapshot, it
replaces the log at the next start. Its rename is the atomic switch from the old group to the new.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import secrets
import shutil
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from pathlib import Path
from typing import Self

from kybern import presence
from kybern.atomic_file import sync_directory
from kybern.config.models import StoreConfig
from kybern.daemon import StartupError
from store.mvcc.state_machine import StoreMachine
from store.ops.state import skip_revisions, write_state
from store.raft import failpoints
from store.raft.configuration import Configuration, Configurations, initial
from store.raft.interface import Applied, Member, UnknownCommandError
from store.raft.members import member_id
from store.raft.membership.cluster_version import check_log
from store.raft.snapshot.files import Header, SnapshotDirectory
from store.raft.snapshot.local import LocalSnapshots
from store.raft.storage.datadir import DataDir, Identity, sync_file
from store.raft.storage.entries import LEVEL, InvalidEntryError, decode_group, decode_level
from store.raft.storage.journal import Journal
from store.raft.storage.segments import CorruptJournalError

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class MemberSummary:
    """A summary of the member's state. `others` are its known peers."""

    own: Member
    others: Sequence[Member]
    # Whether this member is in its own latest configuration.
    belongs: bool
    last_index: int
    last_term: int
    term: int
    revision: int
    keys: int
    leases: int


class Survivor:
    """A stopped member's data directory, locked until `close`."""

    def __init__(self, config: StoreConfig, directory: DataDir) -> None:
        self._config = config
        self._directory = directory
        self._journal = Journal(directory.log_path)
        self.machine = StoreMachine()
        self._command_index = self._now_ms = 0
        self._configuration = Configuration()
        self._folder = directory.path / "snapshot"

    @classmethod
    def open(cls, config: StoreConfig) -> Self:
        """Lock and read everything.

        Raises:
            StartupError: when there is no member's data, the member runs, or something of it is damaged.
        """
        try:
            exists = presence.is_file(config.data_dir / "identity.json")
        except OSError as error:
            raise StartupError(f"cannot use the data directory {config.data_dir}: {error.strerror}") from error
        if not exists:
            raise StartupError(f"{config.data_dir} is not the data directory of a member; nothing was changed")
        directory = DataDir.open(config.data_dir, Identity(config.cluster_name, config.name))
        survivor = cls(config, directory)
        try:
            survivor._read()
        except (InvalidEntryError, UnknownCommandError, CorruptJournalError) as error:
            survivor.close()
            raise StartupError(f"the log of {config.data_dir} cannot be used: {error}") from error
        except BaseException:
            survivor.close()
            raise
        return survivor

    def close(self) -> None:
        """Unlock the directory."""
        self._journal.close()
        self._directory.close()

    def summary(self) -> MemberSummary:
        """Summarize the member's state."""
        own = self._own()
        keys = self.machine.keys
        return MemberSummary(
            own=own,
            others=[member for member in self._configuration.members if member.id != own.id],
            belongs=self._configuration.with_id(own.id) is not None,
            last_index=self._journal.last_index,
            last_term=self._journal.last_term,
            term=self._directory.load_vote().term,
            revision=keys.revision,
            keys=len(keys.live),
            leases=len(self.machine.leases.leases),
        )

    def recover(self, now: datetime, bump: int | None) -> tuple[Path, int]:
        """Make this the only member of a new group; returns the old data's path and the state's revision.

        Args:
            now: Names the folder for the old data.
            bump: Revisions to skip; see `skip_revisions`.

        Raises:
            StartupError: when the write fails. Either nothing has changed, or all has and only what is
                superfluous could not be removed: the member's next start will.
        """
        summary = self.summary()
        failpoints.hit("recover.begin")
        try:
            old_data = self._keep(now)
            failpoints.hit("recover.kept")
            skip_revisions(self.machine, bump)
            self.machine.alarms.replace(())
            if not self._directory.load_id():
                self._directory.save_id(summary.own.id)
            self._folder.mkdir(mode=0o700, exist_ok=True)
            header = self._header(summary)
            written = write_state(self._folder, header, self.machine)
        except OSError as error:
            raise StartupError(f"cannot write to {self._directory.path}: {error}; nothing was changed") from error
        try:
            self._journal.reset(header.index, header.term)
            self._journal.remove()
            SnapshotDirectory(self._folder).remove_older(written)
        except OSError as error:
            log.warning("obsolete files remain until the member starts: %s", error)
        return old_data, self.machine.keys.revision

    # --- internals

    def _read(self) -> None:
        self._journal.open()
        check_log(self._config, self.machine.levels, self._journal.level_entries)
        header = asyncio.run(self._load())
        if header is None:
            configurations = Configurations(initial(self._config), entries=self._journal.configurations)
        else:
            configurations = Configurations(header.configuration, header.index, self._journal.configurations)
            self._command_index, self._now_ms = header.command_index, header.now_ms
        self._configuration = configurations.current
        first = header.index if header is not None else self._journal.base_index
        for index in range(first + 1, self._journal.last_index + 1):
            self._apply(self._journal.term_at(index), self._journal.read(index))

    async def _load(self) -> Header | None:
        """The newest snapshot, as a member loads it when it starts."""
        snapshots = LocalSnapshots(self._config, self._folder, self._journal, self.machine)
        try:
            return await snapshots.restore()
        finally:
            await snapshots.close()

    def _apply(self, term: int, entry: bytes) -> None:
        if entry[0] == LEVEL:
            self.machine.raise_level(decode_level(entry))
            return
        group = decode_group(entry)
        if group is None:
            return
        now_ms, runs = group
        self._now_ms = max(self._now_ms, now_ms)
        for run in runs:
            for command in run.commands:
                self._command_index += 1
                self.machine.apply(command, Applied(self._command_index, term, now_ms))
        self.machine.caught_up()

    def _own(self) -> Member:
        """This member's entry in the new group: a voter at its configured addresses."""
        config, configuration = self._config, self._configuration
        own = configuration.with_id(self._directory.load_id()) or configuration.named(config.name)
        if own is None:
            number = self._directory.load_id() or member_id(config.cluster_name, config.name)
            own = Member(number, config.name, config.peer_address, config.client_address)
        return replace(
            own,
            name=config.name,
            peer_address=config.peer_address,
            client_address=config.client_address,
            learner=False,
        )

    def _header(self, summary: MemberSummary) -> Header:
        """A header past the end of the log, in an unused term."""
        gone = tuple(member.id for member in summary.others)
        configuration = Configuration(
            (summary.own,), removed=(*self._configuration.removed, *gone), group=secrets.token_hex(16)
        )
        return Header(
            self._config.cluster_name,
            summary.last_index + 1,
            max(summary.term, summary.last_term) + 1,
            self._command_index,
            self._now_ms,
            configuration,
            level=self.machine.level,
        )

    def _keep(self, now: datetime) -> Path:
        """Copy the directory with hard links, which is safe because its files are only replaced or removed."""
        root = self._directory.path
        old_data = root / f"before-recovery-{now:%Y%m%dT%H%M%SZ}"
        temporary = root / "before-recovery.new"
        if presence.exists(temporary):
            shutil.rmtree(temporary)
        if presence.exists(old_data):
            raise FileExistsError(f"{old_data} already exists")
        temporary.mkdir(mode=0o700)
        for folder in ("log", "snapshot"):
            (temporary / folder).mkdir(mode=0o700)
            if presence.is_dir(root / folder):
                for path in sorted((root / folder).iterdir()):
                    _link(path, temporary / folder / path.name)
                sync_directory(temporary / folder)
        for name in ("identity.json", "vote", "id", "directory_id", "host"):
            if presence.exists(root / name):
                _link(root / name, temporary / name)
        sync_directory(temporary)
        temporary.rename(old_data)
        sync_directory(root)
        return old_data


def _link(source: Path, target: Path) -> None:
    with contextlib.suppress(OSError):
        os.link(source, target)
        return
    # A file system without links.
    shutil.copyfile(source, target)
    target.chmod(0o600)
    sync_file(target)
