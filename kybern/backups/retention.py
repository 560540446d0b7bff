"""Decides which backups have expired under the retention policy. Pure.

The rules are those of `restic forget`, but backups are ordered by sequence number instead of time, so a wrong clock
cannot make a newer backup expire.

A backup is consistent if it holds the files as a power cut would have left them. `Backup.apart` names the claims of the
same project that it may not agree with, because they were not read at the same moment.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from datetime import UTC

from kybern.api.records.backups.volume_backups import Backup
from kybern.config.models import VolumeBackup

# Backups belong to the same period if their times are equal in this format.
_PERIODS = {"daily": "%Y-%j", "weekly": "%G-%V", "monthly": "%Y-%m"}


def policy_of(settings: VolumeBackup) -> dict[str, int]:
    """Return how many backups the settings keep for each period: last, daily, weekly and monthly."""
    return {period: getattr(settings, f"keep_{period}") for period in ("last", *_PERIODS)}


def expired(
    backups: Iterable[Backup], keep: Mapping[str, int], claims: Mapping[str, Collection[str]] | None = None
) -> list[Backup]:
    """Return the backups that the retention policy `keep` does not retain.

    The policy applies to each claim UID separately, so that the backups of a new, empty claim do not displace the
    backups of an earlier claim with the same name. Another cluster's backups expire only if their claim's UID is in
    `claims`, or if this cluster has made that claim's newest backup. For each UID, `claims` has the ids that the claim
    keeps in any case. After a restore, those may be backups of a claim that no longer exists.
    """
    claims = claims or {}
    by_claim: dict[str, list[Backup]] = {}
    for backup in sorted(backups, key=lambda backup: backup.order, reverse=True):
        if backup.claim_uid:
            by_claim.setdefault(backup.claim_uid, []).append(backup)
    ours = (group for uid, group in by_claim.items() if uid in claims or group[0].own)
    held_by_any = {backup_id for ids in claims.values() for backup_id in ids}
    too_old = (backup for group in ours for backup in _not_retained(group, keep))
    return [backup for backup in too_old if backup.id not in claims.get(backup.claim_uid, held_by_any)]


def retained(backups: Iterable[Backup], keep: Mapping[str, int]) -> set[str]:
    """Return the ids of the backups that the policy would keep if all these backups were of one claim."""
    newest_first = sorted(backups, key=lambda backup: backup.order, reverse=True)
    return {backup.id for backup in newest_first} - {backup.id for backup in _not_retained(newest_first, keep)}


def _not_retained(newest_first: list[Backup], keep: Mapping[str, int]) -> list[Backup]:
    """Return the backups of one claim that no retention rule keeps.

    Three backups are kept whatever the policy says: the newest; the newest consistent one, or else the newest of
    unknown consistency; and the newest consistent one that was read at one moment with the project's other claims.
    Otherwise a run of inconsistent backups could push out the last one from which a database can be restored.
    """
    kept = {backup.id for backup in newest_first[: max(keep.get("last", 1), 1)]}
    consistent = [backup.id for backup in newest_first if backup.consistent]
    unknown = [backup.id for backup in newest_first if backup.consistent is None]
    whole = [backup.id for backup in newest_first if backup.consistent and not backup.apart]
    kept.update((consistent or unknown)[:1], whole[:1])
    for period, pattern in _PERIODS.items():
        newest_of: dict[str, Backup] = {}
        for backup in newest_first:
            key = backup.time.astimezone(UTC).strftime(pattern)
            # Within a period, a backup that was read at one moment with the project's other claims is preferred.
            # Otherwise claims with different schedules would soon have no older backups that agree with each other.
            if key not in newest_of or (newest_of[key].apart and backup.consistent and not backup.apart):
                newest_of[key] = backup
        kept.update(backup.id for backup in list(newest_of.values())[: keep.get(period, 0)])
    return [backup for backup in newest_first if backup.id not in kept]
