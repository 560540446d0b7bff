"""How the install script reads its source, and its advice when apt fails."""

import os
import subprocess
from pathlib import Path

import pytest

SCRIPT = Path(__file__).parents[3] / "deploy/install.sh"


@pytest.mark.parametrize(
    ("error", "advice"),
    [
        ("E: Failed to fetch http://deb.example/a.deb  Temporary failure resolving", "DNS, network and apt sources"),
        ("E: Unable to locate package python3-venv", "with the universe repository"),
        ("E: Package python3-venv has no installation candidate", "with the universe repository"),
        ("dpkg: error processing archive: No space left on device", "apt's reason is above"),
    ],
)
def test_the_advice_fits_the_reason_of_apt(tmp_path: Path, error: str, advice: str) -> None:
    programs = {"apt-get": f"echo '{error}'; exit 100", "python3": '[ "$2" != "import ensurepip" ]', "id": "echo 0"}
    for name, script in programs.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    environment = {"PATH": f"{tmp_path}:{os.defpath}", "KYBERN_PREFIX": str(tmp_path / "prefix")}
    result = subprocess.run([SCRIPT], env=environment, capture_output=True, text=True, check=False)
    *_, reason, verdict = result.stderr.splitlines()
    assert (result.returncode, reason) == (1, error)
    assert verdict.startswith("install.sh: cannot install python3-venv: ")
    assert advice in verdict


def dry_run(folder: Path, source: str) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "KYBERN_PREFIX": str(folder / "prefix")}
    command = [str(SCRIPT), "--dry-run", source]
    return subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)


def test_a_bare_word_is_a_folder_and_never_a_package_on_pypi(tmp_path: Path) -> None:
    refused = dry_run(tmp_path, "kybern")
    assert refused.returncode == 1
    assert "there is no file or folder kybern" in refused.stderr
    (tmp_path / "kybern").mkdir()
    assert "./kybern" in dry_run(tmp_path, "kybern").stdout


@pytest.mark.parametrize(
    ("words", "error"), [([], "Kybern is not installed in"), (["--node"], "takes neither"), (["."], "takes neither")]
)
def test_a_repair_needs_an_installation_and_adds_nothing(tmp_path: Path, words: list[str], error: str) -> None:
    environment = {**os.environ, "KYBERN_PREFIX": str(tmp_path)}
    done = subprocess.run([SCRIPT, "--repair", *words], env=environment, capture_output=True, text=True, check=False)
    assert (done.returncode, list(tmp_path.iterdir())) == (1, [])
    assert error in done.stderr
