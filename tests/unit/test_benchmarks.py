"""A benchmark that lacks a program says which."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from bench import plain_errors
from bench.day.inputs import PYTHON, Inputs
from kybern import command

ROOT = Path(__file__).parents[2]
# Benchmarks start these modules as processes of their own.
HELPERS = {"wire.py", "store/load.py", "kubernetes/hollow_nodes.py"}
MAIN = 'if __name__ == "__main__":\n'


def test_every_benchmark_runs_with_plain_errors() -> None:
    texts = {str(path.relative_to(ROOT / "bench")): path.read_text() for path in (ROOT / "bench").rglob("*.py")}
    assert {
        name for name, text in texts.items() if MAIN in text and f"{MAIN}    with plain_errors():" not in text
    } == HELPERS


def test_the_day_names_mmdebstrap_and_its_package(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(SystemExit, match=r"needs mmdebstrap.*apt-get install mmdebstrap"), plain_errors():
        Inputs(tmp_path).image(PYTHON)


@pytest.mark.parametrize("run", [subprocess.run, command.run])
def test_a_program_that_nobody_has_required_is_named_too(run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def measure() -> None:
        try:
            run(["ip", "link"])
        except OSError as error:
            raise ExceptionGroup("tasks", [error]) from None

    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(SystemExit, match=r"needs ip,.*iproute2"), plain_errors():
        measure()


def test_a_missing_file_is_no_missing_program(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError), plain_errors():
        os.stat(tmp_path / "absent")  # noqa: PTH116
