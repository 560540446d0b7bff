"""The lines about masters, the store, backups and certificates, and sizes for people."""

from datetime import UTC, datetime, timedelta

import pytest

from kybern.explain import control_plane
from kybern.explain.control_plane import Certificate, Member
from kybern.explain.formatting import size

NOW = datetime(2026, 6, 1, tzinfo=UTC)
LEADER = Member(leads=True, used_bytes=3 << 20, quota_bytes=2 << 30)


def line(component):
    return f"{component.state}: {component.summary}"


@pytest.mark.parametrize(
    ("amount", "text"), [(24681188 * 1024, "23.5 GiB"), (512 << 20, "512 MiB"), (1023, "1023 B"), (0, "0 B")]
)
def test_sizes(amount, text):
    assert size(amount) == text


def test_masters():
    assert line(control_plane.masters(["a", "b", "c"], ["a", "c"], "a")) == "Broken: 2 of 3 running; b not."
    assert line(control_plane.masters(["etcd-1", "etcd-2"], ["a"], "a")) == "Fine: 1 of 1 running; a leads."
    assert control_plane.masters(["a"], ["a"], "").state == "Waiting"


@pytest.mark.parametrize(
    ("members", "expected"),
    [
        ({"a": LEADER, "b": Member()}, "Fine: 2 of 2 members answering; a leads; 3 MiB of 2 GiB used."),
        ({"a": LEADER, "b": None}, "Broken: 1 of 2 members answering; b not."),
        ({"a": Member()}, "Broken: 1 of 1 member answering, but none leads"),
        (
            {"a": LEADER, "b": Member(alarms=frozenset({"NOSPACE"}))},
            "Broken: 2 of 2 members answering; the alarm NOSPACE",
        ),
        ({"a": Member(leads=True, used_bytes=95, quota_bytes=100)}, "Broken: Nearly full"),
    ],
)
def test_store(members, expected):
    assert line(control_plane.store(members)).startswith(expected)


def test_store_backups():
    good = Member(backup_interval=6 * 3600, last_backup=NOW - timedelta(hours=3))
    late = Member(backup_interval=3600, last_backup=good.last_backup)
    assert (
        line(control_plane.store_backups({"a": late}, NOW)) == "Broken: The last is 3 h old; one is due every 60 min."
    )
    failing = Member(backup_interval=3600, backup_failing=True)
    assert line(control_plane.store_backups({"a": good, "b": None}, NOW)) == "Fine: The last is 3 h old."
    assert line(control_plane.store_backups({"a": good, "b": failing}, NOW)).endswith("last attempt failed on b.")


@pytest.mark.parametrize(
    ("left", "ca_left", "expected"),
    [
        (120, 3000, "Fine: The first on m1 expires in 120 days."),
        (80, 3000, "Broken: master.crt on m1 expires in 80 days."),
        (-1, 3000, "Broken: master.crt on m1 has expired."),
        (300, 60, "Broken: ca.crt on m1 expires in 60 days."),
    ],
)
def test_certificates(left, ca_left, expected):
    def certificate(file, days, lifetime):
        end = NOW + timedelta(days=days)
        return Certificate(file, end - timedelta(days=lifetime), end, file == "ca.crt")

    files = [certificate("master.crt", left, 365), certificate("ca.crt", ca_left, 3650)]
    assert line(control_plane.certificates("m1", files, NOW)) == expected
