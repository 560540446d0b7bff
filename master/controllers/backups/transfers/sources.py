"""Finds the backup from which a restore or move takes its files.

A restore normally reads its own namespace's repository. For any other backup, its request must name a grant: a Secret
in kube-system with which an administrator has allowed that. A move to another node goes through the backup
destination, so its source is a new backup that is made while the claim's pods are stopped.
"""

from __future__ import annotations

import base64
from collections.abc import Sequence
from dataclasses import dataclass

from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.records import record_json
from kybern.api.records.backups import namespace_uids, volume_backups, volume_transfers
from kybern.api.records.backups.volume_backups import Backup
from kybern.api.records.backups.volume_transfers import Grant, Request
from kybern.api.types import Node, Object, Secret, decode
from kybern.backups.errors import BackupError, NoRepositoryError
from kybern.backups.keys import SYSTEM
from kybern.key import Key
from kybern.pb.v1 import node_agent_pb2 as pb
from master.controllers.backups.backup import Backups, VolumeRepository
from master.controllers.util.volumes import Item


@dataclass(frozen=True, slots=True)
class Source:
    """The backup from which a restore or move takes its files: a repository and a snapshot in it."""

    repository: VolumeRepository
    snapshot: pb.VolumeBackup

    async def fill(self, node: Node, directory: pb.VolumeDirectory) -> None:
        """Have a node create a directory with the backup's files."""
        await self.repository.ask(
            node, pb.VolumeRequest.RESTORE, directory=directory, backup=self.snapshot.id, snapshot=self.snapshot
        )


class Sources:
    """Finds the backup for a restore, or makes the backup for a move.

    Methods raise BackupError, and StatusError when the API does not answer.
    """

    def __init__(self, backups: Backups) -> None:
        self._backups = backups

    async def for_restore(self, claim: Item, request: Request, node: Node) -> tuple[Source, Backup]:
        """Find the backup that a restore request names, and check that `node` can reach its repository."""
        name, namespace = request.source or claim.name, claim.namespace
        if request.grant:
            grant, secret = await self._grant(claim, request)
            namespace = grant.namespace
            repository = await self._backups.repository(namespace, grant.destination, secret)
        else:
            repository = await self._backups.repository(namespace)
        original = self._backups.caches.claims.get(Key(namespace, name))
        try:
            listing = await repository.listing_with(request.backup)
            await repository.check_seen_by(node)
            backups = listing.backups if request.grant else await self._permitted(claim, listing.backups)
            backup = volume_backups.choose(backups, name, request.backup, original.uid if original is not None else "")
        except LookupError as error:
            raise BackupError(f"{error}; `kybern backup volume list` shows the backups") from error
        except NoRepositoryError as error:
            raise BackupError(f"claim {name} has no backup: {error}") from error
        tags = [f"{key}={value}" for key, value in backup.tags.items()]
        snapshot = pb.VolumeBackup(id=backup.id, tags=tags, path=listing.paths[backup.id])
        # The node gets the backup's time, so that it protects the newer entries of its trash from being purged.
        snapshot.time.FromDatetime(backup.time)
        return Source(repository, snapshot), backup

    async def _permitted(self, claim: Item, backups: Sequence[Backup]) -> list[Backup]:
        """Return the backups that a claim's request may restore.

        A tenant gets no backup of a deleted namespace that had the same name, because that may have been another
        team's.
        """
        backups = volume_backups.flag_earlier(backups, namespace_uids.lineage_of(await self._namespace(claim)))
        is_tenant = volume_transfers.REQUEST_TENANT in claim.metadata.annotations
        return [backup for backup in backups if not (backup.earlier and is_tenant)]

    async def _namespace(self, claim: Item) -> Object:
        """Read a claim's namespace from the API, because the cache may still have an earlier one of the same name.

        If the namespace does not exist, the result is an empty object without a UID.
        """
        listed = await self._backups.controller.client.list(
            resources.NAMESPACES, fields=f"metadata.name={claim.namespace}"
        )
        return next((decode(item, Object) for item in listed.items), Object())

    async def _grant(self, claim: Item, request: Request) -> tuple[Grant, dict[str, bytes]]:
        """Read and verify the grant that a request names. Return the grant and the other data of its Secret.

        Every kind of invalid grant gives the same error, so that a tenant learns nothing about Secrets in kube-system.
        """
        data: dict[str, bytes] = {}
        try:
            secret = decode(await self._backups.controller.client.get(resources.SECRETS, request.grant, SYSTEM), Secret)
            if secret.type == volume_transfers.GRANT_TYPE:
                data = {key: base64.b64decode(value) for key, value in secret.data.items()}
        except StatusError as error:
            if error.reason not in (Reason.NOT_FOUND, Reason.BAD_REQUEST):
                raise
        grant = record_json.decode(data.pop(volume_transfers.GRANT_KEY, b"").decode(errors="replace"), Grant)
        if grant is not None and grant.into_uid and grant.into_uid != (await self._namespace(claim)).uid:
            grant = None
        if grant is None or grant.into != claim.namespace or not request.backup or request.backup not in grant.backups:
            raise BackupError(f"no administrator has granted this backup to namespace {claim.namespace}")
        return grant, data

    async def prepare_move(self, claim: Item, home: Node, target: Node) -> None:
        """Check that a claim can be backed up on one node and restored on another."""
        repository = await self._backups.repository(claim.namespace)
        await self._backups.prepare(claim, home)
        await repository.check_seen_by(target)

    async def for_move(self, claim: Item) -> Source:
        """Back up a claim whose pods have stopped, and return the new backup as the source of a move."""
        last = await self._backups.run(claim, stopped=True)
        return Source(await self._backups.repository(claim.namespace), pb.VolumeBackup(id=last.id))
