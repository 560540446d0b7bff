"""On a master or in a lab, `KUBECONFIG` wins over the host's own keys."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from cli.main import run
from cli.util.kubeconfig import chooses_kubeconfig
from tests.unit.kybern.bootstrap.commands import init


@pytest.fixture
def master(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A master's folder, which the variables name as those of a lab do."""
    folder = tmp_path / "m1"
    assert run(["init", "--name=m1", "--address=127.0.0.1", f"--dir={folder}", f"--data-dir={folder}/data"]) == 0
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("KYBERN_DIR", str(folder))
    monkeypatch.setenv("KYBERN_STORE_CONFIG", str(folder / "store.yaml"))
    return folder


@pytest.mark.parametrize(
    "command", ["dashboard", "status", "token create", "token list", "token delete abcdef", "store snapshot save file"]
)
def test_a_command_does_not_fall_back_to_the_hosts_keys(
    command: str, master: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("KUBECONFIG", "viewer.kubeconfig")
    assert run(command.split()) == 1
    assert "there is no kubeconfig at viewer.kubeconfig" in capsys.readouterr().err


def test_the_masters_own_credential_is_no_choice(master: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    other = tmp_path / "other"
    assert init(other) == 0
    copy = shutil.copy(master / "admin.kubeconfig", tmp_path / "copy")
    for file, is_chosen in ((master / "admin.kubeconfig", False), (copy, False), (other / "admin.kubeconfig", True)):
        monkeypatch.setenv("KUBECONFIG", str(file))
        assert chooses_kubeconfig(None, "", master) is is_chosen
    assert not chooses_kubeconfig(None, "", tmp_path / "typed")


def test_a_copy_of_the_masters_credential_is_no_choice_after_a_renewal_either(master, tmp_path, monkeypatch):
    monkeypatch.setenv("KUBECONFIG", str(shutil.copy(master / "admin.kubeconfig", tmp_path / "copy")))
    assert run(["certs", "renew", f"--dir={master}"]) == 0
    assert not chooses_kubeconfig(None, "", master)
