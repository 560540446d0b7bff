"""Which of Debian's packages are installed, and what becomes of their services."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from lab import system


def programs(folder: Path, *names: str) -> None:
    for name in names:
        assert "/" not in name, "this would write outside of the test's folder"
        (folder / name).write_text("#!/bin/sh\n")
        (folder / name).chmod(0o755)


def test_packages_of_absent_programs_are_missing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(system, "ADMIN_PATH", "")
    programs(tmp_path, *(set(system.PACKAGES["run"]) - {"dockerd", "conntrack"}))
    assert system.missing(["run"]) == ["conntrack", "docker.io"]
    programs(tmp_path, "dockerd", "conntrack")
    assert system.missing(["run"]) == []


def test_a_program_may_need_several_packages(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(system, "ADMIN_PATH", "")
    programs(tmp_path, *(set(system.PACKAGES["slow"]) - {"vagrant"}))
    assert system.missing(["slow"]) == ["vagrant", "vagrant-libvirt"]


def test_without_apt_the_packages_are_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    assert system.main(["conformance"]) == 1
    assert "no apt-get: gcc libc6-dev" in capsys.readouterr().err
    assert system.main(["--if-possible", "conformance"]) == 0


def test_wrong_usage_is_2(capsys: pytest.CaptureFixture[str]) -> None:
    assert system.main([]) == system.main(["everything"]) == 2
    assert "usage" in capsys.readouterr().err


def test_nothing_is_installed_for_a_lab_that_cannot_run(monkeypatch, capsys):
    installed: list[str] = []
    monkeypatch.setattr("os.geteuid", lambda: 0)
    monkeypatch.setattr(system, "_run", lambda *words: subprocess.CompletedProcess(words, 1, "unshare: not permitted"))
    monkeypatch.setattr(system, "find_program", lambda _: None)
    monkeypatch.setattr(system, "install_obstacle", lambda: "")
    monkeypatch.setattr(system, "install", installed.extend)
    assert system.main(["run"]) == 1
    assert "(unshare: not permitted); a container needs --privileged" in capsys.readouterr().err
    assert installed == []
    system.main(["--if-possible", "run", "test"])
    assert "etcd-server" in installed
    assert "docker.io" not in installed


def enable_service(root, name):
    """What the package of a service leaves."""
    links = {
        f"etc/systemd/system/multi-user.target.wants/{name}.service": f"lib/systemd/system/{name}.service",
        f"etc/rc2.d/S01{name}": f"etc/init.d/{name}",
    }
    for link, file in links.items():
        for path in (link, file):
            (root / path).parent.mkdir(parents=True, exist_ok=True)
        (root / file).touch()
        (root / link).symlink_to(root / file)


@pytest.mark.parametrize("code", [0, 100])
def test_new_services_are_neither_started_nor_enabled_and_old_ones_stay(tmp_path, monkeypatch, code):
    really_run = system._run

    def run(*words):
        if "install" not in words or "--download-only" in words:
            return subprocess.CompletedProcess(words, 0, "")
        assert really_run(str(system.POLICY), "haproxy", "start").returncode == 101
        enable_service(tmp_path, "haproxy")
        return subprocess.CompletedProcess(words, code, "")

    monkeypatch.setattr(system, "ROOT", tmp_path)
    monkeypatch.setattr(system, "POLICY", tmp_path / "policy-rc.d")
    monkeypatch.setattr(system, "_run", run)
    enable_service(tmp_path, "ssh")
    assert system.install(["haproxy"]) == code
    assert {path.name for path in tmp_path.rglob("*") if path.is_symlink()} == {"ssh.service", "S01ssh", "K01haproxy"}
    assert not system.POLICY.exists()


def test_the_manual_names_every_package_of_the_two_commands():
    page = (Path(__file__).parents[3] / "docs/lab.md").read_text()
    packages = {*system.PACKAGES["run"].values(), *system.PACKAGES["test"].values()}
    assert {package for package in packages if f" {package}" not in page} == set()


def test_the_policy_of_a_killed_installation_blocks_no_service_and_is_reported(tmp_path, monkeypatch, capsys):
    policy = tmp_path / "policy-rc.d"
    monkeypatch.setattr(system, "POLICY", policy)
    with system._no_service_starts():
        left = policy.read_text()
    policy.write_text(left)
    assert subprocess.run(["sh", policy, "ssh", "start"], check=False).returncode == 0
    monkeypatch.setattr(system, "missing", lambda _: [])
    assert system.main(["venv"]) == 0
    assert "An earlier installation was killed" in capsys.readouterr().err
    assert not policy.exists()


def test_apt_is_repeated_only_while_another_program_has_its_lock(monkeypatch):
    outputs = iter(["E: Could not get lock /var/lib/dpkg/lock-frontend", "E: Unable to locate package"])
    monkeypatch.setattr(system, "_run", lambda *words: subprocess.CompletedProcess(words, 100, next(outputs)))
    monkeypatch.setattr(system, "_APT_INTERVAL", 0)
    assert system._apt("apt-get").stdout == "E: Unable to locate package"


@pytest.mark.parametrize(("free", "refused"), [(14, True), (16, False)])
def test_a_disk_on_which_nodes_would_evict_every_pod_is_named(monkeypatch, free, refused):
    monkeypatch.setattr("os.geteuid", lambda: 0)
    monkeypatch.setattr("os.access", lambda *_: True)
    monkeypatch.setattr(system, "_run", lambda *words: subprocess.CompletedProcess(words, 0, ""))
    monkeypatch.setattr("shutil.disk_usage", lambda _: (100, 100 - free, free))
    assert ("less than 15% of the disk" in system.lab_obstacle()) == refused
