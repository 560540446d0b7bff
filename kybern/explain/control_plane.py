"""The health of the masters, the store, its backups and the certificates, in a line each. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta

from kybern.api.types.base import View
from kybern.explain.formatting import ago, count, several, size
from kybern.explain.model import Next, State

# Renewal begins when a third of a certificate's lifetime is left, and is tried daily.
_OVERDUE_FRACTION = 0.25
# A CA is replaced by hand.
_CA_NOTICE = timedelta(days=90)
_QUOTA_WARNING = 0.9
_MAX_MISSED_BACKUPS = 2


class Component(View, omit_defaults=False):
    """One part of the control plane. `next` is absent while nothing is to be done."""

    name: str
    state: State
    summary: str
    next: Next | None = None


@dataclass(frozen=True, slots=True)
class Member:
    """What a member of the store reports. `backup_interval` is 0 without scheduled backups."""

    leads: bool = False
    alarms: frozenset[str] = frozenset()
    used_bytes: int = 0
    quota_bytes: int = 0
    backup_interval: float = 0
    last_backup: datetime | None = None
    backup_failing: bool = False


@dataclass(frozen=True, slots=True)
class Certificate:
    """A certificate's file and validity."""

    file: str
    not_before: datetime
    not_after: datetime
    is_ca: bool = False


def masters(members: Collection[str], live: Collection[str], leader: str) -> Component:
    """The masters, of which each has a member of the store with its name, unless the store is an outside etcd."""
    known = {*members, *live} if set(members) & set(live) else set(live)
    summary = f"{len(live)} of {len(known)} running"
    if down := sorted(known - set(live)):
        return Component("Masters", State.BROKEN, f"{summary}; {several(down)} not.", Next("See why", "kybern status"))
    if not leader:
        return Component("Masters", State.WAITING, f"{summary}; none leads the controllers yet.")
    return Component("Masters", State.FINE, f"{summary}; {leader} leads.")


def store(members: Mapping[str, Member | None]) -> Component:
    """The store; None stands for a member that does not answer."""
    answering = {name: member for name, member in members.items() if member is not None}
    summary = f"{len(answering)} of {count(len(members), 'member')} answering"
    details = Next("See each member", "kybern store status")
    if alarms := sorted({alarm for member in answering.values() for alarm in member.alarms}):
        return Component("Store", State.BROKEN, f"{summary}; the alarm {several(alarms)} is on.", details)
    if silent := sorted(members.keys() - answering.keys()):
        return Component("Store", State.BROKEN, f"{summary}; {several(silent)} not.", details)
    name, leader = next(((name, member) for name, member in answering.items() if member.leads), ("", None))
    if leader is None:
        return Component("Store", State.BROKEN, f"{summary}, but none leads: nothing can be written.", details)
    used = size(leader.used_bytes) + (f" of {size(leader.quota_bytes)}" if leader.quota_bytes else "")
    if leader.quota_bytes and leader.used_bytes > _QUOTA_WARNING * leader.quota_bytes:
        advice = Next("Delete objects, or raise quota_bytes in each store.yaml")
        return Component("Store", State.BROKEN, f"Nearly full: {used} used. Then writes are refused.", advice)
    return Component("Store", State.FINE, f"{summary}; {name} leads; {used} used.")


def store_backups(members: Mapping[str, Member | None], now: datetime) -> Component:
    """The scheduled backups of the members that answer."""
    name = "Store backups"
    scheduled = {key: member for key, member in members.items() if member is not None and member.backup_interval}
    if not scheduled:
        return Component(name, State.FINE, "No member reports a schedule.")
    newest = max((member.last_backup for member in scheduled.values() if member.last_backup), default=None)
    summary = f"The last is {ago(newest, now)} old" if newest else "None yet"
    if failing := sorted(key for key, member in scheduled.items() if member.backup_failing):
        advice = Next(f"See the reason on {failing[0]}", "journalctl --unit kybern-store --grep backup")
        return Component(name, State.BROKEN, f"{summary}; the last attempt failed on {several(failing)}.", advice)
    interval = timedelta(seconds=min(member.backup_interval for member in scheduled.values()))
    if newest is not None and now - newest > _MAX_MISSED_BACKUPS * interval:
        advice = Next("See the members' logs", "journalctl --unit kybern-store --grep backup")
        return Component(name, State.BROKEN, f"{summary}; one is due every {ago(now - interval, now)}.", advice)
    return Component(name, State.FINE if newest else State.WAITING, f"{summary}.")


def certificates(master: str, files: Sequence[Certificate], now: datetime) -> Component:
    """The certificates of one master, with the CAs."""

    def overdue(certificate: Certificate) -> bool:
        lifetime = certificate.not_after - certificate.not_before
        return certificate.not_after - now < (_CA_NOTICE if certificate.is_ca else lifetime * _OVERDUE_FRACTION)

    first = min(files, key=lambda certificate: (not overdue(certificate), certificate.not_after))
    when = f"expires in {ago(now, first.not_after)}" if first.not_after > now else "has expired"
    if not overdue(first):
        return Component("Certificates", State.FINE, f"The first on {master} {when}.")
    advice = Next("Replace the CA") if first.is_ca else Next(f"Renew it on {master}", "sudo kybern certs renew")
    return Component("Certificates", State.BROKEN, f"{first.file} on {master} {when}.", advice)
