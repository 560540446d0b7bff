"""The table of the long suites, and the command that runs them."""

import os
import re
import shlex
import sys

import pytest
import yaml

from lab import system
from lab.paths import project_root
from tests.long import running
from tests.long.__main__ import main
from tests.long.suites import INPUTS, PROGRAMS, SUITES, Suite

ROOT = project_root()
GOOD = Suite("good", "what works", "echo all of it", "echo a little", root=False)
BAD = Suite("bad", "what is broken", "echo the cause >&2; exit 3", root=False)


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("KYBERN_HOME", str(tmp_path))
    monkeypatch.delenv("MANIFESTS", raising=False)


@pytest.mark.parametrize("suite", SUITES, ids=lambda suite: suite.name)
def test_the_targets_options_and_variables_of_each_command_exist(suite):
    for command in filter(None, (suite.full, suite.smallest)):
        paths = [ROOT / path for path in re.findall(r"\b(?:tests|vagrant)/[\w./-]+", command)]
        if module := re.search(r"python -m (\S+)", command):
            path = ROOT / module[1].replace(".", "/")
            paths.insert(0, path / "__main__.py" if path.is_dir() else path.with_suffix(".py"))
        assert all(path.exists() for path in paths), command
        assert all(os.access(path, os.X_OK) for path in paths if path.suffix == ".sh"), command
        source = paths[0].read_text() if paths[0].is_file() else ""
        # What follows tests.clients belongs to the client's own program.
        own_words = command.partition("tests.clients ")[0]
        assert all(f'"{word}"' in source for word in re.findall(r"--[a-z-]+|KYBERN_\w+", own_words)), command
        assert all(word in source for word in re.findall(r" -k (\w+)", command)), command
        assert set(re.findall(r"\$(\w+)", command)) <= {*INPUTS, "PWD"}


def test_names_are_unique_and_needs_are_known():
    assert len({suite.name for suite in SUITES}) == len(SUITES)
    assert {program for suite in SUITES for program in suite.programs} == PROGRAMS.keys()
    assert {purpose for suite in SUITES for purpose in suite.purposes} <= system.PACKAGES.keys()


def test_the_scheduled_workflow_has_every_suite_that_it_can_run():
    workflow = yaml.safe_load((ROOT / ".github/workflows/long.yaml").read_text())
    installed = {"bwrap", "helm", "micromamba", "minio", "oauth2-proxy"}
    possible = [suite.name for suite in SUITES if not suite.inputs(smallest=False) and set(suite.programs) <= installed]
    assert workflow["jobs"]["suite"]["strategy"]["matrix"]["suite"] == possible


def test_a_failure_is_shown_at_once_stops_no_other_suite_and_can_be_repeated(tmp_path, capsys):
    assert main(["--smallest"], [BAD, GOOD]) == 1
    output = capsys.readouterr().out
    (log,) = tmp_path.glob("long/bad/*")
    assert log.read_text() == "the cause\n"
    assert output.index("| the cause") < output.index("[2/2] good")
    assert "FAILED bad: It ended with code 3" in output
    assert output.splitlines()[-3:] == [
        f"    log: {log}",
        "    repeat: .venv/bin/python -m tests.long --smallest bad",
        "1 passed, 1 failed, 0 not run",
    ]


def test_a_pass_is_recorded_for_its_size_and_outlasts_a_failure(tmp_path, capsys):
    assert main(["good", "--smallest"], [BAD, GOOD]) == 0
    assert [log.read_text() for log in tmp_path.glob("long/*/*.log")] == ["a little\n"]
    assert main(["--smallest"], [Suite("good", "", "false", "false", root=False)]) == 1
    capsys.readouterr()
    assert main(["--list"], [GOOD]) == 0
    full, smallest = re.findall(r"last passed: (.*)", capsys.readouterr().out)
    assert full == "never"
    assert re.fullmatch(r"[\d-]+ [\d:]+ UTC, version \S+", smallest)


def test_a_suite_that_cannot_run_gives_every_reason_and_installs_nothing(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    monkeypatch.setattr(system, "main", lambda _: pytest.fail("packages were installed"))
    monkeypatch.setenv("PATH", str(tmp_path))
    assert main([], [Suite("needy", "", 'ls "$MANIFESTS"', purposes=("run",), programs=("helm",))]) == 1
    assert capsys.readouterr().out.splitlines()[-2:] == [
        "NOT RUN needy: It needs root. The program helm is missing: install conda-forge's kubernetes-helm. "
        "MANIFESTS must name a folder of Kubernetes manifests.",
        "0 passed, 0 failed, 1 not run",
    ]


def test_a_suite_whose_packages_cannot_be_installed_is_not_run(capsys, monkeypatch):
    monkeypatch.setattr(system, "main", lambda _: 1)
    assert main([], [Suite("needy", "", "true", purposes=("vm",), root=False)]) == 1
    assert "NOT RUN needy: `python3 lab/system.py vm` failed." in capsys.readouterr().out


def test_an_input_is_needed_only_by_the_size_that_reads_it_and_is_repeated(tmp_path, capsys, monkeypatch):
    suite = Suite("needy", "", 'test ! -d "$MANIFESTS"', "true", root=False)
    assert main(["--smallest"], [suite]) == 0
    (tmp_path / "a b").mkdir()
    monkeypatch.setenv("MANIFESTS", str(tmp_path / "a b"))
    assert main([], [suite]) == 1
    assert f"repeat: MANIFESTS='{tmp_path}/a b' .venv/bin/python -m tests.long needy" in capsys.readouterr().out


def test_an_unknown_name_runs_nothing(tmp_path, capsys):
    with pytest.raises(SystemExit, match="2"):
        main(["good", "god"], [GOOD])
    assert "there is no suite god; choose from good" in capsys.readouterr().err
    assert not list(tmp_path.iterdir())


def test_an_interrupt_lets_the_suite_clean_up_and_starts_no_other(tmp_path, capsys, monkeypatch):
    program = "import signal as s; s.pthread_sigmask(s.SIG_BLOCK, [2]); print('busy'); s.sigwait([2]); print('clean')"
    shown: list[str] = []

    def interrupt_after_progress(log, _count):
        if shown:
            raise KeyboardInterrupt
        shown.extend(log.read_text().split())
        return shown

    monkeypatch.setattr(running, "PROGRESS_INTERVAL", 0.01)
    monkeypatch.setattr(running, "tail", interrupt_after_progress)
    assert main([], [Suite("slow", "", shlex.join([sys.executable, "-c", program]), root=False), GOOD]) == 1
    output = capsys.readouterr().out
    assert ": busy\n" in output
    assert output.endswith("NOT RUN good: The run was interrupted.\n0 passed, 0 failed, 2 not run\n")
    assert [log.read_text() for log in tmp_path.glob("long/*/*")] == ["busy\nclean\n"]
