"""Describes the consistency of backups to users, and finds the backups that were made at one moment. Pure.

A backup is consistent if it holds its claim's files as a power cut would have left them. The backups of several claims
are of one moment if they were read together, so that they agree with each other. `Backup.together` names the claims
that were backed up in the same run, and `Backup.apart` those that are not known to agree with it.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from kybern.api.records.backups.volume_backups import Backup

NOT_CONSISTENT = "not consistent"
NOT_ONE_MOMENT = "not of one moment"
# The longest pause, in seconds, of a pod that has not asked to be paused. Clustered databases often fail over after 5
# seconds.
MAX_AUTOMATIC_PAUSE = 4.0
SWITCH_ON = "kybern config set volume_backup_pause=auto"


def word(backup: Backup) -> str:
    """Return a backup's entry for the column CONSISTENT: yes, no, unknown, or `alone` if not of one moment."""
    if backup.consistent:
        return "alone" if backup.apart else "yes"
    return "unknown" if backup.consistent is None else "no"


def of_moment(backups: Sequence[Backup], named: Backup, claim: str) -> Backup:
    """Return the backup of a claim that was made together with the backup `named`, which may be that backup itself.

    Raises:
        LookupError: when there is none.
    """
    for backup in backups:
        if backup.claim == claim and (backup.id == named.id or (named.moment and backup.moment == named.moment)):
            return backup
    raise LookupError(f"claim {claim} has no backup that was made together with backup {named.short_id}")


def doubt_about(backup: Backup, backups: Sequence[Backup]) -> str:
    """Return why a user must choose between a claim's newest backup and an older one; empty if there is no need."""
    if backup.consistent is not False or (good := _newest_consistent(backup, backups)) is None:
        return ""
    return (
        f"the newest backup of claim {backup.claim}, {_dated(backup)}, is {NOT_CONSISTENT}, so a database may be "
        f"damaged in it; the newest consistent one is {_dated(good)}"
    )


def _newest_consistent(backup: Backup, backups: Sequence[Backup]) -> Backup | None:
    return next((each for each in reversed(backups) if each.claim_uid == backup.claim_uid and each.consistent), None)


def _dated(backup: Backup) -> str:
    return f"{backup.short_id} of {backup.time:%Y-%m-%d %H:%M} UTC"


def restore_warnings(chosen: Sequence[Backup], backups: Sequence[Backup]) -> Iterator[str]:
    """Yield a warning for each reason why restoring the `chosen` backups may give a state that never existed.

    `backups` are all backups of the namespace, oldest first.
    """
    moments = {backup.claim: backup.moment for backup in chosen}
    for backup in chosen:
        name = f"backup {backup.short_id} of claim {backup.claim}"
        if backup.consistent is False:
            good = _newest_consistent(backup, backups)
            instead = f"the newest consistent one is {_dated(good)}" if good else "the claim has no consistent backup"
            yield f"{name} is {NOT_CONSISTENT}, so a database may be damaged in it; {instead}"
        elif backup.apart:
            whole = [b for b in backups if b.claim_uid == backup.claim_uid and b.consistent and not b.apart]
            whole = [b for b in whole if set(backup.apart) <= set(b.together)]
            instead = f"; the newest that is of one moment is {whole[-1].short_id}" if whole else ""
            yield f"{name} is {NOT_ONE_MOMENT} with {', '.join(backup.apart)}, so their files may not agree{instead}"
        if apart := [claim for claim in backup.together if moments.get(claim) != backup.moment]:
            yield (
                f"{name} was made together with a backup of {', '.join(apart)}, which is not being restored, "
                "so the claims' files may be from different moments"
            )
