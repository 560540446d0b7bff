"""A master's access to the backup destination. Only the cluster that owns a destination may write to it.

The destination is a directory, bucket or SFTP server with a restic repository for each namespace. The extra repository
`OWNER` records the owning cluster, in marks: empty snapshots that carry only tags. A drill, which is a restored cluster
whose original may still run, only reads the destination until it takes over.

Each operation calls `Destinations.open`, which reads the Secrets with the password and the credentials. A backup then
calls `prepare`, `commit` and `tidy` on the result. The first use creates the password's Secret and the ConfigMap
`backup-state`.

A password is private if no node has ever seen it. Only such a password may protect the backups of the cluster's state.
Nodes get a derived password for a single repository instead.
"""

from __future__ import annotations

import asyncio
import contextlib
import secrets
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from datetime import datetime

import msgspec

from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.records import record_json
from kybern.api.records.backups import backup_state, volume_backups
from kybern.api.records.backups.backup_state import MaintenanceRecord
from kybern.api.records.backups.volume_backups import NO_DESTINATION, PASSWORD_SECRET, Backup
from kybern.api.resources import Resource
from kybern.api.types import ConfigMap, Object, Secret, decode
from kybern.backups import keys, marks, retention
from kybern.backups.destination import CLUSTER, IMAGES, OWNER, Destination, Ownership, access_to
from kybern.backups.errors import BackupError, NoRepositoryError, NotOwnerError, WrongPasswordError
from kybern.backups.keys import SYSTEM, Password
from kybern.backups.marks import Listing, Notes
from kybern.backups.repository import Memory, Repository
from kybern.client.interface import Client
from kybern.clock import Clock
from kybern.config import retention as decisions
from kybern.config.live import LiveSettings
from kybern.config.models import VolumeBackup
from kybern.config.rules.volume_backup import is_directory
from kybern.document import Document
from kybern.pb.v1 import node_agent_pb2 as pb
from master.controllers.backups.agents import AskNode
from master.controllers.backups.gate import PurgeGate
from master.controllers.backups.restic_routes import Host, Routes, ThisHost

TAKE_OVER = "kybern backup take-over"
_ONLY_READS = f"so this cluster only reads it; set another destination, or run `{TAKE_OVER}` if this one replaces it"
# Seconds for which a successful ownership check covers further writes of the same operation.
_OWNER_VALIDITY = 30.0
# The search for a repository that the password opens ends after this many refusals.
_MAX_SAMPLES = 3
# The REST API's listings and the controllers share one cache of repository keys, because each search for a key starts
# restic.
_KEYS_OF_THIS_HOST = Memory().keys


class Destinations:
    """Opens backup destinations with their passwords and credentials, and keeps the ConfigMap `backup-state`.

    Methods raise BackupError, and StatusError when the API does not answer.
    """

    def __init__(
        self, client: Client, settings: LiveSettings, clock: Clock, ask: AskNode, host: Host | None = None
    ) -> None:
        self.client = client
        self.settings = settings
        self.clock = clock
        self.routes = Routes(client, ask, host or ThisHost())
        self.gate = PurgeGate.through(client, settings, clock, ask)
        self.cache = self.routes.host.cache
        self._memory = Memory(clock.monotonic, _KEYS_OF_THIS_HOST if host is None else {})

    async def open(self) -> OwnDestination:
        """Open the destination that the cluster's settings name."""
        settings = self.settings.current.volume_backup
        if not settings.destination:
            raise BackupError(f"{NO_DESTINATION}; set one with `kybern config set volume_backup.destination=...`")
        state = await self.state()
        password = await self._password(state, settings.destination)
        secret = None if is_directory(settings.destination) else await self._secret(settings.credentials_secret)
        access = access_to(settings.destination, keys.data_of(secret) if secret else {}, settings.credentials_secret)
        destination = OwnDestination(self, access, password, state)
        await self._connect(destination, state)
        return destination

    async def open_other(self, location: str, secret: Mapping[str, bytes]) -> Destination:
        """Open another destination for reading. `secret` holds its password and credentials."""
        # Stored (0.2.0): nodes get another destination's password only if that version gave it to them.
        password = Password(keys.text_of(secret, "with the other destination's credentials", "password"))
        credentials = {key: value for key, value in secret.items() if key != "password"}
        destination = Destination(access_to(location, credentials), password, self.routes.host.run)
        await self._connect(destination, await self.state())
        return destination

    async def _connect(self, destination: Destination, state: Mapping[str, str]) -> None:
        """Configure a destination's link, and route its steps through nodes if this master lacks the directory."""
        link = destination.link
        link.cluster, link.memory = state[backup_state.CLUSTER_ID], self._memory
        if is_directory(destination.location) and not await self.routes.is_local(destination.location):
            link.local, link.steps = False, self.routes.on_a_node

    async def state(self) -> Mapping[str, str]:
        """Return the data of the ConfigMap `backup-state`. Create the ConfigMap and the cluster's id if needed."""
        while True:
            document = await self._get(resources.CONFIG_MAPS, backup_state.NAME)
            stored = decode(document, ConfigMap) if document is not None else None
            if stored is not None and stored.data.get(backup_state.CLUSTER_ID):
                return stored.data
            meta, data = {"name": backup_state.NAME}, {backup_state.CLUSTER_ID: secrets.token_hex(6)}
            if stored is None:
                fresh = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": meta, "data": data}
                await self._create(resources.CONFIG_MAPS, fresh)
            else:
                patch = {"metadata": {"resourceVersion": stored.metadata.resource_version}, "data": data}
                await self.client.patch(resources.CONFIG_MAPS, backup_state.NAME, patch, SYSTEM)

    async def note(self, values: Mapping[str, str | None]) -> None:
        """Set keys of the ConfigMap `backup-state`. A value of None removes the key."""
        await self.client.patch(resources.CONFIG_MAPS, backup_state.NAME, {"data": values}, SYSTEM)

    async def namespaces_backed_up(self, destination: str) -> set[str]:
        """Return the namespaces with a claim whose last recorded backup went to this destination."""
        claims = (decode(item, Object) for item in (await self.client.list(PERSISTENT_VOLUME_CLAIMS)).items)
        outcomes = ((claim, volume_backups.last_backup(claim.metadata.annotations)) for claim in claims)
        return {claim.namespace for claim, last in outcomes if last is not None and last.destination == destination}

    async def _password(self, state: Mapping[str, str], destination: str) -> Password:
        """Read the backup password from its Secret. Generate a password only if the cluster has never had one."""
        had = backup_state.HAD_PASSWORD in state
        # Stored (0.2.0): that version did not record that it had a password, so its backups are the only evidence.
        if (secret := await self._secret(PASSWORD_SECRET)) is None and not had:
            if not await self.namespaces_backed_up(destination):
                fresh = await asyncio.to_thread(keys.secret_of, Password(keys.generate(), private=True))
                await self._create(resources.SECRETS, fresh)
            secret = await self._secret(PASSWORD_SECRET)
        if secret is None:
            raise WrongPasswordError(
                f"the Secret {SYSTEM}/{PASSWORD_SECRET} is missing; put it back with "
                f"`kubectl -n {SYSTEM} create secret generic {PASSWORD_SECRET} --from-file=password=FILE`"
            )
        password = await asyncio.to_thread(keys.password_of, secret)
        known = state.get(backup_state.PRIVATE) == password.fingerprint
        if not had or (password.private and not known):
            private = {backup_state.PRIVATE: password.fingerprint} if password.private else {}
            await self.note({backup_state.HAD_PASSWORD: "true", **private})
        return msgspec.structs.replace(password, private=password.private or known)

    async def _secret(self, name: str) -> Secret | None:
        """Read a Secret in kube-system. Return None if it does not exist."""
        document = await self._get(resources.SECRETS, name)
        return decode(document, Secret) if document is not None else None

    async def _get(self, resource: Resource, name: str) -> bytes | None:
        """Read the JSON of an object in kube-system. Return None if it does not exist."""
        try:
            return await self.client.get(resource, name, SYSTEM)
        except StatusError as error:
            if error.reason != Reason.NOT_FOUND:
                raise
            return None

    async def _create(self, resource: Resource, document: Document) -> None:
        """Create an object in kube-system, unless it exists already."""
        try:
            await self.client.create(resource, document, SYSTEM)
        except StatusError as error:
            if error.reason != Reason.ALREADY_EXISTS:
                raise


class OwnDestination(Destination):
    """This cluster's configured backup destination, opened for one operation, with methods that write to it.

    Methods raise BackupError, and StatusError when the API does not answer.
    """

    def __init__(
        self, opener: Destinations, access: pb.BackupRepository, password: Password, state: Mapping[str, str]
    ) -> None:
        super().__init__(access, password, opener.routes.host.run)
        self._opener = opener
        self._clock = opener.clock
        self.cluster = state[backup_state.CLUSTER_ID]
        # Whether this cluster has written a backup here before. If so, a missing ownership record is an error.
        self._used = state.get(backup_state.USED) == access.location
        # The result of the last successful `check_owner`, and its monotonic time.
        self._ownership: Ownership | None = None
        self._owner_checked_at = 0.0
        self._state = state

    def maintenance_record(self, repository: Repository) -> MaintenanceRecord:
        """Return a repository's maintenance record, as it was when this destination was opened."""
        record = record_json.decode(self._state.get(backup_state.REPOSITORY + repository.name), MaintenanceRecord)
        if record is None or record.destination != self.location:
            return MaintenanceRecord(self.location, self._clock.now())
        return record

    @property
    def local(self) -> bool:
        """Whether this master accesses the destination directly, and not through a node."""
        return self.link.local

    async def check_owner(self) -> Ownership:
        """Verify that this cluster owns the destination and so may write. Claim the destination if it has no owner.

        Raises:
            NotOwnerError: in a drill, and when another cluster owns the destination.
        """
        if self._opener.settings.current.drill:
            raise NotOwnerError(f"this cluster is a drill and writes nothing to {self.location} before `{TAKE_OVER}`")
        if self._ownership is not None and self._clock.monotonic() - self._owner_checked_at < _OWNER_VALIDITY:
            return self._ownership
        async with self.repository(OWNER).turn:
            if not (ownership := await self._ownership_to_change()).cluster:
                ours = await self._opener.namespaces_backed_up(self.location)
                # A repository that opens with a password which this cluster generated also belongs to this cluster.
                if await self._opens_any(ours) and not ours and not self.password.private:
                    raise NotOwnerError(f"{self.location} has the backups of another cluster, {_ONLY_READS}")
                ownership = await self._claim(ownership)
        if ownership.cluster != self.cluster:
            raise NotOwnerError(f"{self.location} belongs to cluster {ownership.cluster}, {_ONLY_READS}")
        self._ownership, self._owner_checked_at = ownership, self._clock.monotonic()
        return ownership

    async def _ownership_to_change(self, *, anew: bool = False) -> Ownership:
        """Read the ownership record. If there is none, find out whether this master or a node has to write it."""
        routes = self._opener.routes
        # Other work may have put the directory to use since it was opened.
        if not self.local and await routes.is_local(self.location):
            self.link.local, self.link.steps = True, routes.host.run
        if (ownership := await self.ownership()).cluster:
            return ownership
        if self._used and not anew:
            raise BackupError(
                f"{self.location} had backups, and the record of its owner is gone; is it mounted? "
                f"To start there anew: {TAKE_OVER}"
            )
        if not self.local and await routes.is_shared(self.location):
            self.link.local, self.link.steps = True, routes.host.run
        return ownership

    async def _opens_any(self, ours: Collection[str]) -> bool:
        """Return whether the password opens any existing repository. False means that there are no repositories.

        An ownership record that is written with a wrong password would lock the right password out.

        Raises:
            WrongPasswordError: when the repositories that were tried all refuse the password.
        """
        refusals = []
        others = {*await self.names(Ownership()), "default"} - {
            OWNER,
            *ours,
            *(() if self.local else (CLUSTER, IMAGES)),
        }
        for name in [*sorted(ours), *sorted(others)]:
            try:
                await self.repository(name).key()
            except NoRepositoryError:
                continue
            except WrongPasswordError as error:
                refusals.append(error)
                if len(refusals) == _MAX_SAMPLES:
                    break
            else:
                return True
        if refusals:
            raise refusals[0]
        return False

    async def _claim(self, before: Ownership) -> Ownership:
        """Record this cluster as the owner for the next term, and return the ownership as read back."""
        record = self.repository(OWNER)
        try:
            await record.step(pb.VolumeRequest.SNAPSHOTS)
        except NoRepositoryError:
            await record.create()
        await record.write_mark([f"owner={self.cluster}", f"term={before.term + 1}"], self._clock.now())
        return await self.ownership()

    async def take_over(self) -> str:
        """Make this cluster the owner of the destination, and return the id of the previous owner."""
        async with self.repository(OWNER).turn:
            if not (before := await self._ownership_to_change(anew=True)).cluster:
                await self._opens_any(())
            if before.cluster != self.cluster and (winner := (await self._claim(before)).cluster) != self.cluster:
                raise NotOwnerError(f"cluster {winner} has taken {self.location} over at the same time")
        return before.cluster

    def check_not_held(self) -> None:
        """Verify that new backups to this destination are not suspended. Restores and maintenance are never suspended.

        Raises:
            BackupError: when `kybern cluster lock-out` has suspended them, because credentials were stolen.
        """
        if why := backup_state.why_held(self._state, self.location):
            raise BackupError(why)

    async def prepare(self, repository: Repository, *, init: bool = False, expected: bool = False) -> Listing:
        """Get a repository ready for a backup: check ownership, and create the repository and its keys if needed.

        Returns the repository's listing, without the backups that may be damaged. Tenants can ask for `init`, so it
        replaces only this repository. Starting anew at the whole destination is `take_over`.

        Raises:
            NoRepositoryError: when the repository is `expected` to exist and does not.
        """
        self.check_not_held()
        if repository.secret and not self.password.private:
            raise BackupError("nodes may have seen the backups' password; run `kybern backup password --change`")
        route = self.local
        # The two calls run concurrently, because each takes half a second.
        ownership, listing = await asyncio.gather(self.check_owner(), repository.listing(), return_exceptions=True)
        if isinstance(ownership, BaseException):
            raise ownership
        try:
            # `check_owner` may have found that this master can reach the directory itself. The listing then came
            # through a node, and is read again.
            if route != self.local:
                listing = await repository.listing()
            elif isinstance(listing, BaseException):
                raise listing
        except NoRepositoryError:
            if expected and not init:
                raise
            await asyncio.gather(self._register(repository, ownership), repository.create())
            return Listing()
        await self._register(repository, ownership)
        if not await repository.has_current_key():
            await repository.add_keys()
        record = self.maintenance_record(repository)
        return replace(
            listing, backups=[b for b in listing.backups if not (record.damage or b.short_id in record.broken)]
        )

    async def _register(self, repository: Repository, ownership: Ownership) -> None:
        """Add a repository's name to the ownership record, unless the name is already there."""
        if repository.name not in ownership.repositories:
            record = self.repository(OWNER)
            async with record.turn:
                await record.write_mark([f"repository={repository.name}"], self._clock.now())

    async def node_access(self, repository: Repository) -> pb.BackupRepository:
        """Return the location, credentials and password with which a node may open a repository.

        Stored (0.2.0): repositories of that version lack the key for nodes, so the owning cluster adds the key.
        """
        if not await repository.has_current_key():
            # A restore must not fail for a full or locked destination if another key will do.
            with contextlib.suppress(BackupError):
                await self.check_owner()
                await repository.add_keys()
        return await repository.node_access()

    async def commit(
        self,
        repository: Repository,
        listing: Listing,
        snapshot: str,
        began: datetime,
        *,
        tags: Sequence[str],
        host: str,
        path: str = "",
        warnings: Sequence[str] = (),
        notes: Notes | None = None,
    ) -> tuple[Backup, Listing]:
        """Turn a snapshot into a completed backup by writing its mark. Return the backup and the updated listing."""
        await self.check_owner()
        if self.maintenance_record(repository).damage:
            command = backup_state.repair_command(repository.name)
            warnings = [f"it may share data with damaged backups; run `{command}`, and back up again", *warnings]
        notes = msgspec.structs.replace(notes or Notes(), warnings=tuple(warnings))
        if not self._used:
            await self._opener.note({backup_state.USED: self.location})
            self._used = True
        mark_tags = marks.mark_tags(snapshot, self.cluster, listing.next_sequence, notes)
        latest = self._opener.gate.retention.latest
        if decided := decisions.encode({name: latest[name] for name in decisions.KEEP.values()}):
            mark_tags.append(f"{marks.RETENTION}={decided}")
        mark = await repository.write_mark(mark_tags, began)
        new = marks.classify([pb.VolumeBackup(id=snapshot, claim=host, tags=tags, path=path), mark], self.cluster)
        updated = Listing(
            [*listing.backups, *new.backups],
            {**listing.marks, **new.marks},
            listing.leftovers,
            new.next_sequence,
            {**listing.paths, **new.paths},
        )
        repository.cache_listing(updated)
        return new.backups[0], updated

    async def tidy(
        self,
        repository: Repository,
        listing: Listing,
        settings: VolumeBackup,
        claims: Mapping[str, Collection[str]] | None = None,
    ) -> Listing:
        """Remove expired backups and leftover snapshots, and return the remaining listing.

        `claims` is as for `retention.expired`.
        """
        # A damaged repository is left alone: its old backups may be the only good backups, and restic frees nothing
        # while data is missing.
        if not self.maintenance_record(repository).sound:
            return listing
        gate = self._opener.gate
        gate.learn(backup.tags.get(marks.RETENTION, "") for backup in listing.backups if backup.own)
        # A backup is removed only if it has expired both by the settings and by the retention in force. The latter can
        # be longer after a restore of the store, and is known only once the gate is open.
        expired = retention.expired(listing.backups, retention.policy_of(settings), claims)
        if expired and not await gate.is_open():
            expired = []
        due = {backup.id for backup in retention.expired(listing.backups, gate.retention.backup_policy, claims)}
        expired = [backup for backup in expired if backup.id in due]
        if ids := [*listing.snapshots_of(expired), *listing.leftovers]:
            await self.check_owner()
            await repository.remove(ids)
        gone = {backup.id for backup in expired}
        return replace(listing, backups=[b for b in listing.backups if b.id not in gone], leftovers=())
