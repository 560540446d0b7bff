"""The findings about the masters, the store, its backups and their certificates. Pure.

Masters and `kybern status` both gather a `ControlPlane`, so that they use the same reasons and words.
"""

from __future__ import annotations

import errno
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from statistics import median_low

from kybern import linux
from kybern.api.types.base import View
from kybern.bootstrap.health_checks import StoreStatus, store_leader
from kybern.config import settings
from kybern.document import Document
from kybern.explain import calendar
from kybern.findings import CLUSTER, MASTER, STORE, STORE_MEMBER, Finding, Next, Ref, Severity, merged, not_checked
from kybern.formatting import ago, command_line, count, several, size
from kybern.reasons import (
    CERTIFICATE_EXPIRED,
    CERTIFICATE_NOT_YET_VALID,
    CLOCK_SKEW,
    MASTER_DOWN,
    MASTER_NOT_READY,
    NO_LEADER,
    NO_QUORUM,
    NO_SPARE_MASTER,
    SETTINGS_DIFFER,
    STORE_ALARM,
    STORE_BACKUP_FAILING,
    STORE_BACKUP_OLD,
    STORE_DATA_GONE,
    STORE_DISK_FAILING,
    STORE_DISK_FILLING,
    STORE_DISK_FULL,
    STORE_FILLING,
    STORE_FULL,
    STORE_LEARNER,
    STORE_MEMBER_CUT_OFF,
    STORE_MEMBER_DOWN,
    VERSION_SKEW,
)
from kybern.struct import replace

_QUOTA_WARNING = 0.8
# A disk is filling up when it has less than both of these free.
_FREE_FRACTION = 0.15
_FREE_BYTES = 10 << 30
_MAX_MISSED_BACKUPS = 2
# Seconds between two masters' clocks.
_SKEW_WARNING = 5.0
_SKEW_CRITICAL = 60.0
_WARNING = Severity.WARNING


class Certificate(View):
    """A certificate's file and validity."""

    file: str
    not_before: datetime
    not_after: datetime
    is_ca: bool = False


class MasterReport(View):
    """What a master says about itself."""

    name: str
    # Whether /readyz succeeds.
    ready: bool
    version: str = ""
    findings: tuple[Finding, ...] = ()
    certificates: tuple[Certificate, ...] = ()
    # The cluster settings in force there.
    settings: Document | None = None
    # The revocations that it enforces; None if it cannot be asked.
    revocations: dict[str, str] | None = None
    # Whether it encrypts the Secrets that it writes; None from a version that does not say.
    encrypts_secrets: bool | None = None
    # Legacy (0.6.0): its masters name each master for which this is false as one that accepts what a removed user made.
    knows_makers: bool = False
    # The names of the encryption keys that it can read with.
    encryption_keys: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class ControlPlane:
    """The masters and the store's voting members by name; None stands for one that does not answer."""

    masters: Mapping[str, MasterReport | None]
    members: Mapping[str, StoreStatus | None]
    # The members without a vote: their names by their ids.
    learners: Mapping[str, str] = field(default_factory=dict)
    # The masters that the store knows to be alive.
    registered: frozenset[str] = frozenset()
    # The addresses of the masters' hosts.
    hosts: Mapping[str, str] = field(default_factory=dict)
    # Seconds by which each master's clock is at least ahead of the asking one's; negative if it is behind.
    clocks: Mapping[str, float] = field(default_factory=dict)
    # The master that runs the controllers: empty if none does, None if that is not known.
    leader: str | None = None

    @property
    def reports(self) -> list[MasterReport]:
        """Those of the masters that answer."""
        return [report for report in self.masters.values() if report is not None]

    @property
    def answering(self) -> dict[str, StoreStatus]:
        """The members that answer."""
        return {name: status for name, status in self.members.items() if status is not None}

    @property
    def settings(self) -> Document:
        """The cluster settings that most masters have."""
        known = [r.settings for r in sorted(self.reports, key=lambda r: r.name) if r.settings is not None and r.ready]
        return max(known, key=known.count, default={})


def findings(plane: ControlPlane, now: datetime) -> list[Finding]:
    """All that is wrong with the control plane."""
    # A member that has lost the others still names its leader for a moment, and a master stays ready in an election.
    has_leader = any(status.leader for status in plane.answering.values())
    lost = bool(plane.members) and not has_leader and not any(report.ready for report in plane.reports)
    found = [no_quorum(plane.members)] if lost else [*_absent(plane, has_leader=has_leader), *_spare(plane)]
    if not lost:
        found += _store_backups(plane.answering, now)
    for name, status in plane.answering.items():
        found += _disk(name, status, alone=len(plane.members) == 1)
    for report in plane.reports:
        about = Ref(MASTER, report.name)
        for own in report.findings:
            found.append(replace(own, object=own.object or about, next=own.next.on(own.next.machine or report.name)))
        if report.ready:
            found += settings_differ(about, settings.differences(plane.settings, report.settings or {}))
    return merged([*found, *_space(plane.answering), *_certificates(plane, now), *_clocks(plane)])


def no_quorum(members: Mapping[str, StoreStatus | None]) -> Finding:
    """The store has no leader."""
    silent = [name for name, status in members.items() if status is None]
    troubled = [name for name, status in members.items() if status is not None and _disk_fault(status)]
    reasons = [f"no answer from {several(silent)}"] if silent else []
    reasons += [f"the disk takes no writes on {several(troubled)}"] if troubled else []
    cause = (
        f"The store has no leader, so nothing can be changed or checked; pods keep running. It needs "
        f"{len(members) // 2 + 1} of its {count(len(members), 'member')}: "
        f"{'; '.join(reasons) or 'they run, but do not reach each other'}."
    )
    step = _see_members(members)
    if silent:
        step = Next(f"Start the machine {silent[0]}, or run there", "sudo systemctl start kybern-store", silent[0])
    affected = tuple(Ref(STORE_MEMBER, name) for name in (*silent, *troubled))
    return Finding(NO_QUORUM, cause, step, STORE, affected=affected)


def _see_members(members: Mapping[str, StoreStatus | None]) -> Next:
    return Next("On a master, see each member", "sudo kybern store status", _one_that_answers(members))


def _one_that_answers(members: Mapping[str, StoreStatus | None]) -> str:
    return min((name for name, status in members.items() if status is not None), default="MASTER")


def _absent(plane: ControlPlane, *, has_leader: bool) -> Iterator[Finding]:
    """The masters and members that do not serve. A machine that is off is one finding."""
    working = sum(status is not None and bool(status.leader) for status in plane.members.values())
    last = (
        " If one more member of the store fails, the cluster stops." if working == len(plane.members) // 2 + 1 else ""
    )
    # A master stays registered for some seconds after a power cut. A silent member of the store shows that cut at once.
    silent = {name for name, status in plane.members.items() if status is None and plane.answering}
    unheard = {name for name, report in plane.masters.items() if report is None}
    down = {name for name in unheard if name not in plane.registered or name in silent}
    for name, report in plane.masters.items():
        about = Ref(MASTER, name)
        if name in down and plane.members.get(name, True) is None:
            cause = f"Master {name} and its member of the store do not answer: the machine is off or cut off.{last}"
            step = Next("Start the machine, or run on it", "sudo systemctl start kybern-store kybern-master", name)
            yield Finding(MASTER_DOWN, cause, step, about, affected=(Ref(STORE_MEMBER, name),))
        elif name in down:
            step = Next(
                f"Start the daemon on {name}; its log says why it stopped", "sudo systemctl start kybern-master", name
            )
            yield Finding(MASTER_DOWN, f"Master {name} does not answer: its daemon has stopped, or hangs.", step, about)
        elif report is None:
            cause = f"Master {name} is alive, but does not answer the other masters on its gRPC port."
            yield not_checked(about, cause, Next(f"Check the firewall of {name}", "sudo nft list ruleset", name))
        elif not report.ready:
            cause = f"Master {name} runs, but refuses requests: it is starting, or does not reach the store."
            step = Next(
                f"Check that {name} reaches the store's port; its log says more", "journalctl -u kybern-master", name
            )
            yield Finding(MASTER_NOT_READY, cause, step, about)
    # Without any answer, the fault lies with the one who asks.
    for name, status in plane.members.items() if plane.answering else ():
        about = Ref(STORE_MEMBER, name)
        if status is None and name not in down:
            step = Next(
                f"Start the daemon on {name}; its log says why it stopped", "sudo systemctl start kybern-store", name
            )
            yield Finding(STORE_MEMBER_DOWN, f"The store's member {name} does not answer.{last}", step, about)
        elif status is not None and has_leader and not status.leader and not _disk_fault(status):
            cause = f"The store's member {name} runs, but does not reach the leader on the members' port.{last}"
            yield Finding(STORE_MEMBER_CUT_OFF, cause, _see_members(plane.members), about)
    if plane.leader == "":
        cause = "No master leads the controllers, so no pod is created, scheduled or replaced."
        yield Finding(NO_LEADER, cause, Next("Read a master's log", "journalctl -u kybern-master"), CLUSTER)


def _spare(plane: ControlPlane) -> Iterator[Finding]:
    """One master is a choice. Two are a mistake: they stop twice as often."""
    if len(plane.members) == 2:
        cause = "The cluster has two masters and needs both: it stops if either fails."
        step = Next(
            "Add a third master with `kybern cluster add`, or with the line that this prints",
            "kybern token create --master",
        )
        yield Finding(NO_SPARE_MASTER, cause, step, CLUSTER, severity=_WARNING)
    for number, name in plane.learners.items():
        cause = f"{name} has begun to join the store and has no vote. Until it has, no other master can join."
        step = Next(
            "Unless the member is still joining, remove it on a master", f"sudo kybern store member remove {number}"
        )
        yield Finding(STORE_LEARNER, cause, step, Ref(STORE_MEMBER, name), severity=_WARNING)


def _disk_fault(status: StoreStatus) -> bool:
    return bool(status.disk_errno or status.trouble)


def _disk(name: str, status: StoreStatus, *, alone: bool) -> Iterator[Finding]:
    about, folder = Ref(STORE_MEMBER, name), status.data_dir or "its data_dir"
    usage = command_line("df", "-h", status.data_dir) if status.data_dir else "df -h"
    room = Next(f"Make room on {name}; the member continues by itself", usage, name)
    if status.disk_errno in (errno.ENOSPC, linux.EDQUOT):
        yield Finding(STORE_DISK_FULL, f"The disk of the store's member {name} is full ({folder}).", room, about)
    elif status.disk_errno == errno.ENOENT:
        cause = f"The data of the store's member {name} is gone from {folder}: it is deleted, or its disk is detached."
        rejoin = "sudo systemctl stop kybern-store && sudo kybern store join && sudo systemctl start kybern-store"
        step = Next(f"If the other members are healthy, let {name} get a copy from them. On {name}", rejoin, name)
        if alone:
            text = f"The only copy is in the member's memory. Save a snapshot before you stop the member, on {name}"
            step = Next(text, "sudo kybern store snapshot save FILE", name)
        yield Finding(STORE_DATA_GONE, cause, step, about)
    elif _disk_fault(status):
        why = linux.describe_errno(status.disk_errno).lower() if status.disk_errno else status.trouble
        cause = f"The store's member {name} cannot write to its disk ({folder}): {why}."
        yield Finding(STORE_DISK_FAILING, cause, Next(f"See what the kernel of {name} says", "sudo dmesg", name), about)
    elif status.disk_free_bytes < min(status.disk_bytes * _FREE_FRACTION, _FREE_BYTES):
        free = f"{size(status.disk_free_bytes)} of {size(status.disk_bytes)}"
        cause = f"The disk of the store's member {name} is filling up: {free} are free ({folder})."
        yield Finding(STORE_DISK_FILLING, cause, replace(room, text=f"Make room on {name}"), about, severity=_WARNING)


def _space(members: Mapping[str, StoreStatus]) -> Iterator[Finding]:
    alarms = {alarm for status in members.values() for alarm in status.alarms}
    limited = [status for status in members.values() if status.quota_bytes]
    fullest = max(limited, key=lambda status: status.used_bytes / status.quota_bytes, default=None)
    used = f": it uses {size(fullest.used_bytes)} of {size(fullest.quota_bytes)}" if fullest else ""
    step = replace(
        _see_members(members), text="Delete objects that are not needed, or raise quota_bytes in each store.yaml"
    )
    if "NOSPACE" in alarms:
        cause = f"The store has reached its quota (alarm NOSPACE), so new objects are refused{used}."
        yield Finding(STORE_FULL, cause, step, STORE)
    elif fullest is not None and fullest.used_bytes > _QUOTA_WARNING * fullest.quota_bytes:
        cause = f"The store is nearing its quota, at which new objects are refused{used}."
        yield Finding(STORE_FILLING, cause, step, STORE, severity=_WARNING)
    if others := sorted(alarms - {"NOSPACE"}):
        yield Finding(STORE_ALARM, f"The store's alarm {several(others)} is on.", _see_members(members), STORE)


def newest_backup(members: Iterable[StoreStatus]) -> datetime | None:
    """When any member last took a scheduled backup."""
    newest = max((status.last_backup for status in members), default=0)
    return datetime.fromtimestamp(newest, UTC) if newest else None


def _store_backups(members: Mapping[str, StoreStatus], now: datetime) -> Iterator[Finding]:
    scheduled = {name: status for name, status in members.items() if status.backup_interval}
    newest = newest_backup(scheduled.values())
    age = f"The last good backup is {ago(newest, now)} old" if newest else "There is no backup yet"
    log = "journalctl --unit kybern-store --grep backup"
    if failing := sorted(name for name, status in scheduled.items() if status.backup_failing):
        why = scheduled[failing[0]].backup_error
        cause = f"The store's scheduled backup fails on {several(failing)}{f': {why}' if why else ''}. {age}."
        affected = tuple(Ref(STORE_MEMBER, name) for name in failing)
        step = Next(f"Check backup_directory in the store.yaml of {failing[0]}; its log says more", log, failing[0])
        yield Finding(STORE_BACKUP_FAILING, cause, step, STORE, severity=_WARNING, affected=affected)
    elif newest is not None:
        interval = timedelta(seconds=min(status.backup_interval for status in scheduled.values()))
        if now - newest > max(_MAX_MISSED_BACKUPS * interval, timedelta(minutes=1)):
            cause = f"The store's backups are overdue: one is due every {ago(now - interval, now)}. {age}."
            yield Finding(
                STORE_BACKUP_OLD, cause, Next("Read a member's log", log, min(scheduled)), STORE, severity=_WARNING
            )


def certificates_of(plane: ControlPlane) -> list[tuple[str, Certificate]]:
    """The certificates of all masters and members, each with its host; the first expires first."""
    files = [(report.name, certificate) for report in plane.reports for certificate in report.certificates]
    for name, status in plane.answering.items():
        if status.certificate_end:
            start, end = (datetime.fromtimestamp(t, UTC) for t in (status.certificate_start, status.certificate_end))
            files.append((name, Certificate("store.crt", start, end)))
    return sorted(files, key=lambda pair: pair[1].not_after)


def _deadline(host: str, certificate: Certificate) -> calendar.Deadline:
    """One command renews all certificates of a host, so they share an identity, as the copies of a CA do."""
    if certificate.is_ca:
        return calendar.of_ca(certificate.file, certificate.not_after)
    return calendar.of_master(host, certificate.file, certificate.not_before, certificate.not_after)


def _certificates(plane: ControlPlane, now: datetime) -> Iterator[Finding]:
    for host, certificate in certificates_of(plane):
        deadline, start, end = _deadline(host, certificate), certificate.not_before, certificate.not_after
        name, about, step = deadline.name, deadline.about, deadline.step
        if end <= now:
            # If it is the asking master's, the others refuse its questions.
            silent = tuple(Ref(MASTER, other) for other in sorted(plane.registered) if not plane.masters.get(other))
            cause = f"{name} expired on {end:%Y-%m-%d %H:%M} UTC."
            yield Finding(CERTIFICATE_EXPIRED, cause, step, about, affected=silent)
        elif start > now:
            cause = f"{name} is valid only from {start:%Y-%m-%d %H:%M} UTC on: a clock is wrong, or was."
            yield Finding(CERTIFICATE_NOT_YET_VALID, cause, step, about)
        elif deadline.is_near(now):
            yield deadline.warning(now)


def _clocks(plane: ControlPlane) -> Iterator[Finding]:
    """The clock in the middle counts as right; of two, the earlier one. So every master blames the same."""
    if not plane.clocks:
        return
    middle = median_low(plane.clocks.values())
    right = next(name for name, offset in plane.clocks.items() if offset == middle)
    for name, offset in plane.clocks.items():
        if (skew := abs(offset - middle)) > _SKEW_WARNING:
            side = "ahead of" if offset > middle else "behind"
            cause = f"The clock of master {name} is {skew:.0f} s {side} that of {right}."
            step = Next(f"On {name}, let the clock follow a time server", "sudo timedatectl set-ntp true", name)
            severity = Severity.CRITICAL if skew > _SKEW_CRITICAL else _WARNING
            yield Finding(CLOCK_SKEW, cause, step, Ref(MASTER, name), severity=severity)


def settings_differ(about: Ref, names: Sequence[str]) -> list[Finding]:
    """The finding about a master or a node whose settings of these names are not the cluster's; none without names."""
    if not names:
        return []
    kind = about.kind.lower()
    cause = f"{about.kind} {about.name} differs from the cluster in {', '.join(names)}."
    text = (
        f"Restart the daemon on {about.name}; if that does not help, correct its {kind}.yaml or use `kybern config set`"
    )
    return [
        Finding(
            SETTINGS_DIFFER, cause, Next(text, f"sudo systemctl restart kybern-{kind}", about.name), about, (), _WARNING
        )
    ]


def version_skew(versions: Iterable[str]) -> list[Finding]:
    """The finding about daemons of these versions, if they differ. Unknown ones are empty."""
    counts = Counter(filter(None, versions))
    if len(counts) < 2:
        return []
    each = ", ".join(f"{number} on {version}" for version, number in counts.most_common())
    cause = f"An upgrade has not reached every machine: the daemons run different versions ({each})."
    step = Next(
        "Finish the upgrade with `kybern cluster upgrade`, or on each machine", "sudo kybern upgrade --here SOURCE"
    )
    return [Finding(VERSION_SKEW, cause, step, CLUSTER, severity=_WARNING)]


def leading_member(plane: ControlPlane) -> tuple[str, StoreStatus] | None:
    """The store's leader with its status."""
    name = store_leader(plane.members)
    return (name, plane.answering[name]) if name is not None else None
