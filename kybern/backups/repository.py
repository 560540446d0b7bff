"""One restic repository of a destination: its keys, its backups and its locks.

Masters and commands use a `Repository` to work on it. Each operation is a step, which runs restic on this machine or on
a node, as the `Link` says.

A namespace's repository has two restic keys: the user's password, and a password that is derived from it for this
repository alone. Nodes get the derived one, so a node cannot read other namespaces' backups with it. After a change of
the password, the previous passwords are tried too until `rekey` has replaced their keys.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any
from weakref import WeakValueDictionary

from kybern.api.records.backups.volume_backups import PASSWORD_SECRET, Backup
from kybern.backups import keys, marks
from kybern.backups.errors import BackupError, LockedError, NoRepositoryError, WrongPasswordError
from kybern.backups.keys import Password
from kybern.backups.marks import Listing
from kybern.backups.steps import Step, Steps
from kybern.config.rules.volume_backup import is_directory
from kybern.pb.v1 import node_agent_pb2 as pb

# The repositories for which no node ever has a key. No namespace can have such a name.
CLUSTER = "_cluster"
IMAGES = "_images"
# The seconds after which a lock that has not been renewed is removed. A running restic renews its lock every five
# minutes. restic's own test for a stale lock takes thirty minutes, and compares the clocks of two machines.
LOCK_TIMEOUT = 360.0

TURNS: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()


@dataclass(frozen=True, slots=True)
class Key:
    """A password that opens a repository, with the id of its restic key. `for_nodes` says whether nodes may get it."""

    password: str = field(repr=False)
    for_nodes: bool
    id: str = ""


@dataclass(frozen=True, slots=True)
class _KeyTrial:
    """The result of trying a key: that key with its id, and the repository's number of keys; or None and 0."""

    key: Key | None = None
    key_count: int = 0


@dataclass(slots=True)
class Memory:
    """A cache of the keys that open repositories, of their latest listings, and of when their locks were first seen.

    The cache saves calls of restic, each of which takes half a second just to check the password.
    """

    monotonic: Callable[[], float] = time.monotonic
    # The working key, by location, the user's password, and whether the steps run on this machine.
    keys: dict[tuple[str, Password, bool], Key] = field(default_factory=dict, repr=False)
    # The latest listing of each repository, by location.
    listings: dict[str, Listing] = field(default_factory=dict, repr=False)
    # When each lock was first seen, by the repository's location and then by the lock's id.
    locks: dict[str, dict[str, float]] = field(default_factory=dict)


@dataclass(slots=True)
class Link:
    """The connection to a destination: its credentials, its password, and the function that runs restic steps."""

    # The location and credentials of the destination as a whole, without a password.
    access: pb.BackupRepository = field(repr=False)
    password: Password
    steps: Steps
    # Whether `steps` runs on this machine, and may thus be given any password.
    local: bool = True
    # The id of the cluster that uses this link.
    cluster: str = ""
    memory: Memory = field(default_factory=Memory)


class Repository:
    """A handle for one restic repository, with operations on its keys, snapshots and locks.

    Methods raise BackupError. They do not check ownership, so the caller must know whether it may write.
    """

    def __init__(self, link: Link, name: str) -> None:
        self._link = link
        self.name = name
        self.location = f"{link.access.location.rstrip('/')}/{name}"
        # Writers in this process hold this lock, unless the controller's queue already serializes them.
        self.turn = TURNS.setdefault(self.location, asyncio.Lock())

    @property
    def secret(self) -> bool:
        """Whether the repository holds the cluster's state or images, which nodes must never read."""
        return self.name in (CLUSTER, IMAGES)

    @property
    def _cache_key(self) -> tuple[str, Password, bool]:
        """The key of this repository in `Memory.keys`."""
        return self.location, self._link.password, self._link.local

    async def _keys_of(self, password: Password) -> list[Key]:
        """Return the candidate keys for one of the user's passwords, the preferred key first."""
        own = Key(password.text, not password.private)
        if self.secret:
            return [Key(password.text, False)] if self._link.local else []
        derived = Key(await asyncio.to_thread(keys.derive, password.text, self.name), True)
        return [derived, own] if self._link.local or own.for_nodes else [derived]

    async def _required_keys(self) -> list[Key]:
        """Return the keys that the repository should have, the preferred key first.

        If steps run on a node, the user's password is left out: it is not sent to a node merely to add a key.
        """
        wanted = await self._keys_of(self._link.password)
        if not wanted:
            raise BackupError(f"this master does not see {self._link.access.location}, or cannot write there")
        return wanted if self._link.local else wanted[:1]

    def _access(self, key: Key) -> pb.BackupRepository:
        """Return this repository's location and credentials, with the password of the given key."""
        access = pb.BackupRepository()
        access.CopyFrom(self._link.access)
        access.location, access.password, access.key_id = self.location, key.password, key.id
        return access

    async def _step(self, key: Key, step: Step.Step.ValueType, **fields: Any) -> pb.VolumeResponse:
        """Run a step with the given key. If the repository is locked, remove stale locks and retry once."""
        request = pb.VolumeRequest(step=step, repository=self._access(key), **fields)
        try:
            return await self._link.steps(request)
        except LockedError as error:
            await self.break_dead_locks(error)
        return await self._link.steps(request)

    async def _try_key(self, key: Key) -> _KeyTrial:
        """Find out whether a key opens the repository."""
        try:
            ids = (await self._step(key, Step.FIND_KEY)).ids
        except WrongPasswordError:
            return _KeyTrial()
        return _KeyTrial(Key(key.password, key.for_nodes, ids[0]), len(ids))

    async def key(self) -> Key:
        """Find and cache a key that opens the repository, trying the current password before the previous ones."""
        if (known := self._link.memory.keys.get(self._cache_key)) is not None:
            return known
        await self._required_keys()
        for password in self._link.password.all:
            for candidate in await self._keys_of(password):
                if (key := (await self._try_key(candidate)).key) is not None:
                    self._link.memory.keys[self._cache_key] = key
                    return key
        raise WrongPasswordError(
            f"the password does not open {self.location}; the Secret {keys.SYSTEM}/{PASSWORD_SECRET} must have the "
            "one with which the backups there were made"
        )

    def forget_key(self) -> None:
        """Drop the cached key, so that the next operation searches for a working key again."""
        self._link.memory.keys.pop(self._cache_key, None)

    async def access(self) -> pb.BackupRepository:
        """Return the location, credentials and password with which restic opens the repository on this machine."""
        return self._access(await self.key())

    async def node_access(self) -> pb.BackupRepository:
        """Return the location, credentials and password for a node. Fails if the key is not meant for nodes."""
        if not (key := await self.key()).for_nodes:
            raise BackupError(f"{self.location} has no key for nodes, and only the destination's owner can add one")
        return self._access(key)

    async def step(self, step: Step.Step.ValueType, **fields: Any) -> pb.VolumeResponse:
        """Run one restic operation on the repository. If the cached key is refused, find another key and retry."""
        remembered = self._cache_key in self._link.memory.keys
        try:
            return await self._step(await self.key(), step, **fields)
        except WrongPasswordError:
            # The cached key is outdated, because another master has changed the repository's keys.
            self.forget_key()
            if not remembered:
                raise
        return await self._step(await self.key(), step, **fields)

    async def listing(self) -> Listing:
        """Read the repository's snapshots, classified as backups, marks and leftovers."""
        response = await self.step(Step.SNAPSHOTS)
        listing = marks.classify(response.backups, self._link.cluster, damaged=response.damaged)
        self.cache_listing(listing)
        return listing

    def cache_listing(self, listing: Listing) -> None:
        """Keep a listing in memory for `listing_with`."""
        self._link.memory.listings[self.location] = listing

    async def listing_with(self, backup_id: str) -> Listing:
        """Return the cached listing if that has the backup with this full id, and otherwise read a new listing.

        A completed backup never changes, but somebody may have removed it by hand. That is checked here for a
        directory, and by the restoring node for a server.
        """
        cached = self._link.memory.listings.get(self.location, Listing())
        is_cached = any(backup.id == backup_id for backup in cached.backups)
        if is_cached and (not is_directory(self.location) or await self.has(backup_id)):
            return cached
        return await self.listing()

    async def backups(self) -> list[Backup]:
        """Return the repository's completed backups, oldest first."""
        return list((await self.listing()).backups)

    async def has(self, snapshot: str) -> bool:
        """Return whether a snapshot's file exists. This works only for a repository in a directory."""
        try:
            await self._step(Key("", True), Step.FIND, backup=snapshot)
        except NoRepositoryError:
            return False
        return True

    async def create(self) -> None:
        """Initialize the repository and add its keys.

        The user's key is added first, so the user can read whatever a node can write.
        """
        self.forget_key()
        *others, first = await self._required_keys()
        await self._step(first, Step.INIT)
        for key in others:
            await self._add(first, key)

    async def _add(self, opening: Key, key: Key) -> None:
        """Add `key` to the repository, using the key `opening` to open it."""
        ids = (await self._step(opening, Step.ADD_KEY, new_password=key.password)).ids
        if ids and key == (await self._required_keys())[0]:
            self._link.memory.keys[self._cache_key] = Key(key.password, key.for_nodes, ids[0])

    async def has_current_key(self) -> bool:
        """Return whether the repository opens with the preferred key of the current password."""
        return (await self.key()).password == (await self._required_keys())[0].password

    async def add_keys(self) -> None:
        """Add the keys of the current password that the repository lacks."""
        self.forget_key()
        opening = await self.key()
        for key in reversed(await self._required_keys()):
            if key.password != opening.password and (await self._try_key(key)).key is None:
                await self._add(opening, key)
                self.forget_key()

    async def rekey(self) -> None:
        """Add the keys of the current password, then remove the keys of previous passwords. Safe to interrupt."""
        await self.add_keys()
        if not self._link.password.previous:
            return
        current, wanted = await self.key(), await self._required_keys()
        surplus = (await self._try_key(current)).key_count - len(wanted)
        for password in self._link.password.all[1:]:
            for candidate in await self._keys_of(password):
                # Only keys of previous passwords are removed. Keys that the user has added with restic are kept.
                while surplus > 0 and (old := (await self._try_key(candidate)).key) is not None:
                    await self._step(current, Step.REMOVE_KEY, ids=[old.id])
                    surplus -= 1

    async def write_mark(self, tags: Sequence[str], when: datetime) -> pb.VolumeBackup:
        """Write a mark, which is a snapshot that carries only tags, and return the mark."""
        mark = pb.VolumeBackup(claim=marks.HOST, tags=tags)
        mark.time.FromDatetime(when.replace(microsecond=0))
        mark.id = (await self.step(Step.MARK, tags=tags, time=mark.time)).ids[0]
        return mark

    async def remove(self, ids: Sequence[str]) -> None:
        """Remove snapshots, and prune all data that no snapshot refers to."""
        await self.step(Step.PRUNE, ids=ids)

    async def check(self, *, repair: bool = False, share: str = "") -> tuple[str, Sequence[str]]:
        """Verify all data of the repository or a `share` of it, and optionally repair it.

        Returns a description of the damage, and the short ids of the affected snapshots if missing data is the only
        damage. Both are empty for a sound repository.
        """
        response = await self.step(Step.REPAIR if repair else Step.CHECK, share=share)
        return "; ".join(response.warnings), response.ids

    async def break_dead_locks(self, error: LockedError) -> None:
        """Remove the repository's locks if none has been renewed for `LOCK_TIMEOUT`, as after a machine's loss.

        Raises:
            LockedError: while a lock may still belong to a running process.
        """
        memory, key = self._link.memory, await self.key()
        ids = (await self._link.steps(pb.VolumeRequest(step=Step.LOCKS, repository=self._access(key)))).ids
        now, earlier = memory.monotonic(), memory.locks.get(self.location, {})
        seen = memory.locks[self.location] = {lock: earlier.get(lock, now) for lock in ids}
        if not seen:
            return
        if now - max(seen.values()) < LOCK_TIMEOUT:
            text = f"{error}; a lock that is not renewed is removed after {LOCK_TIMEOUT / 60:g} minutes"
            raise LockedError(text) from error
        await self._link.steps(pb.VolumeRequest(step=Step.UNLOCK, repository=self._access(key)))
        memory.locks.pop(self.location, None)
