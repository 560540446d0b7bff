"""The version tells commits apart, and every command and daemon shows it."""

import subprocess
import sys
from pathlib import Path

import pytest

from cli.cluster.host.status_report import ClusterStatus, DaemonRow
from cli.util.findings import table
from kybern.explain.control_plane import version_skew
from kybern.version import archive_stamp, build_of, from_git_version, git_version, may_be_older, version


@pytest.fixture
def sources(tmp_path):
    (tmp_path / "kybern").mkdir()
    (tmp_path / "kybern/module.py").write_text("a = 1")
    return tmp_path


def test_a_checkout_is_named_by_what_git_says_or_by_its_digest_if_git_is_missing(sources, monkeypatch):
    (sources / ".git").mkdir()
    monkeypatch.setenv("PATH", str(sources))
    assert build_of(sources).startswith("src.")
    (sources / "git").write_text("#!/bin/sh\necho 86400 1a2b3c4d5e6f\n")
    (sources / "git").chmod(0o755)
    assert build_of(sources) == "g1a2b3c4d5e.19700102000000.dirty"


def test_a_source_archive_has_the_name_of_its_commit_until_it_is_edited(sources):
    (sources / "BUILD").write_text(f"g1a2b3c4d5e.19700102000000 {archive_stamp(sources).split()[1]}")
    assert build_of(sources) == "g1a2b3c4d5e.19700102000000"
    (sources / "kybern/module.py").write_text("a = 2")
    assert build_of(sources).startswith("src.")


def test_a_busy_machine_gives_a_checkout_the_same_name(sources, monkeypatch):
    def slow_git(command, *, timeout=None, **_):
        if timeout is not None:
            raise subprocess.TimeoutExpired(command, timeout)
        return subprocess.CompletedProcess(command, 0, "86400 1a2b3c4d5e6f" if "rev-list" in command else "")

    (sources / ".git").mkdir()
    monkeypatch.setattr(subprocess, "run", slow_git)
    assert build_of(sources) == "g1a2b3c4d5e.19700102000000"


@pytest.mark.parametrize(
    ("candidate", "installed", "expected"),
    [
        ("0.2.0+gb.20260101000000", "0.2.0+ga.20260102000000", True),
        ("0.2.0+ga.20260102000000", "0.2.0+gb.20260101000000.dirty", False),
        ("0.2.0+ga.20260101000000", "0.2.0+gb.20260101000000", True),
        ("0.2.0+ga.20260101000000", "0.2.0+ga.20260101000000.dirty", False),
        ("0.9.0+ga.20260102000000", "0.10.0+gb.20260101000000", True),
        ("0.2.0+ga.20260101000000", "0.2.0+g603144f286", False),
        ("0.2.0+g603144f286", "0.2.0+ga.20260101000000", True),
        ("0.2.0+src.1234567890", "0.2.0+ga.20260101000000", True),
        ("0.2.0+src.1234567890", "0.2.0+src.2345678901", False),
        ("0.2.0+ga.20260101000000", "", False),
    ],
)
def test_the_order_of_builds(candidate, installed, expected):
    assert may_be_older(candidate, installed) == expected


def test_sources_without_git_are_named_by_their_digest(sources):
    before = build_of(sources)
    (sources / "kybern/module.py").write_text("a = 2")
    assert before.startswith("src.")
    assert build_of(sources) != before


@pytest.mark.parametrize(
    ("reported", "expected"),
    [
        ("v1.37.0+kybern.0.2.0.g1a2b3c4d5e.dirty", "0.2.0+g1a2b3c4d5e.dirty"),
        ("v1.37.0+kybern0.1.0", "0.1.0"),
        ("v1.37.0+kybern.0.1.0", "0.1.0"),
        ("v1.34.3", "v1.34.3"),
    ],
)
def test_from_git_version(reported, expected):
    assert from_git_version(reported) == expected
    assert from_git_version(git_version("1.37.0")) == version()


@pytest.mark.parametrize("command", ["kybern", "kybern-store", "kybern-master", "kybern-node", "kybern-lab"])
def test_every_command_prints_its_version(command):
    output = subprocess.check_output([Path(sys.executable).parent / command, "--version"], text=True)
    assert output == f"{command} {version()}\n"


def test_status_shows_a_half_upgraded_cluster():
    rows = [
        DaemonRow("node", name, "", "Serving", version=v) for name, v in (("a", "0.1.0"), ("b", "0.2.0"), ("c", ""))
    ]
    assert "1 on 0.1.0, 1 on 0.2.0" in version_skew(row.version for row in rows)[0].cause
    assert "0.2.0" in table(ClusterStatus("kybern", rows))
    assert version_skew(row.version for row in rows[1:]) == []
