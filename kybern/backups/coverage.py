"""Decides which claims Kybern does not back up, and why. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from kybern.api.helpers.volume_binding import StorageObject
from kybern.api.kinds.core.volumes import PROVISIONED_BY, PROVISIONER, VOLUME_HOLD, VOLUME_IDENTITY
from kybern.api.records.backups import volume_backups
from kybern.api.types import Object, Pod
from kybern.config.rules.volume_backup import NEVER


def is_foreign(volume: Object) -> bool:
    """Return whether Kybern cannot back a volume up, because it has not provisioned that volume."""
    return volume.metadata.annotations.get(PROVISIONED_BY) != PROVISIONER


def why_skipped(claim: StorageObject, volume: StorageObject | None, pods: Sequence[Pod]) -> str | None:
    """Return why `kybern backup run` skips a claim, or None if the claim is backed up.

    The reason is empty if the claim has no data to lose.

    `pods` are the pods of the claim's namespace, and matter only if the claim was deleted.
    """
    ephemeral = claim.controller is not None and claim.controller.kind == "Pod"
    schedule = claim.metadata.annotations.get(volume_backups.SCHEDULE)
    if volume is None or (ephemeral and schedule in (None, NEVER)):
        return ""
    if claim.deleting and not volume_backups.pods_using(claim, pods):
        return "it is being deleted"
    if schedule == NEVER:
        return f"its annotation {volume_backups.SCHEDULE} is {NEVER}"
    if is_foreign(volume):
        return f"its volume is not of the provisioner {PROVISIONER}"
    if hold := claim.metadata.annotations.get(VOLUME_HOLD):
        return hold
    return None if VOLUME_IDENTITY in volume.metadata.annotations else ""
