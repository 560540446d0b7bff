"""What backups add to an explanation: the command that brings lost data back, and backups that fail."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime, timedelta

from kybern import reasons
from kybern.api import wellknown
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, VOLUME_HOLD, VOLUME_IDENTITY
from kybern.api.records import record_json, replication
from kybern.api.records.backups import backup_state, recovery, volume_backups, volume_transfers
from kybern.api.records.backups.backup_state import MaintenanceRecord, Status
from kybern.api.records.backups.volume_backups import LastBackup
from kybern.api.resources import CONFIG_MAPS, NODES, PODS
from kybern.api.types import ConfigMap, Node, Object, Pod
from kybern.backups import consistency, coverage, schedule
from kybern.backups.leftover_ages import Leftover, leftovers_in
from kybern.clock import is_from_the_future
from kybern.config.models import KEEP_LEFTOVERS, Cluster, VolumeBackup
from kybern.config.rules.volume_backup import NEVER
from kybern.findings import CLUSTER, Finding, Next, Ref, Severity
from kybern.formatting import ago, argument, count, kubectl, ref, sentence, several
from master.explain.cluster_state import AnyObject, ClusterState
from master.explain.kinds import surviving_files

# For so long, the backups of a deleted namespace are nothing to report: bringing it back is what they are for.
_NOTICE_DAYS = 7
_ORPHAN_AGE = timedelta(days=90)
_RETAIN = '{"spec":{"persistentVolumeReclaimPolicy":"Retain"}}'


def _command(namespace: str, *words: str) -> str:
    return shlex.join(["kybern", "backup", "volume", *words, *(("-n", namespace) if namespace != "default" else ())])


def _backed_up(world: ClusterState, claims: Iterable[AnyObject]) -> Iterator[tuple[AnyObject, str]]:
    """The claims that have a backup, each with its age."""
    for claim in claims:
        last = volume_backups.last_backup(claim.metadata.annotations)
        if last is not None and last.succeeded is not None:
            yield claim, ago(last.succeeded, world.now)


def _node_of(world: ClusterState, claim: AnyObject) -> str:
    volume = world.get(PERSISTENT_VOLUMES, AnyObject, claim.wanted.get("volumeName") or "-")
    if volume is None:
        return ""
    document = {"metadata": {"annotations": volume.metadata.annotations}, "spec": volume.wanted}
    return PERSISTENT_VOLUMES.definition.fields["spec.nodeName"](document)


def _is_replicated(world: ClusterState, claim: AnyObject) -> bool:
    """Its other copy is newer than any backup. For users who may not read volumes, the class must do."""
    volume = world.get(PERSISTENT_VOLUMES, AnyObject, claim.wanted.get("volumeName") or "-")
    if volume is None:
        return claim.wanted.get("storageClassName") == "replicated"
    return replication.in_force(volume.metadata.annotations, volume.wanted) is not None


def _awaits_restore(claim: AnyObject) -> bool:
    """Whether the masters are going to restore the claim by themselves."""
    return VOLUME_HOLD in claim.metadata.annotations and recovery.awaited_of(claim.metadata.annotations) is not None


def _ages(claims: Sequence[tuple[AnyObject, str]]) -> str:
    return "; ".join(f"the last backup of {claim.name} is {age} old" for claim, age in claims[:3])


def lost_with_node(world: ClusterState, claims: Iterable[AnyObject], pod_node: str = "") -> Finding | None:
    """How to restore those of the claims whose node is lost, or that one has no backup and its node was deleted.

    `pod_node` serves users who may not read volumes.
    """
    by_node: dict[str, list[tuple[AnyObject, str]]] = {}
    at_risk = [claim for claim in claims if not _is_replicated(world, claim) and not _awaits_restore(claim)]
    for claim, age in _backed_up(world, at_risk):
        by_node.setdefault(_node_of(world, claim) or pod_node, []).append((claim, age))
    for name, lost in by_node.items():
        node = world.get(NODES, Node, name) if name else None
        if not name or (node.ready if node is not None else not world.missing(NODES, name)):
            continue
        names = [claim.name for claim, _ in lost]
        state = "is not ready" if node is not None else "was deleted"
        cause = f"The data of {several(names)} is on node {name}, which {state}; {_ages(lost)}."
        step, fence = "Restore the backup on another node", []
        if node is not None and all(taint.key != wellknown.TAINT_OUT_OF_SERVICE for taint in node.spec.taints):
            step = "Bring the node back; or, only if the machine is off for good, restore the backup on another node"
            fence = ["--fence", name]
        if places := [place for claim, _ in lost for place in surviving_files.places_of(world, claim)]:
            cause = f"{cause} {surviving_files.describe(places)}"
            step = f"Look at those files first; `kybern volume import` takes them. {step}"
        line = _command(lost[0][0].namespace, "restore", *names, *fence)
        return Finding(reasons.VOLUME_NODE_LOST, cause, Next(f"{step}. What was written since is lost", line))
    for claim in at_risk:
        name = _node_of(world, claim)
        is_deleted = name and world.get(NODES, Node, name) is None and world.missing(NODES, name)
        if is_deleted and (finding := lost_without_backup(claim, name)):
            return finding
    return None


def lost_without_backup(claim: AnyObject, node: str) -> Finding | None:
    """The finding about a claim whose node was deleted; None if it has a backup, or is about to get other data."""
    last = volume_backups.last_backup(claim.metadata.annotations)
    is_replaced = claim.deleting or VOLUME_HOLD in claim.metadata.annotations or in_progress(claim)
    if claim.found.get("phase") != "Bound" or is_replaced or (last is not None and last.succeeded is not None):
        return None
    cause = (
        f"The data of {claim.name} is on node {node}, which was deleted, and has no backup. "
        "Its pods wait, and get no empty volume in its place."
    )
    text = (
        f"If the disk still exists, join its machine as {node} again. "
        "Only to accept the loss and start empty, delete the claim and its pods, and apply the project again"
    )
    step = Next(text, kubectl(claim.namespace, "delete", "pvc", argument(claim.name)))
    return Finding(reasons.VOLUME_NODE_DELETED, cause, step, ref(claim, "PersistentVolumeClaim"))


def lost_on_disk(world: ClusterState, claim: AnyObject, missing: Finding) -> Finding | None:
    """How to restore a claim whose data is missing; None if it has no backup."""
    if not (lost := list(_backed_up(world, [claim]))):
        return None
    text = f"Mount its disk. {surviving_files.LOOK_FIRST}. Otherwise restore the backup; what was written since is lost"
    step = Next(text, _command(claim.namespace, "restore", claim.name))
    return Finding(reasons.VOLUME_RESTORABLE, f"{missing.cause.removesuffix('.')}; {_ages(lost)}.", step)


def in_progress(claim: AnyObject) -> str:
    """What a restore or move of the claim is doing; empty if there is none."""
    request = volume_transfers.request_of(claim.metadata.annotations)
    result = volume_transfers.result_of(claim.metadata.annotations)
    if request is None and _awaits_restore(claim) and (result is None or result.phase != "Failed"):
        return "waits for its turn to be restored"
    if request is None or request.action == "backup":
        return ""
    step = f" ({sentence(result.message, 120)})" if result is not None and result.id == request.id else ""
    participles = {"restore": "restored", "move": "moved", "import": "imported", "convert": "converted"}
    return f"is being {participles[request.action]}{step}"


def deleted_in_use(world: ClusterState, claim: Object) -> Iterator[Finding]:
    """That a deleted claim lasts only as long as the pods that run with it."""
    if users := volume_backups.pods_using(claim, world.find(PODS, Pod, claim.namespace)):
        cause = f"The claim {claim.name} was deleted, and is removed as soon as pod {users[0].name} is replaced."
        text = "If that was a mistake, back the claim up now, and restore it once it is gone"
        step = Next(text, _command(claim.namespace, "run", claim.name))
        whole = world.get(PERSISTENT_VOLUME_CLAIMS, AnyObject, claim.name, claim.namespace)
        if whole is not None and (volume := _foreign_volume(world, whole)) is not None:
            text = "Kybern cannot back its volume up. If the deletion was a mistake, keep the volume for a new claim"
            step = Next(text, kubectl("", "patch", "pv", volume.name, "-p", _RETAIN))
        yield Finding(reasons.CLAIM_DELETED_IN_USE, cause, step, severity=Severity.WARNING)


def failed_backup(world: ClusterState, claim: AnyObject) -> Finding | None:
    """The failure of the claim's last backup."""
    last = volume_backups.last_backup(claim.metadata.annotations)
    if last is None or not last.error:
        return None
    return _failed(claim, world.now, is_foreign=_foreign_volume(world, claim) is not None)


def _foreign_volume(world: ClusterState, claim: AnyObject) -> AnyObject | None:
    """The claim's volume, if the user may read it and Kybern cannot back it up."""
    volume = world.peek(PERSISTENT_VOLUMES, AnyObject, claim.wanted.get("volumeName") or "-", "")
    return volume if volume is not None and coverage.is_foreign(volume) else None


def exemption(claim: AnyObject) -> Next:
    """The advice for a claim whose volume Kybern cannot back up. Another attempt would only fail."""
    command = kubectl(
        claim.namespace, "annotate", "pvc", claim.name, "--overwrite", f"{volume_backups.SCHEDULE}={NEVER}"
    )
    return Next("Back the volume up in another way, and tell Kybern to leave it out", command)


def inconsistent_backup(world: ClusterState, claim: AnyObject) -> Finding | None:
    """That the claim's last backup is not consistent."""
    return _inconsistent(claim, world.now)


def late_backup(world: ClusterState, claim: AnyObject) -> Finding | None:
    """That the claim's backup is overdue, for users who may read the state of backups."""
    keys = (volume_backups.LAST_BACKUP, volume_backups.SCHEDULE, volume_backups.UNFINISHED)
    if not any(key in claim.metadata.annotations for key in keys):
        return None
    state = world.peek(CONFIG_MAPS, ConfigMap, backup_state.NAME, "kube-system")
    status = backup_state.status_of(state.data) if state is not None else None
    volume = world.get(PERSISTENT_VOLUMES, AnyObject, claim.wanted.get("volumeName") or "-") if status else None
    return _overdue(claim, status, world.now) if status and volume and _has_data(volume) else None


def damaged_backup(world: ClusterState, claim: AnyObject) -> Finding | None:
    """That backups of the claim are damaged, for users who may read the state of backups."""
    if volume_backups.LAST_BACKUP not in claim.metadata.annotations:
        return None
    state = world.peek(CONFIG_MAPS, ConfigMap, backup_state.NAME, "kube-system")
    if state is None or backup_state.STATUS not in state.data:
        return None
    record = record_json.decode(state.data.get(backup_state.REPOSITORY + claim.namespace), MaintenanceRecord)
    found = _of_damage({claim.namespace: record} if record else {}, [claim], world.now)
    return next((finding for finding in found if finding.affected), None)


def findings(
    state: Mapping[str, str],
    claims: Iterable[AnyObject],
    volumes: Iterable[AnyObject],
    settings: VolumeBackup,
    now: datetime,
    pause: str = "",
    leftover_days: int = KEEP_LEFTOVERS,
) -> list[Finding]:
    """All that is wrong with backups. Pure.

    `state` is the data of their ConfigMap. The settings `volume_backup_pause` and `leftover_days` count only if given.
    """
    if not settings.destination:
        return []
    status = backup_state.status_of(state)
    if status is not None and (status.destination, status.schedule) != (settings.destination, settings.schedule):
        status = None
    if status is not None and status.problem == reasons.DRILL:
        # A drill has a finding of its own. This status outlasts the drill until the destination is surveyed again.
        return []
    volumes = list(volumes)
    with_data = {volume.name for volume in volumes if _has_data(volume)}
    foreign = {volume.name for volume in volumes if coverage.is_foreign(volume)}
    claims, of_claims = list(claims), []
    for claim in claims:
        late = _overdue(claim, status, now) if status and claim.wanted.get("volumeName") in with_data else None
        failed = _failed(claim, now, is_foreign=claim.wanted.get("volumeName") in foreign)
        if not volume_backups.is_deleted_and_unused(claim) and (finding := failed or late):
            of_claims.append(finding)
    if status is not None and status.problem:
        # It is the one cause of them all.
        return [_unusable(status, tuple(f.object for f in of_claims if f.object is not None))]
    tended = backup_state.records(state, backup_state.REPOSITORY, MaintenanceRecord)
    here = {name: record for name, record in sorted(tended.items()) if record.destination == settings.destination}
    is_on = pause == "auto"
    return [
        *filter(
            None, (_inconsistent(c, now, is_on=is_on) for c in claims if not volume_backups.is_deleted_and_unused(c))
        ),
        *of_claims,
        *(_incomplete(status) if status else ()),
        *_of_damage(here, claims, now),
        *_of_upkeep(here),
        *_of_orphans(here, claims, now),
        *_of_expiry(leftovers_in(state, settings.destination), leftover_days),
    ]


def _inconsistent(claim: AnyObject, now: datetime, *, is_on: bool = False) -> Finding | None:
    """That a claim's last backup is not consistent. `is_on` means that backups are known to pause pods by now."""
    last = volume_backups.last_backup(claim.metadata.annotations)
    if last is None or last.succeeded is None or last.consistent is not False:
        return None
    said = next((text for text in last.warnings if text.startswith(consistency.NOT_CONSISTENT)), "")
    age = ago(last.succeeded, now)
    cause = f"The claim's last backup, {age} old, is {sentence(said or consistency.NOT_CONSISTENT, 600)}."
    step = Next("Remove the cause, and back the claim up again", _command(claim.namespace, "run", claim.name))
    if last.pause_was_off and not is_on:
        step = Next("Let backups pause the pods that write, for at most 4 s", consistency.SWITCH_ON)
    about = ref(claim, "PersistentVolumeClaim")
    return Finding(reasons.BACKUP_NOT_CONSISTENT, cause, step, about, severity=Severity.WARNING)


def _has_data(volume: AnyObject) -> bool:
    return VOLUME_IDENTITY in volume.metadata.annotations and VOLUME_HOLD not in volume.metadata.annotations


def _last_good(last: LastBackup | None, now: datetime) -> str:
    if last is None or last.succeeded is None:
        return "No backup has succeeded"
    if is_from_the_future(last.succeeded, now):
        return f"The last good backup is dated {last.succeeded:%Y-%m-%d %H:%M} UTC, so a clock was wrong"
    return f"The last good backup is {ago(last.succeeded, now)} old"


def _failed(claim: AnyObject, now: datetime, *, is_foreign: bool) -> Finding | None:
    """That a claim's last backup has failed. `is_foreign` means that Kybern cannot back its volume up.

    A later success ends the finding. A foreign volume never has one, so there the schedule `never` ends it.
    """
    last = volume_backups.last_backup(claim.metadata.annotations)
    if last is None or not last.error:
        return None
    if is_foreign and claim.metadata.annotations.get(volume_backups.SCHEDULE) == NEVER:
        return None
    age = ago(last.attempted, now)
    cause = f"The claim's backup failed {age} ago: {sentence(last.error, 600)}. {_last_good(last, now)}."
    retry = Next("Fix the error, and try again", _command(claim.namespace, "run", claim.name))
    step = exemption(claim) if is_foreign else retry
    return Finding(reasons.BACKUP_FAILED, cause, step, ref(claim, "PersistentVolumeClaim"))


def _interrupted(claim: AnyObject, status: Status, now: datetime) -> Finding | None:
    """That a backup which is still asked for or due keeps starting over."""
    request = volume_transfers.request_of(claim.metadata.annotations)
    unfinished = volume_backups.unfinished_backup(claim.metadata.annotations, request.id if request else "")
    if unfinished is None or unfinished.starts <= volume_backups.MAX_STARTS:
        return None
    due = now if request else schedule.next_backup(claim, status.schedule, status.destination, now)
    if due is None or due > now:
        return None
    good = _last_good(volume_backups.last_backup(claim.metadata.annotations), now)
    age = ago(unfinished.since, now)
    cause = f"The claim's backup began {age} ago, and keeps being interrupted and starting over. {good}."
    step = Next("Look for masters that restart, or that lack CPU or memory", "journalctl -u kybern-master")
    return Finding(reasons.BACKUP_OVERDUE, cause, step, ref(claim, "PersistentVolumeClaim"), severity=Severity.WARNING)


def _overdue(claim: AnyObject, status: Status, now: datetime) -> Finding | None:
    if interrupted := _interrupted(claim, status, now):
        return interrupted
    if (due := schedule.overdue_since(claim, status.schedule, status.destination, status.since, now)) is None:
        return None
    last = volume_backups.last_backup(claim.metadata.annotations)
    # Nobody knows since when a backup is due whose predecessor lies ahead.
    when = "is due" if last and is_from_the_future(last.attempted, now) else f"was due {ago(due, now)} ago"
    cause = f"The claim's backup {when}, and still runs or waits behind other work. {_last_good(last, now)}."
    step = Next("Look for a slow hook, backup or restore in the namespace", kubectl(claim.namespace, "describe", "pvc"))
    return Finding(reasons.BACKUP_OVERDUE, cause, step, ref(claim, "PersistentVolumeClaim"), severity=Severity.WARNING)


def _unusable(status: Status, claims: tuple[Ref, ...]) -> Finding:
    cause = f"Nothing is backed up: {sentence(status.message, 600)}."
    if status.problem == "Password":
        secret = kubectl("kube-system", "create", "secret", "generic", volume_backups.PASSWORD_SECRET)
        line = f"{secret} --from-file=password=FILE --dry-run=client -o yaml | kubectl apply -f -"
        step = Next("Put the right password into the Secret", line)
        return Finding(reasons.BACKUP_PASSWORD_WRONG, cause, step, CLUSTER, affected=claims)
    if status.problem == "NotOwner":
        step = Next("Only if this cluster replaces the other one, make it the owner", "kybern backup take-over")
        return Finding(reasons.BACKUP_NOT_OWNER, cause, step, CLUSTER, affected=claims)
    step = Next("Fix the error; the leading master tries again every minute", "kybern backup list")
    return Finding(reasons.BACKUP_DESTINATION_UNUSABLE, cause, step, CLUSTER, affected=claims)


def _incomplete(status: Status) -> Iterator[Finding]:
    lead = "Volumes are backed up, but not the cluster itself"
    if status.password_exposed:
        cause = f"{lead}: nodes may have seen the password, so it must not protect the CAs."
        step = Next("Change the password, and keep a copy of the new one", "kybern backup password --change")
        yield Finding(reasons.BACKUP_PASSWORD_EXPOSED, cause, step, CLUSTER, severity=Severity.WARNING)
    if status.through_nodes:
        cause = (
            f"{lead}: the leading master does not see what nodes have in {status.destination}, or cannot write there."
        )
        step = Next(
            "Mount it on every master; outside /mnt, /media, /srv and /var/backups, also add it to ReadWritePaths",
            "sudo systemctl edit kybern-master",
        )
        yield Finding(reasons.BACKUP_DESTINATION_NOT_ON_MASTERS, cause, step, CLUSTER, severity=Severity.WARNING)


def _of_damage(
    tended: Mapping[str, MaintenanceRecord], claims: Sequence[AnyObject], now: datetime
) -> Iterator[Finding]:
    def refs(chosen: Iterable[AnyObject]) -> tuple[Ref, ...]:
        return tuple(ref(claim, "PersistentVolumeClaim") for claim in chosen)

    if damaged := [name for name, record in tended.items() if record.damage]:
        first = tended[damaged[0]]
        cause = (
            f"The backups of {several(damaged)} could not all be read back {ago(first.checked, now)} ago: "
            f"{sentence(first.damage, 400)}. New backups may be damaged too, and old ones are kept."
        )
        command = backup_state.repair_command(damaged[0] if len(damaged) == 1 else "")
        step = Next("Make sure that the destination's disk and network work, then repair the backups", command)
        affected = refs(
            c for c in claims if c.namespace in damaged and volume_backups.LAST_BACKUP in c.metadata.annotations
        )
        yield Finding(reasons.BACKUP_CHECK_FAILED, cause, step, CLUSTER, affected=affected)
    if broken := {name: record.broken for name, record in tended.items() if record.broken and not record.damage}:
        ids = several([one for backups in broken.values() for one in backups])
        cause = (
            f"Backups of {several(list(broken))} lack data and cannot be restored: {ids}. "
            "Until they are mended or removed, retention removes nothing there."
        )
        step = Next(
            "Back up anew, which may mend them; `kybern backup check` then names those to remove", "kybern backup run"
        )
        affected = refs(claim for claim in claims if claim.name in broken.get(claim.namespace, {}).values())
        yield Finding(reasons.BACKUP_BROKEN, cause, step, CLUSTER, affected=affected)


def _of_orphans(
    tended: Mapping[str, MaintenanceRecord], claims: Sequence[AnyObject], now: datetime
) -> Iterator[Finding]:
    """That namespaces which are long gone have backups which this cluster made, and which nothing will remove."""
    # The record of a name that is in use again is corrected only at the next survey.
    in_use = {claim.namespace for claim in claims}
    orphans = sorted(
        (left.since, name)
        for name, record in tended.items()
        if (left := record.orphaned) and left.backups and not left.foreign and name not in in_use
        if left.age is None and now - left.since > _ORPHAN_AGE
    )
    if orphans:
        names = [name for _, name in orphans]
        cause = (
            f"Namespaces that were deleted more than {_ORPHAN_AGE.days} days ago still have backups, "
            f"which stay until they are removed: {several(names)}."
        )
        text = f"Remove them with `kybern backup remove --all -n {argument(names[0])}`, or let them expire"
        step = Next(text, f"kybern config set leftover_days={Cluster().leftover_days}")
        yield Finding(reasons.BACKUPS_ORPHANED, cause, step, CLUSTER, severity=Severity.WARNING)


def _of_expiry(leftovers: Iterable[Leftover], limit: int) -> Iterator[Finding]:
    if due := sorted((one for one in leftovers if limit - one.days <= _NOTICE_DAYS), key=lambda one: -one.days):
        first = count(max(limit - due[0].days, 1), "day")
        cause = f"The backups of {several([str(one) for one in due])} expire soon, the first within {first}."
        text = "They may be the last copies. Restore what you still need, or raise the setting leftover_days"
        step = Next(text, "kybern backup list")
        yield Finding(reasons.BACKUPS_EXPIRING, cause, step, CLUSTER, severity=Severity.WARNING)


def _of_upkeep(tended: Mapping[str, MaintenanceRecord]) -> Iterator[Finding]:
    if failing := [name for name, record in tended.items() if record.error]:
        cause = (
            f"The maintenance of the backups of {several(failing)} fails: {sentence(tended[failing[0]].error, 400)}."
        )
        step = Next(
            "Fix the error; the maintenance is tried again by itself, a check after a day", "kybern backup list"
        )
        yield Finding(reasons.BACKUP_UPKEEP_FAILED, cause, step, CLUSTER, severity=Severity.WARNING)
