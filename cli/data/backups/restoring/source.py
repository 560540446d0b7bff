"""Reads the backup destination for a restore, directly from the machine where the command runs. It never writes.

The destination has backups of the cluster's state, which hold its configuration and API objects, and separate backups
of each claim's files. No master is needed to read them, so this also works when the whole cluster is lost.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import cached_property
from pathlib import Path

from cli.data.backups.restoring import namespace_plan
from cli.shared import reporting
from cli.shared.passwords import WRONG_PASSWORD
from cli.shared.reporting import Report
from kybern.api.records.backups import namespace_uids, volume_backups
from kybern.api.records.backups.recovery import Awaited
from kybern.api.records.backups.volume_backups import Backup
from kybern.backups import cluster_state, consistency
from kybern.backups.cluster_state import SavedState, Stored
from kybern.backups.destination import CLUSTER, Destination, access_to
from kybern.backups.errors import BackupError, NoRepositoryError, WrongPasswordError
from kybern.backups.keys import Password
from kybern.backups.restic import Restic
from kybern.backups.restore import saved_claims
from kybern.backups.steps import RepositorySteps
from kybern.bootstrap.certificates import ENCRYPTION_FILE
from kybern.client.encrypted import Keyring
from kybern.config import encryption
from kybern.config.rules.volume_backup import is_directory
from kybern.duration import format_age
from kybern.errors import UserError
from kybern.key import Key
from kybern.linux import memory_file

_CHOOSE = (
    "name a backup of the cluster with --backup ID, and each claim gets the backup that was made with it. "
    "`kybern backup restore DESTINATION --list` shows them"
)


@dataclass(frozen=True)
class Source:
    """The backup destination that a restore reads directly, from the machine where the command runs.

    `credentials` are the data of the destination's Secret. Methods raise UserError and BackupError.
    """

    location: str
    password: str
    credentials: Mapping[str, bytes]
    cache: Path

    @cached_property
    def destination(self) -> Destination:
        """The handle for the destination's repositories, which runs restic on this machine."""
        access = access_to(self.location, dict(self.credentials))
        return Destination(access, Password(self.password, private=True), RepositorySteps(self.cache).run)

    async def states(self, prefix: str = "") -> list[Backup]:
        """Return the cluster's complete backups, newest first: all, or the one whose id begins with `prefix`."""
        try:
            backups = list(reversed(await self.destination.repository(CLUSTER).backups()))
        except NoRepositoryError:
            backups = []
        except WrongPasswordError as error:
            hint = "use the latest password of the Secret kube-system/volume-backup-password"
            raise UserError(f"{WRONG_PASSWORD} {self.location}", hint) from error
        except BackupError as error:
            if not is_directory(self.location) or "permission denied" not in str(error):
                raise
            hint = "the machines write them for root alone: type this command on a master, with sudo"
            raise UserError(f"you may not read the backups in {self.location}", hint) from error
        if not backups:
            hint = "is it mounted here? If it has only volumes, `kybern backup volume restore` brings those back"
            raise UserError(f"{self.location} has no complete backup of a cluster", hint)
        matching = [backup for backup in backups if backup.id.startswith(prefix)]
        if prefix and len(matching) != 1:
            hint = f"`kybern backup restore {self.location} --list` shows them"
            raise UserError(
                f"--backup {prefix}: the ids of {len(matching)} backups of the cluster begin with this prefix", hint
            )
        return matching

    async def read(self, backup: Backup) -> SavedState:
        """Read the configuration files and the store's keys from a backup of the cluster."""
        restic = Restic(await self.destination.repository(CLUSTER).access(), self.cache)
        return await cluster_state.read_state(restic, backup.id)

    async def awaited(
        self, claims: Iterable[Stored], state: Backup | None, tell: Report, objects: Iterable[Stored]
    ) -> dict[Key, Awaited]:
        """Choose the volume backup for each claim that has backups, and report any warnings.

        The choice is the backup that matches the cluster backup `state`, or the newest if `state` is None. Backups of
        other namespaces with the same name are ignored: `objects` has the saved Namespaces, whose UIDs tell them apart.

        Raises:
            UserError: when a claim's newest backup is not consistent, and an older one is.
        """
        uids = {o.name: namespace_plan.lineage_of(o) for o in objects if o.plural == "namespaces"}
        by_namespace: dict[str, list[Stored]] = {}
        for claim in claims:
            by_namespace.setdefault(claim.namespace, []).append(claim)
        awaited: dict[Key, Awaited] = {}
        for namespace, own in sorted(by_namespace.items()):
            try:
                backups = await self.destination.repository(namespace).backups()
            except NoRepositoryError:
                backups = []
            except BackupError as error:
                tell(reporting.warning(f"the backups of namespace {namespace} cannot be listed: {error}"))
                awaited |= {
                    Key(namespace, claim.name): _last_known(claim) for claim in own if claim.spec.get("volumeName")
                }
                continue
            backups = [one for one in backups if namespace_uids.belongs(one.namespace_uid, uids.get(namespace))]
            chosen = []
            for claim in own:
                if (backup := saved_claims.backup_for(claim, backups, state)) is not None:
                    if state is None and (doubt := consistency.doubt_about(backup, backups)):
                        raise UserError(f"in namespace {namespace}, {doubt}. Nothing was changed", _CHOOSE)
                    chosen.append(backup)
                    awaited[Key(namespace, claim.name)] = Awaited(backup.id, backup.claim)
                if warning := saved_claims.warning_for(claim, backup, backups, state):
                    tell(reporting.warning(warning))
            for warning in consistency.restore_warnings(chosen, backups):
                tell(reporting.warning(f"in namespace {namespace}, {warning}"))
        return awaited


def _last_known(claim: Stored) -> Awaited:
    """Return the backup that a claim's annotation names as its last, for when the repository cannot be listed."""
    last = volume_backups.last_backup(claim.annotations)
    return Awaited(last.id if last is not None else "", claim.name)


def describe(backup: Backup) -> str:
    """Format a backup's id, time, age and origin for a message."""
    age = format_age((datetime.now(UTC) - backup.time).total_seconds())
    return f"backup {backup.short_id} of {backup.time:%Y-%m-%d %H:%M} UTC ({age} old) from {backup.origin}"


def keyring_of(state: SavedState) -> Keyring:
    """Return the keys with which a backup's Secrets are encrypted.

    Raises:
        StartupError: when its encryption configuration is not valid.
    """
    if ENCRYPTION_FILE not in state.files:
        return Keyring(())
    with memory_file("encryption") as file:
        file.write(state.files[ENCRYPTION_FILE])
        # /dev/fd is used because macOS has no /proc. There it shares the file's offset, so the file is rewound.
        file.seek(0)
        return Keyring(encryption.read(Path(f"/dev/fd/{file.fileno()}")))
