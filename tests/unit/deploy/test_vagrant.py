"""The Vagrantfile, and the box that is built for it."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from kybern.host.installer import HostFacts, missing_packages

ROOT = Path(__file__).parents[3]


def test_the_box_has_every_package_that_the_installer_asks_for(tmp_path: Path) -> None:
    # This stands in for mmdebstrap, and ends the build.
    (tmp_path / "mmdebstrap").write_text('#!/bin/sh\necho "$@"\nexit 1\n')
    (tmp_path / "mmdebstrap").chmod(0o755)
    environment = {**os.environ, "PATH": f"{tmp_path}:{os.environ['PATH']}"}
    result = subprocess.run(
        [ROOT / "vagrant/box.sh", tmp_path], cwd=tmp_path, env=environment, capture_output=True, text=True, check=False
    )
    included = re.search(r"--include=(\S+)", result.stdout)
    assert included is not None, result.stderr
    assert set(missing_packages(HostFacts(apparmor=True, wireguard=False), node=True)) <= set(included[1].split(","))


@pytest.mark.slow
@pytest.mark.needs("vagrant")
def test_vagrant_accepts_the_file(tmp_path: Path) -> None:
    # A copy: vagrant keeps its state beside the file.
    folder = tmp_path / "checkout" / "vagrant"
    folder.mkdir(parents=True)
    for name in ("Vagrantfile", "provision.sh"):
        shutil.copy(ROOT / "vagrant" / name, folder / name)
    environment = {**os.environ, "VAGRANT_HOME": str(tmp_path / "home"), "VAGRANT_CHECKPOINT_DISABLE": "1"}
    result = subprocess.run(
        ["vagrant", "validate"], cwd=folder, env=environment, capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stdout + result.stderr
    assert "validated successfully" in result.stdout


@pytest.mark.slow
@pytest.mark.needs("rsync")
def test_hosts_get_all_that_the_package_is_built_from(tmp_path: Path) -> None:
    left_out = re.search(r"^LEFT_OUT = %w\[(.*)\]", (ROOT / "vagrant/Vagrantfile").read_text(), re.MULTILINE)
    assert left_out is not None
    packaged = ["proto/kybern/pb/v1/objects.proto", "kybern/__init__.py", "README.md"]
    dropped = ["kybern/pb/v1/objects_pb2.py", ".git/HEAD", ".venv/bin/python", "vagrant/.vagrant/machines"]
    for name in packaged + dropped:
        (tmp_path / "from" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "from" / name).touch()
    # As Vagrant calls it.
    excluded = [word for pattern in left_out[1].split() for word in ("--exclude", pattern)]
    subprocess.run(["rsync", "--archive", *excluded, f"{tmp_path}/from/", f"{tmp_path}/to"], check=True)
    assert [name for name in packaged + dropped if (tmp_path / "to" / name).exists()] == packaged
