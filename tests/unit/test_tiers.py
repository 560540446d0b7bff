"""The runner of `make test` leaves no test out, and hides no failure."""

from __future__ import annotations

import tempfile

import pytest

from tests.tiers.parts import ROOT, TIERS, Part
from tests.tiers.report import succeeded, summary
from tests.tiers.running import Run

HEADER = """\
import os, pytest
from tests.needs import UnmetNeedError
def test_good(): pass
"""


def lies_in(file, paths):
    # `Path.is_relative_to` would take seconds for all files and parts.
    return f"{file}/".startswith(tuple(f"{path}/" for path in paths))


def runs(part, file, *, slow):
    paths = [word for word in part.command if word.startswith("tests")]
    ignored = [word.removeprefix("--ignore=") for word in part.command if word.startswith("--ignore=")]
    deselected = ("not slow and not long" if slow else "slow") in part.command
    return lies_in(file, paths) and not lies_in(file, ignored) and not deselected


@pytest.mark.parametrize("slow", [False, True])
def test_every_test_file_is_in_exactly_one_part(slow):
    # These repeat tests of other parts under other conditions.
    repeating = ("on-etcd", "on-containerd", "all-examples")
    parts = [part for part in TIERS["quick"] + TIERS["slow"] if part.name not in repeating]
    parts = [part for part in parts if not part.debian_13_packages]
    files = [file.relative_to(ROOT) for file in ROOT.glob("tests/**/test_*.py")]
    assert files
    assert [file for file in files if sum(runs(part, file, slow=slow) for part in parts) != 1] == []


@pytest.fixture
def run(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))

    def run_tests(source):
        (tmp_path / "test_sample.py").write_text(HEADER + source)
        command = ("pytest", str(tmp_path / "test_sample.py"), f"--rootdir={tmp_path}", "--config-file=/dev/null")
        environment = {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": str(ROOT)}
        running = Run([Part("sample", command, environment)], 1, tmp_path)
        running.run()
        return running.reports

    return run_tests


@pytest.mark.parametrize(
    "source",
    [
        "def test_bad(): pytest.skip()",
        "def test_bad(): os._exit(0)",
        "import missing_module",
        "@pytest.fixture\ndef broken():\n yield\n 1/0\ndef test_bad(broken): pass",
        "@pytest.fixture\ndef broken():\n yield\n os._exit(0)\ndef test_bad(broken): pass",
    ],
    ids=["skip", "early exit", "collection", "teardown", "exit in teardown"],
)
def test_whatever_goes_wrong_fails_the_run(run, source):
    assert not succeeded(run(source), in_ci=False)


def test_a_failure_is_printed_with_its_logs_and_the_command_that_repeats_it(run, capsys, tmp_path):
    text = summary(run("def test_bad(): assert 1 == 2"), in_ci=False)
    assert "assert 1 == 2" in capsys.readouterr().out
    assert "-m tests.tiers sample --only test_sample.py::test_bad" in text
    assert str(tmp_path / "sample") in text
    assert text.endswith("1 passed, 1 failed")


def test_an_unmet_need_is_named_and_fails_only_ci(run):
    reports = run("def test_needy(): raise UnmetNeedError('etcd is not installed')")
    assert "did not run, because etcd is not installed:\n    1 in sample" in summary(reports, in_ci=False)
    assert succeeded(reports, in_ci=False)
    assert not succeeded(reports, in_ci=True)


def test_a_run_in_which_no_test_ran_has_failed(run):
    assert not succeeded(run("def test_good(): raise UnmetNeedError('no root')"), in_ci=False)


def test_a_part_is_charged_with_its_own_cpu_time(tmp_path):
    busy = "import time\nwhile time.process_time() < 0.2: pass"
    running = Run([Part("busy", ("python", "-c", busy)), Part("absent", ("no-such-program",))], 1, tmp_path)
    running.run()
    assert running.reports[0].cpu_time >= 0.2 > running.reports[1].cpu_time


def test_a_missing_program_fails_its_part_and_no_other(tmp_path):
    running = Run([Part("absent", ("no-such-program",)), Part("present", ("python", "-V"))], 2, tmp_path)
    running.run()
    assert summary(running.reports, in_ci=False).endswith("1 passed, 1 failed")
