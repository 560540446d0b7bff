"""Where the data of claims and of nodes' folders is, and whether a backup has that data. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from enum import StrEnum

from kybern import reasons
from kybern.api import wellknown
from kybern.api.helpers.volume_binding import StorageObject
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUMES
from kybern.api.records import replication
from kybern.api.records.backups import volume_backups, volume_transfers
from kybern.backups.coverage import why_skipped
from kybern.claims.users import claim_prefixes, claims_of
from kybern.config.models import VolumeBackup
from kybern.config.rules.volume_backup import NEVER
from kybern.findings import Finding, Severity
from kybern.key import Key
from kybern.struct import Frozen, replace
from master.explain.cluster_state import AnyObject
from master.explain.kinds import backups
from master.rest.summaries.workloads import ApplicationName, Workload

_NODE_OF = PERSISTENT_VOLUMES.definition.fields["spec.nodeName"]
_FOLDER_TYPES = ("", "Directory", "DirectoryOrCreate")
# These hold nothing that outlasts a reboot.
_VOLATILE_FOLDERS = ("/dev/", "/proc/", "/run/", "/sys/", "/var/run/")


class Safety(StrEnum):
    """Whether a backup has a volume's data. The worst state comes first."""

    FAILED = "Failed"
    MISSING = "Missing"
    OVERDUE = "Overdue"
    NOT_CONSISTENT = "NotConsistent"
    SAVED = "Saved"
    EMPTY = "Empty"


class Protection(Frozen, rename="camel"):
    """The state of a volume's backups, its reason, and the time of the last backup that succeeded."""

    state: Safety
    detail: str = ""
    last: datetime | None = None
    # Whether a backup can be requested.
    possible: bool = False


class Copy(Frozen):
    """A node that has a volume's files, and whether it has all writes."""

    node: str
    current: bool = True


class Volume(Frozen, rename="camel"):
    """A claim, or a folder of a node. The name of a folder is its path."""

    namespace: str
    name: str
    backup: Protection
    applications: tuple[ApplicationName, ...]
    # Empty for users who may not list PersistentVolumes.
    copies: tuple[Copy, ...] = ()
    is_claim: bool = False
    size: str = ""
    # The backup, restore or move that is going on.
    activity: str = ""


def of_claims(
    claims: Sequence[AnyObject],
    volumes: Sequence[AnyObject],
    workloads: Sequence[Workload],
    state: Mapping[str, str],
    settings: VolumeBackup,
    now: datetime,
    *,
    is_drill: bool = False,
) -> Iterator[Volume]:
    """An entry for each claim. `state` is the data of the backups' ConfigMap, if the user may read that."""
    findings = {
        Key(about.namespace, about.name): finding
        for finding in backups.findings(state, claims, volumes, settings, now)
        for about in (finding.object, *finding.affected)
        if about is not None
    }
    by_name = {volume.name: _as_storage(volume) for volume in volumes}
    users = _users(workloads)
    for claim in map(_as_storage, claims):
        volume = by_name.get(claim.spec.get("volumeName", ""))
        stem = Key(claim.namespace, claim.name.rstrip("0123456789"))
        of_template = users[stem] if stem.name.endswith("-") else set()
        backup = _protection(claim, volume, findings.get(claim.key), settings)
        yield Volume(
            claim.namespace,
            claim.name,
            replace(backup, possible=False) if is_drill else backup,
            tuple(sorted(users[claim.key] | of_template)),
            copies_of(volume) if volume is not None else (),
            is_claim=True,
            size=str(claim.spec["resources"]["requests"]["storage"]),
            activity=_activity(claim),
        )


def of_folders(workloads: Sequence[Workload]) -> Iterator[Volume]:
    """An entry for each folder of a node to which a workload can write."""
    users: dict[tuple[str, str, str], set[ApplicationName]] = defaultdict(set)
    for workload in workloads:
        mounts = (mount for container in workload.containers for mount in container.get("volumeMounts", ()))
        written = {mount["name"] for mount in mounts if not mount.get("readOnly")}
        node = workload.spec.get("template", {}).get("spec", {}).get("nodeSelector", {}).get(wellknown.LABEL_HOSTNAME)
        for folder in (each["hostPath"] for each in workload.volumes if "hostPath" in each and each["name"] in written):
            if folder.get("type", "") in _FOLDER_TYPES and not f"{folder['path']}/".startswith(_VOLATILE_FOLDERS):
                users[workload.namespace, folder["path"], node or ""].add(workload.application)
    missing = Protection(Safety.MISSING, "Folders of nodes are not backed up.")
    for (namespace, path, node), applications in users.items():
        yield Volume(namespace, path, missing, tuple(sorted(applications)), (Copy(node),) if node else ())


def weakest(volumes: Sequence[Volume]) -> Protection | None:
    """The protection of the volume that is worst off, which among equals is the volume with the oldest backup."""

    def rank(backup: Protection) -> tuple[int, float]:
        return list(Safety).index(backup.state), backup.last.timestamp() if backup.last else 0

    return min((volume.backup for volume in volumes), key=rank, default=None)


def _as_storage(subject: AnyObject) -> StorageObject:
    return StorageObject(metadata=subject.metadata, spec=dict(subject.wanted), status=dict(subject.found))


def _users(workloads: Sequence[Workload]) -> dict[Key, set[ApplicationName]]:
    """The applications by claim. The claims of a StatefulSet's template are named without their number."""
    users: dict[Key, set[ApplicationName]] = defaultdict(set)
    for workload in workloads:
        for name in (*claim_prefixes(workload.name, workload.spec), *claims_of({"volumes": workload.volumes})):
            users[Key(workload.namespace, name)].add(workload.application)
    return users


def _protection(
    claim: StorageObject, volume: StorageObject | None, finding: Finding | None, settings: VolumeBackup
) -> Protection:
    # A deleted claim that is still listed is held by a pod, and is backed up like any other.
    kept = replace(claim, metadata=replace(claim.metadata, deletion_timestamp=None))
    is_hidden = volume is None and claim.spec.get("volumeName")
    reason = None if is_hidden else why_skipped(kept, volume, ())
    if reason == "":
        return Protection(Safety.EMPTY)
    if not settings.destination:
        return Protection(Safety.MISSING, "Backups have no destination.")
    record = volume_backups.last_backup(claim.metadata.annotations)
    last = record.succeeded if record is not None and record.destination == settings.destination else None
    on_request = claim.metadata.annotations.get(volume_backups.SCHEDULE, settings.schedule) == NEVER
    # A request overrides the claim's schedule, but no other reason to leave the claim out.
    annotations = {key: value for key, value in claim.metadata.annotations.items() if key != volume_backups.SCHEDULE}
    requested = replace(kept, metadata=replace(kept.metadata, annotations=annotations, owner_references=()))
    possible = not why_skipped(requested, volume, ())
    if finding is not None and finding.reason == reasons.BACKUP_NOT_CONSISTENT:
        return Protection(Safety.NOT_CONSISTENT if last else Safety.MISSING, finding.cause, last, possible)
    if finding is not None:
        state = Safety.FAILED if finding.severity is Severity.CRITICAL else Safety.OVERDUE if last else Safety.MISSING
        return Protection(state, finding.cause, last, possible)
    if reason:
        detail = f"Backups leave it out, because {reason}."
    elif on_request:
        detail = "It is backed up only on request."
    else:
        detail = "; ".join(record.warnings) if record and last else "It has had no backup since its creation."
    return Protection(Safety.SAVED if last else Safety.MISSING, detail, last, possible)


def copies_of(volume: StorageObject) -> tuple[Copy, ...]:
    """The nodes that have a volume's files."""
    if (record := replication.of_volume(volume)) is not None:
        return tuple(Copy(node, node in record.current) for node in (record.primary, record.peer) if node)
    node = _NODE_OF({"metadata": {"annotations": volume.metadata.annotations}, "spec": volume.spec})
    return (Copy(node),) if node else ()


def _activity(claim: StorageObject) -> str:
    if (request := volume_transfers.request_of(claim.metadata.annotations)) is None:
        return ""
    result = volume_transfers.result_of(claim.metadata.annotations)
    step = result.message if result is not None and result.id == request.id else "waiting for its turn"
    return f"{request.action.capitalize()}: {step}"
