"""The findings about masters, the store, its backups and certificates, and sizes for people."""

import errno
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from kybern.bootstrap.health_checks import StoreStatus
from kybern.explain import control_plane
from kybern.explain.control_plane import Certificate, ControlPlane, MasterReport
from kybern.findings import Finding, Next
from kybern.formatting import size
from kybern.reasons import FindingReason
from master.control_plane_status import components

NOW = datetime(2026, 6, 1, tzinfo=UTC)
GIB, DAY = 1 << 30, 86_400
WELL = StoreStatus(2, 1, 7, 100, used_bytes=3 << 20, quota_bytes=2 * GIB, disk_bytes=50 * GIB, disk_free_bytes=20 * GIB)
LEADERLESS = replace(WELL, leader=0)


def plane(masters=None, members=None, names="abc", **more):
    all_masters = {name: MasterReport(name, True) for name in names} | (masters or {})
    all_members = {name: replace(WELL, member=1 if name == "a" else 2) for name in names} | (members or {})
    return ControlPlane(all_masters, all_members, **{"leader": "a", **more})


def found(state):
    return [f"{f.severity} {f.reason} {f.object}" for f in control_plane.findings(state, NOW)]


def with_certificates(name, days_left, ca_days_left=3000):
    def certificate(file, days, lifetime):
        end = NOW + timedelta(days=days)
        return Certificate(file, end - timedelta(days=lifetime), end, file == "ca.crt")

    files = (certificate("master.crt", days_left, 365), certificate("ca.crt", ca_days_left, 3650))
    return {name: MasterReport(name, True, certificates=files)}


def member_b(**fields):
    return plane(members={"b": replace(WELL, **fields)})


@pytest.mark.parametrize(
    ("amount", "text"), [(24681188 * 1024, "23.5 GiB"), (512 << 20, "512 MiB"), (1023, "1023 B"), (0, "0 B")]
)
def test_sizes(amount, text):
    assert size(amount) == text


NOT_READY = {name: MasterReport(name, False) for name in "abc"}
EXPIRING = {"certificate_start": NOW.timestamp() - 362 * DAY, "certificate_end": NOW.timestamp() + 3 * DAY}
CASES = {
    "three masters": (plane(), []),
    "one master is a choice": (plane(names="a"), []),
    "two masters": (plane(names="ab"), ["Warning NoSpareMaster cluster/cluster"]),
    "a machine is off": (plane({"b": None}, {"b": None}), ["Critical MasterDown master/b"]),
    "a master has stopped": (plane({"b": None}), ["Critical MasterDown master/b"]),
    "a live master is silent": (plane({"b": None}, registered=frozenset("abc")), ["Unknown NotChecked master/b"]),
    "a power cut just now": (
        plane({"b": None}, {"b": None}, registered=frozenset("abc")),
        ["Critical MasterDown master/b"],
    ),
    "a member has stopped": (plane(members={"b": None}), ["Critical StoreMemberDown storemember/b"]),
    "a member's data is gone": (member_b(disk_errno=errno.ENOENT), ["Critical StoreDataGone storemember/b"]),
    "a member is cut off": (plane(members={"b": LEADERLESS}), ["Critical StoreMemberCutOff storemember/b"]),
    "the asking master is cut off from the store": (
        plane({"a": NOT_READY["a"]}, dict.fromkeys("abc"), leader=None),
        ["Critical MasterNotReady master/a"],
    ),
    "an election": (plane(members=dict.fromkeys("abc", LEADERLESS)), []),
    "two machines are off": (
        plane({"a": NOT_READY["a"], "b": None, "c": None}, {"a": LEADERLESS, "b": None, "c": None}),
        ["Critical NoQuorum store/store"],
    ),
    "nobody leads": (plane(leader=""), ["Critical NoLeader cluster/cluster"]),
    "an abandoned join": (plane(learners={"1f": "d"}), ["Warning StoreLearner storemember/d"]),
    "a full disk": (member_b(leader=0, trouble="x", disk_errno=errno.ENOSPC), ["Critical StoreDiskFull storemember/b"]),
    "a read-only disk, idle": (member_b(disk_errno=errno.EROFS), ["Critical StoreDiskFailing storemember/b"]),
    "a disk fills up": (member_b(disk_free_bytes=GIB), ["Warning StoreDiskFilling storemember/b"]),
    "a large disk": (member_b(disk_bytes=4000 * GIB, disk_free_bytes=100 * GIB), []),
    "an earlier version": (member_b(disk_bytes=0, disk_free_bytes=0), []),
    "near the quota": (member_b(used_bytes=85, quota_bytes=100), ["Warning StoreFilling store/store"]),
    "at the quota": (member_b(alarms=frozenset({"NOSPACE"})), ["Critical StoreFull store/store"]),
    "a recent backup": (member_b(backup_interval=DAY, last_backup=NOW.timestamp() - DAY), []),
    "an old backup": (
        member_b(backup_interval=3600, last_backup=NOW.timestamp() - DAY),
        ["Warning StoreBackupOld store/store"],
    ),
    "a failing backup": (member_b(backup_interval=1, backup_failing=True), ["Warning StoreBackupFailing store/store"]),
    "certificates that are not due": (plane(with_certificates("b", 120)), []),
    "another master's certificate": (plane(with_certificates("b", 80)), ["Warning CertificateExpiring master/b"]),
    "an expired one": (plane(with_certificates("b", -1)), ["Critical CertificateExpired master/b"]),
    "one from the future": (plane(with_certificates("b", 400)), ["Critical CertificateNotYetValid master/b"]),
    "a member's certificate": (member_b(**EXPIRING), ["Warning CertificateExpiring master/b"]),
    "the CA on two masters": (
        plane(with_certificates("a", 300, 60) | with_certificates("b", 300, 60)),
        ["Warning CertificateExpiring ca/ca.crt"],
    ),
    "a clock ahead": (plane(clocks={"a": 0, "b": 180, "c": 0.1}), ["Critical ClockSkew master/b"]),
    "the asking master's clock": (plane(clocks={"a": 0, "b": -20, "c": -20}), ["Warning ClockSkew master/a"]),
    "settings": (
        plane({name: MasterReport(name, True, settings={"event_ttl": 1 + (name == "a")}) for name in "abc"}),
        ["Warning SettingsDiffer master/a"],
    ),
    "a master's own report": (
        plane({"c": MasterReport("c", True, findings=(Finding(FindingReason("Odd"), "It is odd.", Next("Look")),))}),
        ["Critical Odd master/c"],
    ),
}


@pytest.mark.parametrize("case", CASES)
def test_control_plane_findings(case):
    state, expected = CASES[case]
    assert found(state) == expected


def test_full_disks_are_named_without_a_quorum():
    full = replace(LEADERLESS, trouble="the disk takes no writes", disk_errno=errno.ENOSPC)
    findings = control_plane.findings(plane(NOT_READY, dict.fromkeys("abc", full)), NOW)
    assert [finding.reason for finding in findings] == ["NoQuorum", *["StoreDiskFull"] * 3]
    assert "the disk takes no writes on a, b and c" in findings[0].cause


def test_the_components_have_the_figures_and_the_worst_finding():
    state = plane({"b": None} | with_certificates("a", 120))
    assert [f"{line.name} {line.state}: {line.summary}" for line in components(state, NOW)] == [
        "Masters Broken: 2 of 3 running; a leads. Master b does not answer: its daemon has stopped, or hangs.",
        "Store Fine: 3 of 3 members answering; a leads; 3 MiB of 2 GiB used.",
        "Store backups Fine: No member reports a schedule.",
        "Certificates Fine: The first, on a, expires in 120 days.",
    ]
