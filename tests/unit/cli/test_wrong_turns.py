"""Somebody who types the neighbour of the right command is told the right one."""

from __future__ import annotations

import os
import subprocess
import sys
from unittest.mock import Mock

import pytest

from cli.commands import cluster, upgrade
from cli.main import run
from kybern.config import paths


def test_upgrade_on_a_laptop_names_cluster_upgrade(monkeypatch, tmp_path, capsys):
    monkeypatch.setattr(upgrade, "CONFIG_DIR", tmp_path / "missing")
    assert run(["upgrade", "kybern.whl"]) == 1
    assert "`kybern cluster upgrade`" in capsys.readouterr().err
    assert run(["upgrade", "--help"]) == 0
    assert "`kybern cluster upgrade`" in capsys.readouterr().out


@pytest.mark.parametrize(("word", "is_claim"), [("data-db-0", True), ("mnt/backup", False)])
def test_backup_restore_of_a_claim_names_backup_volume_restore(word, is_claim, tmp_path, capsys):
    assert run(["backup", "restore", word, "--list", "--dir", str(tmp_path)]) == 1
    assert (f"`kybern backup volume restore {word}`" in capsys.readouterr().err) == is_claim


@pytest.mark.parametrize(
    ("name", "file"), [("max_pods", "node.yaml"), ("reserved.memory", "node.yaml"), ("scheduler", "master.yaml")]
)
def test_a_setting_of_one_machine_names_its_file(name, file):
    with pytest.raises(ValueError, match=f"each machine has its own, in /etc/kybern/{file}"):
        paths.resolve(name)


@pytest.mark.parametrize(
    ("line", "code", "is_told"), [("df | head", 127, True), ("dff", 127, False), ("a b", 0, False)]
)
def test_cluster_exec_of_a_quoted_line_names_sh(line, code, is_told, monkeypatch, tmp_path, capsys):
    file = tmp_path / "cluster.yaml"
    file.write_text("name: kybern\nhosts: {m1: {ssh: root@127.0.0.1, role: master}}\n")
    monkeypatch.setattr(cluster, "run", Mock(return_value=code))
    assert run(["cluster", "exec", "--file", str(file), "m1", "--", line]) == code
    assert ("-- sh -c " in capsys.readouterr().err) == is_told


def test_help_into_a_closed_pipe_prints_no_error():
    reading, writing = os.pipe()
    os.close(reading)
    command = [sys.executable, "-c", "from cli.main import main; main()", "--help"]
    with os.fdopen(writing) as pipe:
        assert subprocess.run(command, stdout=pipe, stderr=subprocess.PIPE, check=False).stderr == b""
