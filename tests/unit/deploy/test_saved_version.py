"""What the install script saves for a rollback, on a host made of folders, with stand-ins for pip and `kybern`."""

import os
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from tests.manual import ROOT

SETTINGS = "name: n1\n"


def program(path: Path, script: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.unlink(missing_ok=True)
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)


@pytest.fixture
def host(tmp_path: Path) -> Path:
    python = f'case "$1 $2" in "-m pip") touch {tmp_path}/changed ;; -c*) ;; *) exec {sys.executable} -S "$@" ;; esac'
    program(tmp_path / "kybern/bin/python", python)
    program(tmp_path / "bin/python3", "")
    program(tmp_path / "bin/sync", "")
    program(tmp_path / "bin/id", "echo 0")
    program(tmp_path / "units/kybern-node.service", "")
    (tmp_path / "units/kybern-node.service.d").mkdir()
    (tmp_path / "units/kybern-store.service").symlink_to("/dev/null")
    (tmp_path / "kybern/pyvenv.cfg").touch()
    (tmp_path / "etc").mkdir()
    (tmp_path / "etc/cluster.yaml").write_text(SETTINGS)
    script = (ROOT / "deploy/install.sh").read_text()
    (tmp_path / "install.sh").write_text(script.replace("/etc/kybern", f"{tmp_path}/etc"))
    return tmp_path


def install(host: Path, *, kybern: str = "", replacing: str = "") -> subprocess.CompletedProcess[str]:
    """Install a wheel with this text of `cli.replacing`. `kybern` is what `kybern install` does."""
    program(host / "kybern/bin/kybern", kybern)
    with zipfile.ZipFile(host / "kybern-1.whl", "w") as wheel:
        wheel.writestr("cli/replacing.py", f"refuse_jump = discard_outdated = lambda prefix: None\n{replacing}")
    variables = {"PATH": f"{host}/bin:{os.defpath}", "KYBERN_PREFIX": f"{host}/kybern", "KYBERN_UNITS": f"{host}/units"}
    command = ["bash", "install.sh", "kybern-1.whl"]
    return subprocess.run(command, cwd=host, env=variables, capture_output=True, text=True, check=False)


def saved(host: Path) -> list[str]:
    return sorted(path.name for path in host.glob("kybern.previous/settings/*"))


def test_a_full_disk_leaves_no_empty_settings_for_a_rollback(host: Path) -> None:
    program(host / "bin/cp", '[ "$1" = -p ] || exec /bin/cp "$@"; /bin/cp --attributes-only "$@"; exit 1')
    done = install(host)
    assert (saved(host), (host / "changed").exists(), done.returncode) == ([], False, 1)
    assert "cannot save" in done.stderr
    (host / "bin/cp").unlink()
    assert install(host).returncode == 0


@pytest.mark.parametrize("code", [0, 3])
def test_unchanged_settings_and_masked_units_are_not_kept_even_after_a_failure(host: Path, code: int) -> None:
    assert install(host, kybern=f"exit {code}").returncode == code
    assert saved(host) == ["kybern-node.service"]


def test_settings_that_a_second_installation_changes_are_saved(host: Path) -> None:
    install(host)
    for _ in range(2):
        install(host, kybern="echo 'new: field' >>etc/cluster.yaml")
        assert (host / "kybern.previous/settings/cluster.yaml").read_text() == SETTINGS


def test_a_failed_check_of_the_saved_version_is_reported(host: Path) -> None:
    install(host)
    assert "note:" not in install(host).stdout
    done = install(host, replacing="def discard_outdated(prefix): raise OSError('the disk has failed')")
    (note,) = (line for line in done.stdout.splitlines() if line.startswith("note: "))
    assert "the disk has failed" in note
    assert (done.returncode, saved(host)) == (0, ["kybern-node.service"])


def test_a_larger_jump_installs_nothing(host: Path) -> None:
    done = install(host, replacing="def refuse_jump(prefix): raise OSError('it is too old')")
    assert (done.returncode, done.stderr, (host / "changed").exists()) == (1, "install.sh: it is too old\n", False)
